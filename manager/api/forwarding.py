"""Request forwarding, so that any manager can serve any call: reads use a read barrier, writes go to the leader.

This is an interceptor, invisible to the servicers. A call is forwarded only one hop. If the receiver is not the leader,
it says so and the original manager retries until the caller's deadline, so an election causes a delay rather than an
error. The request id makes those retries idempotent.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractContextManager, aclosing
from typing import Any, Final, Protocol, TypeVar

import grpc
import grpc.aio
import tenacity
from google.protobuf.message import Message

from swarmpy.errors import Code, InvalidSpecError, NotLeaderError, Problem, SwarmError, precondition
from swarmpy.manager.api.service_checks import check_feature_levels
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model import features, validate
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.rpc.convert import from_proto
from swarmpy.rpc.policy import Runs, policy_of
from swarmpy.rpc.status import CODE_KEY, CREDENTIAL_KEY, SOURCE_KEY, STALE_KEY, to_error
from swarmpy.util.clock import Clock

T = TypeVar("T")

FORWARDED_KEY: Final = "swarmpy-forwarded"  # metadata of a relayed call: the node that relays it
CALLER_KEY: Final = "swarmpy-caller"  # metadata of a relayed call: the node that made it
DEFAULT_TIMEOUT_S: Final = 30.0  # timeout for a caller that set no deadline
FIRST_RETRY_DELAY_S: Final = 0.01
DEADLINE_MARGIN_S: Final = 0.05  # give up this long before the caller's deadline, so that it gets the real error

_SPECS: Final[Mapping[str, tuple[type[Any], Callable[[Any], list[Problem]]]]] = {
    "ServiceSpec": (ServiceSpec, validate.validate_service),
    "NetworkSpec": (NetworkSpec, validate.validate_network_spec),
    "ClusterSpec": (ClusterSpec, validate.validate_cluster_spec),
}
"""The specs that a follower checks before it forwards a request, with their structs and validators."""


class LeadershipView(Protocol):
    """The leadership state and read barrier that forwarding needs."""

    @property
    def is_leader(self) -> bool:
        """Whether this manager is the leader and has applied everything committed before its term."""

    @property
    def leader_addr(self) -> str:
        """`host:port` of the leader; empty if this manager knows of no leader."""

    async def read_barrier(self) -> None:
        """Wait until all writes acknowledged before the call are applied locally.

        Raises UNAVAILABLE without a quorum.
        """

    def on_leader_change(self, callback: Callable[[], None]) -> AbstractContextManager[None]:
        """Call `callback` at every change of the leader while the block runs."""


class LeaderForwarder:
    """Runs an operation on the leader: locally if this manager leads, otherwise by RPC.

    Args:
        channel: returns the channel to the manager at an address. The provider owns and closes the channels.
    """

    def __init__(self, consensus: LeadershipView, channel: Callable[[str], grpc.aio.Channel], clock: Clock) -> None:
        self.consensus, self.channel, self._clock = consensus, channel, clock

    async def call(
        self,
        here: Callable[[], Awaitable[T]],
        there: Callable[[grpc.aio.Channel, float], Awaitable[T]],
        *,
        limit_s: float | None = None,
        is_relayed: bool = False,
    ) -> T:
        """Call `here` on the leader and `there` on a follower, retrying with backoff while there is no leader.

        Args:
            there: makes the call on a channel to the leader, with a timeout in seconds.
            limit_s: seconds left until the deadline; None means 30.
            is_relayed: another manager forwarded this call. If we are not the leader, fail without forwarding or
                retrying.

        Raises:
            SwarmError: the call's own error; NOT_LEADER or UNAVAILABLE if no leader was found in time.
        """
        limit_s = DEFAULT_TIMEOUT_S if limit_s is None else limit_s - DEADLINE_MARGIN_S
        deadline_s = self._clock.monotonic() + limit_s

        async def attempt() -> T:
            if self.consensus.is_leader:
                return await here()
            if is_relayed:
                raise self.not_leader_error()
            return await self._call_remote(there, max(deadline_s - self._clock.monotonic(), DEADLINE_MARGIN_S))

        try:
            return await attempt()  # most calls end here, which avoids the retry machinery's overhead
        except SwarmError as error:
            if is_relayed or not _is_retryable(error):
                raise
        await self._clock.sleep(FIRST_RETRY_DELAY_S)
        return await tenacity.AsyncRetrying(
            retry=tenacity.retry_if_exception(_is_retryable),
            wait=tenacity.wait_random_exponential(multiplier=0.02, max=0.5),
            stop=tenacity.stop_before_delay(deadline_s - self._clock.monotonic()),
            sleep=self._clock.sleep,
            reraise=True,
        )(attempt)

    async def _call_remote(self, remote: Callable[[grpc.aio.Channel, float], Awaitable[T]], remaining_s: float) -> T:
        """Call the leader. Aborts if the leader changes, since the old one may never respond."""
        channel = self.leader_channel()
        try:
            async with asyncio.timeout(None) as waiting:
                with self.consensus.on_leader_change(lambda: _expire(waiting)):
                    return await remote(channel, remaining_s)
        except TimeoutError as error:
            raise SwarmError(Code.UNAVAILABLE, "the leader changed during the call: try again") from error
        except grpc.RpcError as error:
            raise _leader_error(error) from error

    def leader_channel(self) -> grpc.aio.Channel:
        """Return a channel to the leader. Raises UNAVAILABLE if there is none."""
        address = self.consensus.leader_addr
        if not address:
            raise no_leader_error()
        return self.channel(address)

    def not_leader_error(self) -> NotLeaderError:
        """Return the error for a caller that mistook this manager for the leader."""
        address = self.consensus.leader_addr
        where = f"the leader is {address}" if address else "there is currently no leader"
        return NotLeaderError(f"this manager is not the leader ({where}): retry on the leader", address)


class ForwardingInterceptor(grpc.aio.ServerInterceptor):
    """Interceptor that runs a read barrier before reads, and forwards writes and leader-only calls to the leader.

    Args:
        node_id: this manager's node id, sent to the leader.
        caller: returns the calling node, given the RPC context.
        check: raises SwarmError for a request that must not be forwarded, based on the local store.
    """

    def __init__(
        self, forwarder: LeaderForwarder, node_id: str, caller: Callable[[Any], str], check: Callable[[Any], None]
    ) -> None:
        self._forwarder, self._node_id, self._caller, self._check = forwarder, node_id, caller, check

    async def intercept_service(self, continuation: Any, details: grpc.HandlerCallDetails) -> Any:
        """Return the handler of `details.method`, wrapped if it may need a read barrier or forwarding."""
        handler = await continuation(details)
        method, runs = details.method, policy_of(details.method).runs
        if handler is None or runs in (Runs.HERE, Runs.HERE_OR_RELAYED, Runs.NODE):
            return handler
        metadata = dict(details.invocation_metadata or ())
        needs_leader = runs is Runs.LEADER or (runs is Runs.LEADER_UNLESS_STALE and STALE_KEY not in metadata)
        codec = (handler.request_deserializer, _serializer(handler.response_serializer))
        if handler.response_streaming:
            stream = self._stream(method, handler.unary_stream, metadata, needs_leader)
            return grpc.unary_stream_rpc_method_handler(stream, *codec)
        return grpc.unary_unary_rpc_method_handler(self._unary(method, handler, metadata, needs_leader), *codec)

    def _unary(self, method: str, handler: Any, metadata: dict[str, Any], needs_leader: bool) -> Any:
        async def call(request: Any, context: Any) -> Any:
            if not needs_leader:
                await self._read_barrier(metadata)
                return await handler.unary_unary(request, context)

            async def local() -> Any:
                # A leader whose disk has stalled still leads, but must not pass its state off as current.
                if policy_of(method).runs is Runs.LEADER_UNLESS_STALE:
                    await self._read_barrier(metadata)
                return await handler.unary_unary(request, context)

            async def remote(channel: grpc.aio.Channel, remaining_s: float) -> Any:
                await self._check_request(request)
                send = channel.unary_unary(
                    method, request_serializer=type(request).SerializeToString, response_deserializer=bytes
                )
                return await send(request, timeout=remaining_s, metadata=self._forwarding_metadata(context))

            return await self._forwarder.call(
                local,
                remote,
                limit_s=context.time_remaining(),
                is_relayed=FORWARDED_KEY in metadata,
            )

        return call

    def _stream(self, method: str, inner: Any, metadata: dict[str, Any], needs_leader: bool) -> Any:
        async def call(request: Any, context: Any) -> AsyncIterator[Any]:
            if not needs_leader or self._forwarder.consensus.is_leader:
                await self._read_barrier(metadata)
                if inspect.iscoroutinefunction(inner):  # it writes its responses itself
                    await inner(request, context)
                    return
                responses = inner(request, context)
            else:
                responses = self._forward_stream(method, request, context, metadata)
            async with aclosing(responses):
                async for response in responses:
                    yield response

        return call

    async def _check_request(self, request: Any) -> None:
        """Validate a request before forwarding it.

        If the request is rejected, catch up with the leader and check again, since the cluster's feature level may just
        have been raised.
        """
        try:
            self._check(request)
        except SwarmError:
            await self._forwarder.consensus.read_barrier()
            self._check(request)

    async def _read_barrier(self, metadata: dict[str, Any]) -> None:
        if STALE_KEY in metadata:
            return
        try:
            await self._forwarder.consensus.read_barrier()
        except SwarmError as error:
            if error.code is not Code.UNAVAILABLE:
                raise
            raise SwarmError(
                error.code, f"{error.message}, or use --stale to read this manager's local state"
            ) from error

    async def _forward_stream(
        self, method: str, request: Any, context: Any, metadata: dict[str, Any]
    ) -> AsyncIterator[Any]:
        if FORWARDED_KEY in metadata:
            raise self._forwarder.not_leader_error()
        open_stream = self._forwarder.leader_channel().unary_stream(
            method, request_serializer=type(request).SerializeToString, response_deserializer=bytes
        )
        responses = open_stream(request, metadata=self._forwarding_metadata(context))
        try:
            async for response in responses:
                yield response
        except grpc.RpcError as error:
            raise _leader_error(error) from error
        finally:
            responses.cancel()

    def _forwarding_metadata(self, context: Any) -> tuple[tuple[str, str], ...]:
        """Return the metadata of a relayed call. The leader authenticates a user's credential again."""
        identity = ((key, value) for key, value in context.invocation_metadata() if key in (CREDENTIAL_KEY, SOURCE_KEY))
        return ((FORWARDED_KEY, self._node_id), (CALLER_KEY, self._caller(context)), *identity)


def _serializer(serialize: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
    """Return a serializer that passes a forwarded response through unchanged, since it is already bytes."""
    return lambda response: response if isinstance(response, bytes) else serialize(response)


def _leader_error(failure: grpc.RpcError) -> SwarmError:
    """Convert the gRPC error of a call that was forwarded to the leader into a SwarmError.

    UNIMPLEMENTED without our error metadata means that the leader runs an older release that lacks the method.
    """
    is_unknown = (
        isinstance(failure, grpc.aio.AioRpcError)
        and failure.code() is grpc.StatusCode.UNIMPLEMENTED
        and all(key != CODE_KEY for key, _ in failure.trailing_metadata() or ())
    )
    if is_unknown:
        return precondition("the leader runs an older release that does not support this: upgrade all managers first")
    return to_error(failure)


def no_leader_error() -> SwarmError:
    """Return the error of a call that needs a leader while there is none."""
    return SwarmError(
        Code.UNAVAILABLE,
        "no leader: an election is in progress, more than half of the managers are unreachable, or this one is cut "
        "off; see `swarmpy swarm status`, and try again",
    )


def check_storable(view: StoreView, request: Message) -> None:
    """Reject a request whose specs are invalid or use features that some manager in the cluster does not support yet.

    Specs are validated too, because a leader that runs an older release may not enforce this release's limits.

    Raises:
        SwarmError: FAILED_PRECONDITION or INVALID_ARGUMENT; UNAVAILABLE while this manager has no state yet.
    """
    specs = [value for _, value in request.ListFields() if isinstance(value, Message)]
    for message in specs:
        if message.DESCRIPTOR.name not in _SPECS or get_cluster(view).feature_level >= features.LEVEL:
            continue
        kind, validator = _SPECS[message.DESCRIPTOR.name]
        spec = from_proto(message, kind)
        if problems := validator(spec):
            raise InvalidSpecError(problems)
        if isinstance(spec, ServiceSpec):
            check_feature_levels(view, spec)


def _expire(waiting: asyncio.Timeout) -> None:
    if not waiting.expired():  # an expired timeout cannot be rescheduled
        waiting.reschedule(0.0)


def _is_retryable(error: BaseException) -> bool:
    return isinstance(error, SwarmError) and error.code in (Code.NOT_LEADER, Code.UNAVAILABLE) and error.retryable

"""RPC plumbing: deadlines, retries, and translation of gRPC errors to `SwarmError`."""

from __future__ import annotations

import asyncio
import copy
import os
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

import grpc

from swarmpy.errors import Code, SwarmError
from swarmpy.util.clock import Clock, SystemClock
from swarmpy.util.ids import RandomBytes, new_id

if TYPE_CHECKING:
    from swarmpy.client.manager_check import ManagerCheck

DEFAULT_TIMEOUT_S: Final = 10.0
PAGE_SIZE: Final = 1000
FIRST_PAUSE_S: Final = 0.03

CURRENT_DEPLOY: Final = ContextVar("deploy", default="")
"""The id of the stack deploy that writes are part of; see `Deploys.writing`."""

Req = TypeVar("Req", contravariant=True)
Res = TypeVar("Res", covariant=True)
T = TypeVar("T")


class Method(Protocol[Req, Res]):
    """A unary method of a generated asyncio stub."""

    def __call__(self, request: Req, *, timeout: float | None = None) -> Awaitable[Res]: ...


async def _noop() -> None:
    return None


class Caller:
    """Makes RPCs to one socket, with deadlines and retries."""

    def __init__(
        self,
        check: Callable[[], Awaitable[None]],
        timeout_s: float = DEFAULT_TIMEOUT_S,
        clock: Clock | None = None,
        random_bytes: RandomBytes = os.urandom,
        explain: Callable[[], Awaitable[None]] = _noop,
        managers: ManagerCheck | None = None,
    ) -> None:
        """Create a caller.

        Args:
            check: called before each attempt; raises a SwarmError if the socket is unreachable.
            timeout_s: the default timeout of a call.
            clock: defaults to the system clock.
            explain: called when the retries are exhausted; may raise a more specific error.
            managers: the check before the first write, if the socket leads to the managers.
        """
        self.check = check
        self.timeout_s = timeout_s
        self.clock = clock or SystemClock()
        self.random_bytes = random_bytes
        self.explain = explain
        self._managers = managers
        self._timeout_cause = "the managers may have lost their quorum or be very busy"

    def for_node(self, ref: str) -> Caller:
        """Return a caller for the calls that a manager relays to a node. Its timeouts name that node."""
        caller = copy.copy(self)
        caller._timeout_cause = f"node {ref} may be very busy or unreachable"
        return caller

    def request_id(self) -> str:
        """Return a request id for a new mutation. Its retries reuse the id."""
        return new_id(self.random_bytes)

    async def __call__(
        self, method: Method[Req, Res], request: Req, timeout_s: float | None = None, *, retry_s: float | None = None
    ) -> Res:
        """Call a unary method and return its response, retrying transient errors for `retry_s` or until the deadline.

        Raises:
            SwarmError: the server rejected the request or did not respond by the deadline.
        """
        limit_s = self.timeout_s if timeout_s is None else timeout_s
        if (deploy_id := CURRENT_DEPLOY.get()) and hasattr(request, "in_deploy"):
            request.in_deploy = deploy_id
        deadline_s: float | None = None
        errors: list[SwarmError] = []

        async def attempt() -> Res:
            nonlocal deadline_s
            try:
                await self.check()
            finally:
                # The first check may include an SSH login with a password prompt, which has its own time limit.
                deadline_s = deadline_s or self.clock.monotonic() + limit_s
            try:
                return await self._send(method, request, deadline_s)
            except grpc.RpcError as error:
                errors.append(self._translate_error(error, limit_s))
                raise errors[-1] from error

        try:
            return await self._retry_or_explain(attempt, limit_s if retry_s is None else retry_s)
        except SwarmError as error:
            # The last attempt may have had almost no time left, so an earlier error is more informative.
            reasons = [failure for failure in errors if failure.code is not Code.DEADLINE_EXCEEDED]
            if error.code is Code.DEADLINE_EXCEEDED and reasons:
                raise reasons[-1] from error
            raise

    async def _send(self, method: Method[Req, Res], request: Req, deadline_s: float) -> Res:
        def remaining_s() -> float:
            return max(deadline_s - self.clock.monotonic(), 0.001)

        if self._managers is None:
            return await method(request, timeout=remaining_s())
        if self._managers.is_needed_for(request):
            await self._managers.run(timeout=remaining_s())
        response = await method(request, timeout=remaining_s())
        self._managers.observe(response)
        return response

    async def require_current_managers(self) -> None:
        """Raise FAILED_PRECONDITION if the managers are too old for this client. Writes check that by themselves."""
        if (managers := self._managers) is not None and not managers.has_passed:
            await self(managers.run, None)

    async def pages(self, method: Method[Req, Res], request: Any, timeout_s: float | None) -> AsyncGenerator[Res, None]:
        """Call a list method once for each page, and yield the responses. The timeout applies to each call."""
        while True:
            response: Any = await self(method, request, timeout_s)
            yield response
            if not response.next_page:
                return
            request.page.token = response.next_page

    async def upload(self, method: Callable[..., Awaitable[T]], requests: AsyncIterator[Any], limit_s: float) -> T:
        """Call a client-streaming method and return its response. It is not retried, since `requests` is consumed.

        Raises:
            SwarmError: the server rejected the request or did not respond by the deadline; or `requests` raised it.
        """
        await self._retry_or_explain(self.check, min(limit_s, self.timeout_s))
        failures: list[SwarmError] = []

        async def watched() -> AsyncIterator[Any]:
            try:
                async for request in requests:
                    yield request
            except SwarmError as error:
                failures.append(error)
                raise

        try:
            return await method(watched(), timeout=limit_s)
        except asyncio.CancelledError:
            if failures:  # gRPC reports an error of the iterator as a cancellation
                raise failures[0] from None
            raise
        except grpc.RpcError as error:
            raise self._translate_error(error, limit_s) from error

    async def stream(
        self, open_call: Callable[[], Any], convert: Callable[[Any], T], timeout_s: float | None = None
    ) -> AsyncGenerator[T, None]:
        """Yield the converted responses of a server-streaming call, and cancel it when the generator is closed.

        A stream has no deadline, but its response headers must arrive within `timeout_s`.
        """
        limit_s = self.timeout_s if timeout_s is None else timeout_s

        await self._retry_or_explain(self.check, limit_s)
        call = open_call()
        try:
            async with asyncio.timeout(limit_s):
                await call.initial_metadata()
            async for response in call:
                yield convert(response)
        except grpc.RpcError as error:
            raise self._translate_error(error, limit_s) from error
        except TimeoutError as error:
            raise self._timeout_error(limit_s) from error
        finally:
            call.cancel()

    async def read(self, open_call: Callable[[], Any], convert: Callable[[Any], T]) -> AsyncGenerator[T, None]:
        """Yield the responses of a read-only streaming call. Transient errors are retried until the first response."""

        async def start() -> tuple[AsyncGenerator[T, None], list[T]]:
            responses = self.stream(open_call, convert)
            try:
                return responses, [await anext(responses)]
            except StopAsyncIteration:
                return responses, []

        responses, first_responses = await self._retry_or_explain(start, self.timeout_s)
        async with aclosing(responses):
            for response in first_responses:
                yield response
            async for response in responses:
                yield response

    async def _retry_or_explain(self, attempt: Callable[[], Awaitable[T]], limit_s: float) -> T:
        """Run `attempt`, retrying transient errors for up to `limit_s` seconds."""
        try:
            return await self._retry(attempt, limit_s)
        except SwarmError as error:
            if error.retryable:
                await self.explain()
            raise

    async def _retry(self, attempt: Callable[[], Awaitable[T]], limit_s: float) -> T:
        started_s = self.clock.monotonic()
        try:
            return await attempt()
        except SwarmError as error:
            remaining_s = limit_s - FIRST_PAUSE_S - (self.clock.monotonic() - started_s)
            if not error.retryable or remaining_s <= 0:
                raise

        async def retry_attempt() -> T:  # tenacity awaits only real coroutine functions
            return await attempt()

        import tenacity  # imported lazily, since most calls succeed on the first attempt

        await self.clock.sleep(FIRST_PAUSE_S)
        retrying = tenacity.AsyncRetrying(
            retry=tenacity.retry_if_exception(may_retry),
            wait=tenacity.wait_random_exponential(multiplier=0.05, max=1.0),
            stop=tenacity.stop_before_delay(remaining_s),
            sleep=self.clock.sleep,
            reraise=True,
        )
        return await retrying(retry_attempt)

    def _translate_error(self, error: grpc.RpcError, limit_s: float) -> SwarmError:
        from swarmpy.rpc.status import to_error

        translated = to_error(error)
        return self._timeout_error(limit_s) if translated.code is Code.DEADLINE_EXCEEDED else translated

    def _timeout_error(self, limit_s: float) -> SwarmError:
        return SwarmError(Code.DEADLINE_EXCEEDED, f"no response within {limit_s:g} s: {self._timeout_cause}; try again")


def may_retry(error: BaseException) -> bool:
    """Return whether the error is transient, so that the call may be retried."""
    return isinstance(error, SwarmError) and error.retryable

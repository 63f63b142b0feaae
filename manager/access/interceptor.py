"""The gRPC interceptor that identifies each call's user, applies the method's policy and sets the current caller."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Mapping
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import Any, Final, NoReturn

import grpc
import grpc.aio

from swarmpy.api.v1.access_pb2 import WhoAmIRequest
from swarmpy.api.v1.control_pb2 import CheckSpecResponse
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.audit.records import request_detail, request_targets
from swarmpy.manager.access.audit.trail import AuditedCall, AuditTrail
from swarmpy.manager.access.authentication import authenticate, check_policy, check_unchanged
from swarmpy.manager.access.caller import ANONYMOUS_USER, LOCAL_ADMIN, Principal, acting_as
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SSO_ISSUERS, TOKENS, USERS
from swarmpy.manager.store.watch import CompactedError, next_or_deadline
from swarmpy.model.states import NodeRole
from swarmpy.rpc.policy import ANONYMOUS_CREDENTIAL, POLICIES, Audit, Runs, Users, policy_of
from swarmpy.rpc.status import CREDENTIAL_KEY, SOURCE_KEY, STALE_KEY
from swarmpy.security.names import from_alternative_names
from swarmpy.util.aio.cancellation import race
from swarmpy.util.clock import Clock, next_poll_time_s

MAX_SOURCE_LENGTH: Final = 100
CONTACT_INTERVAL_S: Final = 10.0
MAX_CUT_OFF_S: Final = 30.0
"""How long users' streams continue on a manager that cannot reach a leader. It is much longer than an election."""

_Handle = Callable[[Principal, Any, Any], Awaitable[Any]]


class CallerInterceptor(grpc.aio.ServerInterceptor):
    """Runs each call as the user whose credential it carries, or as the local admin if it has none.

    It runs after `AuthAndErrorInterceptor` has admitted the peer, and before a call is forwarded to the leader.

    Args:
        read_barrier: waits until the store is up to date.
        audit: None on the nodes' port, since the manager that forwards a call records its failure.
        on_token_use: is called with the id of each token that authenticates a call.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        read_barrier: Callable[[], Awaitable[None]],
        audit: AuditTrail | None,
        on_token_use: Callable[[str], None],
    ) -> None:
        self._store, self._clock, self._read_barrier, self._audit = store, clock, read_barrier, audit
        self._on_token_use = on_token_use
        self._up_to_date_at_s = clock.monotonic()

    async def intercept_service(self, continuation: Any, details: grpc.HandlerCallDetails) -> Any:
        """Return the wrapped handler of `details.method`. Calls between nodes, such as heartbeats, are not wrapped."""
        handler = await continuation(details)
        method, metadata = details.method, dict(details.invocation_metadata or ())
        is_between_nodes = method in POLICIES and POLICIES[method].users is Users.NONE
        if handler is None or (is_between_nodes and CREDENTIAL_KEY not in metadata):
            return handler
        make: Callable[..., Any]
        if handler.response_streaming:
            handle = partial(self._stream, handler.unary_stream or handler.stream_stream)
            is_duplex = handler.request_streaming
            make = grpc.stream_stream_rpc_method_handler if is_duplex else grpc.unary_stream_rpc_method_handler
        else:
            handle = partial(self._unary, handler.unary_unary or handler.stream_unary)
            is_upload = handler.request_streaming
            make = grpc.stream_unary_rpc_method_handler if is_upload else grpc.unary_unary_rpc_method_handler
        serve = partial(self._serve, method, metadata, handle)
        return make(serve, handler.request_deserializer, handler.response_serializer)

    async def _serve(
        self, method: str, metadata: Mapping[str, Any], handle: _Handle, request: Any, context: Any
    ) -> Any:
        caller, policy = await self._identify(method, metadata, context), policy_of(method)
        if caller.token_id:
            self._on_token_use(caller.token_id)
        if in_deploy := getattr(request, "in_deploy", ""):
            caller = replace(caller, in_deploy=in_deploy)
        with acting_as(caller):
            try:
                check_policy(caller)
                if self._audit is not None and isinstance(request, WhoAmIRequest) and request.is_sign_in:
                    await self._audit.record_sign_in(caller)
                # `NodeCallProxy` records the calls that it relays, since it knows their targets.
                if self._audit is not None and policy.audit is not Audit.CHANGES and policy.runs is not Runs.NODE:
                    async with AuditedCall(self._audit, caller) as audited:
                        await audited.start(request_targets(self._store.view(), request), request_detail(request))
                        return await handle(caller, request, context)
                response = await handle(caller, request, context)
                if self._audit is not None and isinstance(response, CheckSpecResponse):
                    await self._audit.record_dry_run(caller, request, response)
                return response
            except SwarmError as error:
                if self._audit is not None and caller.user != ANONYMOUS_USER:  # or anyone could fill the log
                    await self._audit.record_failure(caller, error, request)
                raise

    async def _identify(self, method: str, metadata: Mapping[str, Any], context: Any) -> Principal:
        credential = metadata.get(CREDENTIAL_KEY)
        if credential is None:
            return Principal(LOCAL_ADMIN.user, LOCAL_ADMIN.grants, method=method)
        peer = from_alternative_names(context.auth_context().get("x509_subject_alternative_name", ()))
        if peer is not None and peer.role is not NodeRole.MANAGER:
            raise SwarmError(Code.PERMISSION_DENIED, "only managers may relay a user's call")
        source = metadata.get(SOURCE_KEY, "")[:MAX_SOURCE_LENGTH]
        if credential == ANONYMOUS_CREDENTIAL and policy_of(method).users is Users.ANYONE:
            return Principal(ANONYMOUS_USER, (), source=source, method=method)
        identify = partial(authenticate, credential=credential, source=source, method=method)
        try:
            caller = identify(self._store.view(), now_s=self._clock.now())
            check_policy(caller)
        except SwarmError:
            if STALE_KEY not in metadata:
                await self._read_barrier()  # a follower may not have applied a new token or grant yet
            return identify(self._store.view(), now_s=self._clock.now())
        return caller

    async def _unary(self, inner: Any, caller: Principal, request: Any, context: Any) -> Any:
        response = await inner(request, context)
        # For a read, the store has now caught up with the leader, so it may show that the token was revoked. Writes are
        # checked in their transaction.
        if caller.token_id and not hasattr(request, "request_id"):
            check_unchanged(self._store.view(), caller)
        return response

    async def _stream(self, inner: Any, caller: Principal, request: Any, context: Any) -> None:
        if caller.token_id:
            if inspect.isasyncgenfunction(inner):
                # Send the headers now, not with the first response. If that write were cancelled, gRPC would send the
                # headers again with the final status, and the status would never reach the client.
                await context.send_initial_metadata(())
            serve = self._write_responses(inner, caller, request, context)
            await race(serve, self._raise_when_changed(caller), self._raise_when_cut_off())
        else:
            await self._write_responses(inner, caller, request, context)

    async def _write_responses(self, inner: Any, caller: Principal, request: Any, context: Any) -> None:
        if not inspect.isasyncgenfunction(inner):
            await inner(request, context)
            return
        async with aclosing(inner(request, context)) as responses:
            async for response in responses:
                if caller.token_id:
                    check_unchanged(self._store.view(), caller, self._clock.now())
                await context.write(response)

    async def _raise_when_changed(self, caller: Principal) -> NoReturn:
        """Raise as soon as the caller's token expires, is revoked or has other grants, even if the stream is idle."""
        while True:
            with self._store.watch(USERS, TOKENS, SSO_ISSUERS) as watch:
                token = check_unchanged(self._store.view(), caller, self._clock.now())
                deadline_s = next_poll_time_s(self._clock, token.expires_at) if token.expires_at else None
                try:
                    await next_or_deadline(watch, self._clock, deadline_s)
                except CompactedError:
                    continue  # a snapshot replaced the state, which the next pass reads

    async def _raise_when_cut_off(self) -> NoReturn:
        """Raise once this manager has not reached a leader for `MAX_CUT_OFF_S`, and so may have missed a revocation.

        All open streams share the time of the last contact with a leader, so one successful check serves them all.
        """
        started_s = self._clock.monotonic()
        while True:
            await self._clock.sleep(CONTACT_INTERVAL_S)
            if self._clock.monotonic() < self._up_to_date_at_s + CONTACT_INTERVAL_S:
                continue
            try:
                await self._read_barrier()
                self._up_to_date_at_s = self._clock.monotonic()
            except SwarmError as error:
                if self._clock.monotonic() >= max(started_s, self._up_to_date_at_s) + MAX_CUT_OFF_S:
                    message = "this manager cannot reach a leader to confirm your access: connect to another manager"
                    raise SwarmError(Code.UNAVAILABLE, message) from error

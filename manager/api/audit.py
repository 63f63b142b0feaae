"""The Audit and AuditWriter gRPC services."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any, Final

import grpc.aio

from swarmpy.api.v1 import audit_pb2 as pb
from swarmpy.api.v1 import audit_pb2_grpc
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.audit import log as audit_log
from swarmpy.manager.api.forwarding import LeaderForwarder
from swarmpy.manager.api.preconditions import checked_request_id
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import AUDIT_LOG_HEAD
from swarmpy.manager.store.watch import CompactedError, next_or_deadline
from swarmpy.model.access.audit import AuditPage, AuditRecord
from swarmpy.rpc.convert import pack, unpack
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id

# ruff: noqa: N802  # the methods have the names that the proto gives them

READ_WAIT_S: Final = 5.0
APPEND_TIMEOUT_S: Final = 3.0


class AuditServicer(audit_pb2_grpc.AuditServicer):
    """Serves the audit log. Clients follow the log by long polling, so every poll is authorized again."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store, self._clock = store, clock

    async def ReadAudit(self, request: pb.ReadAuditRequest, context: Any) -> pb.ReadAuditResponse:
        page = self._read(request)
        if request.wait and page.last == request.after:
            # A snapshot from the leader ends the watch, and may have brought new records.
            with self._store.watch(AUDIT_LOG_HEAD) as watch, contextlib.suppress(CompactedError):
                await next_or_deadline(watch, self._clock, self._clock.monotonic() + READ_WAIT_S)
            page = self._read(request)
        return pb.ReadAuditResponse(page=pack(page))

    def _read(self, request: pb.ReadAuditRequest) -> AuditPage:
        return audit_log.read(self._store.view(), after=max(request.after, 0), since=request.since, user=request.user)


class AuditWriter(audit_pb2_grpc.AuditWriterServicer):
    """Stores, through the leader, the audit records of calls that have no write transaction of their own."""

    def __init__(self, store: Store, forwarder: LeaderForwarder, random_bytes: RandomBytes) -> None:
        self._store, self._forwarder, self._random_bytes = store, forwarder, random_bytes

    async def append(self, record: AuditRecord) -> None:
        """Store a record once. Raises SwarmError if no leader confirms that within `APPEND_TIMEOUT_S`."""
        request = pb.AppendAuditRequest(request_id=new_id(self._random_bytes), record=pack(record))

        async def on_leader(channel: grpc.aio.Channel, remaining_s: float) -> pb.AppendAuditResponse:
            response: pb.AppendAuditResponse = await audit_pb2_grpc.AuditWriterStub(channel).AppendAudit(
                request, timeout=remaining_s
            )
            return response

        try:
            async with asyncio.timeout(APPEND_TIMEOUT_S):
                await self._forwarder.call(lambda: self.AppendAudit(request, None), on_leader)
        except TimeoutError as error:
            raise SwarmError(Code.UNAVAILABLE, "no leader stored the audit record in time") from error

    async def AppendAudit(self, request: pb.AppendAuditRequest, context: Any) -> pb.AppendAuditResponse:
        record = unpack(request.record, AuditRecord)
        await self._store.update(lambda tx: audit_log.append(tx, record), request_id=checked_request_id(request))
        return pb.AppendAuditResponse()

"""Client calls for the audit log."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import TYPE_CHECKING, Final

from swarmpy.api.v1 import audit_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.errors import SwarmError
from swarmpy.model.access.audit import AuditPage
from swarmpy.rpc.convert import unpack

if TYPE_CHECKING:
    from swarmpy.api.v1.audit_pb2_grpc import AuditAsyncStub  # exists only in the type stubs

_SERVER_WAIT_S: Final = 5.0
_FOLLOW_ATTEMPTS: Final = 4
"""How often to try each read while following the log. A call to a hung manager times out; only the next fails over."""


class Audit:
    """The record of who did what (`client.audit`). Only admins may read it."""

    def __init__(self, stub: AuditAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def read(
        self, *, after: int = 0, since: float = 0.0, user: str = "", follow: bool = False
    ) -> AsyncGenerator[AuditPage]:
        """Yield the log in pages, oldest first. A page may have no records.

        Args:
            after: the number of the last record that the caller has; use it to resume.
            since: a Unix timestamp; 0 is no limit.
            user: return only this user's records.
            follow: continue with new records instead of stopping at the end.
        """
        request = pb.ReadAuditRequest(after=after, since=since, user=user)
        page = await self._read_page(request, attempts=1)
        while True:
            yield page
            if page.position >= page.last and not follow:
                return
            request.after, request.wait = page.position, page.position >= page.last
            page = await self._read_page(request, attempts=_FOLLOW_ATTEMPTS if follow else 1)

    async def _read_page(self, request: pb.ReadAuditRequest, *, attempts: int) -> AuditPage:
        while True:
            try:
                response = await self._call(self._stub.ReadAudit, request, self._call.timeout_s + _SERVER_WAIT_S)
            except SwarmError as error:
                attempts -= 1
                if not error.retryable or not attempts:
                    raise
            else:
                return unpack(response.page, AuditPage)

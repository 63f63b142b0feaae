"""Cache of service versions as protobuf messages, built once and shared by all sessions."""

from __future__ import annotations

from typing import Final, NamedTuple, cast

from swarmpy.api.v1 import types_pb2
from swarmpy.manager.policy.deployers import has_deployer
from swarmpy.manager.store.view import StoreView
from swarmpy.model.service import ServiceVersion
from swarmpy.model.spec import STACK_LABEL
from swarmpy.rpc.convert import to_proto

MAX_CACHE_BYTES: Final = 8 * 1024 * 1024
_MIN_ENTRY_BYTES: Final = 4096  # minimum memory footprint of a message


class CachedTaskTemplate(NamedTuple):
    """A service version row and its shared protobuf message, which must not be modified."""

    row: ServiceVersion
    message: types_pb2.ServiceVersion
    size_bytes: int


class TaskTemplateCache:
    """Size-limited cache of recently built `CachedTaskTemplate` messages."""

    def __init__(self) -> None:
        self._entries: dict[str, CachedTaskTemplate] = {}
        self._size_bytes = 0

    def evict(self, version_id: str) -> None:
        """Evict a changed or deleted version promptly, since it may hold registry credentials."""
        if (cached := self._entries.pop(version_id, None)) is not None:
            self._size_bytes -= max(cached.size_bytes, _MIN_ENTRY_BYTES)

    def get(self, view: StoreView, row: ServiceVersion) -> CachedTaskTemplate:
        cached = self._entries.get(row.id)
        if cached is not None and cached.row is row:
            return cached
        self.evict(row.id)
        if self._size_bytes >= MAX_CACHE_BYTES:
            self._entries, self._size_bytes = {}, 0
        message = cast(types_pb2.ServiceVersion, to_proto(row))
        message.has_deployer = has_deployer(view, row.labels.get(STACK_LABEL, ""))
        template = self._entries[row.id] = CachedTaskTemplate(row, message, message.ByteSize())
        self._size_bytes += max(template.size_bytes, _MIN_ENTRY_BYTES)
        return template

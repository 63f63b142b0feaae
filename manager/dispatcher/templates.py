"""Cache of service versions as protobuf messages, built once and shared by all sessions."""

from __future__ import annotations

from typing import Final, NamedTuple, cast

from swarmpy.api.v1 import types_pb2
from swarmpy.model.service import ServiceVersion
from swarmpy.wire.convert import to_proto

KEPT_BYTES: Final = 8 * 1024 * 1024
_LEAST_BYTES: Final = 4096  # minimum memory footprint of a message


class Template(NamedTuple):
    """A service version row and its shared protobuf message, which must not be modified."""

    row: ServiceVersion
    message: types_pb2.ServiceVersion
    size_bytes: int


class Templates:
    """Size-limited cache of recently built `Template` messages."""

    def __init__(self) -> None:
        self._kept: dict[str, Template] = {}
        self._kept_bytes = 0

    def forget(self, version_id: str) -> None:
        """Evict a changed or deleted version promptly, since it may hold registry credentials."""
        if (kept := self._kept.pop(version_id, None)) is not None:
            self._kept_bytes -= max(kept.size_bytes, _LEAST_BYTES)

    def of(self, row: ServiceVersion) -> Template:
        kept = self._kept.get(row.id)
        if kept is not None and kept.row is row:
            return kept
        self.forget(row.id)
        if self._kept_bytes >= KEPT_BYTES:
            self._kept, self._kept_bytes = {}, 0
        message = cast(types_pb2.ServiceVersion, to_proto(row))
        made = self._kept[row.id] = Template(row, message, message.ByteSize())
        self._kept_bytes += max(made.size_bytes, _LEAST_BYTES)
        return made

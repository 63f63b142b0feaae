"""Service versions as messages: each goes to every node with one of its tasks, and is made once for them all."""

from __future__ import annotations

from typing import Final, NamedTuple, cast

from swarmpy.api.v1 import types_pb2
from swarmpy.model.service import ServiceVersion
from swarmpy.wire.convert import to_proto

KEPT_BYTES: Final = 8 * 1024 * 1024
_LEAST_BYTES: Final = 4096  # what a message takes in memory, however little is in it


class Template(NamedTuple):
    """A row and its message, which nobody may change."""

    row: ServiceVersion
    message: types_pb2.ServiceVersion
    size_bytes: int


class Templates:
    """The messages that were made last."""

    def __init__(self) -> None:
        self._kept: dict[str, Template] = {}
        self._kept_bytes = 0

    def forget(self, version_id: str) -> None:
        """Let go of a version that has changed or is gone: it may hold a registry's credentials."""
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

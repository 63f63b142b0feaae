"""Reservation of disk space before the core accepts anything that must be persisted."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.log.errors import log_too_long_error
from swarmpy.manager.raft.log.storage import RaftStorage
from swarmpy.manager.raft.types import Message, MessageKind

_log: Final = structlog.get_logger()
_FRAME_SLACK_BYTES: Final = 1024  # a frame's header and sector padding
# Messages that can make a member persist a vote, a term or a NOOP entry, even within its current term.
_PERSISTING_KINDS: Final = frozenset(
    {
        MessageKind.VOTE,
        MessageKind.PRE_VOTE_RESPONSE,
        MessageKind.VOTE_RESPONSE,
        MessageKind.TIMEOUT_NOW,
    }
)


class DiskSpaceReservations:
    """Tracks accepted but unwritten entries, to guarantee that they all fit on disk.

    `full` is the reason why writes are rejected, or None. It stays set until the rejected write would fit, even if a
    smaller write already fits.

    Args:
        max_log_bytes: the log size above which only control records, such as votes, are accepted.
    """

    def __init__(self, storage: RaftStorage, max_log_bytes: int) -> None:
        self._storage, self._max_log_bytes = storage, max_log_bytes
        self._entries = self._data_bytes = 0
        self._framed_entries = self._framed_bytes = 0
        self._rejected = (0, 0)  # entries and bytes of the largest frame that did not fit
        self.full: str | None = None

    def reserve(self, entries: int, data_bytes: int) -> SwarmError | None:
        """Reserve space for more entries. Return None on success, or else the error."""
        rejection = self._try_reserve(self._entries + entries, self._data_bytes + data_bytes, control=False)
        if rejection is None:
            self._entries += entries
            self._data_bytes += data_bytes
        return rejection

    def reserve_control(self) -> bool:
        """Return whether a control record will fit on disk: a vote, a snapshot's metadata or a NOOP entry.

        Control records may use the space that the log keeps in reserve for a full disk.
        """
        return self._try_reserve(self._entries, self._data_bytes, control=True) is None

    def reserve_for_message(self, message: Message, term: int) -> bool:
        """Reserve disk space for what receiving `message` in `term` must persist, and return whether it fits."""
        if message.kind is MessageKind.APPEND and message.entries:
            return self.reserve(len(message.entries), sum(len(e.data) for e in message.entries)) is None
        if (mark := message.snapshot) is not None:
            return self._catch_full(lambda: self._storage.reserve_for_snapshot(mark)) is None
        if message.kind in _PERSISTING_KINDS or (message.term > term and message.kind is not MessageKind.PRE_VOTE):
            return self.reserve_control()
        return True

    def begin_frame(self) -> None:
        """Assign all disk space reserved so far to the WAL write that is about to start."""
        self._framed_entries, self._framed_bytes = self._entries, self._data_bytes
        self._entries = self._data_bytes = 0

    def end_frame(self) -> None:
        """Release the disk space reserved for the current WAL write, after it finished or turned out to be empty."""
        self._framed_entries = self._framed_bytes = 0

    def recheck(self) -> None:
        """Clear the disk-full state (`full`) if the largest write that was rejected would now fit."""
        if self.full is not None and self._try_reserve(*self._rejected, control=False) is None:
            _log.info("raft_log_space_available")
            self.full, self._rejected = None, (0, 0)

    def _try_reserve(self, entries: int, data_bytes: int, *, control: bool) -> SwarmError | None:
        if self._framed_entries:
            entries, data_bytes = entries + self._framed_entries, data_bytes + self._framed_bytes + _FRAME_SLACK_BYTES
        rejection = self._catch_full(lambda: self._reserve_storage(entries, data_bytes, control=control))
        if rejection is not None:
            self._rejected = max(self._rejected[0], entries), max(self._rejected[1], data_bytes)
        return rejection

    def _reserve_storage(self, entries: int, data_bytes: int, *, control: bool) -> None:
        if not control and self._storage.log_bytes > self._max_log_bytes:
            raise log_too_long_error(self._storage.log_bytes)
        self._storage.reserve(entries, data_bytes, control=control)

    def _catch_full(self, reserve: Callable[[], None]) -> SwarmError | None:
        """Run `reserve` and return its out-of-space error, if any. Only the first such error is logged."""
        try:
            reserve()
        except SwarmError as error:
            if error.code is not Code.RESOURCE_EXHAUSTED:
                raise
            if self.full is None:
                _log.error("raft_log_full", reason=error.message)
            self.full = error.message
            return error
        return None

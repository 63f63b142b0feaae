"""This manager's view of Raft leadership, for packages that need nothing else from Raft."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

from swarmpy.errors import Code, SwarmError, precondition, unreached
from swarmpy.manager.leadership.initial_state import has_old_level, wait_for_supported_level
from swarmpy.manager.raft.types import LeadershipStatus, RaftStatus
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import MANAGERS, NODES
from swarmpy.model.cluster.node import ManagerStatus
from swarmpy.model.cluster.upgrade_path import old_manager_message

LEVEL_WAIT_S: Final = 8.0


class LeaderTracker:
    """Tracks the current leader and its address. Changes arrive in order with the applied log entries.

    Args:
        barrier: the log's read barrier.
        status: returns this member's Raft status.
        addr: this manager's advertised `host:port`.
    """

    def __init__(
        self, store: Store, barrier: Callable[[], Awaitable[None]], status: Callable[[], RaftStatus], addr: str = ""
    ) -> None:
        self._store, self._barrier, self._status, self._addr = store, barrier, status, addr
        self._leadership = LeadershipStatus(is_leader=False, term=0, leader_id=0)
        self._callbacks: set[Callable[[], None]] = set()

    def set_leadership(self, leadership: LeadershipStatus) -> None:
        """Record a leadership change and run the callbacks."""
        self._leadership = leadership
        for callback in tuple(self._callbacks):
            callback()

    @property
    def is_leader(self) -> bool:
        """Whether this manager is the leader and has applied everything committed before its term.

        A leader of older state accepts no write until it has raised the level.
        """
        return self._leadership.is_leader and not has_old_level(self._store.view())

    @property
    def leader_addr(self) -> str:
        """`host:port` of the leader; empty if this manager knows of no leader."""
        status = self._status()
        if status.leader_id == status.member_id and not self.is_leader:
            return ""  # not ready to lead yet, or stalled
        leader_id = status.leader_id
        return next((m.addr for m in self._managers() if m.raft_id == leader_id), "") if leader_id else ""

    @property
    def addresses(self) -> tuple[str, ...]:
        """`host:port` of all managers, in a fixed order."""
        return tuple(manager.addr for manager in self._managers())

    @property
    def unreachable_reason(self) -> str:
        """An error message if this manager has joined but no other manager has contacted it yet; otherwise empty."""
        status = self._status()
        return "" if status.term or status.conf.voters else unreached(self._addr).message

    async def read_barrier(self) -> None:
        """Wait until every write that was acknowledged before the call has been applied on this manager.

        Raises:
            SwarmError: UNAVAILABLE, no quorum; FAILED_PRECONDITION, no other manager has contacted this one yet,
                or the leader runs an earlier release that has not been finalized.
        """
        try:
            await self._barrier()
        except SwarmError as error:
            if error.code is Code.UNAVAILABLE and (reason := self.unreachable_reason):
                raise precondition(reason) from error
            raise
        if has_old_level(self._store.view()):  # a leader of this release is about to raise it
            try:
                async with asyncio.timeout(LEVEL_WAIT_S):
                    await wait_for_supported_level(self._store)
            except TimeoutError as error:
                raise precondition(old_manager_message(self.leader_addr)) from error

    @contextmanager
    def on_leader_change(self, callback: Callable[[], None]) -> Iterator[None]:
        """Call `callback` at every change of the leader while the block runs."""
        self._callbacks.add(callback)
        try:
            yield
        finally:
            self._callbacks.discard(callback)

    def _managers(self) -> list[ManagerStatus]:
        nodes = self._store.view().find(NODES, "group", MANAGERS)
        return sorted((n.manager for n in nodes if n.manager is not None), key=lambda m: m.raft_id)

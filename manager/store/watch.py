"""Watches: one bounded history of commits, which each watch reads at its own pace."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Container
from operator import attrgetter
from types import TracebackType
from typing import Any, Final, NoReturn, Protocol, Self, TypeAlias

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS, Table
from swarmpy.util.aio.stalls import working
from swarmpy.util.clock import Clock, wait_with_timeout

log = structlog.get_logger()

MIN_HISTORY_CHANGES: Final = 5_000
HISTORY_CHANGES_PER_ROW: Final = 10
MIN_READ_COMMITS: Final = 100
MIN_READ_BYTES: Final = 2 * 1024 * 1024
READ_BYTES_PER_ROW: Final = 256

CommitSelector: TypeAlias = Callable[[Commit], Commit | None]
"""Returns the part of a commit that a watch delivers, or None to skip it."""


class CompactedError(SwarmError):
    """A watch fell behind the retained history. The caller must read the state again and start a new watch.

    `revision` is the store's revision at the time of the error. A caller that rereads the state and opens the new watch
    without an await in between does not need that revision.
    """

    def __init__(self, since: int, revision: int) -> None:
        self.revision = revision
        super().__init__(
            Code.COMPACTED,
            f"the changes after revision {since} were compacted: read the state again and watch from {revision}",
        )


class Watch:
    """The commits that touch some tables, in order. Use it as a context manager, on the store's event loop.

    Args:
        service_id: lets it skip the commits that change only other services and their tasks. A deploy has such a watch
            for each service, so waking them all for each commit would cost quadratic time.
    """

    def __init__(
        self,
        history: CommitHistory,
        tables: frozenset[Table[Any]],
        since: int,
        select: CommitSelector | None = None,
        service_id: str = "",
    ) -> None:
        self._history = history
        self._select, self._service_id = select, service_id
        self._tables = tables
        self.last_read = since
        self._pending = False
        self._uses = 0
        self._waiter: asyncio.Future[None] | None = None

    def __enter__(self) -> Self:
        self._history.open(self)
        if self.last_read < self._history.last:
            self.wake()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._history.close(self)

    async def next(self) -> Commit:
        """Wait for the next commit and return it. Cancelling the call loses no commit.

        Raises:
            CompactedError: this watch fell behind the history; all later calls raise it too.
        """
        while True:
            commit = self.poll()
            if commit is not None:
                return commit
            await self.wait()

    def drain(self) -> list[Commit]:
        """Return the commits that are there already, without waiting. Raises CompactedError as `next` does."""
        commits = []
        while (commit := self.poll()) is not None:
            commits.append(commit)
        return commits

    def poll(self) -> Commit | None:
        """Return the next commit if it is there already. Raises CompactedError as `next` does."""
        self._uses += 1
        while self._pending:
            if self.last_read < self._history.first - 1:
                raise CompactedError(max(self.last_read, 0), self._history.last)
            if self.last_read >= self._history.last:
                self._pending = False
                return None
            self.last_read += 1
            commit = self._filtered(self._history[self.last_read])
            if commit is not None and self._select is not None:
                commit = self._select(commit)
            if commit is not None:
                return commit
        return None

    async def wait(self) -> None:
        """Wait until `poll` may have a commit or an error. Only one task may wait at a time."""
        assert self._waiter is None, "only one task may wait for a watch"
        self._uses += 1
        if self._pending:
            return
        self._waiter = asyncio.get_running_loop().create_future()
        try:
            await self._waiter
        finally:
            self._waiter = None

    def position(self) -> int | None:
        """Return a number that changes whenever the reader returns to this watch, or None while it is waiting."""
        return self._uses if self._waiter is None else None

    def on_commit(self, revision: int, tables: frozenset[Table[Any]], services: Container[str] | None) -> None:
        """Notify the watch of a new commit. If it is caught up, it skips commits of no interest without waking."""
        if self._pending or revision <= self.last_read:
            return
        is_unrelated = self._service_id and services is not None and self._service_id not in services
        if is_unrelated or self._tables.isdisjoint(tables):
            self.last_read = revision
        else:
            self.wake()

    def invalidate(self) -> None:
        """Invalidate the watch because the whole state was replaced."""
        self.last_read = -1
        self.wake()

    def wake(self) -> None:
        """Mark the watch as having unread history, and wake its waiter."""
        self._pending = True
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def _filtered(self, commit: Commit) -> Commit | None:
        if commit.tables.isdisjoint(self._tables):
            return None
        if commit.tables <= self._tables:
            return commit
        return Commit(commit.revision, tuple(change for change in commit.changes if change.table in self._tables))


def _changed_services(commit: Commit) -> set[str] | None:
    """Return the ids of the services whose rows or tasks a commit changes; None if it changes a node."""
    if NODES in commit.tables:
        return None
    tasks = filter(None, (change.after or change.before for change in commit.changes_to(TASKS)))
    return {change.id for change in commit.changes_to(SERVICES)} | {task.service_id for task in tasks}


class CommitHistory:
    """The most recent commits, bounded by change count and bytes, and the watches that read them.

    Only replaced or deleted rows count toward the bytes, since the others are in memory anyway. A small store keeps
    fewer changes, because a watch that falls behind can reread it cheaply.

    Commits that every open watch has read serve only watches that have yet to open or resume. They get a lower limit in
    bytes, about the size of the store, because the decoded rows take several times as much and never expire.
    """

    def __init__(self, change_limit: int, max_bytes: int) -> None:
        self._change_limit, self._max_bytes = change_limit, max_bytes
        self._commits: deque[Commit] = deque()
        self._changes = self._replaced_bytes = 0
        self._watches: dict[Watch, None] = {}
        self.last = 0

    @property
    def first(self) -> int:
        """The revision of the oldest commit that is kept; `last + 1` if none is."""
        return self.last + 1 - len(self._commits)

    def __getitem__(self, revision: int) -> Commit:
        return self._commits[revision - self.first]

    def open(self, watch: Watch) -> None:
        self._watches[watch] = None

    def close(self, watch: Watch) -> None:
        self._watches.pop(watch, None)

    def publish(self, commit: Commit, rows: int) -> None:
        """Append the next revision's commit and wake the watches that it affects.

        Args:
            rows: the number of rows now in the store.
        """
        assert commit.revision == self.last + 1, "revisions have no gaps"
        self._commits.append(commit)
        self.last = commit.revision
        self._changes += 1 + len(commit.changes)
        self._replaced_bytes += commit.replaced_bytes
        max_changes = min(self._change_limit, max(MIN_HISTORY_CHANGES, HISTORY_CHANGES_PER_ROW * rows))
        while self._changes > max_changes or self._replaced_bytes > self._max_bytes:
            self._drop_oldest()
        max_read_bytes = max(MIN_READ_BYTES, READ_BYTES_PER_ROW * rows)
        if self._replaced_bytes > max_read_bytes:
            read = min([self.last - MIN_READ_COMMITS, *map(attrgetter("last_read"), self._watches)])
            while self._replaced_bytes > max_read_bytes and self.first <= read:
                self._drop_oldest()
        services = _changed_services(commit)
        for watch in self._watches:
            watch.on_commit(commit.revision, commit.tables, services)

    def _drop_oldest(self) -> None:
        dropped = self._commits.popleft()
        self._changes -= 1 + len(dropped.changes)
        self._replaced_bytes -= dropped.replaced_bytes

    def restart(self, revision: int) -> None:
        """Forget everything: the state was replaced as a whole and is now at `revision`."""
        self._commits.clear()
        self._changes = self._replaced_bytes = 0
        self.last = revision
        for watch in self._watches:
            watch.invalidate()


class WatchSource(Protocol):
    def watch(self, *tables: Table[Any]) -> Watch: ...


async def keep_watching(
    name: str, store: WatchSource, follow: Callable[[Watch], Awaitable[None]], *tables: Table[Any]
) -> NoReturn:
    """Run `follow` with a watch of `tables`. Restart it with a new watch if it returns or its watch falls behind.

    `follow` must begin by reading the store. If it does so before its first await, the watch delivers exactly the
    changes made after that read. `name` identifies the caller in the log.

    `follow` counts as stalled while it neither returns to the watch nor writes; see `swarmpy.util.aio.stalls`.
    """
    while True:
        try:
            with store.watch(*tables) as watch, working(watch.position):
                await follow(watch)
        except CompactedError as error:
            log.info("watch_restarted", loop=name, reason=error.message)


async def next_or_deadline(watch: Watch, clock: Clock, deadline_s: float | None) -> Commit | None:
    """Return the next commit, or None once `clock.monotonic()` has reached `deadline_s` (None: no deadline).

    A commit that is already available is returned even if the deadline has passed. Cancelling the call loses no commit.

    Raises:
        CompactedError: the watch was too slow; read the state again.
    """
    if deadline_s is None:
        return await watch.next()
    while True:
        commit = watch.poll()
        remaining_s = deadline_s - clock.monotonic()
        if commit is not None or remaining_s <= 0:
            return commit
        await wait_with_timeout(clock, remaining_s, watch.wait())

"""Watch-based waiting for a service to converge, and for tasks to be removed."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection
from contextlib import aclosing, asynccontextmanager
from functools import partial
from typing import Final, Protocol

from swarmpy.client.convergence import Convergence, Progress
from swarmpy.client.nodes import Nodes
from swarmpy.client.results import Changes, ObjectKind
from swarmpy.client.selection import TaskFilter
from swarmpy.client.services import Services
from swarmpy.client.tasks import Tasks
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.service import Service
from swarmpy.model.task import Task
from swarmpy.model.verdict import RECOVERY_WAIT_S
from swarmpy.units import human_duration

_QUEUE_SIZE: Final = 8  # a change may hold a megabyte

PROGRESS_TIMEOUT_S: Final = 600.0
"""How long to wait for a service that makes no progress."""
PATIENCE_S: Final = PROGRESS_TIMEOUT_S
"""The former name of `PROGRESS_TIMEOUT_S`."""

COMPLETION_TIMEOUT_S: Final = 10.0
"""How long to wait, after the monitor period, for the managers to record the update as complete."""

LEADER_CHECK_INTERVAL_S: Final = 45.0
"""A wait ends after two failed checks in a row, so it outlasts an outage of this length."""

Received = Changes | SwarmError


class Watches(Protocol):
    """The client calls that are needed to wait for a service or its tasks."""

    @property
    def services(self) -> Services: ...

    @property
    def tasks(self) -> Tasks: ...

    @property
    def nodes(self) -> Nodes: ...

    def watch(
        self, *, kinds: tuple[ObjectKind, ...] = (), since: int = 0, service_id: str = ""
    ) -> AsyncGenerator[Changes, None]: ...


async def converge(
    client: Watches,
    service: Service,
    *,
    monitor_s: float,
    show: Callable[[Progress], None],
    rollback: bool = False,
    patience_s: float = PROGRESS_TIMEOUT_S,
    until: Callable[[Progress], bool] = lambda progress: False,
    now: float = math.inf,
) -> Progress:
    """Wait for the service that a mutation has returned. See `Convergence` and `follow` for the arguments."""
    state = Convergence(service, rollback=rollback, now=now)
    return await follow(client, state, monitor_s=monitor_s, show=show, patience_s=patience_s, until=until)


async def follow(
    client: Watches,
    state: Convergence,
    *,
    monitor_s: float,
    show: Callable[[Progress], None],
    patience_s: float = PROGRESS_TIMEOUT_S,
    until: Callable[[Progress], bool] = lambda progress: False,
) -> Progress:
    """Keep `state` current until its service matches its spec, and the managers have found its version good.

    If that verdict is from before the wait, or the managers store none, the service must match its spec for
    `monitor_s` in a row, and for `state.min_uptime_s`.

    After a nonzero `monitor_s`, the managers get `COMPLETION_TIMEOUT_S` to end the update. Otherwise the caller's next
    read could still find it in progress, and its next update would be recorded as interrupting this one.

    The wait also ends if the update needs the user to promote or resume it: see `awaits` in the returned progress.

    Args:
        show: a callback for each change in progress.
        patience_s: how long all unfinished tasks may keep failing or waiting, beyond the service's own deadline.
        until: ends the wait early, at the first progress without a failure for which it returns True.

    Raises:
        SwarmError: FAILED_PRECONDITION if the version is bad, the update paused, was rolled back or was superseded, or
            the service was removed or will start no more tasks; DEADLINE_EXCEEDED if it makes no progress.
    """
    service = state.service
    # The managers' deadline for an update must pass first, because it may start a rollback.
    margin_s = COMPLETION_TIMEOUT_S if state.is_rolling_out else 0.0
    limit_s = patience_s + service.spec.release.deadline_s + margin_s
    deadline = _ProgressDeadline(limit_s, service.spec.task.container.stop_grace_period_s)
    while True:
        tasks, revision = await client.tasks.snapshot(TaskFilter(service_ids=(service.id,)))
        kinds = (ObjectKind.SERVICE, ObjectKind.TASK, ObjectKind.NODE)
        nodes = await client.nodes.list()  # a task keeps its last state while its node is down
        state.reset((await client.services.get(service.id)).service, tasks, nodes)
        for task in state.unknown_versions().values():
            state.learn((await client.tasks.get(task.id))[1])
        changes = client.watch(kinds=kinds, since=revision, service_id=service.id)
        try:
            async with _read_into_queue(changes, partial(client.services.get, service.id)) as queue:
                progress = await _wait_until_stable(state, queue, monitor_s, show, deadline, until)
        except SwarmError as error:
            if error.code is not Code.COMPACTED:
                raise
        else:
            return progress


class _ProgressDeadline:
    """The deadline for a service that keeps failing or waiting, across task restarts. Times are monotonic seconds."""

    def __init__(self, limit_s: float, stop_grace_period_s: float) -> None:
        self._limit_s, self._stop_grace_period_s = limit_s, stop_grace_period_s
        self._converged_at_s: float | None = None
        self.expires_at_s: float | None = None

    def update(self, progress: Progress, now_s: float) -> None:
        """Update the deadline from the current progress. Time spent converged does not count toward it.

        Raises:
            SwarmError: DEADLINE_EXCEEDED once the deadline has passed.
        """
        if progress.converged:
            self._converged_at_s = self._converged_at_s or now_s
            return
        if self.expires_at_s is not None and self._converged_at_s is not None:
            self.expires_at_s += now_s - self._converged_at_s
        self._converged_at_s = None
        if not progress.held_up:
            self.expires_at_s = None
            return
        grace_s = self._stop_grace_period_s if progress.stopping else 0.0
        self.expires_at_s = self.expires_at_s or now_s + self._limit_s + grace_s
        if now_s >= self.expires_at_s:
            raise SwarmError(
                Code.DEADLINE_EXCEEDED,
                f"service {progress.name} has made no progress for {human_duration(self._limit_s)} "
                f"({progress.held_up}); the swarm keeps trying: see `swarmpy service ps {progress.name}`",
                retryable=False,
            )


async def _wait_until_stable(
    state: Convergence,
    queue: asyncio.Queue[Received],
    monitor_s: float,
    show: Callable[[Progress], None],
    deadline: _ProgressDeadline,
    until: Callable[[Progress], bool],
) -> Progress:
    loop = asyncio.get_running_loop()
    shown: Progress | None = None
    stable_at_s: float | None = None
    recovery_ends_at_s = loop.time() + RECOVERY_WAIT_S
    while True:
        progress = state.progress()
        # After a rollback, the counts are those of the restored version.
        is_restored = progress.converged and progress.failure and (state.is_rolled_back or not state.awaits_verdict)
        if progress != shown and not is_restored:
            show(progress)
            shown = progress
        if progress.failure:
            raise precondition(progress.failure)
        if progress.verified or progress.awaits or until(progress):
            return progress
        deadline.update(progress, loop.time())
        is_stable = progress.converged and not state.awaits_verdict
        if is_stable:
            stable_at_s = stable_at_s or loop.time() + max(monitor_s, state.min_uptime_s)
            ends_at_s: float | None = stable_at_s + (COMPLETION_TIMEOUT_S if monitor_s and state.is_rolling_out else 0)
        else:
            stable_at_s, ends_at_s = None, None if progress.converged else deadline.expires_at_s
        if state.awaits_recovery:
            ends_at_s = min(ends_at_s or math.inf, recovery_ends_at_s)
        try:
            async with asyncio.timeout_at(ends_at_s):
                state.apply(_changes_or_raise(await queue.get()).changes)
        except TimeoutError:
            if is_stable:
                return progress
            if ends_at_s == recovery_ends_at_s:
                state.end_recovery_wait()


async def tasks_gone(
    client: Watches, service_ids: Collection[str], *, show: Callable[[int], None] = lambda left: None
) -> None:
    """Wait until these removed services have no tasks left.

    Args:
        show: called with the number of remaining tasks whenever it changes.
    """
    wanted = frozenset(service_ids)
    snapshot = partial(client.tasks.snapshot, TaskFilter(service_ids=tuple(wanted)))
    while wanted:
        tasks, revision = await snapshot()
        left = {task.id for task in tasks}
        try:
            async with _read_into_queue(client.watch(kinds=(ObjectKind.TASK,), since=revision), snapshot) as queue:
                show(len(left))
                while left:
                    before = len(left)
                    _update_remaining(left, _changes_or_raise(await queue.get()), wanted)
                    if len(left) != before:
                        show(len(left))
        except SwarmError as error:
            if error.code is not Code.COMPACTED:
                raise
        else:
            return


def _update_remaining(left: set[str], changes: Changes, wanted: frozenset[str]) -> None:
    for change in changes.changes:
        task = change.object
        if isinstance(task, Task) and task.service_id in wanted:
            if change.removed:
                left.discard(task.id)
            else:
                left.add(task.id)


@asynccontextmanager
async def _read_into_queue(
    changes: AsyncGenerator[Changes, None], check: Callable[[], Awaitable[object]]
) -> AsyncIterator[asyncio.Queue[Received]]:
    """Read a stream into a queue, so that a wait for the next item can time out without closing the stream.

    Args:
        check: a read that is repeated meanwhile. A manager that is cut off fails it, while its stream only goes quiet.
    """
    queue: asyncio.Queue[Received] = asyncio.Queue(_QUEUE_SIZE)

    async def read() -> None:
        try:
            async with aclosing(changes):
                async for item in changes:
                    await queue.put(item)
            await queue.put(SwarmError(Code.UNAVAILABLE, "the manager closed the watch stream; try again"))
        except SwarmError as error:
            await queue.put(error)

    async def keep_checking() -> None:
        has_failed = False
        while True:
            await asyncio.sleep(LEADER_CHECK_INTERVAL_S)
            try:
                await check()
                has_failed = False
            except SwarmError as error:
                if has_failed:
                    await queue.put(error)
                has_failed = True

    async with asyncio.TaskGroup() as group:
        reader, checker = group.create_task(read()), group.create_task(keep_checking())
        try:
            yield queue
        except SwarmError as error:
            failure: SwarmError | None = error
        else:
            failure = None
        finally:
            reader.cancel()
            checker.cancel()
    # Raise outside the TaskGroup, which would wrap the error in an ExceptionGroup.
    if failure is not None:
        raise failure


def _changes_or_raise(received: Received) -> Changes:
    if isinstance(received, SwarmError):
        raise received
    return received

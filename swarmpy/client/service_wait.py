"""Waiting, with a store watch, until the managers decide whether a service's new version works."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from functools import partial
from typing import Final, Protocol

from swarmpy.client.nodes import Nodes
from swarmpy.client.progress import Progress
from swarmpy.client.results import Changes, ObjectKind
from swarmpy.client.selection import TaskFilter
from swarmpy.client.services import Services
from swarmpy.client.tasks import Tasks
from swarmpy.client.tracker import ProgressTracker
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.verdict import RECOVERY_WAIT_S
from swarmpy.util.suppress import suppress_code
from swarmpy.util.units import human_duration

_QUEUE_SIZE: Final = 8  # a change may hold a megabyte

PROGRESS_TIMEOUT_S: Final = 600.0
"""How long to wait for a service that makes no progress."""

COMPLETION_TIMEOUT_S: Final = 10.0
"""How long the managers may take to record the end of an update."""

LEADER_CHECK_INTERVAL_S: Final = 45.0
"""The time between checks that the leader is reachable. A wait ends only after two failed checks in a row, so it
survives an outage of this length."""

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


class ServiceWait:
    """Waits for a service after a create, update or rollback. See `ProgressTracker` for the arguments."""

    def __init__(self, client: Watches, service: Service, *, rollback: bool = False, now: float = math.inf) -> None:
        self._client = client
        self.state = ProgressTracker(service, rollback=rollback, now=now)

    async def follow(self, show: Callable[[Progress], None]) -> Progress:
        """Start or resume the wait. See `wait_for_verdict`."""
        return await wait_for_verdict(self._client, self.state, show)

    async def follow_rollback(self) -> None:
        """Wait for the automatic rollback that the managers started because the update failed."""
        self.state.follow_rollback()
        await self.follow(lambda progress: None)


async def wait_for_verdict(
    client: Watches,
    state: ProgressTracker,
    show: Callable[[Progress], None],
    patience_s: float = PROGRESS_TIMEOUT_S,
) -> Progress:
    """Update `state` until the service matches its spec, and the managers have confirmed that its version works.

    The wait also ends if the update needs the user to promote or resume it: see `awaits` in the returned progress.

    Args:
        show: a callback for each change in progress.
        patience_s: how long all unfinished tasks may keep failing or waiting, beyond the service's own deadline.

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
        latest = (await client.services.get(service.id)).service
        # If the service has changed since the tasks were read, they may not show why. The watch delivers both in order.
        state.reset(latest if latest.version <= revision else state.service, tasks, nodes)
        for task in state.unknown_versions().values():
            state.learn((await client.tasks.get(task.id))[1])
        changes = client.watch(kinds=kinds, since=revision, service_id=service.id)
        with suppress_code(Code.COMPACTED):
            async with read_into_queue(changes, partial(client.services.get, service.id)) as queue:
                return await _apply_changes(state, queue, show, deadline)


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


async def _apply_changes(
    state: ProgressTracker,
    queue: asyncio.Queue[Received],
    show: Callable[[Progress], None],
    deadline: _ProgressDeadline,
) -> Progress:
    loop = asyncio.get_running_loop()
    shown: Progress | None = None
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
        if progress.verified or progress.awaits:
            return progress
        deadline.update(progress, loop.time())
        ends_at_s = None if progress.converged else deadline.expires_at_s
        if state.awaits_recovery:
            ends_at_s = min(ends_at_s or math.inf, recovery_ends_at_s)
        try:
            async with asyncio.timeout_at(ends_at_s):
                state.apply(changes_or_raise(await queue.get()).changes)
        except TimeoutError:
            if ends_at_s == recovery_ends_at_s:
                state.end_recovery_wait()


@asynccontextmanager
async def read_into_queue(
    changes: AsyncGenerator[Changes, None], check: Callable[[], Awaitable[object]]
) -> AsyncIterator[asyncio.Queue[Received]]:
    """Read a stream into a queue, so that a wait for the next item can time out without closing the stream.

    Args:
        check: a request that is repeated while the stream is read. It fails if the manager is cut off from the others,
            whereas the stream would only go quiet.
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


def changes_or_raise(received: Received) -> Changes:
    if isinstance(received, SwarmError):
        raise received
    return received

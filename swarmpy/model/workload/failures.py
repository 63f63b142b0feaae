"""Restart counts and patterns of failure, from the history that each task inherits from its predecessor. Pure.

Three crashes make a pattern, but only if they are at least a minute apart. Replicas that crash together count as one
incident. So does a replica that crashes repeatedly until its database has started:

    replica 1 crashes at   0 s, 1 s, 3 s, 8 s     counts once: each follows the last within a minute
    replica 2 crashes at   2 s                    does not count: within a minute of the last counted crash
    replica 2 crashes at   400 s, 470 s           counts twice, which makes the pattern

A crash loop that does not end is reported as missing replicas instead.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection, Iterable, Iterator
from typing import Final, NamedTuple

import msgspec

from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import LocalRestarts, Task, TaskStatus
from swarmpy.reasons import Reason

PATTERN_WINDOW_S: Final = 1800.0
PATTERN_COUNT: Final = 3
SEPARATE_AFTER_S: Final = 60.0
MAX_FAILURE_TIMES: Final = 32
"""How many crash times, and how many times of OOM kills, a task keeps."""


class RecentFailures(NamedTuple):
    """The times of a service's failures in the last `PATTERN_WINDOW_S`, oldest first."""

    crashes: list[float]
    oom_kills: list[float]
    separate_crashes: int

    @property
    def keeps_crashing(self) -> bool:
        return self.separate_crashes >= PATTERN_COUNT

    @property
    def keeps_running_out_of_memory(self) -> bool:
        return len(self.oom_kills) >= PATTERN_COUNT


def count_restarts(tasks: Collection[Task]) -> int:
    """Return how often a service's replicas were restarted since they got their current version."""
    return sum(task.total_restarts for task in _latest_tasks(tasks))


def failure_times(tasks: Collection[Task]) -> tuple[list[float], list[float]]:
    """Return the Unix times of all recorded crashes, and of all recorded OOM kills, oldest first."""
    crashes = {at for task in tasks for at in task.crash_times}
    return sorted(crashes), sorted({at for task in tasks for at in task.oom_times})


def recent_failures(tasks: Collection[Task], now: float) -> RecentFailures:
    """Return the recent failures of the versions that a service's replicas run now."""
    if not (latest := _latest_tasks(tasks)):
        return RecentFailures([], [], 0)

    def recent(times: Iterable[float]) -> list[float]:
        return sorted(at for at in times if abs(now - at) < PATTERN_WINDOW_S)  # the clock may have been set back

    separate, counted_at = 0, float("-inf")
    for at in recent(at for task in latest for at in _first_of_each_loop(task.crash_times)):
        if at - counted_at >= SEPARATE_AFTER_S:
            separate, counted_at = separate + 1, at
    crashes = recent(at for task in latest for at in task.crash_times)
    return RecentFailures(crashes, recent(at for task in latest for at in task.oom_times), separate)


def record_status(task: Task, status: TaskStatus, now: float) -> Task:
    """Return the task with `status` applied, and with any restarts, crash or OOM kills in it added to its history."""
    if status.local_restarts is not None:
        task = _with_local_restarts(task, status.local_restarts, now)
    updated = task.with_status(status)
    kills = count_new_oom_kills(task, updated)
    has_crashed = is_crash(updated)
    # A failure of a task that is being stopped does not count.
    if task.desired_state > TaskState.RUNNING or not (kills or has_crashed):
        return updated
    return msgspec.structs.replace(
        updated,
        crash_times=(*task.crash_times, *[now] * has_crashed)[-MAX_FAILURE_TIMES:],
        oom_times=(*task.oom_times, *[now] * min(kills, MAX_FAILURE_TIMES))[-MAX_FAILURE_TIMES:],
    )


def _with_local_restarts(task: Task, reported: LocalRestarts, now: float) -> Task:
    """Return the task with its node's in-place restarts added to its history, as if it had been replaced each time."""
    known = task.local_restarts or LocalRestarts()
    if reported.count <= known.count:
        return task
    ahead_s = max(0.0, reported.exited_at - now)  # the node's clock may be ahead

    def extended(stored: tuple[float, ...], times: tuple[float, ...], counted: tuple[float, ...]) -> tuple[float, ...]:
        return (*stored, *(at - ahead_s for at in times if at not in counted))[-MAX_FAILURE_TIMES:]

    return msgspec.structs.replace(
        task,
        hold_until=reported.exited_at - ahead_s,
        restarts=reported.restarts,
        attempts=reported.attempts,
        attempts_since=reported.attempts_since,
        total_restarts=task.total_restarts + reported.count - known.count,
        crash_times=extended(task.crash_times, reported.crash_times, known.crash_times),
        oom_times=extended(task.oom_times, reported.oom_times, known.oom_times),
    )


def all_runs(tasks: Iterable[Task]) -> Iterator[Task]:
    """Yield the tasks. If a node has restarted a task in place, yield that task's previous run first."""
    for task in tasks:
        if (previous := task.previous_run) is not None:
            yield previous
        yield task


def count_new_oom_kills(before: Task, after: Task) -> int:
    """Return how many new OOM kills a change of status reports.

    A status that has only the reason, and no count, stands for one kill.
    """
    if not after.oom_kills:
        return int(after.status_reason == Reason.OUT_OF_MEMORY)
    return max(0, after.oom_kills - before.oom_kills)


def is_crash(task: Task) -> bool:
    """Return whether a task's program failed, other than for lack of memory.

    A task whose node has lost track of it has no exit code, and does not count.
    """
    return task.state is TaskState.FAILED and task.exit_code is not None and task.status_reason != Reason.OUT_OF_MEMORY


def _latest_tasks(tasks: Collection[Task]) -> Collection[Task]:
    """Return each replica's latest task, which holds its restart history. Return nothing if no task has a history."""
    if not any(task.total_restarts or task.crash_times or task.oom_times for task in tasks):
        return ()
    # Prefer a task that should be running to a newer one: the canary of an abandoned rollout is newer than the task
    # that still serves its slot.
    ordered = sorted(tasks, key=lambda task: (task.desired_state <= TaskState.RUNNING, task.created_at))
    return {
        task.slot or task.pinned_to: task for task in ordered if task.desired_state is not TaskState.REMOVE
    }.values()


def _first_of_each_loop(times: tuple[float, ...]) -> Iterable[float]:
    pairs = itertools.pairwise((float("-inf"), *times))
    return (at for previous, at in pairs if at - previous >= SEPARATE_AFTER_S)

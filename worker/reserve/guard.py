"""The loop that keeps a reserve of memory or process IDs free, by evicting the task that grows into it.

The kernel's OOM killer cannot do that job. It acts only after the machine has thrashed, and it ranks single processes,
so it kills a database rather than one of 25 smaller workers. Nothing in the kernel ends a task that takes all process
IDs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Final

import structlog

from swarmpy.linux.syscalls import lock_memory
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.restore_test import RESTORE_TEST_LABEL
from swarmpy.reasons import Reason
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.activities import record_failure
from swarmpy.worker.concurrency.fairness import iterate_cooperatively
from swarmpy.worker.executor.cgroup_manager import CgroupManager, find_task_cgroup
from swarmpy.worker.reserve.history import SAMPLE_INTERVAL_S, UsageHistory
from swarmpy.worker.reserve.meters import MemoryMeter, Meter, ProcessMeter
from swarmpy.worker.reserve.policy import MAX_INTERVAL_S, NEVER_KILLED, Candidate, Reserve
from swarmpy.worker.task.outcome import Eviction
from swarmpy.worker.task.runner import TaskRunner

RELEASE_TIMEOUT_S: Final = 30.0
"""How long an evicted task may take to release what it has used, before another one is evicted."""
RETRY_DELAY_S: Final = 10.0

_log = structlog.get_logger()


class ReserveGuard:
    """Keeps `amount` of one resource free for the node.

    It evicts a task that grows into this reserve. An `amount` of None selects the meter's default, and 0 disables the
    reserve.
    """

    def __init__(
        self, meter: Meter, amount: int | None, runner: TaskRunner, cgroups: CgroupManager, clock: Clock
    ) -> None:
        self._meter, self._runner, self._cgroups, self._clock = meter, runner, cgroups, clock
        self._amount = amount
        self._limit = 0
        self._has_new_limit = asyncio.Event()
        self._histories: dict[tuple[str, int], UsageHistory] = {}  # by task ID and run
        self._evicted: set[tuple[str, int]] = set()  # an evicted task that cannot exit must not be chosen again

    async def run(self) -> None:
        """Watch the resource and evict tasks that grow into its reserve, until cancelled.

        An eviction never waits for another thread or process, because a shortage of the resource may stall them all.
        """
        if self._amount == 0:
            self._set_limit(None)  # a worker that was killed may have left its cgroup limit in place
            return
        await self._runner.recovered.wait()
        self._histories = {key: UsageHistory(is_new=False) for key in self._running_tasks()}
        async with asyncio.TaskGroup() as group:
            group.create_task(self._record_histories())
            while True:
                limiting = group.create_task(self._apply_limits())
                try:
                    await self._watch()
                except (OSError, ValueError) as error:  # no file descriptors, or an unknown kernel file format
                    record_failure(Activity.RESERVE, str(self._meter.cgroup), error)
                    _log.error("reserve_check_failed", cgroup=str(self._meter.cgroup), error=str(error))
                limiting.cancel()
                await self._clock.sleep(RETRY_DELAY_S)

    async def _watch(self) -> None:
        reserve = Reserve(self._amount or self._meter.default_reserve(self._meter.read().total), self._meter.tolerance)
        read_s = release_deadline_s = self._clock.monotonic()
        self._limit = used_when_limited = 0
        victim: Candidate | None = None
        while True:
            is_releasing = victim is not None and self._used_by(victim.task_id) >= self._meter.tolerance
            now_s, reading = self._clock.monotonic(), self._meter.read()
            if not reserve.observe(reading, now_s - read_s):
                victim = None
            elif victim is None and (victim := reserve.choose_victim(self._candidates(), reading)):
                self._evict(victim)
                release_deadline_s = self._clock.monotonic() + RELEASE_TIMEOUT_S
            elif not is_releasing or now_s >= release_deadline_s:
                # Accept the current usage, so that no other task is evicted for what an evicted task has left behind,
                # such as files in the host's tmpfs.
                reserve.accept(reading)
                victim = None
            # The cgroup setting depends on the tasks' usage as well as on the limit, so rewrite it if either changes.
            change = max(abs(reserve.limit - self._limit), abs(reading.used_by_tasks - used_when_limited))
            if change > self._meter.tolerance // 2:
                self._limit, used_when_limited = reserve.limit, reading.used_by_tasks
                self._has_new_limit.set()
            read_s = now_s
            await self._wait_for_next_reading(reserve.interval_s)

    async def _wait_for_next_reading(self, interval_s: float) -> None:
        if not self._runner.has_tasks.is_set():
            # The event is set before a task is prepared, so the limit is ready when the task starts.
            await self._runner.has_tasks.wait()
        else:
            await self._clock.sleep(min(interval_s, until_tick_s(self._clock, MAX_INTERVAL_S)))

    def _evict(self, victim: Candidate) -> None:
        eviction = Eviction(self._meter.reason, self._meter.explain(victim.used))
        self._evicted = {key for key in self._running_tasks() if key in self._evicted or key[0] == victim.task_id}
        self._runner.record_eviction(victim.task_id, eviction)
        self._cgroups.kill(victim.task_id)
        _log.warning("task_evicted", task=victim.task_id, reason=eviction.error)

    def _candidates(self) -> Iterator[Candidate]:
        for key, assignment in self._running_tasks().items():
            if key in self._evicted:
                continue
            task, used = assignment.version.task, self._used_by(assignment.id)
            adjustment = NEVER_KILLED if assignment.host_config.no_oom_kill else task.container.oom_score_adj
            yield Candidate(
                assignment.id,
                used,
                growth=tuple(self._history(key).growth(used)),
                reserved=self._meter.reserved_by(task.reservations),
                has_data=bool(mounts_of(task).written),
                oom_score_adj=adjustment if self._meter.reason is Reason.OUT_OF_MEMORY else 0,
                is_expendable=RESTORE_TEST_LABEL in assignment.version.labels,
            )

    async def _apply_limits(self) -> None:
        try:
            while await self._has_new_limit.wait():
                self._has_new_limit.clear()
                await run_to_completion(asyncio.to_thread(self._set_limit, self._limit))
        finally:
            self._set_limit(None)  # without evictions, tasks would stall at the limit for good

    def _set_limit(self, limit: int | None) -> None:
        try:
            self._meter.set_limit(limit)
        except OSError as error:
            _log.warning("reserve_limit_failed", cgroup=str(self._meter.cgroup), error=str(error))

    async def _record_histories(self) -> None:
        while True:
            self._histories = {key: self._history(key) for key in self._running_tasks()}
            async for (task_id, _), history in iterate_cooperatively(self._histories.items()):
                # Skip a failed read (0), or the next sample would make all of the task's usage look like growth.
                if used := self._used_by(task_id):
                    history.record(used)
            await self._clock.sleep(SAMPLE_INTERVAL_S)

    def _history(self, key: tuple[str, int]) -> UsageHistory:
        return self._histories.get(key) or UsageHistory(is_new=True)

    def _running_tasks(self) -> dict[tuple[str, int], Assignment]:
        return {(task.id, self._runner.run_number(task.id)): task for task in self._runner.started_tasks()}

    def _used_by(self, task_id: str) -> int:
        return self._meter.used_by(find_task_cgroup(self._meter.cgroup, task_id))


async def keep_reserve(reserve_bytes: int | None, runner: TaskRunner, cgroups: CgroupManager, clock: Clock) -> None:
    """Guard each resource that this node's cgroups account for, until cancelled.

    Args:
        reserve_bytes: the reserve of memory; None for the default. With 0, nothing is guarded.
    """
    is_on = reserve_bytes != 0
    async with asyncio.TaskGroup() as group:
        if cgroup := cgroups.parent("pids"):
            group.create_task(ReserveGuard(ProcessMeter(cgroup), None if is_on else 0, runner, cgroups, clock).run())
        if cgroup := cgroups.parent("memory"):
            group.create_task(ReserveGuard(MemoryMeter(cgroup), reserve_bytes, runner, cgroups, clock).run())
        if cgroup and is_on:
            try:
                # Otherwise a memory shortage would page out the code that evicts tasks and sends heartbeats.
                lock_memory()
            except OSError as error:
                _log.info("worker_memory_not_locked", error=str(error))

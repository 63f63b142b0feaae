"""The control loop that starts the runs of scheduled jobs when they are due, and ends runs at their timeout."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable
from typing import Final

import structlog

from swarmpy.manager.orchestrator.due_runs import apply_elapsed_times, start_due_run
from swarmpy.manager.orchestrator.proof import REPORT_WAIT_S
from swarmpy.manager.policy.drill import is_drill
from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.watch import Watch, keep_watching, next_or_deadline
from swarmpy.model.workload.service import Service
from swarmpy.util.clock import Clock, ClockJumpDetector, Stopwatch, next_poll_time_s

_MIN_WAIT_S: Final = 0.1

_log = structlog.get_logger()


class CronScheduler:
    """Starts due runs, storing each atomically with the next run time, and ends overdue runs. For the leader only."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._next_at: dict[str, float] = {}  # the Unix time at which to check each job again
        self._stopwatches: dict[str, dict[int, Stopwatch]] = {}  # of the active runs, by service id and run number
        # A run may have finished while there was no leader, so none times out before the nodes have reported.
        self._timeouts_from_s = clock.monotonic() + REPORT_WAIT_S

    async def run(self) -> None:
        """Run until cancelled. Propagates the store's error when this manager loses leadership."""
        await keep_watching("schedules", self._store, self._schedule_loop, SERVICES)

    async def _schedule_loop(self, watch: Watch) -> None:
        """Start the runs of scheduled jobs as they become due, and return when the wall clock jumps.

        Every job is checked once at the start, because a wrong clock may have stored a next run time far in the future.
        """
        jump_detector = ClockJumpDetector(self._clock)
        self._next_at = {}
        for service in self._store.view().all(SERVICES):
            self._track(service.id, service)
        due = list(self._next_at)
        while not jump_detector.has_jumped():
            for service_id in due:
                await self._check_job(service_id)
                self._handle_commits(watch.drain())
                await asyncio.sleep(0)
            commit = await next_or_deadline(watch, self._clock, self._deadline_s())
            if commit is not None:
                self._handle_commits([commit])
            now_s = self._clock.now()
            due = [service_id for service_id, at in self._next_at.items() if at <= now_s]
        _log.info("cron_scheduler_restarted", reason="the wall clock jumped")

    def _deadline_s(self) -> float | None:
        """Return the monotonic time of the next check."""
        return next_poll_time_s(self._clock, min(self._next_at.values())) if self._next_at else None

    def _handle_commits(self, commits: Iterable[Commit]) -> None:
        for commit in commits:
            for change in commit.changes_to(SERVICES):
                self._track(change.id, change.after)

    def _track(self, service_id: str, service: Service | None) -> None:
        known = self._stopwatches.pop(service_id, {})
        self._next_at.pop(service_id, None)
        if service is None or not (service.spec.mode.schedule or service.spec.mode.timeout_s):
            return
        active = (run for run in service.runs if run.is_active)
        stopwatches = {
            run.iteration: known.get(run.iteration) or Stopwatch(self._clock, run.started_at) for run in active
        }
        next_at = service.timetable.next_at if service.spec.mode.schedule else math.inf
        if stopwatches and (timeout_s := service.spec.mode.timeout_s):
            left_s = timeout_s - max(stopwatch.elapsed_s() for stopwatch in stopwatches.values())
            grace_s = self._timeouts_from_s - self._clock.monotonic()
            next_at = min(next_at, self._clock.now() + max(left_s, grace_s, _MIN_WAIT_S))
        if next_at < math.inf:
            self._stopwatches[service_id], self._next_at[service_id] = stopwatches, next_at

    async def _check_job(self, service_id: str) -> None:
        def change(tx: Transaction) -> Service | None:
            if (stored := tx.get(SERVICES, service_id)) is None:
                return None
            now_s, may_time_out = self._clock.now(), self._clock.monotonic() >= self._timeouts_from_s
            elapsed_s = {number: watch.elapsed_s() for number, watch in self._stopwatches.get(service_id, {}).items()}
            job = apply_elapsed_times(stored, elapsed_s, now_s, may_time_out=may_time_out)
            tasks = tx.find(TASKS, "service_id", service_id)
            job = start_due_run(job, now_s, tasks, is_drill=is_drill(tx)) or job
            return tx.update(SERVICES, job) if job != stored else None

        service = await self._store.update(change)
        self._track(service_id, self._store.view().get(SERVICES, service_id))
        if service is not None:
            run, table = service.iteration, service.timetable
            _log.info("schedule_due", service=service.name, run=run, missed=table.missed, message=table.message)

"""The control loop that starts the runs of scheduled jobs when they are due."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

import structlog

from swarmpy.manager.orchestrator.due_runs import start_due_run
from swarmpy.manager.policy.drill import is_drill
from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.watch import Watch, keep_watching, next_or_deadline
from swarmpy.model.workload.service import Service
from swarmpy.util.clock import Clock, ClockJumpDetector, next_poll_time_s

_log = structlog.get_logger()


class CronScheduler:
    """Starts due runs, storing each run atomically with the next run time. Run it on the leader only."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._next_at: dict[str, float] = {}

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
                await self._start_due_run(service_id)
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
        if service is not None and service.spec.mode.schedule is not None:
            self._next_at[service_id] = service.timetable.next_at
        else:
            self._next_at.pop(service_id, None)

    async def _start_due_run(self, service_id: str) -> None:
        now_s = self._clock.now()

        def change(tx: Transaction) -> Service | None:
            if (service := tx.get(SERVICES, service_id)) is None:
                return None
            changed = start_due_run(service, now_s, tx.find(TASKS, "service_id", service_id), is_drill=is_drill(tx))
            return tx.update(SERVICES, changed) if changed is not None else None

        service = await self._store.update(change)
        if service is not None:
            run, table = service.iteration, service.timetable
            _log.info("schedule_due", service=service.name, run=run, missed=table.missed, message=table.message)

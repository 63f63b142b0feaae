"""The control loop that starts before-update hooks and stores their outcomes in `Service.hook_run`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import msgspec
import structlog

from swarmpy.manager.hooks import jobs
from swarmpy.manager.policy.quotes import masked_lines
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.watch import Watch, keep_watching, next_or_deadline
from swarmpy.model.workload.hook import HookRun, HookState
from swarmpy.model.workload.service import Service
from swarmpy.util.clock import Clock, ClockJumpDetector, Stopwatch
from swarmpy.util.ids import RandomBytes, new_id

POLL_INTERVAL_S: Final = 0.5
"""How often timeouts and stopping tasks are checked, while a hook is due or running."""

TAKEOVER_GRACE_S: Final = 15.0
"""How long a new leader waits for the status of a hook that it inherited, before that hook can time out."""

_log = structlog.get_logger()


class HookRunner:
    """Runs each version's hook at most once. Its progress is stored, so any leader can continue.

    Args:
        read_last_lines: returns the end of a task's output, or nothing if that cannot be read in a few seconds.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        random_bytes: RandomBytes,
        read_last_lines: Callable[[str], Awaitable[tuple[str, ...]]],
    ) -> None:
        self._store = store
        self._clock = clock
        self._random_bytes = random_bytes
        self._read_last_lines = read_last_lines
        self._grace_ends_s = clock.monotonic() + TAKEOVER_GRACE_S
        self._jumps = ClockJumpDetector(clock)
        self._stopwatches: dict[str, tuple[HookRun, Stopwatch]] = {}  # of the running hooks, by service id
        self._inherited = {service.hook_run.job_id for service in store.view().all(SERVICES) if service.hook_run}
        self._awaiting_repair: set[str] = set()  # the services whose hooks wait until a node's program is repaired

    async def run(self) -> None:
        """Run until cancelled. Propagates the store's error when this manager loses leadership."""
        await keep_watching("hooks", self._store, self._reconcile_loop, SERVICES)

    async def _reconcile_loop(self, watch: Watch) -> None:
        active = {service.id for service in self._store.view().all(SERVICES) if _is_active(service)}
        while True:
            async with asyncio.TaskGroup() as group:
                for service_id in sorted(active):
                    group.create_task(self._reconcile(service_id))
            deadline_s = self._clock.monotonic() + POLL_INTERVAL_S if active else None
            first = await next_or_deadline(watch, self._clock, deadline_s)
            for commit in () if first is None else (first, *watch.drain()):
                for change in commit.changes_to(SERVICES):
                    if change.after is not None and _is_active(change.after):
                        active.add(change.id)
                    else:
                        active.discard(change.id)
                        self._awaiting_repair.discard(change.id)
                        self._stopwatches.pop(change.id, None)

    async def _reconcile(self, service_id: str) -> None:
        view = self._store.view()
        service = view.get(SERVICES, service_id)
        if service is None:
            return
        if jobs.can_start(view, service, self._clock.now(), self._jumps.last_jump_at()):
            await self._store.update(partial(self._start, service_id))
        elif jobs.awaits_repair(view, service):
            self._awaiting_repair.add(service_id)
        elif service_id in self._awaiting_repair:
            self._awaiting_repair.remove(service_id)
            await self._store.update(partial(jobs.restart_timeout, service_id, self._clock.now()))
        elif (run := self._ended_run(service)) is not None:
            if run.task_id:
                lines = await self._quote_output(run.task_id)
                run = msgspec.structs.replace(run, last_lines=lines if run.state is HookState.FAILED else lines[-1:])
            await self._store.update(partial(_end, service_id, run))
            _log.info("hook_ended", service=service.name, version=run.spec_version, problem=run.message)

    async def _quote_output(self, task_id: str) -> tuple[str, ...]:
        lines = await self._read_last_lines(task_id)
        view = self._store.view()
        task = view.get(TASKS, task_id)
        return () if task is None else masked_lines(view, task, lines)

    def _start(self, service_id: str, tx: Transaction) -> None:
        service = tx.get(SERVICES, service_id)
        if service is not None and jobs.can_start(tx, service, self._clock.now()):
            jobs.start_hook(tx, service, new_id(self._random_bytes), self._clock.now())

    def _ended_run(self, service: Service) -> HookRun | None:
        run, view = service.hook_run, self._store.view()
        if run is None or not jobs.is_running(service):
            return None
        job, tasks = view.get(SERVICES, run.job_id), view.find(TASKS, "service_id", run.job_id)
        if service.id not in self._stopwatches or self._stopwatches[service.id][0] != run:
            self._stopwatches[service.id] = run, Stopwatch(self._clock, run.started_at)
        may_time_out = run.job_id not in self._inherited or self._clock.monotonic() >= self._grace_ends_s
        is_overdue = may_time_out and self._stopwatches[service.id][1].elapsed_s() >= run.timeout_s
        return jobs.ended_run(run, job, tasks, self._clock.now(), is_overdue=is_overdue)


def _is_active(service: Service) -> bool:
    return jobs.is_due(service) or jobs.is_running(service)


def _end(service_id: str, run: HookRun, tx: Transaction) -> None:
    if (service := tx.get(SERVICES, service_id)) is not None:
        jobs.end_hook(tx, service, run)

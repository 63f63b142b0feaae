"""The control loop that carries out stack deploys, and stores the result of each once it is final."""

from __future__ import annotations

import asyncio
import dataclasses
import math
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Final, Protocol

import structlog
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.deploys import applying, restoring, undoing
from swarmpy.manager.deploys.interruptions import end_uncommitted
from swarmpy.manager.deploys.ordering import is_stack_empty
from swarmpy.manager.deploys.probes import SendRequest, find_statuses
from swarmpy.manager.deploys.refusals import after_exception, after_refusal
from swarmpy.manager.deploys.regressions import out_of_traffic
from swarmpy.manager.deploys.results import deploy_urls, with_result
from swarmpy.manager.deploys.steps import DeployState, Probe, Step, Write
from swarmpy.manager.orchestrator.proof import REPORT_WAIT_S
from swarmpy.manager.policy.route_handovers import end_finished_handover
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import ROUTE_HANDOVERS, SERVICES, STACK_DEPLOYS, STAGED_SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch, keep_watching, next_or_deadline
from swarmpy.model.deploys.deploy_run import STAGING_TIMEOUT_S, DeployPhase
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy
from swarmpy.model.workload.run_once import has_passed_trial
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.verdict import VerdictState
from swarmpy.util.clock import Clock, ClockJumpDetector

INTERVAL_S: Final = 1.0
"""Results depend on tasks and on time, so the loop polls while any deploy is unfinished."""
ACTIVE_INTERVAL_S: Final = 0.25
"""The polling interval while a deploy waits for a service.

Each level of dependencies can delay the deploy this much.
"""
VERDICTS_PER_S: Final = 200
"""The rate at which a deploy's verdicts are polled. Each poll reads those of all its services."""
KEEP_WITHOUT_STACK_S: Final = 60.0
"""How long the client has to read the result of a deploy that created nothing."""
KEEP_INTERRUPTED_S: Final = 600.0
"""The same for a client that has stopped responding, and may return."""
PROBE_INTERVAL_S: Final = 1.0

_log = structlog.get_logger()


class DeployWrites(Protocol):
    async def apply(self, deploy: StackDeploy, write: Write) -> None:
        """Make a write with the rights of the deploy's author, and record it.

        Raises:
            SwarmError: the deploy has changed, the write was refused, or the store failed.
        """


class DeployController:
    """Runs deploys. All progress is in the store, apart from HTTP probes in flight, so any leader can continue."""

    def __init__(self, store: Store, clock: Clock, writes: DeployWrites, send: SendRequest) -> None:
        self._store, self._clock, self._writes, self._send = store, clock, writes, send
        self._probing: set[str] = set()
        # By the id and the row version of each deploy that is not committed: the monotonic time at which it ends.
        self._staging_deadlines: dict[tuple[str, int], float] = {}
        # Probes wait until this time, because nodes may have outdated endpoints right after an election.
        self._probes_from_s = clock.monotonic() + REPORT_WAIT_S
        self._jumps = ClockJumpDetector(clock)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as probes:
            await keep_watching("deploys", self._store, partial(self._follow, probes), STACK_DEPLOYS, ROUTE_HANDOVERS)

    async def _follow(self, probes: asyncio.TaskGroup, watch: Watch) -> None:
        while True:
            watch.drain()
            await self._store.update_each(_misrouted_service_ids(self._store.view()), _toggle_traffic)
            for deploy_id in [deploy.id for deploy in self._store.view().all(STACK_DEPLOYS) if deploy.is_active]:
                async with self._failing_only(deploy_id):
                    await self._advance(deploy_id, probes)
            await self._store.update_each(_obsolete_staged_ids(self._store.view()), _delete_staged)
            handovers = [row.id for row in self._store.view().all(ROUTE_HANDOVERS)]
            await self._store.update_each(handovers, end_finished_handover)
            trials = _trials_outside_deploys(self._store.view())
            await self._store.update_each([service.id for service in trials], _end_passed_trial)
            view = self._store.view()
            unsettled = [row for row in view.all(STACK_DEPLOYS) if not row.ended_at or _has_no_stack(view, row)]
            self._renew_staging_deadlines(unsettled)
            for deploy_id in [deploy.id for deploy in unsettled if not deploy.is_active]:
                async with self._failing_only(deploy_id):
                    await self._store.update(partial(self._settle, deploy_id))
            interval_s = min(map(_interval_s, unsettled), default=INTERVAL_S)
            is_waiting = unsettled or handovers or any(map(_awaits_verdict, trials))
            deadline_s = self._clock.monotonic() + interval_s if is_waiting else None
            await next_or_deadline(watch, self._clock, deadline_s)

    @asynccontextmanager
    async def _failing_only(self, deploy_id: str) -> AsyncIterator[None]:
        """If the block raises, fail only this deploy, so that the deploys of other stacks continue."""
        try:
            yield
        except Exception as error:
            if isinstance(error, SwarmError) and error.retryable:
                raise  # the store has failed, or this manager no longer leads
            _log.exception("deploy_failed", deploy=deploy_id)
            await self._store.update(partial(_store_exception, deploy_id, self._clock.now()))

    async def _advance(self, deploy_id: str, probes: asyncio.TaskGroup) -> None:
        """Take a deploy's next step. The step changes the deploy's row, which wakes the loop for the following step."""
        view = self._store.view()
        if (deploy := view.get(STACK_DEPLOYS, deploy_id)) is None or not deploy.is_active:
            return
        await self._take(deploy, _next_step(self._state(view, deploy)), probes)

    def _state(self, view: StoreView, deploy: StackDeploy) -> DeployState:
        jumped_at = self._jumps.last_jump_at()
        return DeployState(view, deploy, self._clock.now(), jumped_at)

    async def _take(self, deploy: StackDeploy, step: Step, probes: asyncio.TaskGroup) -> None:
        if isinstance(step, Probe):
            if deploy.id not in self._probing and self._clock.monotonic() >= self._probes_from_s:
                self._probing.add(deploy.id)
                probes.create_task(self._probe(deploy, step))
            return
        if not isinstance(step, Write):
            if step != deploy:
                await self._store.update(partial(_store_if_unchanged, deploy, step))
            return
        try:
            await self._writes.apply(deploy, step)
        except SwarmError as error:
            view = self._store.view()
            if view.get(STACK_DEPLOYS, deploy.id) != deploy:
                return  # the next pass decides again
            if error.retryable:
                raise
            if step.followers:  # any of the writes may be the cause
                await self._take(deploy, dataclasses.replace(step, followers=()), probes)
                return
            await self._take(deploy, after_refusal(self._state(view, deploy), step, error), probes)

    async def _probe(self, deploy: StackDeploy, probe: Probe) -> None:
        async with self._failing_only(deploy.id):
            statuses = await find_statuses(probe, self._send)

            def conclude(tx: Transaction) -> StackDeploy:
                return probe.conclude(self._state(tx, deploy), statuses)

            await self._store.update(partial(_store_if_unchanged, deploy, conclude))
        await self._clock.sleep(PROBE_INTERVAL_S)
        self._probing.discard(deploy.id)

    def _renew_staging_deadlines(self, deploys: Sequence[StackDeploy]) -> None:
        """Restart a deploy's timeout after each write by its client. A new leader grants the whole timeout again."""
        now_s, known = self._clock.monotonic(), self._staging_deadlines
        self._staging_deadlines = {
            (deploy.id, deploy.version): known.get((deploy.id, deploy.version), now_s + STAGING_TIMEOUT_S)
            for deploy in deploys
            if deploy.is_staging
        }

    def _settle(self, deploy_id: str, tx: Transaction) -> None:
        if (deploy := tx.get(STACK_DEPLOYS, deploy_id)) is None or deploy.is_active:
            return
        now_s = self._clock.now()
        judged = with_result(tx, deploy, now_s)
        if self._clock.monotonic() >= self._staging_deadlines.get((deploy.id, deploy.version), math.inf):
            judged = end_uncommitted(tx, judged, DeployResult.INTERRUPTED, "its command stopped responding", now_s)
        keep_s = KEEP_INTERRUPTED_S if judged.result is DeployResult.INTERRUPTED else KEEP_WITHOUT_STACK_S
        is_unread = judged.ended_at and now_s < judged.ended_at + keep_s
        is_abandoned = deploy.ended_at or judged.result is DeployResult.INTERRUPTED
        if is_abandoned and not is_unread and is_stack_empty(tx, deploy.stack):
            # The stack does not exist, so no `stack rm` would ever delete this row.
            tx.delete(STACK_DEPLOYS, deploy.id)
        elif judged.ended_at and not deploy.ended_at:
            tx.update(STACK_DEPLOYS, judged)


def _interval_s(deploy: StackDeploy) -> float:
    """Return the time until a deploy's next poll. A large deploy that only awaits its verdicts is polled less often."""
    if deploy.run is None or not deploy.is_active or deploy.run.awaited:
        return INTERVAL_S
    is_applied = len(deploy.run.latest_events()) >= len(deploy.services)
    return max(ACTIVE_INTERVAL_S, is_applied * len(deploy.services) / VERDICTS_PER_S)


def _next_step(state: DeployState) -> Step:
    if state.run.phase is DeployPhase.RESTORING:
        return restoring.next_step(state)
    return undoing.next_step(state) if state.run.phase is DeployPhase.UNDOING else applying.next_step(state)


def _store_if_unchanged(
    before: StackDeploy, step: StackDeploy | Callable[[Transaction], StackDeploy], tx: Transaction
) -> None:
    if tx.get(STACK_DEPLOYS, before.id) != before:
        return
    after = step(tx) if callable(step) else step
    if after != before:
        tx.update(STACK_DEPLOYS, after if after.is_active else replace(after, urls=deploy_urls(tx, after)))


def _store_exception(deploy_id: str, now_s: float, tx: Transaction) -> None:
    if (deploy := tx.get(STACK_DEPLOYS, deploy_id)) is not None and not deploy.ended_at:
        tx.update(STACK_DEPLOYS, after_exception(deploy, now_s))


def _misrouted_service_ids(view: StoreView) -> list[str]:
    """Return the services whose `is_out_of_traffic` flag differs from what the running deploys require.

    This also puts services back into traffic after a deploy has ended, whatever its result.
    """
    names = {(deploy.stack, name) for deploy in view.all(STACK_DEPLOYS) for name in out_of_traffic(deploy)}
    services = (service for service in view.all(SERVICES) if names or service.is_out_of_traffic)
    return [service.id for service in services if service.is_out_of_traffic != ((service.stack, service.name) in names)]


def _toggle_traffic(tx: Transaction, service_id: str) -> None:
    if (service := tx.get(SERVICES, service_id)) is not None:
        tx.update(SERVICES, replace(service, is_out_of_traffic=not service.is_out_of_traffic))


def _trials_outside_deploys(view: StoreView) -> list[Service]:
    """Return the services that are on trial, although no deploy of their stack is running."""
    busy = {deploy.stack for deploy in view.all(STACK_DEPLOYS) if deploy.is_active}
    return [service for service in view.all(SERVICES) if service.is_on_trial and service.stack not in busy]


def _end_passed_trial(tx: Transaction, service_id: str) -> None:
    service = tx.get(SERVICES, service_id)
    if service is not None and has_passed_trial(service, tx.find(TASKS, "service_id", service_id)):
        tx.update(SERVICES, replace(service, is_on_trial=False))


def _awaits_verdict(service: Service) -> bool:
    return service.current_verdict is None or service.current_verdict.state is VerdictState.PENDING


def _has_no_stack(view: StoreView, deploy: StackDeploy) -> bool:
    return deploy.result is not DeployResult.SUCCEEDED and is_stack_empty(view, deploy.stack)


def _obsolete_staged_ids(view: StoreView) -> list[str]:
    def is_needed(deploy: StackDeploy | None) -> bool:
        return deploy is not None and (deploy.is_active or deploy.is_staging)

    return [row.id for row in view.all(STAGED_SERVICES) if not is_needed(view.get(STACK_DEPLOYS, row.deploy_id))]


def _delete_staged(tx: Transaction, row_id: str) -> None:
    tx.delete(STAGED_SERVICES, row_id)

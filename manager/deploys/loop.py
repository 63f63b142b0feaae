"""The control loop that carries out stack deploys, and stores the result of each once it is final."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from msgspec.structs import replace

from swarmpy.clock import Clock
from swarmpy.errors import SwarmError
from swarmpy.manager.deploys import applying, restoring, undoing
from swarmpy.manager.deploys.ordering import is_stack_empty
from swarmpy.manager.deploys.refusals import after_refusal
from swarmpy.manager.deploys.results import deploy_urls, with_result
from swarmpy.manager.deploys.steps import DeployState, Step, Write
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import STACK_DEPLOYS, STAGED_SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch, keep_watching, next_or_deadline
from swarmpy.model.deploy_run import DeployPhase
from swarmpy.model.deploys import DeployResult, StackDeploy

INTERVAL_S: Final = 1.0
"""Results depend on tasks and on time, so deploys are polled while one has not ended."""
ACTIVE_INTERVAL_S: Final = 0.25
"""The interval while a deploy waits for a service. Each dependency can add it to the deploy's time."""
KEEP_WITHOUT_STACK_S: Final = 60.0
"""How long the client has to read the result of a deploy that created nothing."""


class DeployWrites(Protocol):
    async def apply(self, deploy: StackDeploy, write: Write) -> None:
        """Make a write with the rights of the deploy's author, and record it.

        Raises:
            SwarmError: the deploy has changed, the write was refused, or the store failed.
        """


class DeployTracker:
    """Keeps no state of its own, so any leader can continue a deploy."""

    def __init__(self, store: Store, clock: Clock, writes: DeployWrites) -> None:
        self._store, self._clock, self._writes = store, clock, writes

    async def run(self) -> None:
        await keep_watching("deploys", self._store, self._follow, STACK_DEPLOYS)

    async def _follow(self, watch: Watch) -> None:
        while True:
            watch.drain()
            for deploy in [one for one in self._store.view().all(STACK_DEPLOYS) if one.is_active]:
                await self._advance(deploy.id)
            await self._store.update_each(_obsolete_staged_ids(self._store.view()), _delete_staged)
            view = self._store.view()
            unsettled = [one for one in view.all(STACK_DEPLOYS) if not one.ended_at or _has_no_stack(view, one)]
            await self._store.update_each([one.id for one in unsettled], self._settle)
            interval_s = (
                ACTIVE_INTERVAL_S
                if any(one.is_active and one.run and not one.run.awaited for one in unsettled)
                else INTERVAL_S
            )
            await next_or_deadline(watch, self._clock, self._clock.monotonic() + interval_s if unsettled else None)

    async def _advance(self, deploy_id: str) -> None:
        """Take one step. It changes the deploy's row, which wakes the loop for the next."""
        view = self._store.view()
        if (deploy := view.get(STACK_DEPLOYS, deploy_id)) is None or not deploy.is_active:
            return
        await self._take(deploy, _next_step(DeployState(view, deploy, self._clock.now())))

    async def _take(self, deploy: StackDeploy, step: Step) -> None:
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
            await self._take(deploy, after_refusal(DeployState(view, deploy, self._clock.now()), step, error))

    def _settle(self, tx: Transaction, deploy_id: str) -> None:
        if (deploy := tx.get(STACK_DEPLOYS, deploy_id)) is None or deploy.is_active:
            return
        now_s = self._clock.now()
        judged = with_result(tx, deploy, now_s)
        is_unread = deploy.ended_at and now_s < deploy.ended_at + KEEP_WITHOUT_STACK_S
        is_abandoned = deploy.ended_at or judged.result is DeployResult.INTERRUPTED
        if is_abandoned and not is_unread and is_stack_empty(tx, deploy.stack):
            tx.delete(STACK_DEPLOYS, deploy.id)  # there is no stack whose removal would delete it
        elif judged.ended_at and not deploy.ended_at:
            tx.update(STACK_DEPLOYS, judged)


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


def _has_no_stack(view: StoreView, deploy: StackDeploy) -> bool:
    return deploy.result is not DeployResult.SUCCEEDED and is_stack_empty(view, deploy.stack)


def _obsolete_staged_ids(view: StoreView) -> list[str]:
    def is_needed(deploy: StackDeploy | None) -> bool:
        return deploy is not None and (deploy.is_active or deploy.is_staging)

    return [row.id for row in view.all(STAGED_SERVICES) if not is_needed(view.get(STACK_DEPLOYS, row.deploy_id))]


def _delete_staged(tx: Transaction, row_id: str) -> None:
    tx.delete(STAGED_SERVICES, row_id)

"""The control loop that stores the result of each stack deploy once it is final."""

from __future__ import annotations

from typing import Final

from swarmpy.clock import Clock
from swarmpy.manager.deploys.ordering import is_stack_empty
from swarmpy.manager.deploys.results import with_result
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import STACK_DEPLOYS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.watch import Watch, keep_watching
from swarmpy.model.deploys import DeployResult

INTERVAL_S: Final = 1.0
"""Results depend on tasks and on time, so deploys are polled while one has not ended."""


class DeployTracker:
    """Without it, a failure of next week would count against a deploy that succeeded today."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store, self._clock = store, clock

    async def run(self) -> None:
        await keep_watching("deploys", self._store, self._follow, STACK_DEPLOYS)

    async def _follow(self, watch: Watch) -> None:
        while True:
            watch.drain()
            open_ids = [deploy.id for deploy in self._store.view().all(STACK_DEPLOYS) if not deploy.ended_at]
            if open_ids:
                await self._store.update_each(open_ids, self._settle)
                await self._clock.sleep(INTERVAL_S)
            else:
                await watch.wait()

    def _settle(self, tx: Transaction, deploy_id: str) -> None:
        if (deploy := tx.get(STACK_DEPLOYS, deploy_id)) is None or deploy.ended_at:
            return
        judged = with_result(tx, deploy, self._clock.now())
        if judged.result is DeployResult.INTERRUPTED and is_stack_empty(tx, deploy.stack):
            tx.delete(STACK_DEPLOYS, deploy.id)  # there is no stack whose removal would delete it
        elif judged.ended_at:
            tx.update(STACK_DEPLOYS, judged)

"""The leader's loop that records its epoch, and that begins and ends a halt.

See `swarmpy/model/cluster/state_history.py`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final, TypeAlias

import structlog
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.policy.halt import is_halted, must_stop_first, unaccepted_states
from swarmpy.manager.recovery.new_cluster import restored_rows
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NEWER_STATES, NODES, STATE_HISTORY, TASKS, UPGRADES, Table
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.watch import Watch, keep_watching
from swarmpy.manager.upgrades.plan import after_recovery
from swarmpy.manager.volumes import transitions
from swarmpy.manager.volumes.newer_copies import outdated_claims
from swarmpy.manager.volumes.users import claim_users
from swarmpy.model.cluster.state_history import HISTORY_ID, Epoch, StateHistory
from swarmpy.model.states import TaskState
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id

KEY_BYTES: Final = 32
FULL_LOG_RETRY_S: Final = 5.0
MAX_STOP_WAIT_S: Final = 120.0
POLL_INTERVAL_S: Final = 0.5
_log: Final = structlog.get_logger()
_Change: TypeAlias = tuple[Table[Any], str, Any]


class HistoryMonitor:
    """Begins an epoch, and carries out an admin's acceptance of older state. Start it before the other loops.

    Args:
        restart_loops: called when the swarm is halted or continues, to replace the leader's loops and this one.
    """

    def __init__(
        self, store: Store, clock: Clock, random_bytes: RandomBytes, restart_loops: Callable[[], None]
    ) -> None:
        self._store, self._clock, self._random_bytes, self._restart_loops = store, clock, random_bytes, restart_loops
        self.is_halted = is_halted(store.view())
        self._has_epoch = False

    async def run(self) -> None:
        await keep_watching("history", self._store, self._follow, CLUSTERS, NEWER_STATES)

    async def _follow(self, watch: Watch) -> None:
        if not self._has_epoch:
            await self._begin_epoch()
        while True:
            if is_halted(self._store.view()) != self.is_halted:
                self._restart_loops()
                await asyncio.get_running_loop().create_future()
            if self.is_halted and not unaccepted_states(self._store.view()):
                await self._wait_for_stops()
                await self._end_halt()
            await watch.next()
            watch.drain()

    async def _begin_epoch(self) -> None:
        """Store a new epoch. A leader with a full disk keeps its sessions meanwhile, since it writes nothing else."""
        epoch_id, key = new_id(self._random_bytes), self._random_bytes(KEY_BYTES)

        def write(tx: Transaction) -> None:
            epoch = Epoch(epoch_id, tx.revision)
            if (history := tx.get(STATE_HISTORY, HISTORY_ID)) is None:
                tx.create(STATE_HISTORY, StateHistory(HISTORY_ID, key, (epoch,)))
            else:
                tx.update(STATE_HISTORY, history.with_epoch(epoch))

        while not self._has_epoch:
            try:
                await self._store.update(write)
                self._has_epoch = True
            except SwarmError as error:
                if error.code not in (Code.RESOURCE_EXHAUSTED, Code.UNAVAILABLE):
                    raise
                _log.info("epoch_not_stored", reason=error.message)
                await self._clock.sleep(FULL_LOG_RETRY_S)

    async def _wait_for_stops(self) -> None:
        """Wait, for a limited time, until the nodes have stopped the tasks that must not overlap with a replacement."""
        deadline_s = self._clock.monotonic() + MAX_STOP_WAIT_S
        while self._clock.monotonic() < deadline_s:
            view = self._store.view()
            if not any(must_stop_first(view, state) for state in view.all(NEWER_STATES)):
                return
            await self._clock.sleep(POLL_INTERVAL_S)

    async def _end_halt(self) -> None:
        """Make the changes of a restore from a snapshot. The reports are deleted last, so a new leader repeats all."""
        store = self._store
        outdated = list(outdated_claims(store.view()))
        await store.update_each(outdated, lambda tx, pair: transitions.mark_outdated(tx, pair[0], pair[1].id))
        for claim, state in outdated:
            users = (user.task for user in claim_users(store.view(), claim))
            task_ids = [task.id for task in users if task.node_id == claim.node_id]
            await store.update_each(task_ids, partial(_stop_task, f"node {state.name} has newer data"))
        await store.update_each(list(restored_rows(store.view())), _write)
        view = store.view()
        ended: list[_Change] = [(UPGRADES, upgrade.id, after_recovery(upgrade)) for upgrade in view.all(UPGRADES)]
        ended += ((NODES, node.id, replace(node, reboot=None)) for node in view.all(NODES) if node.reboot)
        await store.update_each(ended, _write)
        await store.update_each([(NEWER_STATES, state.id, None) for state in store.view().all(NEWER_STATES)], _write)
        _log.warning("older_state_accepted", outdated_volumes=sorted({claim.source for claim, _ in outdated}))


def _stop_task(reason: str, tx: Transaction, task_id: str) -> None:
    if (task := tx.get(TASKS, task_id)) is not None and task.is_wanted:
        tx.update(TASKS, replace(task, desired_state=TaskState.SHUTDOWN, desired_reason=reason))


def _write(tx: Transaction, change: _Change) -> None:
    table, row_id, row = change
    if (stored := tx.get(table, row_id)) is None:
        return
    if row is None:
        tx.delete(table, row_id)
    else:
        tx.update(table, replace(row, version=stored.version))

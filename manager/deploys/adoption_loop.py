"""The control loop that restarts the Compose project after an abandoned `stack deploy --adopt`, if that is safe."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

import structlog

from swarmpy.errors import SwarmError, precondition
from swarmpy.manager.deploys import adoptions
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import ADOPTION_ATTEMPTS, ADOPTIONS, SERVICES, STACK_DEPLOYS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch, keep_watching, next_or_deadline
from swarmpy.manager.volumes.users import is_away
from swarmpy.model.deploys.adoption import TRANSFER_ID, Adoption, AttemptPhase, SurveyQuery
from swarmpy.model.storage.volume_copy import VolumeCopy
from swarmpy.util.clock import Clock

if TYPE_CHECKING:
    from swarmpy.client.node_client import NodeClient

SILENCE_S: Final = 120.0
"""How long an adoption attempt may stay in one state before the leader checks with its node. A new leader restarts this
timer."""
INTERVAL_S: Final = 20.0
"""The time between two checks. A client also gets this long to continue after its node has finished a long copy."""
_CALL_TIMEOUT_S: Final = 90.0
"""How long a Compose project may take to start before a problem is reported. The node keeps starting the project, and
the call is repeated."""

_Write: TypeAlias = Callable[[Transaction], None]

_log = structlog.get_logger()


class _State(NamedTuple):
    """The state of an unfinished adoption attempt.

    Any write by the client changes `adoption_version`, which cancels the leader's work on the previous state.
    """

    stack: str
    phase: AttemptPhase
    adoption_version: int


def _open_states(view: StoreView) -> dict[_State, Adoption]:
    return {
        _State(attempt.id, attempt.phase, adoption.version): adoption
        for attempt in view.all(ADOPTION_ATTEMPTS)
        if attempt.phase is not AttemptPhase.ENDED and (adoption := view.get(ADOPTIONS, attempt.id)) is not None
    }


class AdoptionMonitor:
    """Runs one asyncio task for each unfinished adoption attempt, so that a slow node does not delay the others.

    Args:
        connect: takes a node's id and opens a client for that node.
        reported_copy: takes a node's id, a volume's name and a transfer's id; see `VolumeClaimRecorder`.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        connect: Callable[[str], AbstractAsyncContextManager[NodeClient]],
        reported_copy: Callable[[str, str, str], VolumeCopy | None],
    ) -> None:
        self._store, self._clock, self._connect, self._reported_copy = store, clock, connect, reported_copy
        self._tasks: dict[_State, asyncio.Task[None]] = {}

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            follow = partial(self._follow, group)
            await keep_watching("adoptions", self._store, follow, ADOPTIONS, ADOPTION_ATTEMPTS, STACK_DEPLOYS)

    async def _follow(self, group: asyncio.TaskGroup, watch: Watch) -> None:
        while True:
            watch.drain()
            view = self._store.view()
            over = [state for state, adoption in _open_states(view).items() if adoptions.is_over(view, adoption)]
            await self._store.update_each(over, _end)
            states = _open_states(self._store.view())
            for state in self._tasks.keys() - states.keys():
                self._tasks.pop(state).cancel()
            for state in states.keys() - self._tasks.keys():
                self._tasks[state] = group.create_task(self._attend(state, states[state]))
            await next_or_deadline(watch, self._clock, self._clock.monotonic() + INTERVAL_S if states else None)

    async def _attend(self, state: _State, adoption: Adoption) -> None:
        """Watch an unfinished adoption, and restart its Compose project if the client is gone and that is safe.

        If a restart is not safe, report that. This coroutine is cancelled when the adoption's state changes.
        """
        problem = adoptions.attempt_of(self._store.view(), state.stack).problem
        if state.phase is not AttemptPhase.RETURNING and not problem:
            await self._clock.sleep(SILENCE_S)
        steps = {
            AttemptPhase.STARTED: self._give_up,
            AttemptPhase.KEPT: self._report,
            AttemptPhase.RETURNING: self._hand_back,
        }
        while True:
            try:
                if is_away(self._store.view(), adoption.node_id):
                    raise precondition("it is down")
                async with self._connect(adoption.node_id) as node:
                    write = await steps[state.phase](node, adoption)
            except SwarmError as error:
                write = _phase(adoption, state.phase, f"the node cannot start the project again: {error.message}")
            await self._store.update(partial(_write_in_state, state, write))
            await self._clock.sleep(INTERVAL_S)

    async def _give_up(self, node: NodeClient, adoption: Adoption) -> _Write:
        survey = await node.adoptions.survey(SurveyQuery(adoption.id))
        project = survey.projects.get(adoption.project)
        if adoption.project in survey.busy:
            return _phase(adoption, AttemptPhase.STARTED)
        if not survey.has_docker:
            raise precondition("Docker is not running there")
        if project is None:
            return _phase(adoption, AttemptPhase.ENDED)
        await self._clock.sleep(INTERVAL_S)

        def write(tx: Transaction) -> None:
            if reason := self._reason_to_keep(tx, adoption):
                adoptions.set_phase(tx, adoption.id, AttemptPhase.KEPT, reason)
            else:
                adoptions.give_up(tx, adoption)

        return write

    async def _report(self, node: NodeClient, adoption: Adoption) -> _Write:
        survey = await node.adoptions.survey(SurveyQuery(adoption.id))
        project = survey.projects.get(adoption.project)
        has_user_acted = survey.has_docker if project is None else project.is_running

        def write(tx: Transaction) -> None:
            if has_user_acted and not tx.find(SERVICES, "stack", adoption.id):
                adoptions.set_phase(tx, adoption.id, AttemptPhase.ENDED)
            else:
                adoptions.set_phase(tx, adoption.id, AttemptPhase.KEPT, self._reason_to_keep(tx, adoption))

        return write

    async def _hand_back(self, node: NodeClient, adoption: Adoption) -> _Write:
        await node.adoptions.hand_back(adoption, _CALL_TIMEOUT_S)
        _log.warning("abandoned_adoption_undone", stack=adoption.id, project=adoption.project)
        return _phase(adoption, AttemptPhase.ENDED)

    def _reason_to_keep(self, view: StoreView, adoption: Adoption) -> str:
        copies = {name: self._reported_copy(adoption.node_id, name, TRANSFER_ID) for name in adoption.volumes}
        return adoptions.reason_to_keep(view, adoption, copies)


def _phase(adoption: Adoption, phase: AttemptPhase, problem: str = "") -> _Write:
    return lambda tx: adoptions.set_phase(tx, adoption.id, phase, problem)


def _write_in_state(state: _State, write: _Write, tx: Transaction) -> None:
    if state in _open_states(tx):
        write(tx)


def _end(tx: Transaction, state: _State) -> None:
    if state in _open_states(tx):
        adoptions.set_phase(tx, state.stack, AttemptPhase.ENDED)

"""Carrying decisions out: in the transaction each is looked at again, and dropped if it no longer applies."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

import msgspec

from swarmpy.manager.orchestrator.actions import Action, PlaceActions, ReleaseTask, StartTask, StopTask
from swarmpy.manager.orchestrator.places import tasks_at
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.task_template import version_of
from swarmpy.manager.update_policy import is_rollback
from swarmpy.model.job import Run
from swarmpy.model.service import Service, UpdateStatus, version_id
from swarmpy.model.states import TaskState, UpdateState
from swarmpy.model.task import Task

MAX_CHANGES: Final = 200
_OF_SERVICE: Final = 2
"""Rows that change with a status at most: the service's, and that of a version which is put back."""

_PART: Final = 50 * MAX_CHANGES
_CREATION_STEP_S: Final = 1e-6


@dataclass(frozen=True, slots=True)
class Decision:
    """What was decided for one service as it was then; `service` None: it is gone. `ended` are runs that are over.

    The `status` ROLLBACK_STARTED puts the template from before the update back, unless that has been done.
    """

    service: Service | None
    groups: tuple[PlaceActions, ...]
    status: UpdateStatus | None = None
    ended: tuple[Run, ...] = ()

    def parts(self) -> Iterator[Decision]:
        """Give it in parts of a size that can be copied for each transaction, the service's row with the first."""
        yield Decision(self.service, self.groups[:_PART], self.status, self.ended)
        for start in range(_PART, len(self.groups), _PART):
            yield Decision(self.service, self.groups[start : start + _PART])


def apply(
    tx: Transaction, decision: Decision, *, now: float, new_id: Callable[[], str]
) -> tuple[list[Action], Decision | None]:
    """Write as much of a decision as fits, groups whole and the service's row first.

    Returns the actions that were carried out, and what is left for the next transaction, if anything is. Nothing is
    done if the user has changed the service meanwhile: the watch has the change, and all is decided anew.
    """
    decided_for = decision.service
    room = MAX_CHANGES
    if decided_for is not None:
        service = tx.get(SERVICES, decided_for.id)
        if service is None or _intent(service) != _intent(decided_for):
            return [], None
        if decision.status is not None or decision.ended:
            room -= _OF_SERVICE
        if decision.status is not None:
            moves = () if decision.status.state is UpdateState.COMPLETED else service.moves
            changed = msgspec.structs.replace(service, update_status=decision.status, moves=moves)
            if decision.status.state is UpdateState.ROLLBACK_STARTED and not is_rollback(service):
                changed = _put_back(tx, changed, now)
            tx.update(SERVICES, changed)
        elif decision.ended:
            outcomes = {run.iteration: run for run in decision.ended}
            runs = tuple(outcomes.get(run.iteration, run) if run.is_active else run for run in service.runs)
            tx.update(SERVICES, msgspec.structs.replace(service, runs=runs))
    done: list[Action] = []
    for place, group in enumerate(decision.groups):
        room -= len(group.actions)
        if place and (room < 0 or tx.is_full):
            return done, Decision(decided_for, decision.groups[place:])
        if decided_for is None or _still_holds(tx, decided_for.id, group):
            done.extend(_apply_group(tx, decided_for, group.actions, now, new_id))
    return done, None


def _put_back(tx: Transaction, service: Service, now: float) -> Service:
    """Return the service with the spec from before its update, as a new version: a copy of the one before.

    It has no previous spec then: a user who asks for a rollback as well must not get the failed one back.
    Where a later change has taken that spec's place, the update is paused instead.
    """
    before = service.previous_spec
    versions = tx.find(SERVICE_VERSIONS, "service_id", service.id)
    previous = version_of(before, versions) if before is not None else None
    if before is None or previous is None or previous.number == service.spec_version:
        why = f"update paused, as there is nothing to go back to: {service.update_status.message}"
        paused = UpdateStatus(state=UpdateState.PAUSED, started_at=service.updated_at, message=why)
        return msgspec.structs.replace(service, update_status=paused)
    number = service.spec_version + 1
    copy = msgspec.structs.replace(previous, id=version_id(service.id, number), number=number, created_at=now)
    tx.create(SERVICE_VERSIONS, copy)
    at = max(now, service.updated_at + _CREATION_STEP_S)
    return msgspec.structs.replace(
        service,
        spec=before,
        previous_spec=None,
        spec_version=number,
        spec_revision=tx.revision,
        updated_at=at,
        update_status=msgspec.structs.replace(service.update_status, started_at=at),
    )


def _intent(service: Service) -> tuple[int, float, int]:
    return (service.spec_version, service.updated_at, service.iteration)


def _still_holds(tx: Transaction, service_id: str, group: PlaceActions) -> bool:
    """Tell whether no task unknown to the decision holds the place."""
    if not any(isinstance(action, StartTask) for action in group.actions):
        return True
    return all(task.id in group.holders for task in tasks_at(tx, service_id, group.place) if task.is_wanted)


def _apply_group(
    tx: Transaction,
    service: Service | None,
    actions: Iterable[Action],
    now: float,
    new_id: Callable[[], str],
) -> Iterator[Action]:
    for action in actions:
        match action:
            case StartTask():
                assert service is not None, "a task is started for a service"
                tx.create(TASKS, _created(action, service, now, new_id()))
                yield action
            case StopTask():
                task = tx.get(TASKS, action.task_id)
                if task is not None and task.desired_state < action.desired:
                    tx.update(TASKS, _stopped(task, action, now))
                    yield action
            case ReleaseTask():
                task = tx.get(TASKS, action.task_id)
                if task is not None and task.is_wanted and task.desired_state is TaskState.READY:
                    tx.update(TASKS, msgspec.structs.replace(task, desired_state=TaskState.RUNNING))
                    yield action


def _created(action: StartTask, service: Service, now: float, task_id: str) -> Task:
    # Not before the update that called for it, whatever this manager's clock says: failures of an update are
    # told from earlier ones by their times.
    created_at = max(now, service.updated_at, action.after + _CREATION_STEP_S)
    return Task(
        id=task_id,
        service_id=service.id,
        spec_version=action.spec_version,
        slot=action.place.slot,
        pinned_to=action.place.node_id,
        iteration=action.place.iteration,
        created_at=created_at,
        desired_state=action.desired,
        hold_until=action.hold_until,
        restarts=action.restarts,
        attempts=action.attempts,
        attempts_since=action.attempts_since,
        status_at=now,
    )


def _stopped(task: Task, action: StopTask, now: float) -> Task:
    task = msgspec.structs.replace(task, desired_state=action.desired, desired_reason=action.reason)
    if task.state > TaskState.PENDING:
        return task
    # It never reached a node, so that no worker will ever report its end.
    return msgspec.structs.replace(
        task, state=TaskState.SHUTDOWN, status_at=now, message="stopped before it was assigned", pending_reason=""
    )

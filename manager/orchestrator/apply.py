"""Writes orchestrator decisions to the store, rechecking each in the transaction and dropping stale ones."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Final

import msgspec

from swarmpy.manager.orchestrator.actions import Action, SlotActions, StartPreparedTask, StartTask, StopTask
from swarmpy.manager.orchestrator.history import tasks_in_slot
from swarmpy.manager.orchestrator.updater import with_note
from swarmpy.manager.policy.autoscaling import carry_over_replicas
from swarmpy.manager.policy.history import archive_version, inherited_source
from swarmpy.manager.policy.network_requirements import awaits_allocation
from swarmpy.manager.policy.restored_policy import automatic_rollback_spec
from swarmpy.manager.policy.route_handovers import leave_restrictions
from swarmpy.manager.policy.task_template import find_rollback_version, template_matcher
from swarmpy.manager.policy.update_policy import is_rollback, next_updated_at
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.volumes.kept_files import find_continued, keeps_container_files
from swarmpy.manager.volumes.sent_directories import record_sent_directories
from swarmpy.model.deploys.history import MAX_VERSIONS
from swarmpy.model.deploys.port_rules import rules_after_rollback
from swarmpy.model.states import HealthAction, RunState, TaskState, UpdateState
from swarmpy.model.storage.image_volumes import add_image_volumes
from swarmpy.model.workload.failures import MAX_FAILURE_TIMES
from swarmpy.model.workload.job import Run
from swarmpy.model.workload.restart import exited_on_its_own
from swarmpy.model.workload.rollout_status import RolloutStatus
from swarmpy.model.workload.service import Service, UpdateStatus, VersionOrigin, version_id
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.template import target_ports
from swarmpy.model.workload.verdict import VersionVerdict

_MAX_SERVICE_ROWS: Final = 2 + MAX_VERSIONS
"""Maximum rows written by a status change: the service and, for a rollback, the restored version and the history."""

_GROUPS_PER_PART: Final = 50 * MAX_CHANGES
_CREATION_STEP_S: Final = 1e-6


@dataclass(frozen=True, slots=True)
class ServiceChangePlan:
    """The changes decided for one service, based on its state at the time.

    `service` is None if the service was removed. `ended` lists job runs that have finished. A `status` of
    ROLLBACK_STARTED restores the previous template, unless that has already happened.
    """

    service: Service | None
    groups: tuple[SlotActions, ...]
    status: UpdateStatus | None = None
    ended: tuple[Run, ...] = ()
    rollout_status: RolloutStatus | None = None
    verdict: VersionVerdict | None = None

    @property
    def changes_service(self) -> bool:
        return (
            self.status is not None or self.rollout_status is not None or self.verdict is not None or bool(self.ended)
        )

    def split(self) -> Iterator[ServiceChangePlan]:
        """Split the plan into smaller plans, because each transaction copies the part that it has yet to write.

        Only the first plan updates the service row.
        """
        yield replace(self, groups=self.groups[:_GROUPS_PER_PART])
        for start in range(_GROUPS_PER_PART, len(self.groups), _GROUPS_PER_PART):
            yield ServiceChangePlan(self.service, self.groups[start : start + _GROUPS_PER_PART])


def apply(
    tx: Transaction, decision: ServiceChangePlan, *, now: float, new_id: Callable[[], str]
) -> tuple[list[Action], ServiceChangePlan | None]:
    """Write as much of a decision as fits in one transaction: the service row first, then whole action groups.

    Returns the applied actions and the remainder for the next transaction, if any. Writes nothing if the user has
    changed the service since the decision; the watch delivers that change and triggers a new decision.
    """
    decided_for, service = decision.service, None
    capacity = MAX_CHANGES
    if decided_for is not None:
        service = tx.get(SERVICES, decided_for.id)
        if service is None or _spec_identity(service) != _spec_identity(decided_for):
            return [], None
        if decision.changes_service:
            capacity -= _MAX_SERVICE_ROWS
            tx.update(SERVICES, _changed_service(tx, service, decision, now))
    groups = _next_batch(decision.groups, capacity)
    # Check all groups before writing any, so that the new rows need not be indexed.
    validity = [decided_for is None or _is_still_valid(tx, decided_for.id, group) for group in groups]
    creator = _TaskCreator(tx, service, now, new_id)
    done: list[Action] = []
    processed = 0
    for group, is_valid in zip(groups, validity, strict=True):
        if processed and tx.is_full:
            break
        processed += 1
        if is_valid:
            done += [action for action in group.actions if _apply_action(tx, action, creator, now)]
    return done, ServiceChangePlan(decided_for, decision.groups[processed:]) if processed < len(
        decision.groups
    ) else None


def _changed_service(tx: Transaction, service: Service, decision: ServiceChangePlan, now: float) -> Service:
    if decision.verdict is not None:
        service = _with_verdict(service, decision.verdict)
    if decision.rollout_status is not None:
        service = msgspec.structs.replace(service, release=decision.rollout_status)
    if decision.status is not None:
        moves = () if decision.status.state is UpdateState.COMPLETED else service.moves
        changed = msgspec.structs.replace(service, update_status=decision.status, moves=moves)
        rolls_back = decision.status.state is UpdateState.ROLLBACK_STARTED and not is_rollback(service)
        return _roll_back(tx, changed, now) if rolls_back else changed
    return msgspec.structs.replace(service, runs=with_outcomes(service.runs, decision.ended))


def with_outcomes(runs: Iterable[Run], ended: Iterable[Run]) -> tuple[Run, ...]:
    """Return a job's runs with the outcomes of those that have ended."""
    outcomes = {run.iteration: run for run in ended}
    return tuple(_with_outcome(run, outcomes.get(run.iteration)) for run in runs)


def _with_outcome(run: Run, outcome: Run | None) -> Run:
    """Return a run with its outcome. A run that has ended changes only from failed to complete, after a late result."""
    if outcome is None:
        return run
    return outcome if run.is_active or (run.state, outcome.state) == (RunState.FAILED, RunState.COMPLETE) else run


def _next_batch(groups: Iterable[SlotActions], capacity: int) -> list[SlotActions]:
    """Return the per-slot action groups that fit in one transaction: at least one, and none that depends on another."""
    batch: list[SlotActions] = []
    slots: set[SlotId] = set()
    for group in groups:
        capacity -= len(group.actions)
        if batch and (capacity < 0 or (group.slot_id in slots and _starts_task(group))):
            break
        batch.append(group)
        slots.add(group.slot_id)
    return batch


def _roll_back(tx: Transaction, service: Service, now: float) -> Service:
    """Return the service rolled back to its previous spec, and store a copy of that template as a new version.

    `previous_spec` is cleared, so that a later manual rollback does not restore the failed spec. If there is no
    previous spec to restore, the update is paused instead. The update status notes anything that could not be restored,
    such as a route that another service now uses.
    """
    previous = find_rollback_version(service, tx.find(SERVICE_VERSIONS, "service_id", service.id))
    if service.previous_spec is None or previous is None or previous.number == service.spec_version:
        message = f"update paused because there is no previous spec to roll back to: {service.update_status.message}"
        paused = UpdateStatus(state=UpdateState.PAUSED, started_at=service.updated_at, message=message)
        return msgspec.structs.replace(service, update_status=paused)
    number = service.spec_version + 1
    leave_restrictions(tx, service)
    before, notes = automatic_rollback_spec(tx, service, service.previous_spec)
    copy = msgspec.structs.replace(
        previous,
        id=version_id(service.id, number),
        number=number,
        labels=before.labels,
        task=add_image_volumes(previous.task, before, service.image_volumes, service.id),
        ports=target_ports(before),
        created_at=now,
        sent_directories=(),
    )
    reason = service.release.rollback_reason if service.release.spec_version == service.spec_version else ""
    source = inherited_source(tx, service, before, previous.number)
    archive_version(tx, service, rollback_reason=reason or service.update_status.message)
    tx.create(SERVICE_VERSIONS, copy)
    at = next_updated_at(service, now)
    status = msgspec.structs.replace(service.update_status, started_at=at)
    restored = msgspec.structs.replace(
        service,
        spec=before,
        previous_spec=None,
        baseline=None,
        kept_ports=(),
        port_rules=rules_after_rollback(service.port_rules, previous.number),
        spec_version=number,
        origin=VersionOrigin(restored_from=previous.number, source=source),
        spec_revision=tx.revision,
        updated_at=at,
        update_status=with_note(status, "; ".join(notes)),
    )
    return carry_over_replicas(service, record_sent_directories(tx, restored, is_rollback=True))


def _spec_identity(service: Service) -> tuple[object, ...]:
    """Return the service's fields whose change makes an earlier decision stale.

    They include the user's request and the analysis verdict, so that a pause or a failed analysis stops a promotion
    that was decided but not yet written.
    """
    intent = (service.release_request, service.analysis_verdict)
    return (service.spec_version, service.updated_at, service.iteration, *intent)


def _starts_task(group: SlotActions) -> bool:
    return StartTask in map(type, group.actions)


def _is_still_valid(tx: Transaction, service_id: str, group: SlotActions) -> bool:
    """Return whether a slot's actions may still be applied.

    Actions that start a task are stale if the slot has gained another task that is meant to run since the actions were
    planned.
    """
    existing = tasks_in_slot(tx, service_id, group.slot_id) if _starts_task(group) else ()
    return not existing or all(task.id in group.holders for task in existing if task.is_wanted)


def _apply_action(tx: Transaction, action: Action, creator: _TaskCreator, now: float) -> bool:
    """Write an action; return whether it was still applicable."""
    if isinstance(action, StartTask):
        creator.create(action)
        return True
    task = tx.get(TASKS, action.task_id)
    if task is None:
        return False
    if isinstance(action, StopTask) and (task.desired_state < action.desired or _adds_reason(action, task)):
        tx.update(TASKS, _mark_stopped(tx, task, action, now))
        return True
    if isinstance(action, StartPreparedTask) and task.is_wanted and task.desired_state is TaskState.READY:
        tx.update(TASKS, msgspec.structs.replace(task, desired_state=TaskState.RUNNING))
        return True
    return False


def _adds_reason(action: StopTask, task: Task) -> bool:
    return task.is_settled and task.desired_state is action.desired and bool(action.reason)


class _TaskCreator:
    """Creates tasks of one service in one transaction."""

    def __init__(self, tx: Transaction, service: Service | None, now: float, new_id: Callable[[], str]) -> None:
        self._tx, self._service, self._now, self._new_id = tx, service, now, new_id
        self._states: dict[int, TaskState] = {}
        self._matchers: dict[int, Callable[[int], bool]] = {}

    def create(self, action: StartTask) -> None:
        service, number = self._service, action.spec_version
        assert service is not None, "a task is started for a service"
        if number not in self._states:
            version = self._tx.get(SERVICE_VERSIONS, version_id(service.id, number))
            waits = version is None or awaits_allocation(service, version)
            self._states[number] = TaskState.NEW if waits else TaskState.PENDING
            self._matchers[number] = template_matcher(self._tx, service.id, number, ignores_restarts=True)
        task = Task(
            id=self._new_id(),
            service_id=service.id,
            spec_version=number,
            slot=action.slot_id.slot,
            pinned_to=action.slot_id.node_id,
            iteration=action.slot_id.iteration,
            # Never earlier than the update that caused it, even if this manager's clock is behind: failures are
            # attributed to an update by creation time.
            created_at=max(self._now, service.updated_at, action.after + _CREATION_STEP_S),
            desired_state=action.desired,
            hold_until=action.hold_until,
            restarts=action.restarts,
            attempts=action.attempts,
            attempts_since=action.attempts_since,
            state=self._states[number],
            status_at=self._now,
        )
        if action.after and keeps_container_files(service):
            continued = find_continued(self._tx.find(TASKS, "slot", task.slot_key), number, self._matchers[number])
            task = msgspec.structs.replace(task, continues=continued)
        self._tx.create(TASKS, _with_history(self._tx, task) if action.after else task)


def _with_verdict(service: Service, verdict: VersionVerdict) -> Service:
    if service.spec_version == 1 and service.was_proven and not verdict.is_proven:
        service = msgspec.structs.replace(service, had_good_verdict=True)
    return msgspec.structs.replace(service, verdict=verdict)


def _with_history(tx: Transaction, task: Task) -> Task:
    """Return `task` with the restart count and failure times of the previous task of its slot and version."""
    earlier = (
        other
        for other in tx.find(TASKS, "slot", task.slot_key)
        if (other.spec_version, other.iteration) == (task.spec_version, task.iteration)
        and other.desired_state is not TaskState.REMOVE
    )
    last = max(earlier, key=lambda other: other.created_at, default=None)
    if last is None:
        return task
    hangs = [task.created_at] * last.awaits_healthy_successor  # a replica that keeps hanging counts as crashing
    restarts = last.total_restarts + exited_on_its_own(last) + len(hangs)
    return msgspec.structs.replace(
        task,
        total_restarts=restarts,
        crash_times=(*last.crash_times, *hangs)[-MAX_FAILURE_TIMES:],
        oom_times=last.oom_times,
        missed_deadlines=last.missed_deadlines,
        follows_unhealthy=last.is_healing or last.health_action is HealthAction.REPLACE,
    )


def _mark_stopped(tx: Transaction, task: Task, action: StopTask, now: float) -> Task:
    node = tx.get(NODES, task.node_id) if task.is_wanted else None
    is_on_down_node = node is not None and node.is_down
    is_held_on_down_node = is_on_down_node and task.desired_state is TaskState.READY
    if is_on_down_node and (service := tx.get(SERVICES, task.service_id)) and keeps_container_files(service):
        task = msgspec.structs.replace(task, is_left_behind=not is_held_on_down_node)
    task = msgspec.structs.replace(task, desired_state=action.desired, desired_reason=action.reason)
    if task.state > TaskState.PENDING and not is_held_on_down_node:
        return task
    # The task cannot have started, and no worker will report that it stopped.
    return msgspec.structs.replace(
        task,
        state=TaskState.SHUTDOWN,
        status_at=now,
        message="stopped before it started" if task.node_id else "stopped before it was assigned",
        pending_reason="",
        pending_causes=(),
    )

"""Tests of which store changes queue a reconcile pass."""

from __future__ import annotations

import msgspec
import pytest

from swarmpy.manager.orchestrator.work_queue import WHOLE_SERVICE, ReconcileTimers, WorkQueue, affects_tasks
from swarmpy.manager.store.commit import RowChange
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.spec.service_spec import ServiceMode, ServiceSpec
from swarmpy.model.states import Availability, ModeKind, NodeState, TaskState, UpdateState
from swarmpy.model.workload.service import Endpoint, Service, UpdateStatus
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task
from tests.support.cluster import node, service_spec

RUNNING = Task(id="t1", service_id="web", spec_version=1, slot=3, state=TaskState.RUNNING, node_id="a")
SERVICE = Service(id="web", spec=service_spec(), updated_at=10.0)


def with_task(before: Task | None, after: Task | None, backlog: WorkQueue | None = None) -> WorkQueue:
    backlog = WorkQueue() if backlog is None else backlog
    backlog.task_changed(RowChange(TASKS, before, after))
    return backlog


def changed(task: Task, **fields: object) -> Task:
    return msgspec.structs.replace(task, **fields)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (None, changed(RUNNING, state=TaskState.NEW)),
        (changed(RUNNING, state=TaskState.NEW), changed(RUNNING, state=TaskState.PENDING)),
        (changed(RUNNING, state=TaskState.STARTING), RUNNING),
        (RUNNING, changed(RUNNING, ready=True)),
        (RUNNING, changed(RUNNING, desired_state=TaskState.REMOVE)),
        (changed(RUNNING, desired_state=TaskState.SHUTDOWN), changed(RUNNING, state=TaskState.SHUTDOWN)),
        (changed(RUNNING, state=TaskState.FAILED), None),
    ],
)
def test_routine_task_progress_queues_nothing(before: Task | None, after: Task | None) -> None:
    assert not with_task(before, after)


@pytest.mark.parametrize(
    "after",
    [changed(RUNNING, state=TaskState.FAILED), changed(RUNNING, desired_state=TaskState.SHUTDOWN, desired_reason="x")],
)
def test_task_leaving_its_slot_queues_that_slot(after: Task) -> None:
    backlog = with_task(RUNNING, after)
    assert backlog.pop() == ("web", {SlotId(3)})
    assert not backlog


def test_task_progress_is_queued_during_a_handover_or_update() -> None:
    waiting = WorkQueue()
    waiting.set_waiting(("web", SlotId(3)), True, None)
    assert with_task(RUNNING, changed(RUNNING, ready=True), waiting).pop() == ("web", {SlotId(3)})
    waiting.set_waiting(("web", SlotId(3)), False, None)
    assert not with_task(RUNNING, changed(RUNNING, ready=True), waiting)
    rolling = WorkQueue()
    rolling.updating.add("web")
    assert with_task(None, RUNNING, rolling).pop() == ("web", {SlotId(3)})
    rolling.forget("web")
    assert not with_task(None, RUNNING, rolling)


@pytest.mark.parametrize(
    ("after", "whole"),
    [
        (None, True),
        (msgspec.structs.replace(SERVICE, spec=ServiceSpec(name="web")), True),
        (msgspec.structs.replace(SERVICE, updated_at=11.0), True),
        (msgspec.structs.replace(SERVICE, endpoint=Endpoint(vip_index=1), version=9), False),
        (msgspec.structs.replace(SERVICE, update_status=UpdateStatus(state=UpdateState.UPDATING)), False),
    ],
)
def test_only_user_changes_queue_a_whole_service(after: Service | None, whole: bool) -> None:
    backlog = WorkQueue()
    backlog.slots["web"].add(SlotId(1))
    backlog.service_changed(RowChange(SERVICES, SERVICE, after))
    assert backlog.pop() == (("web", None) if whole else ("web", {SlotId(1)}))
    assert not backlog


def test_node_liveness_and_availability_changes_affect_tasks() -> None:
    up = node("a")
    drained = msgspec.structs.replace(up, spec=msgspec.structs.replace(up.spec, availability=Availability.DRAIN))
    unknown = msgspec.structs.replace(up, state=NodeState.UNKNOWN)
    down = msgspec.structs.replace(up, state=NodeState.DOWN)
    assert affects_tasks(up, down)
    assert affects_tasks(down, unknown)
    assert affects_tasks(up, None)
    assert affects_tasks(up, drained)
    assert not affects_tasks(unknown, up)
    assert not affects_tasks(None, up)
    assert not affects_tasks(up, msgspec.structs.replace(up, message="beat"))


def test_node_change_queues_that_nodes_slot_of_global_services() -> None:
    backlog = WorkQueue()
    spread = msgspec.structs.replace(SERVICE.spec, mode=ServiceMode(kind=ModeKind.GLOBAL))
    for change in (RowChange(SERVICES, None, SERVICE), RowChange(SERVICES, None, Service(id="agent", spec=spread))):
        backlog.service_changed(change)
    assert {backlog.pop(), backlog.pop()} == {("web", None), ("agent", None)}
    up = node("a")
    backlog.node_changed(RowChange(NODES, None, up))
    assert backlog.pop() == ("agent", {SlotId(node_id="a")})
    backlog.node_changed(RowChange(NODES, up, msgspec.structs.replace(up, message="beat")))
    assert not backlog
    paused = msgspec.structs.replace(up, spec=msgspec.structs.replace(up.spec, availability=Availability.PAUSE))
    backlog.node_changed(RowChange(NODES, paused, up))
    assert backlog.pop() == ("agent", None), "an update may have passed over it"
    backlog.service_changed(RowChange(SERVICES, Service(id="agent", spec=spread), None))
    assert backlog.pop() == ("agent", None)
    backlog.node_changed(RowChange(NODES, None, up))
    assert not backlog


def test_timers_fire_once_in_order_and_can_be_replaced() -> None:
    timers = ReconcileTimers()
    timers.set(("a", SlotId(1)), 30.0)
    timers.set(("b", WHOLE_SERVICE), 20.0)
    timers.set(("a", SlotId(1)), 10.0)
    timers.set(("c", SlotId(1)), 5.0)
    timers.set(("c", SlotId(1)), None)
    assert timers.next_deadline() == 10.0
    assert timers.pop_expired(9.9) == []
    assert timers.pop_expired(25.0) == [("a", SlotId(1)), ("b", WHOLE_SERVICE)]
    assert timers.next_deadline() is None
    assert timers.pop_expired(100.0) == []

"""Tests of the retention rules for tasks and service versions."""

from __future__ import annotations

import msgspec
import pytest

from swarmpy.manager.orchestrator.history import can_be_removed, expired_tasks, unused_versions
from swarmpy.model.cluster.node import Node
from swarmpy.model.states import NodeState, RunState, TaskState, UpdateState
from swarmpy.model.workload.job import Run
from swarmpy.model.workload.service import Service, ServiceVersion, UpdateStatus
from swarmpy.model.workload.task import Task
from tests.support.cluster import node, service_spec

NODES: dict[str, Node] = {"up": node("up"), "down": node("down", state=NodeState.DOWN)}
SERVICE = Service(id="web", spec=service_spec(), spec_version=3)


def task(number: int, state: TaskState, desired: TaskState = TaskState.SHUTDOWN, where: str = "up") -> Task:
    return Task(
        id=f"t{number}",
        service_id="web",
        spec_version=1,
        slot=1,
        created_at=float(number),
        state=state,
        desired_state=desired,
        node_id=where,
    )


@pytest.mark.parametrize(
    ("state", "where", "expected"),
    [
        (TaskState.SHUTDOWN, "up", True),
        (TaskState.RUNNING, "up", False),
        (TaskState.RUNNING, "down", True),
        (TaskState.RUNNING, "removed", True),
        (TaskState.SHUTDOWN, "", True),
    ],
)
def test_removed_task_is_deleted_once_it_cannot_report(state: TaskState, where: str, expected: bool) -> None:
    assert can_be_removed(task(1, state, TaskState.REMOVE, where), NODES.get) is expected
    assert not can_be_removed(task(1, state, TaskState.SHUTDOWN, where), NODES.get)


def test_oldest_stopped_tasks_beyond_the_limit_expire() -> None:
    ended = [task(number, TaskState.FAILED) for number in range(1, 8)]
    tasks = [*ended, task(8, TaskState.RUNNING, TaskState.RUNNING)]
    assert [t.id for t in expired_tasks(tasks, SERVICE, 5, NODES.get)] == ["t1", "t2", "t3"]
    assert expired_tasks(tasks, SERVICE, 8, NODES.get) == []
    assert expired_tasks(tasks, SERVICE, -1, NODES.get) == []


def test_newest_and_possibly_running_tasks_never_expire() -> None:
    tasks = [
        task(1, TaskState.RUNNING, where="down"),
        task(2, TaskState.RUNNING, where="removed"),
        task(3, TaskState.RUNNING),
        task(4, TaskState.COMPLETE),
        task(5, TaskState.FAILED, TaskState.RUNNING),
    ]
    assert [t.id for t in expired_tasks(tasks, SERVICE, 0, NODES.get)] == ["t2", "t4"]


@pytest.mark.parametrize("state", [UpdateState.UPDATING, UpdateState.PAUSED])
def test_update_keeps_the_history_it_needs(state: UpdateState) -> None:
    tasks = [task(1, TaskState.SHUTDOWN), task(2, TaskState.RUNNING, TaskState.RUNNING)]
    updating = msgspec.structs.replace(SERVICE, update_status=UpdateStatus(state=state))
    assert expired_tasks(tasks, updating, 0, NODES.get) == []
    assert [t.id for t in expired_tasks(tasks, SERVICE, 0, NODES.get)] == ["t1"]


def version(number: int) -> ServiceVersion:
    return ServiceVersion(id=f"web.{number}", service_id="web", number=number, name="web", task=service_spec().task)


def test_current_in_use_and_rollback_versions_are_kept() -> None:
    versions = [version(number) for number in (4, 1, 2, 3)]
    service = msgspec.structs.replace(SERVICE, spec_version=4)
    assert [v.number for v in unused_versions(service, versions, {1})] == [2]
    assert [v.number for v in unused_versions(service, versions, set())] == [1, 2]
    assert [v.number for v in unused_versions(None, versions, {2})] == [1, 3, 4]


def test_version_of_an_active_run_is_kept() -> None:
    runs = (
        Run(iteration=1, spec_version=1, state=RunState.COMPLETE),
        Run(iteration=2, spec_version=2),
    )
    service = msgspec.structs.replace(SERVICE, spec_version=4, runs=runs)
    assert [v.number for v in unused_versions(service, [version(number) for number in range(1, 5)], set())] == [1]

from __future__ import annotations

from dataclasses import replace

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import PortHistory, TargetPort
from swarmpy.model.networking.network import NetworkAddress, NetworkRow
from swarmpy.model.states import TaskState
from swarmpy.worker.assignments import (
    Assignment,
    AssignmentBatch,
    AssignmentChanges,
    AssignmentReferences,
    TaskNetworkAttachment,
    UnresolvedAssignment,
    diff,
    resolve,
)
from tests.support.dispatcher import service_version

VERSION = service_version(name="web")


def row(task_id: str, desired: TaskState = TaskState.RUNNING, withdrawn_at: int = 0) -> UnresolvedAssignment:
    return UnresolvedAssignment(task_id, VERSION.service_id, 1, 1, desired, withdrawn_at=withdrawn_at)


def changes(held: dict[str, Assignment], batch: AssignmentBatch) -> AssignmentChanges:
    tasks, _ = resolve(batch, AssignmentReferences({VERSION.id: VERSION}))
    return diff(held, batch, tasks)


def held(*rows: UnresolvedAssignment) -> dict[str, Assignment]:
    tasks, _ = resolve(AssignmentBatch(tasks=rows), AssignmentReferences({VERSION.id: VERSION}))
    return {t.id: t for t in tasks}


def test_incremental_batch_changes_only_listed_tasks() -> None:
    before = held(row("a"), row("b"))
    found = changes(before, AssignmentBatch(tasks=(row("c"),), removed_tasks=("b", "unknown")))
    assert [t.id for t in found.put] == ["c"]
    assert found.removed == ("b",)


def test_complete_batch_removes_unlisted_tasks() -> None:
    batch = AssignmentBatch(complete=True, tasks=(row("a"),), versions=(VERSION,))
    assert changes(held(row("a"), row("b")), batch) == AssignmentChanges((), ("b",))


def test_a_task_is_put_only_when_something_changed() -> None:
    before = held(row("a"))
    assert changes(before, AssignmentBatch(tasks=(row("a"),))) == AssignmentChanges()
    (stopped,) = changes(before, AssignmentBatch(tasks=(row("a", TaskState.SHUTDOWN, 7),))).put
    assert (stopped.desired_state, stopped.withdrawn_at, stopped.must_stop) == (TaskState.SHUTDOWN, 7, True)


def test_a_desired_state_never_moves_back() -> None:
    before = held(row("a", TaskState.SHUTDOWN, 7))
    assert changes(before, AssignmentBatch(tasks=(row("a", TaskState.RUNNING),))) == AssignmentChanges()


def test_first_withdrawal_revision_is_kept() -> None:
    before = held(row("a", TaskState.SHUTDOWN, 7))
    assert changes(before, AssignmentBatch(tasks=(row("a", TaskState.SHUTDOWN, 9),))) == AssignmentChanges()
    (removed,) = changes(before, AssignmentBatch(tasks=(row("a", TaskState.REMOVE, 9),))).put
    assert removed.withdrawn_at == 7


def test_job_task_with_desired_state_complete_keeps_running() -> None:
    (task,) = held(row("a", TaskState.COMPLETE)).values()
    assert not task.must_stop


def test_a_version_is_remembered_until_it_is_removed() -> None:
    second = service_version(name="web", number=2)
    _, known = resolve(AssignmentBatch(versions=(second,)), AssignmentReferences({VERSION.id: VERSION}))
    assert set(known.versions) == {VERSION.id, second.id}
    _, known = resolve(AssignmentBatch(removed_versions=(VERSION.id,)), known)
    assert set(known.versions) == {second.id}
    _, known = resolve(AssignmentBatch(complete=True, versions=(VERSION,)), known)
    assert set(known.versions) == {VERSION.id}


def test_task_without_its_service_version_raises_corrupt() -> None:
    with pytest.raises(SwarmError, match=r"task a without its service version service-web\.1") as caught:
        resolve(AssignmentBatch(tasks=(row("a"),)), AssignmentReferences())
    assert caught.value.code is Code.CORRUPT


def test_task_networks_are_resolved() -> None:
    network = NetworkRow(id="n1", name="front", subnet="10.0.1.0/24", vni=5000)
    task = UnresolvedAssignment(
        "a", VERSION.service_id, 1, 1, TaskState.RUNNING, networks=(NetworkAddress("n1", "10.0.1.9"),)
    )
    batch = AssignmentBatch(tasks=(task,), networks=(network,), removed_networks=("n1",))
    (found,), known = resolve(batch, AssignmentReferences({VERSION.id: VERSION}))
    assert found.networks == (TaskNetworkAttachment(network, "10.0.1.9"),)
    assert known.networks == {}, "forgotten only after the tasks of the same batch"


@pytest.mark.parametrize("desired", [TaskState.RUNNING, TaskState.REMOVE])
def test_a_task_may_outlive_its_network(desired: TaskState) -> None:
    """Managers of an earlier release name networks that are gone, in each new session again."""
    gone = NetworkAddress("n1", "10.0.1.9")
    task = UnresolvedAssignment("a", VERSION.service_id, 1, 1, desired, networks=(gone,))
    (found,), _ = resolve(AssignmentBatch(complete=True, tasks=(task,), versions=(VERSION,)), AssignmentReferences())
    assert (found.desired_state, found.networks) == (desired, ())


def test_task_gets_the_node_id() -> None:
    (found,), known = resolve(
        AssignmentBatch(complete=True, tasks=(row("a"),), versions=(VERSION,)), AssignmentReferences(node_id="n1")
    )
    assert (found.node_id, known.node_id) == ("n1", "n1")
    assert [task.node_id for task in diff(held(row("a")), AssignmentBatch(tasks=(row("a"),)), (found,)).put] == ["n1"]


def test_port_history_is_updated_but_not_forgotten() -> None:
    unused, served = PortHistory(unused=(TargetPort(80),)), PortHistory(served=(TargetPort(80),))

    def merged(old: PortHistory | None, new: PortHistory | None) -> list[PortHistory | None]:
        batch = AssignmentBatch(tasks=(replace(row("a"), port_history=new),))
        return [task.port_history for task in changes(held(replace(row("a"), port_history=old)), batch).put]

    assert merged(unused, served) == [served]
    assert merged(None, PortHistory()) == [PortHistory()]
    assert merged(served, PortHistory()) == merged(served, None) == []

"""The issues of tasks that wait for a silent node."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.silent_nodes import MAX_NAMED_NODES
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity
from swarmpy.model.cluster.node import AbsenceCause, Node, NodeAbsence, NodeSpec
from swarmpy.model.spec.service_spec import ServiceMode, ServiceSpec
from swarmpy.model.states import ModeKind, NodeState, TaskState
from swarmpy.model.workload.absence import NETWORK_WAIT_S
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.security.server_certificates import format_time
from tests.support.api import web_spec
from tests.support.store import put, running_store

SINCE = 1_800_000_000.0
SILENT, NETWORK, OFF = AbsenceCause
WEB = web_spec(replicas=3)
BEAT = replace(web_spec(replicas=1), at_most_one=True)


def running(slot: int, **fields) -> Task:
    task = Task(f"t{slot}", "s", 1, slot, node_id=f"w{slot}", state=TaskState.RUNNING, ready=True, ready_since=1.0)
    return replace(task, **fields)


async def issues_of(
    spec: ServiceSpec, cause: AbsenceCause, tasks: Sequence[Task], after_s: float = 60.0
) -> dict[str, ClusterIssue]:
    """Return the issues by condition, while the nodes of the running tasks are down."""
    names = {task.node_id for task in tasks if task.state is TaskState.RUNNING}
    down = Node("", state=NodeState.DOWN, boot_id="b", absence=NodeAbsence(SINCE, cause))
    async with running_store() as store:
        await put(store, NODES, *(replace(down, id=name, spec=NodeSpec(name=name)) for name in names))
        await put(store, SERVICES, Service("s", spec))
        await put(store, TASKS, *tasks)
        return {issue.condition: issue for issue in find_issues(Observations(store.view(), SINCE + after_s)).issues}


async def test_one_issue_names_the_nodes_whose_tasks_wait_for_the_network() -> None:
    replacement = Task("new", "s", 1, 2, created_at=SINCE)
    issues = await issues_of(WEB, NETWORK, [running(1), running(2), replacement, running(3)])
    issue = issues[Condition.NETWORK_SUSPECTED]
    assert [remedy.command for remedy in issue.remedies] == [("node", "replace-tasks", "w1", "w3")]
    assert issue.remedies[0].quoted in issue.fix and format_time(SINCE + NETWORK_WAIT_S) in issue.cause
    assert (issue.services, issue.since) == (("web",), SINCE)
    assert "add a node" not in issues[Condition.REPLICAS_MISSING].fix


@pytest.mark.parametrize(("cause", "after_s"), [(SILENT, 60.0), (OFF, 60.0), (NETWORK, NETWORK_WAIT_S)])
async def test_the_network_is_no_issue_once_no_task_waits_for_it(cause: AbsenceCause, after_s: float) -> None:
    assert Condition.NETWORK_SUSPECTED not in await issues_of(WEB, cause, [running(1)], after_s)


async def test_a_global_service_does_not_wait_for_the_network() -> None:
    spec = replace(WEB, mode=ServiceMode(kind=ModeKind.GLOBAL))
    assert set(await issues_of(spec, NETWORK, [running(0, pinned_to="w0")])) == {Condition.NODE_DOWN}


async def test_the_command_for_many_nodes_is_bounded() -> None:
    tasks = [running(slot) for slot in range(1, MAX_NAMED_NODES + 6)]
    issue = (await issues_of(web_spec(replicas=len(tasks)), NETWORK, tasks))[Condition.NETWORK_SUSPECTED]
    assert len(issue.remedies[0].command[2:]) == MAX_NAMED_NODES and "the other 5" in issue.fix


@pytest.mark.parametrize("cause", [SILENT, NETWORK])
@pytest.mark.parametrize("mode", [BEAT.mode, ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1)])
@pytest.mark.parametrize("desired_state", [TaskState.RUNNING, TaskState.SHUTDOWN])
async def test_the_only_copy_on_a_silent_node_is_one_critical_issue(cause, mode, desired_state) -> None:
    issues = await issues_of(replace(BEAT, mode=mode), cause, [running(1, desired_state=desired_state)], 86_400.0)
    assert set(issues) == {Condition.NODE_DOWN, Condition.CONFIRMATION_AWAITED}
    issue = issues[Condition.CONFIRMATION_AWAITED]
    assert issue.severity == Severity.CRITICAL and "two copies" in issue.fix
    assert [remedy.quoted for remedy in issue.remedies] == ["`swarmpy node confirm-off w1`"]
    assert all("`swarmpy node confirm-off w1`" in found.fix for found in issues.values())


@pytest.mark.parametrize(("cause", "replicas"), [(OFF, 1), (SILENT, 0)])
async def test_no_confirmation_is_asked_for_twice_or_for_a_stopped_service(cause: AbsenceCause, replicas: int) -> None:
    spec = replace(BEAT, mode=ServiceMode(replicas=replicas))
    assert Condition.CONFIRMATION_AWAITED not in await issues_of(spec, cause, [running(1)])

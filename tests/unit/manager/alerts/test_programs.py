"""The issues of nodes whose programs are unusable."""

import pytest
from msgspec.structs import replace

from swarmpy.manager.alerts.routing import issues_for
from swarmpy.model.alerts.receivers import AlertReceiver, ReceiverKind
from swarmpy.model.cluster.host_programs import ProgramFault
from swarmpy.model.cluster.node import NodeDescription
from swarmpy.model.spec.service_spec import ContainerSpec, TaskSpec
from swarmpy.model.states import NodeState, Runtime, TaskState
from swarmpy.reasons import Reason
from tests.unit.manager.alerts.test_issues import NODE, find, only_issue, service, starting, task

RUNC = ProgramFault("runc", "is missing", ("runtime:", "runtime:runc"), "runc")
TINI = ProgramFault("tini", "is missing", ("init",), "tini")


def node_with(*faults):
    return replace(NODE, description=NodeDescription(program_faults=faults))


def containers(*, init=False):
    web = service()
    template = TaskSpec(runtime=Runtime.CONTAINER, container=ContainerSpec(image="web", init=init))
    return replace(web, spec=replace(web.spec, task=template))


@pytest.mark.parametrize("use", ["init", "routes", "mesh", "transfers", "backups", "runtime:kata"])
async def test_a_program_that_the_swarm_does_not_use_is_no_issue(use):
    findings = await find(node_with(ProgramFault("tool", "is missing", (use,), "tool")), containers(), task())
    assert findings.issues == []


async def test_all_needed_programs_are_one_issue_with_one_command():
    assert (await only_issue(node_with(TINI), containers(init=True), task())).severity == "warning"
    issue = await only_issue(node_with(RUNC, TINI), containers(init=True), task())
    assert (issue.summary, issue.severity) == ("node node1 cannot use runc, tini", "critical")
    assert issue.fix == "as root on node1, run `apt-get install --reinstall runc tini`"


async def test_a_service_that_waits_for_the_repair_is_not_alerted_separately():
    waiting = starting(node_id="", state=TaskState.PENDING, pending_reason="x", pending_causes=(Reason.PROGRAM_FAULT,))
    findings = await find(node_with(TINI), containers(init=True), waiting)
    node, web = findings.issues
    assert (node.severity, node.services) == ("critical", ("web",))
    assert web.cause == "task web.1 waits for node node1, where tini is missing"
    assert web.fix == f"have an admin repair it: {node.fix}"
    assert list(issues_for(AlertReceiver("r", "r", ReceiverKind.JSON, b""), findings.issues, findings, ())) == [node]


async def test_the_programs_of_a_down_node_are_unknown():
    findings = await find(replace(node_with(RUNC), state=NodeState.DOWN))
    assert [issue.condition for issue in findings.issues] == ["node_down"]
    assert "program_unusable/n1" in findings.undecided

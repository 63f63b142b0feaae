"""The issues of a replica that has not started yet: its image is large, its pull is stuck, or the disk is full."""

import pytest
from msgspec.structs import replace

from swarmpy.model.cluster.host_programs import ProgramFault, ProgramUse
from swarmpy.model.cluster.node import NodeDescription
from swarmpy.model.states import TaskState
from swarmpy.reasons import Reason
from tests.unit.manager.alerts.test_issues import DOWN, NODE, NOW, failed, find, service, starting, task

KEY = "replicas_missing/s1"
PULLING = starting(created_at=NOW - 600, status_at=NOW - 600)
HUNG = ProgramFault("containerd", "does not respond", uses=(ProgramUse.CONTAINERS.value,))


async def missing_replicas(*rows, **options):
    return next((issue for issue in (await find(*rows, **options)).issues if issue.key == KEY), None)


@pytest.mark.parametrize(
    "first", [PULLING, replace(PULLING, state=TaskState.RUNNING, status_at=NOW - 5)], ids=["pulling", "just started"]
)
async def test_a_long_first_pull_is_no_issue(first):
    findings = await find(NODE, service(), first)
    assert findings.issues == [] and KEY in findings.undecided


@pytest.mark.parametrize(
    "rows",
    [
        pytest.param([NODE, replace(PULLING, not_ready_reason="the download timed out")], id="stalled"),
        pytest.param([NODE, replace(PULLING, status_at=NOW - 3700, created_at=NOW - 3700)], id="for an hour"),
        pytest.param([NODE, replace(PULLING, restarts=1)], id="retried"),
        pytest.param([NODE, failed(state=TaskState.REJECTED), PULLING], id="rejected before"),
        pytest.param([NODE, task(state=TaskState.SHUTDOWN, desired_state=TaskState.SHUTDOWN), PULLING], id="an outage"),
        pytest.param([NODE, replace(PULLING, state=TaskState.RUNNING, status_at=NOW - 31)], id="not ready after it"),
        pytest.param([DOWN, PULLING], id="node down"),
        pytest.param([replace(NODE, description=NodeDescription(program_faults=(HUNG,))), PULLING], id="node broken"),
    ],
)
async def test_any_other_long_start_is_an_issue(rows):
    assert (await missing_replicas(service(), *rows)).severity == "critical"


async def test_a_pull_does_not_hide_another_replica_that_is_stuck():
    stuck = replace(PULLING, id="t3", slot=2, not_ready_reason="the download timed out")
    assert (await missing_replicas(NODE, service(2), PULLING, stuck)).cause.startswith("task web.2")


@pytest.mark.parametrize(
    "stuck",
    [
        replace(PULLING, not_ready_reason="no space left on device"),
        failed(state=TaskState.REJECTED, error="no space left on device"),
    ],
)
async def test_a_full_disk_is_the_fix_for_a_task_that_cannot_be_prepared(stuck):
    issue = await missing_replicas(NODE, service(), stuck, disk=1.0)
    assert "free disk space on node node1" in issue.fix and "image" not in issue.fix
    assert "no space left on device" in issue.cause
    assert "image" in (await missing_replicas(NODE, service(), stuck, disk=0.9)).fix


@pytest.mark.parametrize("stuck", [failed(), failed(state=TaskState.REJECTED, status_reason=Reason.IMAGE_NOT_FOUND)])
async def test_a_full_disk_is_not_blamed_for_other_failures(stuck):
    assert "disk" not in (await missing_replicas(NODE, service(), stuck, disk=1.0)).fix

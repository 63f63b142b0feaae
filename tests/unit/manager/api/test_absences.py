"""The admins' commands for nodes that are down, and the removal of such a node."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.cluster.node import AbsenceCause, Node, NodeAbsence, NodeSpec
from swarmpy.model.spec.service_spec import ServiceMode
from swarmpy.model.states import ModeKind, NodeState, TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.rpc.convert import fill
from tests.support.api import ControlApiHarness, api, expect_error, web_spec
from tests.support.clock import FakeClock
from tests.support.store import put

SINCE = FakeClock().now()
SILENT, NETWORK, OFF = AbsenceCause
SPECS = (
    replace(web_spec("beat", replicas=1), at_most_one=True),
    replace(web_spec("report"), mode=ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1)),
    web_spec("web"),
)


async def lose_node(harness: ControlApiHarness, cause: AbsenceCause) -> Node:
    """Store a node that is down, with a task of each of `SPECS`."""
    await put(harness.store, SERVICES, *(Service(id=spec.name, spec=spec) for spec in SPECS))
    tasks = (Task(spec.name, spec.name, 1, 1, node_id="w", state=TaskState.RUNNING) for spec in SPECS)
    await put(harness.store, TASKS, *tasks)
    node = Node("w", NodeSpec(name="w1"), state=NodeState.DOWN, absence=NodeAbsence(SINCE, cause))
    return (await put(harness.store, NODES, node))[0]


async def set_cause(harness: ControlApiHarness, cause: AbsenceCause) -> list[str]:
    request = pb.SetNodeAbsenceRequest(request_id=harness.new_id(), ref="w1")
    fill(request.absence, NodeAbsence(SINCE, cause))
    return list((await harness.servicer.SetNodeAbsence(request, None)).effects)


async def remove_node(harness: ControlApiHarness, *, force: bool = False) -> None:
    await harness.servicer.RemoveNode(pb.RemoveNodeRequest(request_id=harness.new_id(), ref="w1", force=force), None)


async def test_replace_tasks_releases_neither_a_job_nor_the_only_copy() -> None:
    async with api() as harness:
        await lose_node(harness, NETWORK)
        beat, report, web = await set_cause(harness, SILENT)
        assert beat.startswith("beat.1 still waits for node w1, which is down but may still run the only copy")
        assert "still waits" in report and "for up to 5 minutes" in report
        assert web == "web.1 no longer waits for node w1"
        assert await set_cause(harness, OFF) == [f"{name}.1 no longer waits for node w1" for name in ("beat", "report")]


@pytest.mark.parametrize(
    ("before", "requested", "after"),
    [(NETWORK, SILENT, SILENT), (NETWORK, OFF, OFF), (SILENT, SILENT, SILENT), (SILENT, OFF, OFF), (OFF, SILENT, OFF)],
)
async def test_only_the_cause_changes_and_a_node_that_is_off_stays_so(before, requested, after) -> None:
    async with api() as harness:
        node = await lose_node(harness, before)
        await set_cause(harness, requested)
        stored = harness.store.view().get(NODES, node.id)
        assert stored == replace(node, absence=NodeAbsence(SINCE, after), version=stored.version)


async def test_a_node_that_went_down_before_the_upgrade_can_be_confirmed() -> None:
    async with api() as harness:
        await put(harness.store, NODES, replace(await lose_node(harness, SILENT), absence=None, updated_at=SINCE))
        await set_cause(harness, OFF)
        assert harness.store.view().get(NODES, "w").absence == NodeAbsence(SINCE, OFF)


@pytest.mark.parametrize("cause", [SILENT, OFF])
@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"state": NodeState.READY, "absence": None}, "is not down"),
        ({"state": NodeState.UNKNOWN, "absence": None}, "is not down"),
        ({"absence": NodeAbsence(SINCE + 20, NETWORK)}, "was back in the meantime"),
    ],
)
async def test_a_node_that_has_returned_since_the_admin_looked_is_refused(cause, change, problem) -> None:
    async with api() as harness:
        (node,) = await put(harness.store, NODES, replace(await lose_node(harness, NETWORK), **change))
        error = await expect_error(set_cause(harness, cause))
        assert error.code is Code.FAILED_PRECONDITION and problem in error.message
        assert harness.store.view().get(NODES, node.id) == node


async def test_an_admin_cannot_make_tasks_wait_for_the_network() -> None:
    async with api() as harness:
        await lose_node(harness, SILENT)
        assert (await expect_error(set_cause(harness, NETWORK))).code is Code.INVALID_ARGUMENT


@pytest.mark.parametrize("force", [False, True])
async def test_a_node_that_may_run_the_only_copy_is_removed_only_after_a_confirmation(force: bool) -> None:
    async with api() as harness:
        await lose_node(harness, SILENT)
        message = (await expect_error(remove_node(harness))).message
        assert "may still run beat.1" in message and "`swarmpy node confirm-off w1`" in message
        if not force:
            await set_cause(harness, OFF)
        await remove_node(harness, force=force)
        assert harness.store.view().get(NODES, "w") is None

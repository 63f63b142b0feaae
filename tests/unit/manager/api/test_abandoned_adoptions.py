"""What the leader does about an adoption whose client never returns, against the real API and a fake node."""

import asyncio
import contextlib
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.deploy.adopt_compose.start import FirstStep
from swarmpy.deploy.adopt_compose.undo import AdoptionUndo
from swarmpy.errors import Code, precondition
from swarmpy.manager.alerts.deploys import adoption_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.deploys.adoption_loop import INTERVAL_S, SILENCE_S, AdoptionMonitor
from swarmpy.manager.store.tables import ADOPTIONS, NODES, STACK_DEPLOYS
from swarmpy.model.deploys.adoption import Adoption, NodeSurvey, OldContainer, ProjectSummary
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.states import NodeState
from swarmpy.model.storage.volume_copy import VolumeCopy
from tests.support.api import expect_error
from tests.support.clock import settle
from tests.support.store import put
from tests.unit.swarmpy.cli.stack.test_bind_mounts import shop  # noqa: F401  # a fixture

CONTAINERS = OldContainer("w", "old-web-1", 1, True, "always"), OldContainer("d", "old-db-1", 0, True)
RECORD = Adoption("shop", "old", "a", containers=CONTAINERS)
STOPPED = NodeSurvey(projects={"old": ProjectSummary()}, has_docker=True)
RUNNING = NodeSurvey(projects={"old": ProjectSummary(is_running=True)}, has_docker=True)
LONG_S = SILENCE_S + 2 * INTERVAL_S


class Rig:
    """The leader's monitor, and the node `a`. It responds with `observed`, and raises `failure` instead of a start."""

    def __init__(self, project):
        self.shop, self.api, self.client = project, project.api, project.api.admin
        self.observed, self.failure, self.copies, self.handed_back = STOPPED, None, {}, []

    async def survey(self, query):
        return self.observed

    async def hand_back(self, adoption, timeout_s):
        assert not self.api.store.view().get(ADOPTIONS, "shop").copied_at
        if self.failure is not None:
            raise self.failure
        self.handed_back.append(adoption)

    @contextlib.asynccontextmanager
    async def leading(self):
        def connect(node_id):
            return contextlib.nullcontext(SimpleNamespace(adoptions=self))

        monitor = AdoptionMonitor(self.api.store, self.api.clock, connect, lambda _, name, __: self.copies.get(name))
        async with asyncio.TaskGroup() as group:
            task = group.create_task(monitor.run())
            yield
            await settle()
            task.cancel()

    async def wait(self, seconds):
        async with self.leading():
            await self.api.clock.advance(seconds)

    async def copied(self):
        return await self.client.adoptions.store(replace(await self.client.adoptions.store(RECORD), copied_at=1.0))

    def issues(self):
        return list(adoption_issues(Observations(self.api.store.view(), 0.0)))


@pytest.fixture
async def rig(shop):  # noqa: F811  # the imported fixture
    shop.write()
    return Rig(shop)


async def test_compose_runs_again_and_the_attempt_can_no_longer_commit(rig):
    ticket = await rig.client.deploys.steps.ticket()
    record = await rig.copied()
    begun = await rig.client.deploys.steps.begin("shop", ticket, [])
    await rig.wait(SILENCE_S - 1)
    assert not rig.handed_back
    await rig.wait(LONG_S)
    assert ([adoption.containers for adoption in rig.handed_back], rig.issues()) == ([CONTAINERS], [])
    late_calls = (
        lambda: rig.client.deploys.steps.commit(begun, []),
        lambda: rig.client.deploys.steps.begin("shop", ticket, []),
        lambda: rig.client.adoptions.store(record),
    )
    for call in late_calls:
        error = await expect_error(call())
        assert (error.code, "give" in error.message) == (Code.OUT_OF_SEQUENCE, True)
    assert "was interrupted" in await rig.shop.run(status=1)
    await rig.client.adoptions.store(replace(await rig.client.adoptions.get("shop"), copied_at=2.0))
    assert "Creating service shop_web" in await rig.shop.run()


async def test_a_long_copy_is_left_alone_and_its_client_gets_time_to_continue(rig):
    record, rig.observed = await rig.client.adoptions.store(RECORD), replace(RUNNING, busy=frozenset({"old"}))
    async with rig.leading():
        await rig.api.clock.advance(5 * SILENCE_S)
        rig.observed = STOPPED
        await rig.api.clock.advance(INTERVAL_S)
        await rig.client.adoptions.store(replace(record, copied_at=1.0))
        await rig.api.clock.advance(SILENCE_S)
        assert (rig.handed_back, rig.issues()) == ([], [])


async def test_a_committed_deploy_is_reported_with_both_commands_until_compose_runs_alone(rig):
    await rig.copied()
    await rig.shop.log_in()  # a deployer's commit counts too
    await rig.shop.run()
    await rig.wait(LONG_S)
    (issue,) = rig.issues()
    assert (issue.severity, rig.handed_back) == ("critical", [])
    assert "`swarmpy stack deploy --adopt shop`" in issue.fix
    assert "`swarmpy stack rm shop`, and then `docker start old-db-1 old-web-1` on a" in issue.fix
    await rig.client.services.remove("shop_web")
    await rig.wait(LONG_S)
    assert (rig.issues()[0].cause[:23], rig.handed_back) == ("neither site is running", [])
    rig.observed = RUNNING
    await rig.wait(INTERVAL_S)
    assert rig.issues() == []


async def test_a_stack_that_is_removed_after_its_adoption_stays_down(rig):
    await rig.copied()
    await rig.shop.run()
    await rig.api.clock.advance(1)
    (deploy,) = rig.api.store.view().all(STACK_DEPLOYS)
    await put(rig.api.store, STACK_DEPLOYS, replace(deploy, result=DeployResult.SUCCEEDED, ended_at=1.0))
    await rig.wait(1)
    await rig.client.services.remove("shop_web")
    await rig.wait(2 * LONG_S)
    assert (rig.handed_back, rig.issues()) == ([], [])


@pytest.mark.parametrize(
    ("copied_at", "copy", "may_return"),
    [(1.0, VolumeCopy(1.0), True), (1.0, VolumeCopy(1.0, used_at=2.0), False), (1.0, None, False), (0.0, None, True)],
)
async def test_compose_stays_stopped_unless_the_node_shows_that_no_task_used_a_copy(rig, copied_at, copy, may_return):
    stored = await rig.client.adoptions.store(RECORD)
    await put(rig.api.store, ADOPTIONS, replace(stored, volumes=("shop_data",), copied_at=copied_at))
    rig.copies["shop_data"] = copy
    await rig.wait(LONG_S)
    assert (bool(rig.handed_back), bool(rig.issues())) == (may_return, not may_return)


async def test_a_project_that_cannot_start_is_reported_until_it_does(rig):
    await rig.copied()
    node = rig.api.store.view().get(NODES, "a")
    await put(rig.api.store, NODES, replace(node, state=NodeState.DOWN))
    await rig.wait(LONG_S)
    assert rig.issues()[0].cause.endswith("it is down")
    await put(rig.api.store, NODES, node)
    rig.failure = precondition("port is already allocated")
    await rig.wait(2 * INTERVAL_S)
    assert rig.issues()[0].cause.endswith("port is already allocated")
    rig.failure = None
    await rig.wait(INTERVAL_S)
    assert (len(rig.handed_back), rig.issues()) == (1, [])


async def test_a_repeat_without_volumes_remembers_which_containers_ran(rig):
    stopped = tuple(replace(container, was_running=False, restart="no") for container in CONTAINERS)
    repeat = await rig.client.adoptions.store(replace(await rig.copied(), containers=stopped, copied_at=0.0))
    assert repeat.containers == CONTAINERS


async def test_a_client_that_wakes_up_leaves_a_later_attempt_alone(rig):
    first = await rig.client.adoptions.store(RECORD)
    await rig.wait(LONG_S)
    await rig.client.adoptions.store(replace(await rig.client.adoptions.get("shop"), copied_at=2.0))
    outcome = await AdoptionUndo(None, rig.client, "a", "again").run(first, FirstStep.COPY, may_be_copied=False)
    assert "nothing was undone" in outcome

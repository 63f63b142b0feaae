"""The result that the managers derive for a stack deploy that the leader does not run, or no longer does."""

import pytest
from msgspec.structs import replace

from swarmpy.manager.deploys.results import SILENCE_S
from swarmpy.manager.store.tables import STACK_DEPLOYS
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.states import Availability, FailureAction
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.rpc.convert import to_proto
from tests.sim.production.deploys import Deploy, history
from tests.sim.production.model import ADMIN, DATA, DATABASE, OPERATOR, STACK, WEB, image, initial_spec
from tests.sim.production.shop import scenario


def with_image(spec, reference, **fields):
    return replace(spec, task=replace(spec.task, container=replace(spec.task.container, image=reference)), **fields)


class ClientDeploy(Deploy):
    """A deploy whose client makes the changes, as state from before 0.9.0 may have it."""

    async def begin(self, *services, **fields):
        await super().begin(*services, **fields)
        await self._change(run=None)

    async def end(self):
        await self._change(is_submitted=True, updated_at=self._cluster.clock.now())

    async def _change(self, **fields):
        await self._cluster.store.update(
            lambda tx: tx.update(STACK_DEPLOYS, replace(tx.get(STACK_DEPLOYS, self.begun.id), **fields))
        )


async def deploy(world, name, *, ends=True, on_failure=FailureAction.ROLLBACK, **fields):
    """Deploy an image to the web service, and leave like a detached client or, unless it `ends`, like a killed one."""
    cluster, old = world.cluster, world.cluster.service(WEB)
    client = await ClientDeploy.start(cluster, ADMIN)
    await client.begin(WEB, DATABASE)
    spec = with_image(old.spec, name, update=replace(old.spec.update, failure_action=on_failure), **fields)
    if spec != old.spec:
        await cluster.call(
            client.caller, "UpdateService", service_id=old.id, version=old.version, spec=to_proto(spec), deploy_id=name
        )
    if ends:
        await client.end()


async def results(world, after_s=0):
    await world.cluster.wait(after_s)
    return [one.result.label for one in await history(world.cluster)]


@scenario
async def test_a_detached_deploy_succeeds_across_a_leader_change_and_stays_so(world):
    await deploy(world, image(1))
    assert await results(world, 1) == ["in progress"]
    await world.cluster.elect_leader()
    assert await results(world, 40) == ["succeeded"]
    for worker in world.cluster.workers.values():
        worker.disconnect(loses_power=True)
    assert await results(world, 40) == ["succeeded"]
    assert (await history(world.cluster))[0].urls == ("https://shop.example",)


@scenario
async def test_an_automatic_rollback_is_the_result_even_after_a_restart(world):
    await deploy(world, image(1, crashes=True))
    await world.cluster.call(OPERATOR, "RestartService", ref=WEB)
    assert await results(world, 40) == ["rolled back"]
    assert (await history(world.cluster))[0].message.startswith(f"{WEB}: ")


@scenario
async def test_a_paused_update_has_failed_and_stays_so_after_its_fix(world):
    await deploy(world, image(1, crashes=True), on_failure=FailureAction.PAUSE)
    assert await results(world, 30) == ["failed"]
    await deploy(world, image(2))
    assert await results(world, 40) == ["succeeded", "failed"]


@scenario
async def test_a_stack_rollback_undoes_a_deploy_and_its_repetition(world):
    for number in (1, 2, 2):
        await deploy(world, image(number))
        await world.cluster.wait(40)
    await world.cluster.call(OPERATOR, "RollbackStack", stack=STACK)
    assert await results(world, 1) == ["rolled back", "rolled back", "succeeded"]
    assert (await history(world.cluster))[0].message == f"on-call rolled back {WEB}"


@scenario
async def test_a_killed_client_leaves_an_interrupted_deploy(world):
    await deploy(world, image(1), ends=False)
    assert await results(world, 40) == ["in progress"]
    assert await results(world, SILENCE_S) == ["interrupted"]
    await deploy(world, image(1))
    assert await results(world, 2) == ["succeeded", "interrupted"]


@scenario
async def test_a_rollout_that_another_deploy_replaces_is_superseded(world):
    await deploy(world, image(1))
    await world.cluster.wait(1)
    await deploy(world, image(2))
    assert await results(world, 60) == ["succeeded", "superseded"]


@scenario
async def test_a_canary_is_in_progress_until_it_is_aborted(world):
    await deploy(world, image(1), release=RolloutPolicy(canary_tasks=1))
    assert await results(world, 100) == ["in progress"]
    await world.cluster.call(OPERATOR, "ControlUpdate", ref=WEB, action=RolloutAction.ABORT)
    assert await results(world, 2) == ["rolled back"]


@scenario
async def test_a_new_service_succeeds_only_if_it_stays_up(world):
    for name, crashes in (("shop_good", False), ("shop_bad", True)):
        client = await ClientDeploy.start(world.cluster, ADMIN)
        await client.begin(name, is_partial=True)
        spec = with_image(initial_spec(WEB), image(1, crashes=crashes), name=name, routes=())
        await world.cluster.call(client.caller, "CreateService", spec=to_proto(spec))
        await client.end()
    assert (await results(world, 4))[1] == "in progress"
    assert await results(world, 60) == ["failed", "succeeded"]
    stored = {one.number: one.result for one in world.cluster.store.view().all(STACK_DEPLOYS) if one.ended_at}
    assert stored == {1: DeployResult.SUCCEEDED, 2: DeployResult.FAILED}


@pytest.mark.parametrize("slot", [1, 2])
@scenario
async def test_a_bad_deploy_during_a_drain_leaves_a_good_task(world, slot):
    world.model.excused.add(DATA)
    (task,) = (one for one in world.tasks_of(WEB) if one.slot == slot)
    await world.set_availability(task.node_id, Availability.DRAIN)
    await world.cluster.wait(0)
    await deploy(world, f"{image(1)}-latecrash")
    for _ in range(40):
        await world.cluster.wait(0.5)
        assert image(0) in {process.image for process in world.cluster.serving(WEB)}

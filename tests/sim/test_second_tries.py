"""One node fails every new task of a service. `production/stacks.py` has random deploys with such a node."""

import re

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import OmittedSettings, ServiceMode, UpdateConfig
from swarmpy.model.states import Availability, Defaults, UpdateOrder
from swarmpy.model.workload.rollout_status import RolloutStage
from swarmpy.model.workload.second_tries import find_moved_starts
from tests.sim.production.cluster import MANAGER
from tests.sim.production.shop import scenario
from tests.sim.production.stack_releases import Releases, service
from tests.sim.production.terminal import run_command
from tests.sim.production.worker import START_FAULTS
from tests.sim.test_leader_deploys import deployed

WEB, NODES = "app_web", ("w1", "w2", "w3")
POLICIES = {
    "default": {},
    "stop-first": {
        "update": UpdateConfig(order=UpdateOrder.STOP_FIRST),
        "omitted": OmittedSettings(update_order=False, is_image_built=True),
    },
    "monitor period": {"update": UpdateConfig(monitor_s=15)},
}


def web(number, **fields):
    return service("web", number, **{"host": "app.example", "mode": ServiceMode(replicas=2), **fields})


async def with_failing_node(world, fault, **fields):
    """Deploy two replicas on three nodes, and let the third fail its new tasks. Return the stack and that node."""
    await world.set_availability(MANAGER, Availability.PAUSE)
    app = await deployed(world, web(1, **fields))
    (empty,) = set(NODES) - set(world.nodes_of(WEB))
    world.cluster.workers[empty].start_faults[WEB] = fault
    return app, empty


def started(world, version):
    """Return the nodes on which a version's tasks were started, in order."""
    tasks = (task for task in world.tasks_of(WEB) if task.spec_version == version)
    return [task.node_id for task in sorted(tasks, key=lambda task: task.created_at)]


def named_nodes(world):
    return [failed.node_id for failed, _ in find_moved_starts(world.cluster.service(WEB), world.tasks_of(WEB))]


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("fault", START_FAULTS)
@scenario
async def test_a_good_update_tries_the_failing_node_once(world, fault, policy):
    app, failing = await with_failing_node(world, fault, **POLICIES[policy])
    for number in (2, 3):
        deploy = await app.deploy(web(number, **POLICIES[policy]))
        assert deploy.result is DeployResult.SUCCEEDED, deploy.message
        assert (started(world, number).count(failing), named_nodes(world)) == (1, [failing])
        assert set(world.nodes_of(WEB)) == set(NODES) - {failing}


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("fault", START_FAULTS)
@scenario
async def test_a_bad_update_is_rolled_back_after_its_second_try(world, fault, policy):
    app, failing = await with_failing_node(world, fault, **POLICIES[policy])
    for worker in world.cluster.workers.values():
        worker.start_faults[WEB] = fault
    await app.start(web(2, **POLICIES[policy]))
    await world.until(lambda: world.cluster.service(WEB).spec_version == 3)
    tries = [
        task.node_id for task in world.tasks_of(WEB) if task.spec_version == 2 and (task.error or task.http_status)
    ]
    assert len(tries) == len(set(tries)) == 2
    for name in set(NODES) - {failing}:
        world.cluster.workers[name].start_faults.clear()
    assert (await app.finish()).result is DeployResult.ROLLED_BACK
    assert (app.numbers, len(world.cluster.serving(WEB))) == ({"web": 1}, 2)


@pytest.mark.parametrize("fault", START_FAULTS)
@scenario
async def test_a_first_deploy_avoids_the_failing_node(world, fault):
    app = Releases(world.cluster)
    await app.use_safe_defaults()
    world.cluster.workers["w2"].start_faults[WEB] = fault
    assert (await app.deploy(web(1, mode=ServiceMode(replicas=4)))).result is DeployResult.SUCCEEDED
    assert (started(world, 1).count("w2"), named_nodes(world)) == (1, ["w2"])


@pytest.mark.parametrize("fault", START_FAULTS)
@scenario
async def test_a_canary_gets_a_second_try(world, fault):
    canary = RolloutPolicy(canary_tasks=1)
    app, failing = await with_failing_node(world, fault, release=canary)
    await app.start(web(2, release=canary))
    await world.until(lambda: world.cluster.service(WEB).release.stage is RolloutStage.AWAITING_PROMOTION)
    first, second = started(world, 2)
    assert first == failing != second


@pytest.mark.parametrize("fault", START_FAULTS)
@scenario
async def test_a_bad_canary_fails_after_its_second_try(world, fault):
    canary = RolloutPolicy(canary_tasks=1)
    app, _ = await with_failing_node(world, fault, release=canary)
    for worker in world.cluster.workers.values():
        worker.start_faults[WEB] = fault
    deploy = await app.deploy(web(2, release=canary))
    assert (deploy.result, deploy.ended_at - deploy.created_at < 75) == (DeployResult.ROLLED_BACK, True)


@pytest.mark.parametrize("fault", START_FAULTS)
@scenario
async def test_a_new_leader_continues_to_avoid_the_node(world, fault):
    app, failing = await with_failing_node(world, fault, update=UpdateConfig(delay_s=20))
    await app.start(web(2, update=UpdateConfig(delay_s=20)))
    await world.until(lambda: named_nodes(world))
    await world.cluster.elect_leader()
    assert (await app.finish()).result is DeployResult.SUCCEEDED
    assert started(world, 2).count(failing) == 1


@scenario
async def test_a_new_leader_whose_first_pass_starts_a_second_try_keeps_the_update_open(world):
    fields = {"mode": ServiceMode(replicas=1), **POLICIES["stop-first"]}
    app = await deployed(world, web(1, **fields))
    for worker in world.cluster.workers.values():
        worker.start_faults[WEB] = "smoke test"
    await app.start(web(2, fate="-quits", **fields))
    await world.until(lambda: any(task.http_status for task in world.tasks_of(WEB) if task.spec_version == 2))
    for _ in range(120):  # one of these leaders starts the second try in its first pass
        if len(started(world, 2)) == 1:
            await world.cluster.elect_leader()
            await world.cluster.wait(1)
    assert len(started(world, 2)) == 2
    for worker in world.cluster.workers.values():
        worker.start_faults.clear()
    assert (await app.finish()).result is DeployResult.ROLLED_BACK


DEADLINE = RolloutPolicy(deadline_s=40)


@scenario
async def test_a_task_that_only_misses_the_deadline_gets_a_second_try(world):
    app, failing = await with_failing_node(world, "readiness check", release=DEADLINE)
    deploy = await app.deploy(web(2, release=DEADLINE))
    assert deploy.result is DeployResult.SUCCEEDED, deploy.message
    assert (started(world, 2).count(failing), named_nodes(world)) == (1, [failing])


@pytest.mark.parametrize(("policy", "deadlines"), [("default", 2), ("stop-first", 1)])
@scenario
async def test_the_deadline_is_doubled_only_while_the_old_task_serves(world, policy, deadlines):
    app, _ = await with_failing_node(world, "readiness check", release=DEADLINE, **POLICIES[policy])
    for worker in world.cluster.workers.values():
        worker.start_faults[WEB] = "readiness check"
    started_at = world.cluster.clock.now()
    await app.start(web(2, release=DEADLINE, **POLICIES[policy]))
    await world.until(lambda: world.cluster.service(WEB).spec_version == 3)
    assert len(set(started(world, 2))) == len(started(world, 2)) == deadlines
    assert world.cluster.clock.now() - started_at < (deadlines + 0.9) * DEADLINE.deadline_s


@scenario
async def test_replicas_stay_spread_if_they_fail_on_most_nodes(world):
    await world.set_availability(MANAGER, Availability.PAUSE)
    app = Releases(world.cluster)
    await app.use_safe_defaults()
    for name in NODES:
        world.cluster.workers[name].start_faults[WEB] = "crash"
    await app.start(web(1, mode=ServiceMode(replicas=3)))
    await world.cluster.wait(2)
    for name in NODES:
        world.cluster.workers[name].start_faults.clear()
    assert (await app.finish()).result is DeployResult.SUCCEEDED
    assert (world.nodes_of(WEB), named_nodes(world)) == (list(NODES), [])


@scenario
async def test_a_task_with_data_stays_with_it(world):
    app = await deployed(world, service("web", 1, volume="media"))
    (home,) = world.nodes_of(WEB)
    world.cluster.workers[home].start_faults[WEB] = "health check"
    await app.start(service("web", 2, volume="media"))
    await world.until(lambda: world.cluster.service(WEB).spec_version == 3)
    ended = [task for task in world.tasks_of(WEB) if task.spec_version == 2 and task.error]
    assert (len(ended), set(started(world, 2)) - {""}) == (1, {home})


@pytest.mark.parametrize("defaults", [Defaults.DOCKER, Defaults.SAFE])
@scenario
async def test_all_services_get_second_tries(world, defaults):
    app, _ = await with_failing_node(world, "health check")
    (cluster,) = world.cluster.store.view().all(CLUSTERS)
    await world.change(CLUSTERS, cluster.id, spec=ClusterSpec(defaults=defaults))
    new = web(2)
    new = new if defaults is Defaults.DOCKER else replace(new, spec=replace(new.spec, omitted=None))
    assert (await app.deploy(new)).result is DeployResult.SUCCEEDED


@scenario
async def test_the_command_names_the_node(world):
    _, failing = await with_failing_node(world, "crash", update=UpdateConfig(monitor_s=1))
    output = (await run_command(world.cluster, "service", "update", "--env-add=A=1", WEB)).output
    assert re.search(f"Warning: {WEB} failed on node {failing}, but works on w.: exit code 1", output), output

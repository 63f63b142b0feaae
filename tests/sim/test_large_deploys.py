"""A large deploy writes several services in each step, and otherwise behaves like a small one."""

from collections import Counter

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import SERVICES, STACK_DEPLOYS
from swarmpy.model.deploys.deploy_run import DeployEventKind
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.workload.service import RegistryAuth
from tests.sim.production.model import REGISTRY
from tests.sim.production.shop import scenario
from tests.sim.production.stack_releases import service
from tests.sim.test_leader_deploys import deployed

COUNT = 40


def release(number, **replaced):
    services = {f"s{index:02}": service(f"s{index:02}", number) for index in range(COUNT)}
    return (services | replaced).values()


@scenario
async def test_the_steps_of_a_large_deploy_are_few_and_keep_its_order(world):
    app = await deployed(world, *release(1, s01=service("s01", 1, port=9001), s02=service("s02", 1, port=9002)))
    swapped = {"s01": service("s01", 2, port=9002), "s02": service("s02", 2, port=9001)}
    with world.cluster.store.watch(STACK_DEPLOYS, SERVICES) as watch:
        deploy = await app.deploy(*release(2, **swapped, s11=service("s11", 2, healthy=["s10"])))
        steps = [commit for commit in watch.drain() if commit.tables == {STACK_DEPLOYS, SERVICES}]
    assert deploy.result is DeployResult.SUCCEEDED and set(app.numbers.values()) == {2}
    assert len(steps) < COUNT / 2 and all(entry.is_changed for entry in deploy.services)
    assert world.cluster.service("app_s11").updated_at > world.cluster.service("app_s10").updated_at


@scenario
async def test_a_refused_write_is_blamed_alone_and_undoes_the_others(world):
    app = await deployed(world, *release(1))
    taken = world.cluster.service("shop_web").spec.routes[0].host
    deploy = await app.deploy(*release(2, s07=service("s07", 2, host=taken)))
    assert [event.name for event in deploy.run.events if event.kind is DeployEventKind.REFUSED] == ["app_s07"]
    assert (deploy.result, set(app.numbers.values())) == (DeployResult.ROLLED_BACK, {1})


async def count_steps(app, *services, **options):
    """Run a deploy, and return it with the number of times that its row was stored with each kind of new event."""
    with app.cluster.store.watch(STACK_DEPLOYS) as watch:
        deploy = await app.deploy(*services, **options)
        changes = [change for commit in watch.drain() for change in commit.changes if change.before and change.after]
    added = [change.after.run.events[len(change.before.run.events) :] for change in changes]
    return deploy, Counter(events[0].kind for events in added if events)


@pytest.mark.parametrize("auth", [None, RegistryAuth(REGISTRY, username="user", password="password")])
@scenario
async def test_unchanged_services_between_changed_ones_take_no_steps_of_their_own(world, auth):
    app = await deployed(world, *release(1))
    mixed = [replace(service(f"s{index:02}", 2 - index % 2), auth=auth) for index in range(COUNT)]
    deploy, steps = await count_steps(app, *mixed)
    assert deploy.result is DeployResult.SUCCEEDED and steps.total() <= COUNT / 2
    assert [event.kind for event in deploy.run.events] == [DeployEventKind.UPDATED, DeployEventKind.KEPT] * (COUNT // 2)
    assert [entry.spec_version for entry in deploy.services] == [2, 1] * (COUNT // 2)


@pytest.mark.parametrize("failing", [1, COUNT])
@scenario
async def test_an_undo_takes_few_steps(world, failing):
    app = await deployed(world, *release(1))
    crashing = {f"s{index:02}": service(f"s{index:02}", 2, fate="-crash") for index in range(failing)}
    deploy, steps = await count_steps(app, *release(2, **crashing))
    assert (deploy.result, set(app.numbers.values())) == (DeployResult.ROLLED_BACK, {1})
    assert len(app.changes["Rolled back"]) == COUNT and steps[DeployEventKind.ROLLED_BACK] < COUNT / 2


@scenario
async def test_pruning_takes_few_steps(world):
    app = await deployed(world, *release(1))
    deploy, steps = await count_steps(app, service("s00", 1), prune=True)
    assert (deploy.result, app.numbers) == (DeployResult.SUCCEEDED, {"s00": 1})
    assert steps[DeployEventKind.REMOVED] < COUNT / 2

"""A stack's plan says what its deploy then does: for random stacks and changes, on the cluster of `production/`.

Each seed makes `CHANGES` deploys. `HYPOTHESIS_PROFILE=soak` runs 50 seeds.
"""

from __future__ import annotations

import asyncio
import os
import random

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.model.deploys.deploy_run import DeployEventKind, DesiredService
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.deploys.stack_plan import PlanRequest, Severity
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount, Placement, ServiceMode, ServiceSpec
from swarmpy.model.states import MountType, UpdateOrder, VolumeAffinity
from swarmpy.rpc.convert import to_proto
from tests.sim.production.cluster import NODE_NAMES, SimulatedCluster, simulated_cluster
from tests.sim.production.model import ADMIN
from tests.sim.production.stack_releases import APP, Releases, service
from tests.sim.production.terminal import connect
from tests.sim.production.virtual_time import VirtualTimeLoop
from tests.sim.production.worker import Observer

SEEDS = range(50) if os.environ.get("HYPOTHESIS_PROFILE") == "soak" else (0, 16, 149)
"""Seed 16 has readers of data that a pruned service has left. In 149, a writer returns to its earlier copy."""
CHANGES = 4
DATA_CHANGES = 8
TAKEN_PORT = 9000


async def without_thread(function, *arguments):
    """Stand in for `asyncio.to_thread`, since virtual time would pass while a real thread works."""
    return function(*arguments)


class Bystander(Observer):
    pass


def random_service(rng: random.Random, short: str, number: int) -> DesiredService:
    port = rng.choice([0, 0, 9001 + "abcd".index(short), 9001 + "abcd".index(short), 9001 + number % 4])
    spec = service(short, number, port=TAKEN_PORT if rng.random() < 0.02 else port).spec
    mounts = tuple(
        Mount(MountType.VOLUME, f"{APP}_{volume}", f"/{volume}", read_only=rng.random() < 0.3)
        for volume in (short, "media", "certs")
        if rng.random() < 0.25
    )
    placement = Placement(
        constraints=(f"node.id=={rng.choice(NODE_NAMES)}",) if rng.random() < 0.1 else (),
        volume_affinity=rng.choice([VolumeAffinity.DEFAULT] * 5 + [VolumeAffinity.PREFER, VolumeAffinity.NONE]),
    )
    task = replace(spec.task, placement=placement, container=replace(spec.task.container, mounts=mounts))
    mode = ServiceMode(replicas=rng.choice([1, 1, 2]))
    return DesiredService(replace(spec, labels={STACK_LABEL: APP}, task=task, mode=mode))


async def plan(cluster: SimulatedCluster, services, names, *, prune=False):
    request = PlanRequest(APP, tuple(services), prune=prune, image_volumes=dict.fromkeys(names, ()))
    return await connect(cluster).services.plan(request)


def nodes_of(cluster: SimulatedCluster, name: str) -> list[str]:
    tasks = cluster.store.view().find(TASKS, "service_id", cluster.service(name).id)
    return [task.node_id for task in tasks if task.is_wanted and task.node_id]


async def check_deploy(cluster: SimulatedCluster, services: dict[str, DesiredService]) -> dict[str, str] | None:
    """Plan and deploy. Return the failover cells; None if it is refused, and nothing if the plan has warned."""
    app, planned = Releases(cluster), await plan(cluster, services.values(), services, prune=True)
    if errors := [finding for finding in planned.findings if finding.severity <= Severity.ERROR]:
        # The other errors are rules for whole stacks, which only the plan applies.
        if ports := [error for error in errors if error.path.startswith("endpoint") or "published" in error.message]:
            deploy = await app.deploy(*services.values(), prune=True)
            refused = [event.note for event in deploy.run.events if event.kind is DeployEventKind.REFUSED]
            assert refused[0] in [error.message for error in ports]
        return None
    admitted = [replace(one, spec=planned.services[name].spec or one.spec) for name, one in services.items()]
    await app.start(*admitted, prune=True)
    is_warned = bool(planned.findings) or any(one.warnings for one in planned.services.values())
    if (
        not await cluster.wait_until(lambda: not app.latest.is_active, 400)
        or app.latest.result is not DeployResult.SUCCEEDED
    ):
        assert not any(event.kind is DeployEventKind.REFUSED for event in app.latest.run.events)
        assert is_warned, f"the plan has not foreseen this: {app.latest}"
        return {}
    await cluster.wait(5)
    for name, expected in planned.services.items():
        order = cluster.service(name).effective_spec.update.order
        assert (expected.behavior.update.split(";")[0] == "without a stop") == (order is UpdateOrder.START_FIRST)
    if is_warned:
        return {}
    actual = await plan(cluster, (), services)
    cells = {name: one.behavior.failover for name, one in planned.services.items()}
    assert cells == {name: one.behavior.failover for name, one in actual.services.items()}
    for volume in (f"{APP}_media", f"{APP}_certs", *services):
        sharers = [name for name, cell in cells.items() if "share" in cell and volume in cell]
        assert len({node for name in sharers for node in nodes_of(cluster, name)}) <= 1, cells
    return cells


async def check_failover(cluster: SimulatedCluster, cells: dict[str, str], node: str) -> None:
    affected = {name: nodes_of(cluster, name) for name in cells if node in nodes_of(cluster, name)}
    cluster.workers[node].disconnect(loses_power=True)
    await cluster.wait(120)
    for name, before in affected.items():
        has_moved = sum(other != node for other in nodes_of(cluster, name)) == len(before)
        assert has_moved == cells[name].startswith("moves"), f"{name}: {cells}"


async def simulate(seed: int) -> None:
    rng, services, cells = random.Random(seed), {}, None
    async with simulated_cluster(Bystander()) as cluster:
        await Releases(cluster).use_safe_defaults()
        outsider = replace(service("x", 1, port=TAKEN_PORT).spec, name="outsider")
        await cluster.call(ADMIN, "CreateService", spec=to_proto(outsider))
        for number in range(1, CHANGES + 1):
            changed = {f"{APP}_{short}": random_service(rng, short, number) for short in rng.sample("abcd", 2)}
            wanted = {name: one for name, one in services.items() if rng.random() < 0.9} | changed
            if (result := await check_deploy(cluster, wanted)) is None:
                continue
            services, cells = wanted, result
            assert not cells or {one.name for one in cluster.store.view().find(SERVICES, "stack", APP)} == set(cells)
        if cells:
            await check_failover(
                cluster, cells, rng.choice([node for name in cells for node in nodes_of(cluster, name)])
            )


def random_data_user(rng: random.Random, short: str, number: int) -> ServiceSpec:
    """Return a service whose changes often hide data, split a volume, or put spread replicas on one node."""
    spec, volume = service(short, number).spec, rng.choice(["", "media", "media", "certs"])
    mount = Mount(MountType.VOLUME, f"{APP}_{volume}", "/data", labels={STACK_LABEL: APP})
    mounts = (replace(mount, read_only=rng.random() < 0.2),) if volume else ()
    placement = Placement(constraints=(f"node.id=={rng.choice(NODE_NAMES)}",) if rng.random() < 0.4 else ())
    # Without a variable that tells them apart, a single write takes the second service for the first one, renamed.
    container = replace(spec.task.container, mounts=mounts, env=(f"NAME={short}",))
    task = replace(spec.task, placement=placement, container=container)
    return replace(spec, labels={STACK_LABEL: APP}, task=task, mode=ServiceMode(replicas=1 + "ab".index(short)))


async def simulate_data_changes(seed: int) -> list[str]:
    """Plan changes of single services, write each as Docker's client would, and return the refusals.

    A deploy's own writes leave the rules for data to the plan, so only such a write can be compared with it.
    """
    rng, specs, refusals = random.Random(seed), {}, []
    async with simulated_cluster(Bystander()) as cluster:
        await Releases(cluster).use_safe_defaults()
        api = connect(cluster).services
        for number in range(1, DATA_CHANGES + 1):
            spec = random_data_user(rng, rng.choice("ab"), number)
            planned = await plan(cluster, map(DesiredService, (specs | {spec.name: spec}).values()), ())
            errors = [finding.message for finding in planned.findings if finding.severity <= Severity.ERROR]
            try:
                await (api.update(cluster.service(spec.name), spec) if spec.name in specs else api.create(spec))
            except SwarmError as error:
                assert error.message.endswith(tuple(errors)), (error.message, errors)
                refusals.append(error.message)
            else:
                assert not errors
                specs[spec.name] = spec
                await cluster.wait(40)
    return refusals


@pytest.mark.parametrize(
    ("seed", "expected"), [(0, "would move"), (22, "shares volume"), (8, "would start with"), (2, "")]
)
def test_a_plan_refuses_the_changes_to_data_that_a_write_refuses(seed: int, expected: str, monkeypatch) -> None:
    """In seed 2, a service returns to its own copy of a volume that another service uses on another node."""
    monkeypatch.setattr(asyncio, "to_thread", without_thread)
    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        assert expected in "\n".join(runner.run(simulate_data_changes(seed)))


@pytest.mark.parametrize("seed", SEEDS)
def test_a_deploy_does_what_its_plan_says(seed: int, monkeypatch) -> None:
    monkeypatch.setattr(asyncio, "to_thread", without_thread)
    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        runner.run(simulate(seed))

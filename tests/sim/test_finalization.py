"""The rules for data and health in a swarm with Docker's defaults, across the finalization of an upgrade."""

from __future__ import annotations

import asyncio
import functools

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import CLUSTERS, TASKS, VOLUME_CLAIMS
from swarmpy.model import features
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.spec.service_spec import (
    STACK_LABEL,
    ContainerSpec,
    Healthcheck,
    Mount,
    OmittedSettings,
    Placement,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import Availability, Defaults, MountType, UpdateState, VolumeAffinity
from swarmpy.model.storage.image_volumes import volume_name
from swarmpy.rpc.convert import to_proto
from swarmpy.worker.health.probe import ProbeResult
from tests.sim.production.checked_worker import READINESS_COMMAND, CheckedWorker
from tests.sim.production.cluster import NODE_NAMES, simulated_cluster
from tests.sim.production.health_services import CHECK
from tests.sim.production.model import ADMIN, Model, image
from tests.sim.production.rules import TaskObserver
from tests.sim.production.shop import Shop
from tests.sim.production.virtual_time import VirtualTimeLoop
from tests.sim.production.worker import LOCAL_DISK
from tests.support.cluster import finalize_upgrade

HOME, OTHER = "w1", "w2"
DIRECTORY = f"{LOCAL_DISK}files"
PREFER = Placement(volume_affinity=VolumeAffinity.PREFER)


def service(name, source="", *, tag="", replicas=1, read_only=False, check=None, placement=None):
    """Return a service as the CLI deploys it if its name has a stack, and otherwise as a program creates it."""
    kind = MountType.BIND if source.startswith("/") else MountType.VOLUME
    mounts = (Mount(kind, source, "/data", read_only=read_only),) if source else ()
    container = ContainerSpec(image=tag or image(0), args=(name,), mounts=mounts, healthcheck=check)
    container = container if check else replace(container, readiness=Healthcheck(test=("CMD", *READINESS_COMMAND)))
    spec = ServiceSpec(
        name,
        task=TaskSpec(container=container, placement=placement or Placement()),
        mode=ServiceMode(replicas=replicas),
    )
    return replace(spec, labels={STACK_LABEL: "site"}, omitted=OmittedSettings()) if name.startswith("site_") else spec


AT_HOME = (
    service("site_db", "db", tag="postgres:15-8000", check=CHECK),
    service("site_app", "media"),
    service("site_files", DIRECTORY),
    service("site_state", tag=f"{image(0)}-volume"),
    service("site_cache", "cache", placement=PREFER),
    service("site_web", replicas=2),
    service("queue", "queue"),
)
READER = service("site_nginx", "media", read_only=True, placement=Placement(volume_affinity=VolumeAffinity.NONE))
WAITING = ("site_db", "site_app", "site_files", "site_state", "queue")


class CheckResults(TaskObserver):
    is_failing = False

    def result_of(self, process):
        return ProbeResult(not self.is_failing)

    def result_of_other(self, process, command):
        return ProbeResult(True)

    def exits(self, process):
        return False

    def interrupting(self, process, *, is_by_check):
        pass


class World(Shop):
    checks: CheckResults

    async def start_on(self, node: str, *specs: ServiceSpec) -> None:
        others = [name for name in NODE_NAMES if name != node]
        for name in others:
            await self.set_availability(name, Availability.PAUSE)
        for spec in specs:
            await self.cluster.call(ADMIN, "CreateService", spec=to_proto(spec))
        await self.cluster.wait(30)
        for name in others:
            await self.set_availability(name, Availability.ACTIVE)

    async def finalize(self) -> None:
        await self.cluster.store.update(finalize_upgrade)
        await self.cluster.wait(30)

    async def update(self, name: str, *, container=None, placement=None, **fields) -> None:
        old = self.cluster.service(name)
        task = old.spec.task
        task = replace(
            task, container=replace(task.container, **container or {}), placement=placement or task.placement
        )
        spec = to_proto(replace(old.spec, task=task, **fields))
        await self.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=spec)
        await self.cluster.wait(20)

    def tasks(self) -> set[tuple]:
        tasks = self.cluster.store.view().all(TASKS)
        return {(task.id, task.node_id, task.desired_state, task.state, task.total_restarts) for task in tasks}


def scenario(test):
    """Run a test in a swarm with Docker's defaults whose upgrade is not finalized. The reader runs apart."""

    async def run(**parameters) -> None:
        checks = CheckResults(model := Model())
        async with simulated_cluster(checks, worker_class=CheckedWorker) as cluster:
            for worker in cluster.workers.values():
                cluster.start_client(worker.run_monitors())
            world = World(cluster, model)
            world.checks = checks
            spec = ClusterSpec(defaults=Defaults.DOCKER)
            await world.change(CLUSTERS, "c", spec=spec, feature_level=features.LAST_LEVEL)
            await world.start_on(HOME, *AT_HOME)
            await world.start_on(OTHER, READER)
            await world.set_affinity(READER.name, VolumeAffinity.DEFAULT)
            assert [spec.name for spec in (*AT_HOME, READER) if not world.nodes_of(spec.name)] == []
            await test(world, **parameters)

    @functools.wraps(test)
    def wrapper(world: None, **parameters) -> None:
        with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
            runner.run(run(**parameters))

    return wrapper


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


@scenario
async def test_finalization_protects_the_running_tasks_without_restarting_or_moving_any(world):
    before = world.tasks()
    await world.finalize()
    await world.cluster.elect_leader()
    await world.cluster.wait(120)
    assert world.tasks() == before
    claims = {claim.source: claim.node_id for claim in world.cluster.store.view().all(VOLUME_CLAIMS)}
    sources = ("db", "media", DIRECTORY, volume_name("site", "site_state", "/state"), "cache", "queue")
    assert claims == dict.fromkeys(sources, HOME)


@pytest.mark.parametrize("has_new_leader", [False, True])
@scenario
async def test_after_finalization_a_failing_check_does_not_kill_the_running_database(world, has_new_leader):
    before = world.tasks()
    await world.finalize()
    if has_new_leader:
        await world.cluster.elect_leader()
    world.checks.is_failing = True
    await world.cluster.wait(90)
    assert world.tasks() == before
    assert not world.tasks_of("site_db")[0].ready


@pytest.mark.parametrize("fault", ["drain", "power cut"])
@scenario
async def test_after_finalization_replicas_with_data_wait_for_their_node(world, fault):
    await world.finalize()
    (hostname,) = (process.hostname for process in world.cluster.serving("site_db"))
    if fault == "drain":
        await world.set_availability(HOME, Availability.DRAIN)
    else:
        world.cluster.workers[HOME].disconnect(loses_power=True)
    await world.cluster.wait(30)
    await world.cluster.elect_leader()
    await world.cluster.wait(120)
    assert {task.node_id for name in WAITING for task in world.tasks_of(name)} <= {HOME, ""}
    assert all({*world.nodes_of(name)} - {HOME} for name in ("site_web", "site_cache"))
    assert world.nodes_of("site_nginx") == [OTHER]

    world.cluster.workers[HOME].is_reachable = True
    await world.set_availability(HOME, Availability.ACTIVE)
    await world.cluster.wait(60)
    assert [world.nodes_of(name) for name in WAITING] == [[HOME]] * len(WAITING)
    assert world.cluster.serving("site_db")[0].hostname == hostname


@scenario
async def test_a_rollout_in_progress_replaces_each_task_only_once(world):
    await world.update("site_web", container={"image": image(1)}, update=UpdateConfig(delay_s=40))
    assert world.cluster.service("site_web").update_status.state is UpdateState.UPDATING
    await world.finalize()
    await world.cluster.wait(60)
    assert world.cluster.service("site_web").update_status.state is UpdateState.COMPLETED
    assert sorted(task.spec_version for task in world.tasks_of("site_web")) == [1, 1, 2, 2]

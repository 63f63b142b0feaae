"""The start of the rules for data and health in a swarm with Docker's defaults, when its upgrade is finalized."""

from __future__ import annotations

import asyncio
import functools

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.store.tables import CLUSTERS, SERVICES, TASKS, VOLUME_CLAIMS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model import features
from swarmpy.model.alerts.issues import Condition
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
READER = service("site_nginx", "media", read_only=True)
WAITING = ("site_db", "site_app", "site_files", "site_state", "queue")
CHANGES = [
    "queue waits for the node that has volume queue",
    "site_app waits for the node that has volume media",
    "site_db waits for the node that has volume db",
    "site_db is restarted for a failed health check only where that can help",
    f"site_files waits for the node that has directory {DIRECTORY}",
    "site_nginx waits for the node that has the shared volume media",
    "site_state waits for the node that has its data at /state",
]


class CheckResults(TaskObserver):
    is_failing = False

    def result_of(self, process):
        return ProbeResult(not self.is_failing)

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

    async def set_defaults(self, defaults: Defaults) -> None:
        cluster = get_cluster(self.cluster.store.view())
        spec = to_proto(replace(cluster.spec, defaults=defaults))
        await self.cluster.call(ADMIN, "UpdateCluster", version=cluster.version, spec=spec)

    def tasks(self) -> set[tuple]:
        tasks = self.cluster.store.view().all(TASKS)
        return {(task.id, task.node_id, task.desired_state, task.state, task.total_restarts) for task in tasks}

    async def issue(self):
        return next((one for one in await self.cluster.issues() if one.condition == Condition.RULES_CHANGED), None)

    async def listed(self) -> list[str]:
        return issue.cause.split("; ") if (issue := await self.issue()) else []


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
async def test_until_finalization_services_behave_as_under_the_last_release(world):
    world.checks.is_failing = True
    await world.cluster.wait(30)
    world.checks.is_failing = False
    assert world.tasks_of("site_db")[-1].total_restarts or len(world.tasks_of("site_db")) > 1
    await world.set_availability(HOME, Availability.DRAIN)
    await world.cluster.wait(60)
    assert all(world.nodes_of(name) not in ([], [HOME]) for name in WAITING)
    view = world.cluster.store.view()
    assert not any(row.image_volumes or row.baseline for row in view.all(SERVICES))
    assert not any(task.hostname for task in view.all(TASKS))
    assert await world.issue() is None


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


@scenario
async def test_the_issue_lists_the_older_services_until_they_are_acknowledged_or_removed(world):
    await world.finalize()
    await world.start_on(HOME, service("site_later", "later", check=CHECK))
    await world.update("site_web", container={"healthcheck": CHECK})
    await world.cluster.elect_leader()
    assert await world.listed() == CHANGES

    await world.cluster.call(ADMIN, "RemoveService", ref="queue")
    await world.cluster.call(ADMIN, "AcknowledgeData", ref="site_db")
    await world.cluster.elect_leader()
    assert await world.listed() == [line for line in CHANGES if not line.startswith(("queue", "site_db"))]
    (remedy,) = (await world.issue()).remedies
    assert remedy.command[:2] == ("service", "acknowledge")
    for name in remedy.command[2:]:
        await world.cluster.call(ADMIN, "AcknowledgeData", ref=name)
    assert await world.issue() is None


@scenario
async def test_the_opt_outs_end_the_issue_and_restart_no_task(world):
    await world.finalize()
    before = world.tasks()
    for name in WAITING:
        await world.update(name, placement=PREFER)
    assert await world.listed() == [CHANGES[3]]
    await world.update("site_db", kill_unhealthy=True)
    assert (await world.issue(), world.tasks()) == (None, before)


@scenario
async def test_a_swarm_with_the_safe_defaults_has_no_issue_and_keeps_them_until_finalization(world):
    await world.set_defaults(Defaults.SAFE)
    with pytest.raises(SwarmError, match="run `swarmpy swarm upgrade --finalize` first"):
        await world.set_defaults(Defaults.DOCKER)
    await world.finalize()
    await world.set_defaults(Defaults.DOCKER)
    assert await world.issue() is None
    await world.set_availability(HOME, Availability.DRAIN)
    await world.cluster.wait(60)
    assert not any(map(world.nodes_of, WAITING))

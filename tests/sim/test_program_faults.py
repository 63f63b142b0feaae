"""A node without its runtime, on the simulated cluster of `production/`: everything waits for the repair."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import AsyncIterator
from contextlib import nullcontext

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.hooks.loop import HookRunner
from swarmpy.manager.orchestrator.schedules import CronScheduler
from swarmpy.manager.scheduler.rebalancer import Rebalancer
from swarmpy.manager.store.tables import CLUSTERS, NODES, SERVICES, TASKS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.cluster.host_programs import ProgramFault
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.spec.rollout import RolloutPolicy, UpdateHook
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    Healthcheck,
    Mount,
    OmittedSettings,
    Placement,
    RestartPolicy,
    Schedule,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import (
    Availability,
    ModeKind,
    MountType,
    NodeState,
    RestartCondition,
    RunState,
    UpdateOrder,
    UpdateState,
    VolumeAffinity,
)
from swarmpy.model.workload.hook import HookState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.verdict import VerdictState
from swarmpy.rpc.convert import to_proto
from tests.sim.production.cluster import NODE_NAMES, simulated_cluster
from tests.sim.production.model import ADMIN, Model, image
from tests.sim.production.programs import check_blame
from tests.sim.production.rules import TaskObserver
from tests.sim.production.sharing import SHARERS, sharer_spec
from tests.sim.production.shop import Shop
from tests.sim.production.stack_releases import Releases
from tests.sim.production.stack_releases import service as stack_service
from tests.sim.production.terminal import run_command
from tests.sim.production.virtual_time import VirtualTimeLoop
from tests.support.cluster import random_source

APP, HOME, OTHER = "app", "w1", "w2"
REPORTED, UNNOTICED = "reported", "unnoticed"
OUTAGE_S = 700.0
"""Longer than each default deadline, except the hour that a task has for its preparation."""
JOB = ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1)
DATA = (Mount(MountType.VOLUME, "data", "/data"),)
START_FIRST, STOP_FIRST = (UpdateConfig(order=order) for order in (UpdateOrder.START_FIRST, UpdateOrder.STOP_FIRST))

each_fault = pytest.mark.parametrize("fault", [REPORTED, UNNOTICED])


class World(Shop):
    """An empty swarm, for one service. `fault` is how the managers learn of a missing runtime."""

    def __init__(self, cluster, model: Model, fault: str) -> None:
        super().__init__(cluster, model)
        self.fault = fault

    @property
    def app(self) -> Service:
        return self.cluster.service(APP)

    def serving(self) -> set[str]:
        processes = (process for worker in self.cluster.workers.values() for process in worker.processes.values())
        return {process.id for process in processes if process.status.ready}

    def images(self) -> list[str]:
        return sorted(process.image for process in self.cluster.serving(APP))

    async def start(self, spec: ServiceSpec, *, only_on: str = "") -> None:
        """Create a service. With `only_on`, the other nodes are paused meanwhile."""
        others = [name for name in NODE_NAMES if only_on and name != only_on]
        for name in others:
            await self.set_availability(name, Availability.PAUSE)
        await self.create(spec, spec.name)
        for name in others:
            await self.set_availability(name, Availability.ACTIVE)

    async def update(self, number: int = 1, **changes) -> None:
        old = self.app
        task = replace(old.spec.task, container=replace(old.spec.task.container, image=image(number)))
        spec = to_proto(replace(old.spec, task=task, **changes))
        await self.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=spec)

    async def crash(self, node: str) -> None:
        for process in self.cluster.workers[node].processes.values():
            process.has_corrupt_data = True
        await self.cluster.wait(1)

    async def break_runtimes(self, *names: str) -> None:
        for name in names or NODE_NAMES:
            self.cluster.workers[name].break_runtime(is_noticed=self.fault != UNNOTICED)
        await self.cluster.wait(2)

    async def pass_time(self, duration_s: float) -> AsyncIterator[None]:
        """Yield after each of the nodes' ticks, which are rarer than usual, for speed."""
        for _ in range(round(duration_s / 4)):
            await self.cluster.clock.sleep(3.5)
            await self.cluster.wait(0.5)
            yield

    async def wait_out(self, duration_s: float = OUTAGE_S) -> None:
        """Let the fault last, under two leaders. No task may stop, nothing may fail, and no retry may be hasty."""
        cluster, serving, revision = self.cluster, self.serving(), self.cluster.store.revision
        await cluster.wait(5)
        await cluster.elect_leader()
        async for _ in self.pass_time(duration_s):
            assert self.serving() >= serving
            assert cluster.store.revision - revision < 3 * duration_s
        await check_blame(cluster)
        for service in cluster.store.view().all(SERVICES):
            assert service.verdict is None or service.verdict.state is not VerdictState.BAD
            assert not service.update_status.state.is_paused
        issues = await cluster.issues()
        assert "abandon-data" not in repr((issues, list(cluster.store.view().all(TASKS))))
        assert {issue.condition for issue in issues if issue.kind == "node"} == {Condition.PROGRAM_UNUSABLE}
        assert all("runc" in issue.cause for issue in issues if issue.kind == "service"), issues

    async def repair(self) -> None:
        for worker in self.cluster.workers.values():
            worker.repair_runtime()

    async def finish_update(self, number: int, replicas: int, always=lambda: True) -> None:
        ended = (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)
        await self.until(lambda: self.app.update_status.state in ended, always)
        assert self.images() == [image(number)] * replicas
        await self.until(lambda: self.app.current_verdict.state is VerdictState.GOOD)


async def no_lines(task_id: str) -> tuple[str, ...]:
    return ()


def scenario(test):
    """Run a test in virtual time, with the safe defaults. Its `fault` argument is optional."""

    async def run(**parameters) -> None:
        model, fault = Model(), parameters.get("fault", REPORTED)
        async with simulated_cluster(TaskObserver(model)) as cluster:
            world, store, clock, random_bytes = (
                World(cluster, model, fault),
                cluster.store,
                cluster.clock,
                random_source(1),
            )
            await Releases(cluster).use_safe_defaults()
            cluster.extra_loops += [
                lambda _: HookRunner(store, clock, random_bytes, no_lines).run(),
                lambda _: CronScheduler(store, clock).run(),
                lambda scheduler: Rebalancer(store, clock, scheduler.plan_moves).run(),
            ]
            await cluster.elect_leader()
            await cluster.wait(1)
            await test(world, **parameters)
            assert not model.violations

    @functools.wraps(test)
    def wrapper(world: None, **parameters) -> None:
        with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
            runner.run(run(**parameters))

    return wrapper


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


def app(replicas: int = 1, *, mounts=(), args=(), placement=None, restart=None, **fields) -> ServiceSpec:
    container = ContainerSpec(image=image(0), readiness=Healthcheck(test=("CMD", "check")), mounts=mounts, args=args)
    task = TaskSpec(container=container, placement=placement or Placement(), restart=restart or RestartPolicy())
    return replace(ServiceSpec(name=APP, task=task, mode=ServiceMode(replicas=replicas)), **fields)


@each_fault
@scenario
async def test_new_tasks_go_to_other_nodes(world, fault):
    await world.break_runtimes(HOME)
    await world.start(app(4, restart=RestartPolicy(condition=RestartCondition.NONE)))
    await world.update()
    await world.finish_update(1, 4)
    assert HOME not in world.nodes_of(APP)


@each_fault
@scenario
async def test_a_first_deploy_waits(world, fault):
    await world.break_runtimes()
    await world.start(app(restart=RestartPolicy(max_attempts=1)))
    await world.wait_out(3700)
    await world.repair()
    await world.until(lambda: world.app.current_verdict.state is VerdictState.GOOD)


@each_fault
@pytest.mark.parametrize("update", [START_FIRST, STOP_FIRST], ids=["start-first", "stop-first"])
@scenario
async def test_an_update_waits_and_keeps_its_parallelism(world, fault, update):
    await world.start(app(3, update=update))
    await world.break_runtimes()
    await world.update()
    await world.wait_out()
    await world.repair()

    def replaces_one_at_a_time() -> bool:
        starting = [task for task in world.tasks_of(APP) if task.is_wanted and not task.ready]
        return len(starting) <= 1 and len(world.images()) >= 3 - (update is STOP_FIRST)

    await world.finish_update(1, 3, replaces_one_at_a_time)


@each_fault
@scenario
async def test_an_update_without_capacity_for_both_tasks_stops_nothing(world, fault):
    placement = Placement(constraints=(f"node.id=={HOME}", f"service!={APP}"))
    await world.start(app(placement=placement, omitted=OmittedSettings()))
    await world.break_runtimes(HOME)
    await world.update()
    await world.wait_out()
    await world.repair()
    await world.finish_update(1, 1)


@each_fault
@scenario
async def test_a_global_service_keeps_its_task_on_the_node(world, fault):
    await world.start(app(mode=ServiceMode(kind=ModeKind.GLOBAL)))
    await world.break_runtimes("w3")
    await world.update()
    await world.cluster.wait(30)
    await world.wait_out()
    assert world.images() == [image(0), *[image(1)] * 3]
    await world.repair()
    await world.finish_update(1, 4)


@each_fault
@pytest.mark.parametrize("canaries", [{"canary_tasks": 1}, {"canary_ratio": 1.0}], ids=["canary", "blue-green"])
@scenario
async def test_a_release_waits(world, fault, canaries):
    await world.start(app(2))
    await world.break_runtimes()
    await world.update(release=RolloutPolicy(promote_after_s=10, **canaries))
    await world.wait_out()
    await world.repair()
    await world.finish_update(1, 2)


@each_fault
@scenario
async def test_a_rollback_waits(world, fault):
    await world.start(app(2))
    await world.update()
    await world.finish_update(1, 2)
    await world.break_runtimes()
    await world.cluster.call(ADMIN, "UpdateService", service_id=world.app.id, version=world.app.version, rollback=True)
    await world.wait_out()
    await world.repair()
    await world.finish_update(0, 2)


@each_fault
@pytest.mark.parametrize(
    ("sleep_s", "outcome"), [(140, HookState.SUCCEEDED), (200, HookState.FAILED)], ids=["short", "long"]
)
@scenario
async def test_a_hook_has_its_timeout_after_the_repair_under_any_leader(world, fault, sleep_s, outcome):
    await world.start(app())
    await world.break_runtimes()
    await world.update(release=RolloutPolicy(before_update=UpdateHook(("sleep", str(sleep_s)), timeout_s=150)))
    await world.wait_out(300)
    await world.repair()
    repaired_at = world.cluster.clock.now()
    await world.cluster.wait(40)
    await world.cluster.elect_leader()
    await world.until(lambda: world.app.hook_run.state is not HookState.RUNNING)
    assert world.app.hook_run.state is outcome
    assert world.app.hook_run.ended_at >= repaired_at + min(sleep_s, 150)


@each_fault
@pytest.mark.parametrize("schedule", [None, Schedule("* * * * *")], ids=["once", "scheduled"])
@scenario
async def test_a_job_that_is_never_restarted_runs_after_the_repair(world, fault, schedule):
    await world.break_runtimes()
    restart = RestartPolicy(condition=RestartCondition.NONE)
    await world.start(app(args=("sleep", "1"), restart=restart, mode=replace(JOB, schedule=schedule)))
    await world.wait_out(300)
    assert [run.state for run in world.app.runs] == [RunState.ACTIVE]
    await world.repair()
    await world.until(lambda: world.app.runs[0].state is RunState.COMPLETE)


@each_fault
@scenario
async def test_a_dependent_that_fails_meanwhile_is_not_blamed(world, fault):
    on_home = Placement(constraints=(f"node.id=={HOME}",))
    database, web = stack_service("db", 1, port=5432), stack_service("web", 1, after=["db"])
    database = replace(database, spec=replace(database.spec, task=replace(database.spec.task, placement=on_home)))
    await world.break_runtimes(HOME)
    for worker in world.cluster.workers.values():
        worker.refused_versions.add(("app_web", image(1)))
    releases = Releases(world.cluster)
    await releases.start(database, web)
    async for _ in world.pass_time(OUTAGE_S):
        assert releases.latest.result is DeployResult.IN_PROGRESS, releases.latest.message
    await world.repair()
    await world.until(lambda: world.cluster.serving("app_db"))
    for worker in world.cluster.workers.values():
        worker.refused_versions.clear()
    assert (await releases.finish()).result is DeployResult.SUCCEEDED


@each_fault
@scenario
async def test_a_stack_deploy_is_not_undone(world, fault):
    def release(number):
        return stack_service("db", number, volume="data"), stack_service("web", number, after=["db"])

    releases = Releases(world.cluster)
    await releases.deploy(*release(1))
    await world.break_runtimes()
    await releases.start(*release(2))
    await world.wait_out()
    await world.repair()
    assert (await releases.finish()).result is DeployResult.SUCCEEDED
    assert releases.numbers == {"db": 2, "web": 2}


@each_fault
@pytest.mark.parametrize("affinity", [VolumeAffinity.PREFER, VolumeAffinity.REQUIRE], ids=["prefer", "require"])
@scenario
async def test_a_database_waits_with_its_data(world, fault, affinity):
    await world.start(app(mounts=DATA, placement=Placement(volume_affinity=affinity)), only_on=HOME)
    await world.break_runtimes(HOME)
    await world.crash(HOME)
    await world.wait_out()
    assert not world.serving()
    await world.repair()
    await world.until(lambda: world.nodes_of(APP) == [HOME])


@each_fault
@scenario
async def test_a_new_database_starts_on_another_node(world, fault):
    await world.break_runtimes(*NODE_NAMES[:-1])
    await world.start(app(mounts=DATA))
    await world.until(lambda: world.nodes_of(APP) == [NODE_NAMES[-1]])


@each_fault
@scenario
async def test_services_that_share_volumes_wait_together(world, fault):
    for name in SHARERS:
        await world.start(replace(sharer_spec(name), task=without_secrets(sharer_spec(name).task)), only_on=HOME)
    await world.break_runtimes(HOME)
    await world.crash(HOME)
    await world.wait_out(300)
    assert not world.serving()
    await world.repair()
    await world.until(lambda: [node for name in SHARERS for node in world.nodes_of(name)] == [HOME] * 5)


def without_secrets(task: TaskSpec) -> TaskSpec:
    return replace(task, container=replace(task.container, secrets=()))


@each_fault
@scenario
async def test_a_drain_moves_the_tasks_to_working_nodes(world, fault):
    await world.start(app(2), only_on=HOME)
    await world.break_runtimes(HOME, OTHER)
    await world.set_availability(HOME, Availability.DRAIN)
    await world.until(lambda: len(world.images()) == 2 and HOME not in world.nodes_of(APP), world.serving)


@scenario
async def test_the_tasks_of_a_lost_node_are_replaced_once_another_is_repaired(world):
    await world.start(app(), only_on=HOME)
    await world.break_runtimes()
    world.cluster.workers[HOME].disconnect(loses_power=True)
    await world.until(lambda: world.cluster.node(HOME).state is NodeState.DOWN)
    await world.repair()
    await world.until(lambda: world.nodes_of(APP))


@scenario
async def test_a_queued_reboot_waits_if_the_tasks_could_not_return(world):
    await world.start(app(mounts=DATA), only_on=HOME)
    await world.reboot("m1", HOME)
    await world.break_runtimes(HOME)
    await world.wait_out(120)
    assert "runc is missing" in world.message(HOME)
    await world.repair()
    await world.finish()
    assert world.nodes_of(APP) == [HOME] and HOME in world.rebooted()


@scenario
async def test_such_a_reboot_is_refused_unless_it_is_forced(world):
    await world.start(app(mounts=DATA), only_on=HOME)
    await world.break_runtimes(HOME)
    with pytest.raises(SwarmError, match=r"runc is missing.*app could not start there again.*--force"):
        await world.reboot(HOME)
    await world.reboot(HOME, force=True)
    await world.until(lambda: world.rebooted() and world.cluster.workers[HOME].has_session)
    await world.wait_out(60)
    await world.repair()
    await world.finish()
    assert world.nodes_of(APP) == [HOME]


@pytest.mark.parametrize(
    ("reported", "is_refused"),
    [
        (ProgramFault("containerd", "is missing", ("boot",), "containerd"), True),
        (ProgramFault("containerd", "is newer than its file", ("containers",), action="reboot the node"), False),
        (ProgramFault("tini", "is missing", ("init",), "tini"), False),
    ],
    ids=["needed at boot", "repaired by a reboot", "unused"],
)
@scenario
async def test_only_a_needed_package_prevents_a_reboot(world, reported, is_refused):
    await world.start(app(), only_on=HOME)
    await world.change(
        NODES, HOME, description=replace(world.cluster.node(HOME).description, program_faults=(reported,))
    )
    with pytest.raises(SwarmError, match="could not start there again") if is_refused else nullcontext():
        await world.reboot(HOME)
    assert (world.cluster.node(HOME).reboot is None) == is_refused


@scenario
async def test_the_node_is_rebooted_once_it_is_drained(world):
    await world.start(app(), only_on=HOME)
    await world.break_runtimes(HOME)
    await world.set_availability(HOME, Availability.DRAIN)
    await world.cluster.wait(15)
    await world.reboot(HOME)
    await world.finish(world.serving)
    assert world.rebooted() == {HOME: 1}


@each_fault
@scenario
async def test_a_volume_moves_away_from_the_node(world, fault):
    await world.start(app(mounts=DATA), only_on=HOME)
    await world.break_runtimes(HOME)
    await world.crash(HOME)
    await world.cluster.call_transfers(ADMIN, "MoveVolume", name="data", to_node=OTHER)
    await world.until(lambda: world.serving() and not world.cluster.transfers())
    assert world.nodes_of(APP) == [OTHER]
    assert world.cluster.disks.contents[OTHER, "data"] == world.cluster.disks.writes["data"]


@scenario
async def test_a_move_to_the_node_is_refused(world):
    await world.start(app(mounts=DATA), only_on=HOME)
    await world.break_runtimes(OTHER)
    with pytest.raises(SwarmError, match="runc needs a repair"):
        await world.cluster.call_transfers(ADMIN, "MoveVolume", name="data", to_node=OTHER)


@scenario
async def test_a_move_whose_destination_breaks_stops_no_task_until_the_repair(world):
    await world.start(app(mounts=DATA), only_on=HOME)
    world.cluster.disks.durations_s["copy"] = 20.0
    await world.cluster.call_transfers(ADMIN, "MoveVolume", name="data", to_node=OTHER)
    await world.break_runtimes(OTHER)
    await world.wait_out()
    assert world.cluster.transfers()[0].message == f"waits for the repair of node {OTHER}, where runc is missing"
    await world.repair()
    await world.until(lambda: not world.cluster.transfers())
    assert world.nodes_of(APP) == [OTHER]


@scenario
async def test_the_rebalancer_uses_the_node_only_after_the_repair(world):
    await world.start(app(4), only_on=HOME)
    await world.break_runtimes(OTHER)
    spec = get_cluster(world.cluster.store.view()).spec
    await world.change(CLUSTERS, "c", spec=replace(spec, rebalance_after_s=10.0))
    await world.cluster.wait(120)
    assert set(world.nodes_of(APP)) == set(NODE_NAMES) - {OTHER}
    await world.wait_out(60)
    await world.repair()
    await world.until(lambda: world.nodes_of(APP) == sorted(NODE_NAMES))


@each_fault
@scenario
async def test_a_waiting_command_names_the_problem_of_the_node(world, fault):
    await world.start(app(mounts=DATA), only_on=HOME)
    await world.break_runtimes(HOME)
    result = await run_command(world.cluster, "service", "update", "--force", APP)
    assert not result.has_failed
    assert any(f"node {HOME}" in line and "runc" in line for line in result.output.splitlines()), result.output
    assert "failed" not in result.output

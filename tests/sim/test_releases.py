"""Simulation of releases with the real API and control loops, fake workers, and leader changes between transactions.

`Auditor` checks the invariants after every commit. It judges by what the user requested, not by the stored stage.
Replay a failed seed with SWARMPY_SEED=<seed>.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import os
import random
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Container
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.api.services import ServicesApi
from swarmpy.manager.hooks.loop import HookRunner
from swarmpy.manager.orchestrator.loop import Orchestrator
from swarmpy.manager.orchestrator.reaper import TaskReaper
from swarmpy.manager.scheduler.loop import Scheduler
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.networking.endpoints import AppProtocol
from swarmpy.model.spec.rollout import RolloutPolicy, UpdateHook
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    EndpointSpec,
    PortSpec,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import Availability, FailureAction, NodeState, TaskState, UpdateOrder, UpdateState
from swarmpy.model.workload.absence import JOB_WAIT_S
from swarmpy.model.workload.analysis import Analysis, AnalysisVerdict
from swarmpy.model.workload.rollout_progress import is_withheld, rollout_stage
from swarmpy.model.workload.rollout_status import RolloutAction, RolloutStage
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock, run_iterations
from tests.support.cluster import FakeCluster, TaskBehavior, random_source, run_control_loops
from tests.support.store import put, running_store

NODE_NAMES = ("a", "b", "c")
SEEDS = [int(os.environ["SWARMPY_SEED"])] if "SWARMPY_SEED" in os.environ else (*range(4), 26, 99, 106)
"""The last three found bugs: too many tasks stopped after an interrupted update, and a skipped canary."""
MIGRATE = UpdateHook(command=("migrate",), timeout_s=3600.0)
HTTP = EndpointSpec(ports=(PortSpec(target=80, publish=False, app_protocol=AppProtocol.HTTP),))


def web(image: str, policy: RolloutPolicy, *, replicas: int = 3, update: UpdateConfig | None = None) -> ServiceSpec:
    config = update or UpdateConfig()
    rollback = replace(config, failure_action=FailureAction.CONTINUE)
    task, mode = TaskSpec(container=ContainerSpec(image=image)), ServiceMode(replicas=replicas)
    return ServiceSpec(
        name="web", task=task, mode=mode, update=config, rollback=rollback, endpoint=HTTP, release=policy
    )


class Leadership:
    """A store for the control loops that replaces their leader after the transactions numbered in `changes`."""

    def __init__(self, store: Store, clock: FakeClock, changes: Container[int]) -> None:
        self._store, self._clock, self._changes = store, clock, changes
        self.view, self.watch = store.view, store.watch
        self.transactions = 0
        self._is_deposed = asyncio.Event()

    async def update(self, change):
        self.transactions += 1
        is_last = self.transactions in self._changes
        result = await self._store.update(change)
        if is_last:
            self._is_deposed.set()
            await asyncio.Event().wait()  # the old leader never learns the result
        return result

    async def run(self) -> None:
        for term in itertools.count(1):
            loops = (
                Orchestrator(self, clock=self._clock, random_bytes=random_source(term)),
                HookRunner(self, self._clock, random_source(-term % 9973), no_lines),
                TaskReaper(self._store),
                Scheduler(self._store, self._clock),
            )
            self._is_deposed = asyncio.Event()
            async with asyncio.TaskGroup() as group:
                running = [group.create_task(loop.run()) for loop in loops]
                await self._is_deposed.wait()
                for task in running:
                    task.cancel()


async def no_lines(task_id: str) -> tuple[str, ...]:
    return ()


class Auditor:
    """Replays every commit on its own copy of the service and its tasks, and checks the invariants."""

    def __init__(self, store: Store, clock: FakeClock) -> None:
        self._store, self._clock = store, clock
        self.service: Service | None = None
        self.tasks: dict[str, Task] = {}
        self.images: dict[tuple[str, int], str] = {}
        self.hook_tasks: Counter[str] = Counter()
        self.migrated: set[str] = set()
        self.approved: set[str] = set()
        self.max_canaries: Counter[str] = Counter()
        self.checks_capacity = False
        self._serving_slots = 0

    async def run(self) -> None:
        with self._store.watch(SERVICES, SERVICE_VERSIONS, TASKS) as watch:
            while True:
                commit = await watch.next()
                for version in (change.after for change in commit.changes_to(SERVICE_VERSIONS) if change.after):
                    self.images[version.service_id, version.number] = version.task.container.image
                for service in (change.after for change in commit.changes_to(SERVICES) if change.after):
                    if service.name == "web":
                        self._service_changed(service)
                for change in commit.changes_to(TASKS):
                    self._task_changed(change.before, change.after)
                if self.service is not None:
                    self._check_capacity()

    def image(self, task: Task) -> str:
        return self.images[task.service_id, task.spec_version]

    def _service_changed(self, service: Service) -> None:
        is_due = self.service is not None and self.service.spec_version == service.spec_version and self._is_due()
        self.service = service
        image, policy = service.spec.task.container.image, service.spec.release
        canaries = policy.canary_tasks or math.ceil(policy.canary_ratio * service.desired_replicas)
        self.max_canaries[image] = max(self.max_canaries[image], canaries)
        is_promoted = service.release_request == replace(
            service.release_request, spec_version=service.spec_version, action=RolloutAction.PROMOTE
        )
        if service.spec_version == 1 or not policy.has_canary or is_due or is_promoted:
            self.approved.add(image)
        if policy.before_update is None:
            self.migrated.add(image)

    def _is_due(self) -> bool:
        """Return whether the canaries have waited long enough, and have passed any limits."""
        service, policy = self.service, self.service.spec.release
        if not policy.promote_after_s or rollout_stage(service) is not RolloutStage.AWAITING_PROMOTION:
            return False
        is_judged = policy.has_limits and service.desired_replicas
        has_passed = not is_judged or service.analysis_verdict is AnalysisVerdict.PASSED
        return has_passed and self._clock.now() >= service.release.since + policy.promote_after_s

    def _task_changed(self, before: Task | None, task: Task | None) -> None:
        if task is None:
            self.tasks.pop(before.id, None)
            return
        image = self.image(task)
        if task.service_id != self.service.id:
            self.hook_tasks[image] += before is None
            assert self.hook_tasks[image] == 1, f"the hook of {image} ran twice"
            if task.state is TaskState.COMPLETE:
                self.migrated.add(image)
            return
        self.tasks[task.id] = task
        if before is None:
            assert image in self.migrated, f"{image} started before its hook had succeeded"
            running = [other for other in self.tasks.values() if other.is_wanted and self.image(other) == image]
            assert image in self.approved or len(running) <= self.max_canaries[image], f"too many canaries: {running}"

    def _check_capacity(self) -> None:
        """Without faults, only a stop-first update of an approved version may take the traffic from a slot."""
        service, config = self.service, self.service.spec.update
        serving = [task for task in self.tasks.values() if task.is_endpoint and not is_withheld(service, task)]
        may_stop = config.order is UpdateOrder.STOP_FIRST and not service.release.stage.is_gated
        allowed = (config.parallelism or service.desired_replicas) if may_stop else 0
        before, self._serving_slots = self._serving_slots, len({task.slot for task in serving})
        assert not self.checks_capacity or self._serving_slots >= min(before, service.desired_replicas - allowed), (
            service.release
        )


class Simulation:
    def __init__(self, store: Store, leader_changes: Container[int]) -> None:
        self.store, self.clock = store, FakeClock()
        self.cluster = FakeCluster(store, self.clock, self.script, with_scheduler=False)
        self.leadership = Leadership(store, self.clock, leader_changes)
        self.auditor = Auditor(store, self.clock)
        self.api = ServicesApi(store, self.clock, random_source(10_000), dict)

    def script(self, task: Task) -> TaskBehavior:
        version = self.store.view().get(SERVICE_VERSIONS, task.service_version_id)
        container = ContainerSpec() if version is None else version.task.container
        if container.args == MIGRATE.command and "endless-hook" not in container.image:
            return TaskBehavior.FAIL if "bad-hook" in container.image else TaskBehavior.COMPLETE
        return TaskBehavior.FAIL if "crash" in container.image else TaskBehavior.SERVE

    @property
    def service(self) -> Service:
        return self.api.get("web")

    async def update(self, spec: ServiceSpec) -> None:
        await self.clock.advance(0.001)
        await self.api.update(self.service.id, self.service.version, spec, "")

    async def scale(self, replicas: int) -> None:
        await self.clock.advance(0.001)
        service = self.service
        await self.api.update(
            service.id, service.version, replace(service.spec, mode=ServiceMode(replicas=replicas)), ""
        )

    async def request(self, action: RolloutAction) -> None:
        await self.api.control_update("web", action, "")

    async def judge(self, verdict: AnalysisVerdict) -> None:
        def write(tx) -> None:
            service = tx.get(SERVICES, self.service.id)
            if service.analysis_verdict is not AnalysisVerdict.FAILED:
                analysis = Analysis(spec_version=service.spec_version, verdict=verdict, message="errors")
                tx.update(SERVICES, replace(service, analysis=analysis))

        await self.store.update(write)

    async def wait(self, *periods_s: float) -> None:
        for period_s in periods_s:
            await self.cluster.settle()
            await self.clock.advance(period_s)
        await self.cluster.settle()

    def outcome(self) -> tuple[UpdateState, RolloutStage, list[str]]:
        """Return the state of the update, and the image of every task that has not stopped."""
        service = self.service
        alive = [task for task in self.cluster.tasks(service.id) if not task.state.is_stopped]
        assert all(task.is_endpoint and not is_withheld(service, task) for task in alive)
        return service.update_status.state, service.release.stage, [self.auditor.image(task) for task in alive]


@asynccontextmanager
async def simulate(spec: ServiceSpec, leader_changes: Container[int]) -> AsyncIterator[Simulation]:
    async with running_store() as store:
        await put(store, CLUSTERS, Cluster(id="cluster", feature_level=features.LEVEL))
        simulation = Simulation(store, leader_changes)
        await simulation.cluster.add_nodes(*NODE_NAMES)
        async with run_control_loops(simulation.auditor, simulation.leadership):
            await simulation.api.create(spec, "")
            await simulation.wait(0)
            yield simulation


async def promote_by_hand(simulation: Simulation) -> None:
    await simulation.update(web("app:2", RolloutPolicy(canary_tasks=1, before_update=MIGRATE)))
    await simulation.wait(0.5, 0.5)
    await simulation.request(RolloutAction.PROMOTE)


async def promote_blue_green_by_timer(simulation: Simulation) -> None:
    await simulation.update(web("app:2", RolloutPolicy(canary_ratio=1.0, promote_after_s=20.0)))


async def abort_after_the_switch(simulation: Simulation) -> None:
    await promote_blue_green_by_timer(simulation)
    await simulation.wait(21)
    await simulation.request(RolloutAction.ABORT)


async def fail_the_analysis(simulation: Simulation) -> None:
    await simulation.update(web("app:2", RolloutPolicy(max_error_ratio=0.02)))
    await simulation.wait(10)
    await simulation.judge(AnalysisVerdict.FAILED)


async def fail_the_hook(simulation: Simulation) -> None:
    await simulation.update(web("app:bad-hook", RolloutPolicy(before_update=MIGRATE)))
    await simulation.wait(0.5)


async def lose_the_hooks_node(simulation: Simulation) -> None:
    await simulation.update(web("app:endless-hook", RolloutPolicy(before_update=MIGRATE)))
    await simulation.wait(0.5, 0.5)
    (task,) = simulation.cluster.tasks(simulation.service.hook_run.job_id)
    simulation.auditor.checks_capacity = False
    await simulation.cluster.change_node(task.node_id, state=NodeState.DOWN)
    await simulation.wait(JOB_WAIT_S)
    await simulation.cluster.change_node(task.node_id, state=NodeState.READY)


async def judge_after_the_timer(simulation: Simulation) -> None:
    await simulation.update(web("app:2", RolloutPolicy(canary_tasks=1, promote_after_s=5.0, max_error_ratio=0.02)))
    await simulation.wait(10, 10)
    await simulation.judge(AnalysisVerdict.FAILED)


async def crash_the_canary(simulation: Simulation) -> None:
    config = UpdateConfig(failure_action=FailureAction.ROLLBACK)
    await simulation.update(web("app:crash", RolloutPolicy(canary_tasks=2), update=config))


@pytest.mark.parametrize(
    ("story", "state", "image"),
    [
        (promote_by_hand, UpdateState.COMPLETED, "app:2"),
        (promote_blue_green_by_timer, UpdateState.COMPLETED, "app:2"),
        (abort_after_the_switch, UpdateState.ROLLBACK_COMPLETED, "app:1"),
        (fail_the_analysis, UpdateState.ROLLBACK_COMPLETED, "app:1"),
        (fail_the_hook, UpdateState.ROLLBACK_COMPLETED, "app:1"),
        (lose_the_hooks_node, UpdateState.ROLLBACK_COMPLETED, "app:1"),
        (judge_after_the_timer, UpdateState.ROLLBACK_COMPLETED, "app:1"),
        (crash_the_canary, UpdateState.ROLLBACK_COMPLETED, "app:1"),
    ],
)
async def test_leader_change_after_any_transaction_leads_to_the_same_end(
    story: Callable[[Simulation], Awaitable[None]], state: UpdateState, image: str
) -> None:
    async def run(leader_changes: Container[int]) -> int:
        async with simulate(web("app:1", RolloutPolicy()), leader_changes) as simulation:
            simulation.auditor.checks_capacity = True
            await story(simulation)
            await simulation.wait(21, 31, 6)
            assert simulation.outcome() == (state, RolloutStage.NONE, [image] * 3), f"changes: {leader_changes}"
            return simulation.leadership.transactions

    transactions = await run(())
    for number in range(2, transactions + 1):
        await run({number})
    await run(range(10 * transactions))


def random_spec(rng: random.Random, number: int, replicas: int, config: UpdateConfig, *, faults: bool) -> ServiceSpec:
    policy = rng.choice(
        [RolloutPolicy(canary_tasks=rng.randint(1, 2)), RolloutPolicy(canary_ratio=rng.choice([0.4, 1.0, 1.0]))] * 2
        + [RolloutPolicy()]
    )
    policy = replace(
        policy,
        promote_after_s=rng.choice([0.0, 0.0, 15.0]) if policy.has_canary else 0.0,
        max_error_ratio=rng.choice([0.0, 0.02]),
        before_update=rng.choice([None, None, MIGRATE]),
    )
    kind = rng.choice(["good", "good", "good", "bad-hook", "crash" if faults else "good"])
    return web(f"app:{number}-{kind}", policy, replicas=replicas, update=config)


async def random_event(simulation: Simulation, rng: random.Random, number: int, *, faults: bool) -> None:
    cluster, spec = simulation.cluster, simulation.service.spec
    weights = {"update": 3, "request": 8, "judge": 2, "time": 5}
    weights |= {"scale": 2, "kill": 3, "node": 2} if faults else {}
    what = rng.choices(list(weights), list(weights.values()))[0]
    running = [task.id for task in cluster.running(simulation.service.id)]
    if what == "update":
        await simulation.update(random_spec(rng, number, spec.mode.replicas, spec.update, faults=faults))
    elif what == "request":
        try:
            await simulation.request(RolloutAction(rng.choices([1, 2, 3, 4], [1, 3, 6, 1])[0]))
        except SwarmError as error:
            if error.code is not Code.FAILED_PRECONDITION:
                raise
    elif what == "judge":
        await simulation.judge(rng.choice([AnalysisVerdict.PASSED, AnalysisVerdict.PASSED, AnalysisVerdict.FAILED]))
    elif what == "time":
        await simulation.wait(rng.choice([0.5, 6.0, 20.0]))
    elif what == "scale":
        await simulation.scale(rng.randint(0, 6))
    elif what == "kill" and running:
        await cluster.end_task(rng.choice(running))
    elif what == "node":
        state = rng.choice([NodeState.READY, NodeState.READY, NodeState.DOWN])
        availability = rng.choice([Availability.ACTIVE, *Availability])
        await cluster.change_node(rng.choice(NODE_NAMES), state=state, availability=availability)


@pytest.mark.parametrize("seed", SEEDS)
async def test_random_releases_keep_the_invariants_and_converge(seed: int) -> None:
    rng, faults = random.Random(seed), bool(seed % 2)
    action = rng.choice(list(FailureAction))
    config = UpdateConfig(parallelism=rng.randint(1, 2), order=rng.choice(list(UpdateOrder)), failure_action=action)
    leader_changes = set(rng.sample(range(1000), 100))
    async with simulate(web("app:0", RolloutPolicy(), replicas=4, update=config), leader_changes) as simulation:
        simulation.auditor.checks_capacity = not faults
        for number in range(1, 80):
            await random_event(simulation, rng, number, faults=faults)
            for _ in range(rng.choice([0, 1, 3, 10])):
                await run_iterations(rng.randint(1, 20))
                await simulation.cluster.step()
        for name in NODE_NAMES:
            await simulation.cluster.change_node(name, state=NodeState.READY, availability=Availability.ACTIVE)
        await simulation.update(web("app:last", RolloutPolicy(canary_tasks=1), replicas=4, update=config))
        await simulation.wait(1)
        await simulation.request(RolloutAction.PROMOTE)
        await simulation.wait(31, 6, 6)
        assert simulation.outcome() == (UpdateState.COMPLETED, RolloutStage.NONE, ["app:last"] * 4)

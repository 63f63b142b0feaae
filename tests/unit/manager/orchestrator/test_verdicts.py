"""The stored verdict on first versions and updates, with the real loop and programs that run in simulated time."""

from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from swarmpy.client.tracker import ProgressTracker
from swarmpy.manager.orchestrator.judge import judge_slots, unstored_verdict
from swarmpy.manager.orchestrator.loop import Orchestrator
from swarmpy.manager.orchestrator.service_context import Observations, ServiceContext
from swarmpy.manager.policy.health import is_being_judged
from swarmpy.manager.policy.history import current_entry, earlier_versions
from swarmpy.manager.store.tables import CLUSTERS, SERVICE_VERSIONS, SERVICES, STACK_DEPLOYS, STAGED_SERVICES, TASKS
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.deploys.deploy_run import DeployPhase, DeployRun, DesiredService, StagedService
from swarmpy.model.deploys.history import VersionOutcome
from swarmpy.model.deploys.stack_deploy import StackDeploy
from swarmpy.model.networking.endpoints import HostPort, TargetPort
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import (
    STACK_LABEL,
    ContainerSpec,
    EndpointSpec,
    OmittedSettings,
    PortSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import FailureAction, NodeState, Runtime, TaskState, UpdateOrder, UpdateState
from swarmpy.model.workload.service import version_id
from swarmpy.model.workload.verdict import VerdictState
from swarmpy.reasons import Reason
from tests.support.clock import FakeClock, settle
from tests.support.cluster import FakeCluster, TaskBehavior, random_source, run_control_loops, service_spec
from tests.support.store import put, running_store

PENDING, GOOD, BAD = VerdictState
PORT = EndpointSpec(ports=(PortSpec(target=80, published=8080),))
START_FIRST = UpdateConfig(order=UpdateOrder.START_FIRST)
CLOSED = (TargetPort(80),)


def serves(task, uptime_s):
    return {"ready": True, "closed_ports": (), "status_reason": "", "not_ready_reason": ""}


def exits(after_s, state=TaskState.FAILED, when=lambda task: True, **fields):
    def program(task, uptime_s):
        if uptime_s < after_s or not when(task):
            return serves(task, uptime_s)
        return {"state": state, "ready": False, "error": "exit code 1" * (state is TaskState.FAILED), **fields}

    return program


def stalls(reason="", until_s=1e9):
    stalled = {"status_reason": reason, "not_ready_reason": "not yet", "closed_ports": CLOSED}
    return lambda task, uptime_s: stalled if uptime_s < until_s else serves(task, uptime_s)


class World:
    def __init__(self, store):
        self.store, self.clock, self.programs = store, FakeClock(), {}
        self.cluster = FakeCluster(store, self.clock, lambda task: TaskBehavior.NEVER_READY)

    async def deploy(self, program, name="web", *, replicas=1, is_safe=True, **fields):
        """Create or update a service of a stack. Its image stands for `program`."""
        image = f"app:{len(self.programs)}"
        self.programs[image] = program
        fields = {"endpoint": PORT, "omitted": OmittedSettings(), "labels": {STACK_LABEL: "shop"}, **fields}
        spec = replace(service_spec(name, image=image, replicas=replicas), **fields)
        if self.store.view().get(SERVICES, name):
            await self.cluster.update_service(name, spec)
        else:
            await self.cluster.create_service(spec)
        await self.store.update(
            lambda tx: tx.update(SERVICES, replace(tx.get(SERVICES, name), has_safe_defaults=is_safe))
        )

    def _run_programs(self, tx):
        now = self.clock.now()
        for task in [task for task in tx.all(TASKS) if task.is_wanted and task.state is TaskState.RUNNING]:
            image = tx.get(SERVICE_VERSIONS, task.service_version_id).task.container.image
            declared = tx.get(SERVICES, task.service_id).spec.endpoint.ports
            ports = tuple(HostPort(port.target, 20000 + port.target) for port in declared)
            after = replace(task, host_ports=ports, **self.programs[image](task, now - task.status_at))
            after = replace(after, ready_since=task.ready_since or now * after.ready)
            if after != task:
                tx.update(TASKS, replace(after, status_at=now) if after.state.is_stopped else after)

    async def run(self, seconds, until=lambda: False):
        """Let time pass, and return how much did."""
        for second in range(seconds):
            await self.cluster.settle()
            await self.store.update(self._run_programs)
            await settle()
            if until():
                return second
            await self.clock.advance(1)
        return seconds

    def verdict(self, number=0):
        view, service = self.store.view(), self.cluster.service("web")
        entries = (current_entry(view, service), *earlier_versions(view, "web"))
        return next(one for one in entries if one.id == version_id("web", number or service.spec_version)).verdict

    async def decided(self, number=0, within_s=90):
        """Return the first verdict that is not pending, and the seconds until then."""
        seconds = await self.run(within_s, lambda: self.verdict(number).state is not PENDING)
        return self.verdict(number), seconds

    def progress(self, wait):
        wait.reset(self.cluster.service("web"), self.cluster.tasks("web"))
        return wait.progress()


@asynccontextmanager
async def new_world(level=features.LEVEL):
    async with running_store() as store:
        world = World(store)
        await store.update(lambda tx: tx.create(CLUSTERS, Cluster(id="cluster", feature_level=level)))
        await world.cluster.add_nodes("a")
        async with run_control_loops(Orchestrator(store, clock=world.clock, random_bytes=random_source())):
            yield world


@asynccontextmanager
async def serving_world(**fields):
    async with new_world() as world:
        await world.deploy(serves, **fields)
        assert (await world.decided())[0].state is GOOD
        yield world


@pytest.mark.parametrize(
    ("program", "reason", "within_s"),
    [
        (exits(1), Reason.KEEPS_FAILING, 60),
        (exits(0, TaskState.COMPLETE), Reason.KEEPS_FAILING, 60),
        (exits(0, status_reason=Reason.COMMAND_NOT_FOUND.value), Reason.COMMAND_NOT_FOUND, 1),
        (stalls(Reason.LISTENS_ELSEWHERE.value), Reason.LISTENS_ELSEWHERE, 51),
        (stalls(Reason.SMOKE_TEST_FAILED.value), Reason.SMOKE_TEST_FAILED, 31),
    ],
)
async def test_a_certain_failure_of_a_first_version_ends_early_for_all_readers(program, reason, within_s):
    async with new_world() as world:
        await world.deploy(program)
        wait = ProgressTracker(world.cluster.service("web"))
        verdict, seconds = await world.decided()
        assert (verdict.state, verdict.reason, seconds <= within_s) == (BAD, reason, True)
        assert verdict.may_recover == (reason in (Reason.KEEPS_FAILING, Reason.SMOKE_TEST_FAILED))
        assert world.progress(wait).failure == f"service web: {verdict.message}"
        entry = current_entry(world.store.view(), world.cluster.service("web"))
        assert (entry.outcome, entry.message) == (VersionOutcome.FAILED, verdict.message)
        await world.run(40)
        assert world.verdict() == verdict


async def test_a_version_that_crashes_every_25_s_does_not_stay_good():
    async with new_world() as world:
        await world.deploy(exits(25))
        states = []
        await world.run(120, lambda: states.append(world.verdict().state))
        assert (states[15], states[30], states[60], set(states[85:])) == (GOOD, PENDING, PENDING, {BAD})


async def test_crashes_after_a_completed_update_fail_the_version_without_a_rollback():
    is_broken, policy = False, {"update": UpdateConfig(failure_action=FailureAction.ROLLBACK)}
    async with serving_world(**policy) as world:
        await world.deploy(exits(1, when=lambda task: is_broken), **policy)
        await world.run(70)
        updated, is_broken = world.cluster.service("web"), True
        assert (updated.update_status.state, world.verdict().state) == (UpdateState.COMPLETED, GOOD)
        await world.run(120, lambda: world.verdict().state is BAD)
        await world.run(30)
        service = world.cluster.service("web")
        assert (service.spec, service.update_status) == (updated.spec, updated.update_status)
        assert current_entry(world.store.view(), service).outcome is VersionOutcome.FAILED


async def test_a_bad_version_recovers_and_a_later_wait_gives_it_time():
    is_broken = True
    async with new_world() as world:
        await world.deploy(exits(1, when=lambda task: is_broken))
        assert (await world.decided())[0].state is BAD
        patient, impatient = (
            ProgressTracker(world.cluster.service("web")),
            ProgressTracker(world.cluster.service("web")),
        )
        impatient.end_recovery_wait()
        assert (world.progress(patient).failure, bool(world.progress(impatient).failure)) == ("", True)
        is_broken = False
        assert await world.run(60, lambda: world.verdict().state is GOOD) < 60
        assert world.progress(patient).verified


@pytest.mark.slow
async def test_a_version_without_a_node_is_bad_at_its_deadline_and_good_once_one_joins():
    async with new_world() as world:
        await world.cluster.change_node("a", state=NodeState.DOWN)
        await world.deploy(serves)
        verdict, seconds = await world.decided(within_s=700)
        assert (verdict.reason, 600 <= seconds <= 602) == (Reason.NOT_READY_IN_TIME, True)
        await world.cluster.add_nodes("b")
        await world.run(15)
        assert world.verdict().state is GOOD


async def test_added_replicas_are_judged():
    async with new_world() as world:
        await world.deploy(exits(1, when=lambda task: task.slot == 2))
        await world.run(70)
        spec = world.cluster.service("web").spec
        await world.cluster.update_service("web", replace(spec, mode=replace(spec.mode, replicas=2)))
        assert (await world.decided())[0].reason == Reason.KEEPS_FAILING


async def test_an_update_that_continues_after_failures_is_not_good():
    policy = {"update": UpdateConfig(failure_action=FailureAction.CONTINUE)}
    async with serving_world(**policy) as world:
        await world.deploy(exits(1), **policy)
        assert (await world.decided())[0].state is BAD


async def test_crashes_beside_a_task_that_has_stayed_up_write_no_verdict():
    is_broken = False
    async with new_world() as world:
        await world.deploy(exits(1, when=lambda task: is_broken and task.slot == 2), replicas=2)
        await world.run(70)
        before, is_broken = world.cluster.service("web"), True
        await world.run(70)
        assert (before.verdict.state, world.cluster.service("web")) == (GOOD, before)


@pytest.mark.parametrize("is_update", [False, True])
@pytest.mark.parametrize(
    ("program", "fields"),
    [
        (stalls(until_s=100), {}),
        (exits(3, when=lambda task: not task.restarts), {}),
        (exits(7, TaskState.COMPLETE), {"endpoint": EndpointSpec(), "replicas": 3}),
        (exits(7, TaskState.COMPLETE), {"endpoint": EndpointSpec(), "update": START_FIRST}),
        (stalls(Reason.SMOKE_TEST_FAILED.value, until_s=20), {}),
        (stalls(Reason.AWAITS_EXPOSED_PORT.value, until_s=100), {}),
        (stalls(Reason.LISTENS_ELSEWHERE.value, until_s=70), {"release": RolloutPolicy(deadline_s=120)}),
    ],
    ids=["slow start", "one exit", "busy worker", "start-first worker", "warm-up", "exposed port", "explicit deadline"],
)
async def test_good_versions_are_not_failures(program, fields, is_update):
    async with serving_world(**fields) if is_update else new_world() as world:
        await world.deploy(program, **fields)
        wait = ProgressTracker(world.cluster.service("web"))
        assert (await world.decided(1 + is_update, within_s=120))[0].state is GOOD
        assert world.progress(wait).verified


@pytest.mark.parametrize(
    ("program", "reason", "within_s"),
    [
        (exits(7), Reason.EXITED_EARLY, 16),
        (exits(0, status_reason=Reason.COMMAND_NOT_FOUND.value), Reason.COMMAND_NOT_FOUND, 1),
        (stalls(Reason.LISTENS_ELSEWHERE.value), Reason.LISTENS_ELSEWHERE, 51),
        (stalls(Reason.SMOKE_TEST_FAILED.value), Reason.SMOKE_TEST_FAILED, 31),
    ],
)
@pytest.mark.parametrize("action", [FailureAction.PAUSE, FailureAction.ROLLBACK])
async def test_the_failure_action_follows_the_same_verdict(program, reason, within_s, action):
    policy = {"update": UpdateConfig(failure_action=action), "omitted": OmittedSettings(update_failure_action=False)}
    async with serving_world(**policy) as world:
        await world.deploy(program, **policy)
        verdict, seconds = await world.decided(2)
        assert (verdict.state, verdict.reason, seconds <= within_s) == (BAD, reason, True)
        assert verdict.cause.startswith("task 1: ") and "service logs" not in verdict.cause
        assert ("stop-first" in verdict.message) == (reason is Reason.EXITED_EARLY)
        await world.run(15)
        expected = (
            (UpdateState.PAUSED, BAD) if action is FailureAction.PAUSE else (UpdateState.ROLLBACK_COMPLETED, GOOD)
        )
        assert (world.cluster.service("web").update_status.state, world.verdict().state) == expected
        assert world.verdict(2) == verdict


async def test_an_explicit_monitor_period_allows_no_retry():
    fields = {"update": UpdateConfig(monitor_s=8)}
    async with serving_world(**fields) as world:
        await world.deploy(exits(3, when=lambda task: not task.restarts), **fields)
        assert (await world.decided(2))[0].reason == Reason.EXITED_EARLY


@pytest.mark.parametrize("is_probe", [False, True])
async def test_failures_do_not_count_while_a_dependency_restarts(is_probe):
    async with serving_world() as world:
        await world.deploy(serves, "db")
        await world.run(15)
        await world.deploy(stalls(until_s=45), "db", omitted=None)
        await world.run(2)
        crashes = exits(1, when=lambda task: not world.cluster.running("db"))
        await world.deploy(stalls(Reason.SMOKE_TEST_FAILED.value, until_s=45) if is_probe else crashes)
        assert (await world.decided(2, within_s=120))[0].state is GOOD


def listens_after(delay_s):
    return lambda task, uptime_s: {**serves(task, uptime_s), "has_listened": uptime_s >= delay_s}


async def deploy_behind_proxy(world, backend, *, depends_on=("api",)):
    """Start a stack's first deploy: a backend without a check or a port, and a proxy that fails until it listens."""

    def proxy(task, uptime_s):
        is_up = any(other.has_listened for other in world.cluster.tasks("api"))
        return (serves if is_up else stalls(Reason.SMOKE_TEST_FAILED.value))(task, uptime_s)

    run = DeployRun(phase=DeployPhase.APPLYING)
    await put(world.store, STACK_DEPLOYS, StackDeploy(id="first", stack="shop", run=run))
    desired = DesiredService(service_spec("web"), after=depends_on)
    await put(world.store, STAGED_SERVICES, StagedService("first/web", "first", "shop", "web", desired))
    template = TaskSpec(runtime=Runtime.CONTAINER, container=ContainerSpec(image="app:0"))
    await world.deploy(backend, "api", endpoint=EndpointSpec(), task=template)
    await world.deploy(proxy)


async def test_a_proxy_waits_for_a_dependency_that_has_yet_to_listen_and_says_so():
    async with new_world() as world:
        await world.cluster.add_nodes("b")
        await deploy_behind_proxy(world, listens_after(75))
        await world.run(70)
        assert world.verdict().message == "waiting for api, which it depends on, to listen on a port"
        assert (await world.decided())[0].state is GOOD
        assert len(world.cluster.tasks("web")) == 1, "no node is blamed"


@pytest.mark.parametrize(("depends_on", "earliest_s", "latest_s"), [(("api",), 300, 340), ((), 0, 31)])
async def test_a_service_that_never_listens_excuses_only_its_dependents_and_not_for_ever(
    depends_on, earliest_s, latest_s
):
    async with new_world() as world:
        await deploy_behind_proxy(world, serves, depends_on=depends_on)
        verdict, seconds = await world.decided(within_s=latest_s)
        assert (verdict.state, verdict.reason) == (BAD, Reason.SMOKE_TEST_FAILED) and seconds >= earliest_s


async def test_failures_do_not_count_while_a_start_first_dependency_awaits_a_listener():
    async with serving_world() as world:
        await world.deploy(serves, "api", update=START_FIRST)
        await world.run(15)
        await world.deploy(stalls(Reason.AWAITS_LISTENER.value, until_s=60), "api", update=START_FIRST)
        await world.deploy(stalls(Reason.SMOKE_TEST_FAILED.value, until_s=65))
        assert (await world.decided(2, within_s=120))[0].state is GOOD


async def test_two_failing_services_do_not_excuse_each_other():
    async with new_world() as world:
        await world.deploy(exits(1), "db")
        await world.deploy(exits(1))
        assert (await world.decided())[0].state is BAD


async def test_a_verdict_can_be_derived_for_a_service_that_has_none():
    async with new_world() as world:
        await world.deploy(serves)
        for seconds, state in ((5, PENDING), (10, GOOD)):
            await world.run(seconds)
            service = replace(world.cluster.service("web"), verdict=None)
            derived = unstored_verdict(
                ServiceContext(world.store.view, service, world.clock.now(), Observations.none(service))
            )
            assert derived.state is state


@pytest.mark.parametrize("has_listened", [True, False])
async def test_a_change_of_settings_excuses_only_a_port_that_was_never_served(has_listened):
    def is_deaf(task, uptime_s):
        return {"ready": True, "closed_ports": CLOSED}

    async with new_world() as world:
        await world.deploy(is_deaf, is_safe=False)
        deaf = world.cluster.service("web").spec
        await world.deploy(serves if has_listened else is_deaf, is_safe=False)
        await world.run(20)
        await world.cluster.update_service("web", deaf, rollback=True)
        await world.run(20)
        await world.cluster.update_service("web", replace(deaf, labels={**deaf.labels, "team": "a"}))
        await world.run(20)
        assert world.verdict().state is (PENDING if has_listened else GOOD)


@pytest.mark.parametrize(("is_published", "state"), [(False, GOOD), (True, PENDING)])
async def test_an_update_may_drop_a_port_unless_it_is_published(is_published, state):
    endpoint = EndpointSpec(ports=(*PORT.ports, PortSpec(9100, 9100 * is_published, publish=is_published)))
    async with serving_world(endpoint=endpoint) as world:
        await world.deploy(
            lambda task, uptime_s: {"ready": True, "closed_ports": (TargetPort(9100),)}, endpoint=endpoint
        )
        assert (await world.decided(2, within_s=20))[0].state is state


async def test_a_pending_verdict_has_the_start_of_its_symptom_and_is_written_once():
    async with new_world() as world:
        await world.deploy(stalls(Reason.SMOKE_TEST_FAILED.value, until_s=25), replicas=3)
        await world.run(5)
        service = world.cluster.service("web")
        (symptom,) = service.verdict.symptoms
        assert (symptom.reason, symptom.since - service.created_at <= 1) == (Reason.SMOKE_TEST_FAILED, True)
        await world.run(15)
        assert world.cluster.service("web") == service
        verdict, _ = await world.decided()
        assert (verdict.state, verdict.symptoms) == (GOOD, ())


async def test_a_large_service_is_judged_although_one_task_never_starts():
    async with new_world() as world:
        world.cluster = FakeCluster(
            world.store,
            world.clock,
            lambda task: TaskBehavior.PREPARING if task.slot == 1 else TaskBehavior.NEVER_READY,
        )
        await world.deploy(stalls(Reason.SMOKE_TEST_FAILED.value), replicas=101)
        assert (await world.decided(within_s=33))[0].reason == Reason.SMOKE_TEST_FAILED


async def test_a_starting_service_is_judged_once_a_second_and_when_its_last_task_starts(monkeypatch):
    judged_at, started = [], set()

    def record(context, slots):
        judged_at.append(context.now)
        return judge_slots(context, slots)

    async def start(*slots):
        judged_at.clear()
        for slot in slots:
            started.add(slot)
            await world.cluster.settle()

    monkeypatch.setattr("swarmpy.manager.orchestrator.loop.judge_slots", record)
    async with new_world() as world:
        world.cluster = FakeCluster(
            world.store,
            world.clock,
            lambda task: TaskBehavior.SERVE if task.slot in started else TaskBehavior.PREPARING,
        )
        await world.deploy(serves, replicas=12)
        await start(1)
        await start(*range(2, 12))
        assert not judged_at
        await world.clock.advance(1)
        await settle()
        assert len(judged_at) == 1
        await start(12)
        assert judged_at


async def test_a_first_version_that_was_good_keeps_its_health_policy_when_its_verdict_is_pending_again():
    async with new_world() as world:
        await world.deploy(exits(25))
        assert is_being_judged(world.cluster.service("web"))
        assert (await world.decided())[0].state is GOOD
        await world.run(30, lambda: world.verdict().state is PENDING)
        assert world.verdict().state is PENDING
        assert not is_being_judged(world.cluster.service("web"))

"""Tests of the hook runner, together with the orchestrator and fake workers."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.api.dependents import dependent_services
from swarmpy.manager.api.services import ServicesApi
from swarmpy.manager.hooks.jobs import can_start, job_spec
from swarmpy.manager.hooks.loop import TAKEOVER_GRACE_S, HookRunner
from swarmpy.manager.orchestrator.loop import Orchestrator
from swarmpy.manager.policy.history import earlier_versions
from swarmpy.manager.store.tables import CLUSTERS, SERVICES, TASKS
from swarmpy.manager.volumes.affinity import affinity_of
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.deploys.history import VersionOutcome
from swarmpy.model.spec.rollout import RolloutPolicy, UpdateHook
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    EndpointSpec,
    Mount,
    NetworkAttachment,
    PortSpec,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import MountType, NodeState, Runtime, TaskState
from swarmpy.model.workload.absence import JOB_WAIT_S
from swarmpy.model.workload.hook import HookState
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.service import Service
from tests.support.clock import FakeClock
from tests.support.cluster import FakeCluster, TaskBehavior, random_source, run_control_loops
from tests.support.store import put, running_store

HOOK = UpdateHook(command=("migrate",), timeout_s=60.0)


def spec(tag, **container):
    task = TaskSpec(container=ContainerSpec(image=f"app:{tag}", **container))
    return ServiceSpec(name="web", task=task, release=RolloutPolicy(before_update=HOOK))


class Swarm(FakeCluster):
    """A cluster with the service `web`, whose hooks run until the test ends them."""

    def __init__(self, store):
        super().__init__(store, FakeClock())
        self.random = random_source()
        self.api = ServicesApi(store, self.clock, self.random, dict)

    def leader(self):
        async def read_last_lines(task_id):
            return (f"output of {task_id}",)

        return run_control_loops(
            Orchestrator(self.store, clock=self.clock, random_bytes=self.random),
            HookRunner(self.store, self.clock, self.random, read_last_lines),
        )

    @property
    def web(self):
        return self.api.get("web")

    def hook_tasks(self):
        return self.tasks(self.web.hook_run.job_id)

    def serving(self):
        return [task.spec_version for task in self.running(self.web.id)]

    async def wait(self, seconds=1.0):
        await self.settle()
        await self.clock.advance(seconds)
        await self.settle()

    async def update(self, new):
        await self.api.update(self.web.id, self.web.version, new, "")
        await self.wait()

    async def end_hook(self, state=TaskState.COMPLETE):
        (task,) = self.hook_tasks()
        await self.end_task(task.id, state)
        await self.wait(10.0)


@asynccontextmanager
async def swarm(first=None, *, is_running=True):
    async with running_store() as store:
        s = Swarm(store)
        await put(store, CLUSTERS, Cluster(id="c", feature_level=features.LEVEL))
        await s.add_nodes("n1", "n2", "n3")
        await s.api.create(first or spec(1), "")
        async with s.leader():
            await s.wait()
            assert s.tasks(s.web.id) == []
            if is_running:
                await s.end_hook()
                assert s.serving() == [1]
        yield s


def test_the_job_keeps_the_entrypoint_and_volumes_and_attracts_no_traffic():
    def job_for(task):
        ports = EndpointSpec(ports=(PortSpec(target=80),))
        return job_spec(Service(id="id", spec=ServiceSpec(name="web", task=task, endpoint=ports)), HOOK)

    mounts = (Mount(source="{{.Service.Name}}-{{ .Service.ID }}-{{.Task.Slot}}"),)
    task = spec(1, command=("entry.sh",), args=("serve",), env=("A=1",), mounts=mounts).task
    job = job_for(replace(task, networks=(NetworkAttachment(target="net", aliases=("web",)),)))
    container = job.task.container
    assert (container.command, container.args, container.env) == (("entry.sh",), ("migrate",), ("A=1",))
    assert container.mounts[0].source == "web-id-{{.Task.Slot}}"
    assert (job.endpoint.ports, job.task.networks) == ((), (NetworkAttachment(target="net"),))
    assert job_for(replace(task, runtime=Runtime.PROCESS)).task.container.command == ()


async def test_new_leaders_continue_the_same_run():
    async with swarm() as s:
        async with s.leader():
            await s.update(spec(2))
        (task,) = s.hook_tasks()
        async with s.leader():
            await s.wait()
            assert (s.hook_tasks(), s.serving()) == ([task], [1])
        await s.clock.advance(10 * HOOK.timeout_s)  # there is no leader to learn that the command has ended
        async with s.leader():
            await s.wait(TAKEOVER_GRACE_S / 2)
            await s.end_hook()
            assert (s.web.hook_state, s.web.hook_run.task_id, s.serving()) == (HookState.SUCCEEDED, task.id, [2])
            assert s.web.hook_run.last_lines == (f"output of {task.id}",)


@pytest.mark.parametrize("jump_s", [3600.0, -3600.0])
async def test_a_jump_of_the_wall_clock_does_not_change_the_timeout(jump_s):
    async with swarm() as s, s.leader():
        await s.update(spec(2))
        s.clock.shift_wall_clock(jump_s)
        await s.wait(HOOK.timeout_s - 5)
        assert s.web.hook_state is HookState.RUNNING
        await s.wait(10)
        assert s.web.hook_run.message == "the before-update command did not finish within 1m0s"


async def test_a_failure_touches_no_task_and_is_kept_in_the_history():
    async with swarm() as s, s.leader():
        before = s.tasks(s.web.id)
        await s.update(spec(2))
        await s.end_hook(TaskState.FAILED)
        run = s.web.hook_run
        assert (run.spec_version, run.state, run.last_lines) == (2, HookState.FAILED, (f"output of {run.task_id}",))
        assert (s.tasks(s.web.id), s.web.spec) == (before, spec(1))
        entry = earlier_versions(s.store.view(), s.web.id)[0]
        assert (entry.number, entry.outcome, run.message in entry.message) == (2, VersionOutcome.ROLLED_BACK, True)
        assert (s.web.origin.user, s.web.origin.restored_from) == ("", 1)
        assert dependent_services(s.store.view(), lambda task: task.container.image == "app:2") == []


async def test_a_timeout_stops_the_command():
    async with swarm() as s, s.leader():
        await s.update(spec(2))
        await s.wait(HOOK.timeout_s)
        assert "did not finish within 1m" in s.web.hook_run.message
        assert ([task.state for task in s.hook_tasks()], s.serving()) == ([TaskState.SHUTDOWN], [1])


@pytest.mark.parametrize("behavior", [TaskBehavior.SERVE, TaskBehavior.PREPARING])
async def test_a_lost_node_fails_the_hook_whatever_it_last_reported(behavior):
    async with swarm() as s, s.leader():
        s.workers.script = lambda task: TaskBehavior.SERVE if task.service_id == s.web.id else behavior
        await s.update(replace(spec(2), release=RolloutPolicy(before_update=replace(HOOK, timeout_s=3600.0))))
        (task,) = s.hook_tasks()
        await s.change_node(task.node_id, state=NodeState.DOWN)
        await s.wait(JOB_WAIT_S - 10)
        assert s.web.hook_state is HookState.RUNNING
        await s.wait(20)
        assert "is down; the command may have run" in s.web.hook_run.message
        assert [one.id for one in s.hook_tasks()] == [task.id]


async def test_a_hook_that_succeeds_during_a_short_cut_counts():
    async with swarm() as s, s.leader():
        await s.update(spec(2))
        (task,) = s.hook_tasks()
        await s.change_node(task.node_id, state=NodeState.DOWN)
        await s.wait(30)
        await s.change_node(task.node_id, state=NodeState.READY)
        await s.end_hook()
        assert (s.web.hook_state, len(s.hook_tasks())) == (HookState.SUCCEEDED, 1)


async def test_the_next_hook_waits_for_one_that_timed_out_on_a_silent_node():
    async with swarm() as s, s.leader():
        await s.update(spec(2))
        (task,) = s.hook_tasks()
        await s.change_node(task.node_id, state=NodeState.DOWN)
        await s.wait(HOOK.timeout_s + 10)
        await s.update(spec(3))
        assert s.hook_tasks()[0].id == task.id
        await s.wait(JOB_WAIT_S)
        assert s.hook_tasks()[0].id != task.id


async def test_removing_the_job_fails_the_hook_and_it_cannot_be_rerun():
    async with swarm() as s, s.leader():
        await s.update(spec(2))
        with pytest.raises(SwarmError) as raised:
            await s.api.restart("web.before-update", "")
        assert raised.value.code is Code.FAILED_PRECONDITION
        await s.api.remove("web.before-update", "")
        await s.wait()
        assert ("was cancelled" in s.web.hook_run.message, s.web.spec) == (True, spec(1))


async def test_a_newer_version_waits_for_the_running_hook():
    async with swarm() as s, s.leader():
        await s.update(spec(2))
        await s.update(spec(3))
        assert (s.web.hook_run.spec_version, s.hook_tasks()[0].is_wanted) == (2, True)
        await s.end_hook(TaskState.FAILED)
        await s.wait()
        assert (s.web.hook_run.spec_version, s.web.hook_state, s.serving()) == (3, HookState.RUNNING, [1])
        await s.api.remove("web", "")
        assert not s.store.view().all(SERVICES)


async def test_a_rollback_lets_the_hook_finish_and_runs_no_other():
    async with swarm() as s, s.leader():
        await s.update(spec(2))
        await s.update(None)
        await s.end_hook()
        assert (s.web.hook_run.spec_version, s.web.hook_run.state, s.serving()) == (2, HookState.SUCCEEDED, [1])


async def test_a_new_service_whose_hook_failed_is_retried_by_an_update_but_not_by_scaling():
    async with swarm(is_running=False) as s, s.leader():
        await s.end_hook(TaskState.FAILED)
        scaled = replace(spec(1), mode=replace(spec(1).mode, replicas=2))
        await s.update(scaled)
        assert (s.web.hook_state, s.tasks(s.web.id)) == (HookState.FAILED, [])
        await s.update(scaled)
        assert (s.web.hook_state, s.tasks(s.web.id)) == (HookState.RUNNING, [])
        await s.end_hook()
        assert s.serving() == [2, 2]


async def test_a_hook_and_the_first_slot_share_their_volume():
    mounts = (Mount(type=MountType.VOLUME, source="{{.Service.Name}}-data", target="/data"),)
    async with swarm(spec(1, mounts=mounts)) as s, s.leader():
        (hook,), (task,) = s.hook_tasks(), s.tasks(s.web.id)
        await put(s.store, TASKS, replace(hook, node_id="n3", exit_code=0))
        affinity = affinity_of(s.store.view(), task, as_of=task.created_at)
        assert [(claim.node_id, claim.source) for claim in affinity.claims] == [("n3", "web-data")]
        await s.update(spec(2, mounts=mounts))
        (hook,) = s.hook_tasks()
        assert [claim.node_id for claim in affinity_of(s.store.view(), hook, as_of=hook.created_at).binding] == [
            task.node_id
        ]


async def test_a_hook_finds_the_data_of_a_replica_that_outlived_the_first_slot():
    mounts = (Mount(type=MountType.VOLUME, source="data", target="/data"),)
    async with swarm(spec(1, mounts=mounts)) as s, s.leader():
        (first,) = s.tasks(s.web.id)
        await put(s.store, TASKS, replace(first, id="second", slot=2, node_id="n3", version=0))
        await put(s.store, TASKS, replace(first, desired_state=TaskState.REMOVE))
        await s.update(spec(2, mounts=mounts))
        (hook,) = s.hook_tasks()
        binding = affinity_of(s.store.view(), hook).binding
        assert (first.node_id != "n3", [claim.node_id for claim in binding if claim.slot == 2]) == (True, ["n3"])


async def test_an_update_does_not_skip_its_hook_while_the_hook_loop_is_down():
    async with swarm() as s:
        async with run_control_loops(Orchestrator(s.store, clock=s.clock, random_bytes=s.random)):
            await s.update(spec(2))
            await s.wait(10 * HOOK.timeout_s)
            assert s.serving() == [1]
        async with s.leader():
            await s.wait()
            await s.end_hook()
            assert s.serving() == [2]


@pytest.mark.parametrize("action", [RolloutAction.PAUSE, RolloutAction.ABORT])
async def test_no_hook_starts_once_a_pause_or_an_abort_was_accepted(action):
    async with swarm() as s:
        async with run_control_loops(Orchestrator(s.store, clock=s.clock, random_bytes=s.random)):
            await s.update(spec(2))
        assert can_start(s.store.view(), s.web, s.clock.now())
        await s.api.control_update("web", action, "")
        assert not can_start(s.store.view(), s.web, s.clock.now())


async def test_a_rollback_keeps_the_canary_of_the_failed_update_and_reports_its_lost_hook():
    async with swarm() as s, s.leader():
        policy = RolloutPolicy(canary_tasks=1, before_update=UpdateHook(command=("other",)))
        await s.update(replace(spec(2), release=policy))
        await s.end_hook(TaskState.FAILED)
        assert s.web.spec == replace(spec(1), release=replace(policy, before_update=HOOK))
        assert "before-update command" in s.web.update_status.note


async def test_the_stable_version_keeps_what_it_needs_even_without_tasks():
    def stopped(tag):
        return replace(spec(tag), mode=ServiceMode(replicas=0))

    async with swarm() as s, s.leader():
        await s.update(stopped(1))
        await s.update(stopped(2))
        users = dependent_services(s.store.view(), lambda task: task.container.image == "app:1")
        assert users == ["web (until its update finishes)"]


async def test_history_does_not_blame_an_earlier_hook_for_a_later_rollback():
    async with swarm() as s, s.leader():
        await s.update(spec(2))
        await s.end_hook(TaskState.FAILED)
        await s.update(replace(spec(4), release=RolloutPolicy()))
        await s.api.control_update("web", RolloutAction.ABORT, "")
        await s.wait()
        assert earlier_versions(s.store.view(), s.web.id)[0].message == "update rolled back: aborted by request"

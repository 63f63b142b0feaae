"""Tests of global services and jobs in the API."""

from __future__ import annotations

import msgspec

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.model.cluster.node import Node, NodeDescription, NodeSpec
from swarmpy.model.spec.service_spec import ContainerSpec, Placement, Schedule, ServiceMode, ServiceSpec
from swarmpy.model.states import Availability, ModeKind, NodeState, RunState, TaskState
from swarmpy.model.workload.job import ScheduleStatus
from swarmpy.model.workload.service import UpdateStatus
from swarmpy.model.workload.task import Task
from swarmpy.rpc.convert import fill
from tests.support.api import ControlApiHarness, api, expect_error, web_spec
from tests.support.store import put


def node(name: str, **spec: object) -> Node:
    described = NodeDescription(hostname=name, capabilities=("process",))
    return Node(id=name, spec=msgspec.convert(spec, NodeSpec), description=described, state=NodeState.READY)


def agent(*constraints: str) -> ServiceSpec:
    spec = web_spec("agent")
    task = msgspec.structs.replace(spec.task, placement=Placement(constraints=constraints))
    return msgspec.structs.replace(spec, task=task, mode=ServiceMode(kind=ModeKind.GLOBAL))


async def status(made: ControlApiHarness) -> tuple[int, int]:
    answer = await made.servicer.GetService(pb.GetServiceRequest(ref="agent"), None)
    return answer.status.running, answer.status.desired


async def test_the_mode_cannot_change() -> None:
    async with api() as a:
        service = await a.create(agent())
        error = await expect_error(a.update(service, web_spec("agent")))
        assert error.message == "the mode of service agent cannot be changed: create a new service instead"


async def test_global_service_desires_one_task_per_eligible_node() -> None:
    async with api() as a:
        paused = node("b", availability=int(Availability.PAUSE))
        await put(a.store, NODES, node("a"), paused, node("c", labels={"zone": "x"}))
        service = await a.create(agent())
        assert await status(a) == (0, 2)
        task = Task(id="t1", service_id=service.id, spec_version=1, slot=0, pinned_to="b", state=TaskState.RUNNING)
        await put(a.store, TASKS, task)
        assert await status(a) == (1, 3), "a paused node keeps what it has"
        await a.update(service, agent("node.labels.zone==x"))
        assert await status(a) == (1, 2)


async def test_service_without_an_eligible_node_gets_a_warning() -> None:
    async with api() as a:
        await put(a.store, NODES, node("a"))
        request = pb.CreateServiceRequest(request_id="r")
        fill(request.spec, agent("node.labels.zone==x"))
        answer = await a.servicer.CreateService(request, None)
        assert list(answer.warnings) == [
            "no node is currently eligible for the service: its tasks start as soon as one is"
        ]


async def test_service_watch_includes_nodes_only_on_request() -> None:
    async with api() as a:
        since = a.store.revision
        await put(a.store, NODES, node("a"))
        kinds = [pb.OBJECT_KIND_SERVICE, pb.OBJECT_KIND_NODE]
        answers = aiter(a.servicer.Watch(pb.WatchRequest(since=since, kinds=kinds, service_id="s"), None))
        await anext(answers)
        (told,) = (await anext(answers)).changes
        assert told.node.id == "a"


def job(command: str = "serve", **mode: int) -> ServiceSpec:
    kind = ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=2)
    return msgspec.structs.replace(web_spec("agent", command=command), mode=msgspec.structs.replace(kind, **mode))


async def test_each_job_change_starts_a_new_run() -> None:
    async with api() as a:
        service = await a.create(job())
        assert [(run.iteration, run.spec_version, run.state) for run in service.runs] == [(1, 1, RunState.ACTIVE)]
        same = await a.update(service, job())
        assert same.runs == service.runs, "nothing has changed"
        changed = await a.update(same, job("other"))
        assert [(run.iteration, run.spec_version) for run in changed.runs] == [(1, 1), (2, 2)]
        assert [run.state for run in changed.runs] == [RunState.REPLACED, RunState.ACTIVE]
        more = await a.update(changed, job("other", total_completions=5))
        assert (more.iteration, more.runs[-1].spec_version) == (3, 2)
        back = await a.roll_back(more)
        assert (back.iteration, back.update_status) == (4, UpdateStatus())


async def test_job_status_counts_only_the_latest_run() -> None:
    async with api() as a:
        service = await a.create(job(total_completions=9, max_concurrent=4))
        done = Task(id="t1", service_id=service.id, spec_version=1, slot=1, iteration=1, state=TaskState.COMPLETE)
        runs = msgspec.structs.replace(done, id="t2", slot=2, state=TaskState.RUNNING)
        await put(a.store, TASKS, done, runs)
        answer = await a.servicer.GetService(pb.GetServiceRequest(ref="agent"), None)
        assert (answer.status.running, answer.status.desired, answer.status.completed) == (1, 4, 1)
        await a.update(service, job("other", total_completions=9))
        answer = await a.servicer.GetService(pb.GetServiceRequest(ref="agent"), None)
        assert (answer.status.running, answer.status.desired, answer.status.completed) == (0, 9, 0)


async def test_scheduled_job_waits_for_its_schedule_unless_forced() -> None:
    async with api() as a:
        mode = msgspec.structs.replace(job().mode, schedule=Schedule(cron="0 2 * * *"))
        nightly = msgspec.structs.replace(job(), mode=mode)
        service = await a.create(nightly)
        assert service.runs == ()
        assert service.timetable.next_at > service.updated_at
        task = msgspec.structs.replace(nightly.task, container=ContainerSpec(command=("other",)))
        changed = await a.update(service, msgspec.structs.replace(nightly, task=task))
        assert (changed.runs, changed.timetable) == ((), service.timetable)
        forced = msgspec.structs.replace(changed.spec, task=msgspec.structs.replace(task, force_update=1))
        begun = await a.update(changed, forced)
        assert [(run.iteration, run.spec_version) for run in begun.runs] == [(1, 3)]
        mode = msgspec.structs.replace(forced.mode, schedule=None)
        ended = await a.update(begun, msgspec.structs.replace(forced, mode=mode))
        assert (ended.iteration, ended.timetable) == (1, ScheduleStatus()), "to end the schedule is not to run"


async def test_a_schedule_that_never_fires_is_refused() -> None:
    async with api() as a:
        never = msgspec.structs.replace(job().mode, schedule=Schedule(cron="0 0 30 2 *"))
        error = await expect_error(a.create(msgspec.structs.replace(job(), mode=never)))
        assert "the schedule '0 0 30 2 *' never runs" in error.message


async def test_an_unchanged_update_runs_a_job_again_only_if_it_failed():
    async with api() as a:
        service = await a.create(job())
        for state, iteration in ((RunState.FAILED, 2), (RunState.COMPLETE, 2)):
            runs = (msgspec.structs.replace(service.runs[-1], state=state),)
            await put(a.store, SERVICES, msgspec.structs.replace(service, runs=runs))
            service = await a.update(service, job())
            assert service.iteration == iteration


async def test_new_tasks_get_changed_labels_without_a_new_version():
    async with api() as a:
        service = await a.create(msgspec.structs.replace(web_spec(), labels={"zone": "a"}))
        await a.update(service, msgspec.structs.replace(web_spec(), labels={"zone": "b"}))
        assert [(one.number, one.labels) for one in a.store.view().all(SERVICE_VERSIONS)] == [(1, {"zone": "b"})]

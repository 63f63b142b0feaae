"""Tasks that do not listen on a target port: what is stored, and what workers and data planes are sent."""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from swarmpy.cli.output.summaries import task_status_reason
from swarmpy.client.tracker import ProgressTracker
from swarmpy.manager.dispatcher.assignments import port_history
from swarmpy.manager.dispatcher.endpoints import EndpointSet
from swarmpy.manager.dispatcher.statuses import TaskStatusBatch, TaskStatusReport, TaskStatusWriter
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, TASKS
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.endpoints import HostPort, PortHistory, ServicePort, TargetPort, decoder
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock, settle
from tests.support.dispatcher_harness import run_dispatcher
from tests.support.store import put, running_store

HTTP, HTTPS = TargetPort(80), TargetPort(443)
STARTING = Task(
    id="a",
    service_id="web",
    spec_version=1,
    slot=1,
    node_id="n",
    state=TaskState.RUNNING,
    host_ports=(HostPort(80, 20000), HostPort(443, 20001)),
    closed_ports=(HTTPS,),
)
READY = replace(STARTING, id="b", ready=True, ready_since=5.0, created_at=2.0)


async def test_starting_tasks_are_sent_apart_from_ready_ones():
    async with running_store() as store:
        await put(store, NODES, Node(id="n"))
        await put(store, TASKS, STARTING, READY, replace(STARTING, id="fails-its-check", closed_ports=()))
        (encoded,) = EndpointSet(store.view()).updates_since(0)
    update = decoder().decode(encoded.data)
    assert [(row.task_id, row.closed_ports) for row in update.backends] == [("b", (HTTPS,))]
    assert [(row.task_id, row.starting) for row in update.starting_backends] == [("a", True)]


async def test_closed_ports_are_stored():
    async with running_store() as store, asyncio.TaskGroup() as group:
        await put(store, TASKS, replace(STARTING, state=TaskState.STARTING, closed_ports=()))
        writer = TaskStatusWriter(store, FakeClock())
        await writer.put(TaskStatusBatch("n", (TaskStatusReport("a", STARTING.status),), lambda: None))
        running = group.create_task(writer.run())
        await settle()
        running.cancel()
        task = store.view().get(TASKS, "a")
    assert (task.state, task.closed_ports) == (TaskState.RUNNING, (HTTPS,))


def test_port_history_is_that_of_the_newest_task_that_became_ready():
    older = replace(READY, id="older", created_at=1.0, closed_ports=())
    crashed = replace(STARTING, id="crashed", created_at=3.0, state=TaskState.FAILED)
    assert port_history(STARTING, [STARTING, crashed]) == PortHistory()
    assert port_history(STARTING, [older, READY, crashed, STARTING]) == PortHistory(served=(HTTP,), unused=(HTTPS,))


async def test_port_history_is_resent_when_the_predecessor_starts_listening(tmp_path):
    async with run_dispatcher(tmp_path) as harness:
        version = harness.store.view().get(SERVICE_VERSIONS, "s.1")
        await put(harness.store, SERVICE_VERSIONS, replace(version, ports=(ServicePort(80), ServicePort(443))))
        await put(harness.store, TASKS, replace(READY, service_id="s", slot=harness.task().slot))
        async with harness.worker() as worker:
            (first,) = (await worker.next("assignments")).tasks
            await harness.change_task("b", lambda task: replace(task, closed_ports=()))
            (second,) = (await worker.next("assignments")).tasks
    assert [[row.port for row in task.port_history.served] for task in (first, second)] == [[80], [80, 443]]


def test_a_ready_task_with_a_closed_port_converges_with_a_warning():
    service = Service(id="web", spec=ServiceSpec(name="web"), spec_version=1)
    convergence = ProgressTracker(service)
    convergence.reset(service, [READY])
    progress = convergence.progress()
    assert progress.converged
    assert progress.slots[0].reason == task_status_reason(READY) == "warning: nothing listens on port 443/tcp"

"""The TaskAccess gRPC service on node.sock. Its implementation is imported on first use."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from swarmpy.api.v1 import containers_pb2, task_access_pb2_grpc
from swarmpy.api.v1 import task_access_pb2 as pb
from swarmpy.errors import invalid, precondition
from swarmpy.model.states import Runtime
from swarmpy.model.workload.task import TaskStatus
from swarmpy.reasons import Reason
from swarmpy.util.clock import Clock
from swarmpy.util.ids import short_id
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.directories import TaskDirectories
from swarmpy.worker.executor.process import ProcessExecutor
from swarmpy.worker.task.runner import TaskRunner

if TYPE_CHECKING:
    from swarmpy.worker.standalone.api import ContainerApi

# ruff: noqa: N802  # the methods have the names that the proto gives them


class TaskAccessServicer(task_access_pb2_grpc.TaskAccessServicer):
    """The TaskAccess gRPC service. `containers` is None on a node that cannot run containers."""

    def __init__(
        self,
        runner: TaskRunner,
        processes: ProcessExecutor,
        containers: ContainerApi | None,
        directories: TaskDirectories,
        data_addr: str,
        clock: Clock,
    ) -> None:
        self._runner = runner
        self._processes = processes
        self._containers = containers
        self._directories = directories
        self._data_addr = data_addr
        self._clock = clock

    async def Exec(  # type: ignore[override]  # a coroutine that writes its responses
        self, requests: AsyncIterator[containers_pb2.StreamRequest], context: Any
    ) -> None:
        from swarmpy.worker.access.process_exec import execute_in_process_task
        from swarmpy.worker.standalone.exec_process import execute
        from swarmpy.worker.standalone.streaming import AttachSessionCall, parse_exec_params

        await context.write(containers_pb2.StreamResponse())
        first = await anext(requests, None)
        if first is None or not first.HasField("exec"):
            raise invalid("the first request must be an exec request")
        params = replace(parse_exec_params(first.exec), detach=False, lend_pipes=False, hang_up=True)
        task, status = await self._running_task(params.ref)
        call = AttachSessionCall(requests, context.write)
        if task.version.task.runtime is Runtime.CONTAINER and self._containers is not None:
            await self._containers.manager.ready.wait()
            result = await execute(self._containers, params, call.events(), call.begin, call.send)
        else:
            result = await execute_in_process_task(self._processes, task, status, params, call)
        await call.finish(result, self._clock)

    async def Dial(  # type: ignore[override]  # a coroutine that writes its responses
        self, requests: AsyncIterator[pb.DialMessage], context: Any
    ) -> None:
        from swarmpy.worker.access.dial import serve_connection, task_addresses

        await context.write(pb.DialMessage())
        first = await anext(requests, None)
        if first is None or not first.HasField("target"):
            raise invalid("the first request must specify a task and a port")
        task, status = await self._running_task(first.target.task_id)
        attachment = ContainerFiles(self._directories.task_dir(task.id)).attachment()
        addresses = task_addresses(first.target.port, attachment, status.host_ports, self._data_addr)
        name = f"{task.version.name}.{task.task_slot}"
        await serve_connection(name, first.target.port, addresses, requests, context.write)

    async def _running_task(self, task_id: str) -> tuple[Assignment, TaskStatus]:
        await self._runner.recovered.wait()
        task, status = self._runner.assignments.get(task_id), self._runner.status(task_id)
        if task is None or status is None or not status.pid or status.state.is_stopped:
            raise precondition(f"task {short_id(task_id)} is no longer running on its node", Reason.NO_RUNNING_TASK)
        return task, status

"""Client calls for tasks."""

from __future__ import annotations

import builtins
from typing import TYPE_CHECKING, Final

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import types_pb2
from swarmpy.client.call import PAGE_SIZE, Caller
from swarmpy.client.selection import TaskFilter
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.model.workload.task import Task
from swarmpy.rpc.convert import from_proto, unpack

if TYPE_CHECKING:
    from swarmpy.api.v1.control_pb2_grpc import ControlAsyncStub  # exists only in the type stubs

EVERY_TASK: Final = TaskFilter()


class Tasks:
    """Task operations, available as `client.tasks`."""

    def __init__(self, stub: ControlAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def get(self, ref: str, *, timeout_s: float | None = None) -> tuple[Task, ServiceVersion]:
        """Return a task and the service version that it runs; `ref` is an id or a unique prefix of one."""
        response = await self._call(self._stub.GetTask, pb.GetTaskRequest(ref=ref), timeout_s)
        return from_proto(response.task, Task), from_proto(response.service_version, ServiceVersion)

    async def ask_name_server(self, ref: str, query: bytes, *, timeout_s: float | None = None) -> tuple[bytes, str]:
        """Send a DNS query to the resolver that a task uses, on its node. Return the response and the server.

        Args:
            query: in DNS wire format, like the response.

        Raises:
            SwarmError: FAILED_PRECONDITION if the task is not running; UNAVAILABLE if the resolver does not respond.
        """
        request = pb.AskNameServerRequest(task_id=ref, query=query)
        response = await self._call(self._stub.AskNameServer, request, timeout_s)
        return response.answer, response.server

    async def list(self, selection: TaskFilter = EVERY_TASK, *, timeout_s: float | None = None) -> list[Task]:
        """Return the selected tasks in order of id."""
        tasks, _ = await self.snapshot(selection, timeout_s=timeout_s)
        return tasks

    async def snapshot(
        self, selection: TaskFilter = EVERY_TASK, *, timeout_s: float | None = None
    ) -> tuple[builtins.list[Task], int]:
        """Return the selected tasks, and a store revision from which a watch continues without a gap.

        It is the first page's revision, so changes made during pagination are seen twice rather than missed.
        """
        request = pb.ListTasksRequest(
            filter=pb.TaskFilter(
                ids=selection.ids,
                service_ids=selection.service_ids,
                node_ids=selection.node_ids,
                desired_states=[types_pb2.TaskState.ValueType(state) for state in selection.desired_states],
                slots=selection.slots,
            ),
            page=pb.Page(limit=PAGE_SIZE, packed=True),
        )
        tasks: builtins.list[Task] = []
        revision = 0
        async for response in self._call.pages(self._stub.ListTasks, request, timeout_s):
            revision = revision or response.revision
            tasks.extend(unpack(row.object, Task) for row in response.rows)
            tasks.extend(from_proto(task, Task) for task in response.tasks)  # a remote user gets no `rows`
        return tasks, revision

"""The client's part of `service run`: creates the job, connects to its command or follows its log, and removes it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager
from typing import TYPE_CHECKING, Final

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.client.log_duplicates import skip_duplicates
from swarmpy.client.log_lines import LogBatch
from swarmpy.client.running_tasks import RunningTask, is_running
from swarmpy.client.selection import TaskFilter
from swarmpy.client.tasks import Tasks
from swarmpy.errors import Code, precondition
from swarmpy.model.logs.position import LogCursor
from swarmpy.model.states import Runtime, TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason
from swarmpy.rpc.convert import from_proto
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.suppress import suppress_code

if TYPE_CHECKING:
    from swarmpy.api.v1.control_pb2_grpc import ControlAsyncStub  # exists only in the type stubs
    from swarmpy.client.node_client import NodeClient
    from swarmpy.client.task_access import TaskSession

POLL_INTERVAL_S: Final = 0.3
_SIGNAL_BASE: Final = 128


class CommandRuns:
    """Implements `Services.run`, `Services.run_attached` and `Services.run_detached`."""

    def __init__(
        self,
        stub: ControlAsyncStub,
        call: Caller,
        on_node: Callable[[str], NodeClient],
        search_logs: Callable[..., AsyncGenerator[LogBatch]],
    ) -> None:
        self._stub, self._call, self._on_node, self._search_logs = stub, call, on_node, search_logs

    async def run(
        self,
        ref: str,
        command: Sequence[str],
        slot: int,
        on_output: Callable[[LogBatch], None],
        env: Sequence[str] = (),
    ) -> int:
        """Run a command in a one-off job, pass its log to `on_output`, and return its exit code.

        The log is polled, because a streamed log does not show when it is complete.
        """
        cursors: defaultdict[str, LogCursor] = defaultdict(LogCursor)
        async with (
            self._job(pb.RunCommandRequest(ref=ref, command=command, slot=slot, env=env)) as job_id,
            aclosing(self._poll(job_id, lambda reason: on_output(LogBatch(warnings=(reason,))))) as states,
        ):
            while True:
                job, task = await anext(states)
                if task is not None and task.state >= TaskState.STARTING:
                    cursors[task.id].prepare_replay()
                    async with aclosing(self._search_logs(task.id, since=cursors[task.id].since)) as batches:
                        async for batch in batches:
                            if (lines := tuple(skip_duplicates(batch.lines, cursors))) or batch.warnings:
                                on_output(LogBatch(lines, batch.warnings))
                if not job.runs[-1].is_active:
                    if task is None or task.exit_code is None:
                        raise precondition(f"the command did not run to its end: {_cause(job, task)}")
                    return task.exit_code if task.exit_code >= 0 else _SIGNAL_BASE - task.exit_code

    @asynccontextmanager
    async def run_attached(
        self,
        ref: str,
        command: Sequence[str],
        slot: int,
        *,
        tty: bool,
        size: tuple[int, int] | None,
        on_wait: Callable[[str], None],
        env: Sequence[str] = (),
    ) -> AsyncIterator[TaskSession]:
        template = (await self._get(ref)).spec.task
        request = pb.RunCommandRequest(ref=ref, command=command, slot=slot, env=env, waits_for_exec=True)
        async with self._job(request) as job_id:
            target = await self._wait_until_running(job_id, on_wait)
            node = self._on_node(target.task.node_id)
            if template.runtime is Runtime.CONTAINER:
                entrypoint = template.container.command
                if not entrypoint:
                    entrypoint = (await node.containers.get(f"{target.name}.{target.task.id}")).inherited.entrypoint
                command = command if entrypoint == ("",) else (*entrypoint, *command)
            async with await node.task_access.exec(target, command, tty=tty, stdin=True, size=size) as session:
                yield session

    async def _wait_until_running(self, job_id: str, on_wait: Callable[[str], None]) -> RunningTask:
        async with aclosing(self._poll(job_id, on_wait)) as states:
            while True:
                job, task = await anext(states)
                if task is not None and is_running(task):
                    return RunningTask(task=task, name=f"{job.name}.{task.slot_id}")
                if job.runs[-1].is_active:
                    continue
                if task is not None and (task.status_reason == Reason.COMMAND_NOT_FOUND or task.exit_code == 127):
                    raise precondition(
                        "the image lacks `sh` or `sleep`, which an attached command needs: use --no-attach"
                    )
                raise precondition(f"the command did not start: {_cause(job, task)}")

    async def create_job(self, request: pb.RunCommandRequest) -> Service:
        request.request_id = self._call.request_id()
        return from_proto((await self._call(self._stub.RunCommand, request)).service, Service)

    @asynccontextmanager
    async def _job(self, request: pb.RunCommandRequest) -> AsyncIterator[str]:
        """Create a job and yield its id. The job is removed when the block ends."""
        job_id = (await self.create_job(request)).id
        try:
            yield job_id
        finally:
            removal = pb.RemoveServiceRequest(request_id=self._call.request_id(), ref=job_id)
            with suppress_code(Code.NOT_FOUND):  # `stack rm` may have removed the job already
                await run_to_completion(self._call(self._stub.RemoveService, removal))

    async def _poll(self, job_id: str, on_wait: Callable[[str], None]) -> AsyncGenerator[tuple[Service, Task | None]]:
        """Poll a job and yield it with its newest task. Call `on_wait` with each new reason why the task is pending."""
        shown_reason = ""
        while True:
            job = await self._get(job_id)
            tasks = await Tasks(self._stub, self._call).list(TaskFilter(service_ids=(job_id,)))
            task = max(tasks, key=lambda task: task.created_at, default=None)
            if task is not None and task.pending_reason not in ("", shown_reason):
                shown_reason = task.pending_reason
                on_wait(f"the command has not started: {shown_reason}")
            yield job, task
            await self._call.clock.sleep(POLL_INTERVAL_S)

    async def _get(self, ref: str) -> Service:
        return from_proto((await self._call(self._stub.GetService, pb.GetServiceRequest(ref=ref))).service, Service)


def _cause(job: Service, task: Task | None) -> str:
    return (task and (task.error or task.desired_reason)) or job.runs[-1].message

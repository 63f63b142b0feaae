"""The client's part of `service run`: follows the job's output until it has ended."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from contextlib import aclosing
from typing import TYPE_CHECKING, Final

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.client import streams
from swarmpy.client.call import Caller
from swarmpy.client.log_lines import LogBatch
from swarmpy.client.selection import TaskFilter
from swarmpy.client.tasks import Tasks
from swarmpy.errors import precondition
from swarmpy.model.logs.position import LogCursor
from swarmpy.model.service import Service
from swarmpy.model.states import TaskState
from swarmpy.rpc.convert import from_proto

if TYPE_CHECKING:
    from swarmpy.api.v1.control_pb2_grpc import ControlAsyncStub  # exists only in the type stubs

POLL_INTERVAL_S: Final = 0.3
_SIGNAL_BASE: Final = 128


async def follow_job(stub: ControlAsyncStub, call: Caller, job_id: str, on_output: Callable[[LogBatch], None]) -> int:
    """Pass on the output of a job with one task until that has ended, and return its exit code.

    The output is polled, because a followed log does not show when it is complete.

    Raises:
        SwarmError: FAILED_PRECONDITION if the command did not start, or its outcome is unknown.
    """
    cursors: defaultdict[str, LogCursor] = defaultdict(LogCursor)
    shown_reason = ""
    while True:
        job = from_proto((await call(stub.GetService, pb.GetServiceRequest(ref=job_id))).service, Service)
        tasks = await Tasks(stub, call).list(TaskFilter(service_ids=(job_id,)))
        task = max(tasks, key=lambda task: task.created_at, default=None)
        if task is not None and task.pending_reason not in ("", shown_reason):
            shown_reason = task.pending_reason
            on_output(LogBatch(warnings=(f"the command has not started: {shown_reason}",)))
        if task is not None and task.state >= TaskState.STARTING:
            cursors[task.id].prepare_replay()
            since = cursors[task.id].since
            logs = streams.logs(stub, call, task.id, follow=False, tail=None, since=since, until=0.0)
            async with aclosing(logs) as batches:
                async for batch in batches:
                    on_output(LogBatch(tuple(streams.skip_duplicates(batch.lines, cursors)), batch.warnings))
        if not job.runs[-1].is_active:
            if task is None or task.exit_code is None:
                cause = (task and (task.error or task.desired_reason)) or job.runs[-1].message
                raise precondition(f"the command did not run to its end: {cause}")
            return task.exit_code if task.exit_code >= 0 else _SIGNAL_BASE - task.exit_code
        await call.clock.sleep(POLL_INTERVAL_S)

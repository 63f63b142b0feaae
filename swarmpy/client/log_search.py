"""Client calls for the logs that nodes keep."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from typing import TYPE_CHECKING, Final

import msgspec

from swarmpy.api.v1 import logs_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.client.log_duplicates import skip_duplicates
from swarmpy.client.log_lines import LogBatch, LogLine, MissingNode, PurgedLogs
from swarmpy.errors import SwarmError
from swarmpy.model.logs.position import LogCursor
from swarmpy.model.logs.search import LogPage

if TYPE_CHECKING:
    from swarmpy.api.v1.logs_pb2_grpc import LogsAsyncStub  # exists only in the type stubs

PURGE_TIMEOUT_S: Final = 90.0
_PAGE_DECODER: Final = msgspec.msgpack.Decoder(LogPage)


async def search_logs(stub: LogsAsyncStub, call: Caller, request: pb.SearchLogsRequest) -> AsyncGenerator[LogBatch]:
    """Yield the result of a search. If the stream breaks, as in a leader election, resume after the last line."""
    cursors: defaultdict[str, LogCursor] = defaultdict(LogCursor)
    since, caught_up = request.since, False
    has_context = bool(request.before or request.after)
    while True:
        progressed = False
        try:
            async with aclosing(call.read(lambda: stub.SearchLogs(request), lambda response: response)) as responses:
                async for response in responses:
                    progressed = True
                    lines = tuple(skip_duplicates(_to_lines(response.page), cursors))
                    missing = _to_missing(response.missing)
                    warnings = (*map(str, missing), *response.warnings)
                    catches_up = bool(response.caught_up_at) and not caught_up
                    if catches_up:
                        since, caught_up = max(request.since, response.caught_up_at), True
                    elif lines and not caught_up:
                        since = lines[-1].at  # stored lines come in time order
                    if lines or warnings or catches_up:
                        yield LogBatch(lines=lines, warnings=warnings, missing=missing, caught_up=catches_up)
            return
        except SwarmError as error:
            if not (error.retryable and progressed):
                raise
        request.since = since
        if caught_up:
            if request.HasField("tail") and not request.tail:
                request.context_since = since
            request.ClearField("tail")
            request.ClearField("last")
        for task_id, cursor in cursors.items():
            cursor.prepare_replay()
            # Context lines from before `since` may not have been sent yet, so resume each task at its own last line.
            if cursor.since > since or has_context:
                request.task_since[task_id] = cursor.since


async def purge_logs(stub: LogsAsyncStub, call: Caller, ref: str) -> PurgedLogs:
    response = await call(stub.PurgeLogs, pb.PurgeLogsRequest(ref=ref), PURGE_TIMEOUT_S)
    return PurgedLogs(tasks=response.tasks, size_bytes=response.size_bytes, missing=_to_missing(response.missing))


def _to_lines(data: bytes) -> Iterable[LogLine]:
    page = _PAGE_DECODER.decode(data) if data else LogPage()
    for line in page.lines:
        task, text = page.tasks[line.task_id], line.data.removesuffix(b"\n")
        yield LogLine(
            task_id=task.id,
            node_id=task.node_id,
            at=line.at,
            data=text,
            stderr=line.stderr,
            partial=len(text) == len(line.data),
            service=task.service,
            slot=task.slot,
            node_name=page.node_names.get(task.node_id, ""),
            starts_group=line.starts_group,
        )


def _to_missing(nodes: Iterable[pb.MissingNode]) -> tuple[MissingNode, ...]:
    return tuple(MissingNode(node.node_id, node.name, node.reason, node.has_tasks) for node in nodes)

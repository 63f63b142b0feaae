"""The Logs API: resolves a reference to tasks and streams their output from the workers."""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, aclosing, suppress
from typing import Final, Protocol

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import dispatcher_pb2
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.api.log_subject import LogSubject, TaskTracker
from swarmpy.manager.api.resolve import find_service, find_task, full_name_hint
from swarmpy.manager.policy.log_excerpt import SEARCHED_LINES, excerpt
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.logs.search import LoggedTask, LogQuery
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task, sanitize_text
from swarmpy.util.suppress import suppress_code

LAST_LINE_BYTES: Final = 300
LAST_LINES_TIMEOUT_S: Final = 3.0


class LogReader(Protocol):
    """An open subscription."""

    def add(self, tasks_by_node: Mapping[str, Collection[str]], *, whole: bool = False) -> list[str]:
        """Request task logs from nodes, from the beginning if `whole`; return a message for each unreachable node."""

    def resume_reconnected(self) -> None:
        """Resume the logs of nodes that have reconnected."""

    def stop_following(self) -> None:
        """Read each log to its present end, after which `next` returns None."""

    async def next(self) -> tuple[str, dispatcher_pb2.LogChunk] | None:
        """Return a node's id and its next chunk, or None once every node is done."""


class LogSubscriptionBroker(Protocol):
    """The dispatcher's interface for log subscriptions."""

    def subscribe(
        self, request: pb.LogsRequest, query: LogQuery | None = None
    ) -> AbstractAsyncContextManager[LogReader]: ...


async def read_logs(
    store: ApiStore, broker: LogSubscriptionBroker, request: pb.LogsRequest
) -> AsyncGenerator[pb.LogsResponse, None]:
    """Yield the log lines of a service or task. With `follow`, include new tasks, until the service is removed."""
    with TaskTracker(store, resolve_current(store.view(), request.ref), follow=request.follow) as tracker:
        async with (
            broker.subscribe(request) as reader,
            aclosing(read_chunks(reader, tracker, tracker.take_new(), follow=request.follow)) as chunks,
        ):
            async for node_id, chunk in chunks:
                if chunk.lines or chunk.problem:
                    yield _build_response(store, node_id, chunk)


async def read_chunks(
    reader: LogReader,
    tracker: TaskTracker,
    tasks: Iterable[LoggedTask],
    *,
    follow: bool,
    is_wanted: Callable[[LoggedTask], bool] = lambda task: True,
) -> AsyncGenerator[tuple[str, dispatcher_pb2.LogChunk], None]:
    """Yield the log chunks of `tasks`, and of the tasks that the tracker finds later, each with its node's id.

    While following, yield an empty chunk periodically. Once the followed services and tasks are gone, read the
    remaining lines and stop.
    """
    for problem in reader.add(_group_by_node(filter(is_wanted, tasks))):
        yield "", dispatcher_pb2.LogChunk(problem=problem)
    is_quiet = False
    while follow:
        reader.add(_group_by_node(filter(is_wanted, tracker.take_new())), whole=True)
        reader.resume_reconnected()
        if is_quiet and tracker.has_ended():
            reader.stop_following()
            break
        found = await _poll(reader)
        is_quiet = found is None
        yield found or ("", dispatcher_pb2.LogChunk())
    while (found := await reader.next()) is not None:
        yield found


async def read_last_lines(store: ApiStore, broker: LogSubscriptionBroker, task_id: str) -> tuple[str, ...]:
    """Return a printable excerpt of a task's output, taken from the lines that its node sends before the timeout."""
    request, lines = pb.LogsRequest(ref=task_id, tail=SEARCHED_LINES), deque[str](maxlen=SEARCHED_LINES)
    if _has_log(store, task_id):
        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_LINES_TIMEOUT_S), aclosing(read_logs(store, broker, request)) as responses:
                async for response in responses:
                    texts = (line.data[:LAST_LINE_BYTES].decode(errors="replace") for line in response.lines)
                    lines.extend(sanitize_text(text.removesuffix("\r")) for text in texts)  # a TTY adds the \r
    return excerpt(list(lines))


async def _poll(reader: LogReader) -> tuple[str, dispatcher_pb2.LogChunk] | None:
    """Return the next chunk, or None after a short time without one."""
    try:
        async with asyncio.timeout(0.5):
            found = await reader.next()
    except TimeoutError:
        return None
    if found is None:
        await asyncio.sleep(0.2)
    return found


def find_service_or_task(view: StoreView, ref: str) -> Service | Task | None:
    """Return the service or else the task that `ref` names.

    Raises SwarmError if `ref` is ambiguous or access is denied.
    """
    for find in (find_service, find_task):
        with suppress_code(Code.NOT_FOUND):
            return find(view, ref)
    return None


def resolve_current(view: StoreView, ref: str) -> LogSubject:
    match find_service_or_task(view, ref):
        case Service() as service:
            return LogSubject(ref, service_id=service.id)
        case Task() as task:
            return LogSubject(ref, task_id=task.id)
    raise SwarmError(Code.NOT_FOUND, f"no such service or task: {ref}{full_name_hint(view, ref)}")


def _has_log(store: ApiStore, task_id: str) -> bool:
    task = store.view().get(TASKS, task_id)
    return task is not None and task.state is not TaskState.REJECTED


def _group_by_node(tasks: Iterable[LoggedTask]) -> dict[str, list[str]]:
    nodes: dict[str, list[str]] = defaultdict(list)
    for task in tasks:
        nodes[task.node_id].append(task.id)
    return nodes


def _build_response(store: ApiStore, node_id: str, chunk: dispatcher_pb2.LogChunk) -> pb.LogsResponse:
    response = pb.LogsResponse()
    if chunk.problem:
        response.warnings.append(with_node_names(store.view(), chunk.problem))
    for line in chunk.lines:
        stream = pb.LOG_STREAM_STDERR if line.stream == 2 else pb.LOG_STREAM_STDOUT
        data = line.data.removesuffix(b"\n")
        partial = len(data) == len(line.data)
        response.lines.add(task_id=line.task_id, node_id=node_id, at=line.at, stream=stream, data=data, partial=partial)
    return response


def with_node_names(view: StoreView, message: str) -> str:
    """Replace the node ids in a message with node names."""
    names = {node.id: node.name for node in view.all(NODES)}
    return " ".join(names.get(word, word) for word in message.split(" "))

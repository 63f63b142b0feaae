"""The Logs API: resolves a reference to tasks and streams their output from the workers."""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, ExitStack, aclosing, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol, Self

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import dispatcher_pb2
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.api.resolve import find_service, find_task
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import CompactedError, Watch
from swarmpy.model.service import Service
from swarmpy.model.states import TaskState
from swarmpy.model.task import Task, sanitize_text

LAST_LINES: Final = 20
LAST_LINE_BYTES: Final = 300
LAST_LINES_TIMEOUT_S: Final = 3.0


class LogReader(Protocol):
    """An open subscription."""

    def add(self, tasks_by_node: Mapping[str, Collection[str]], *, whole: bool = False) -> list[str]:
        """Request task logs from nodes, from the beginning if `whole`; return a message for each unreachable node."""

    def resume_reconnected(self, has_log: Callable[[str], bool]) -> None:
        """Resume the logs of nodes that have reconnected, for the task ids that `has_log` accepts."""

    async def next(self) -> tuple[str, dispatcher_pb2.LogChunk] | None:
        """Return a node's id and its next chunk, or None once every node is done."""


class LogSubscriptionBroker(Protocol):
    """The dispatcher's interface for log subscriptions."""

    def subscribe(self, request: pb.LogsRequest, grep: str = "") -> AbstractAsyncContextManager[LogReader]: ...


@dataclass(frozen=True, slots=True)
class TaskSelection:
    """The tasks of a subscription: `current` lists them, and `includes` returns whether a new one belongs to them."""

    current: Callable[[StoreView], Iterable[Task]]
    includes: Callable[[StoreView, Task], bool]


def read_logs(
    store: ApiStore, broker: LogSubscriptionBroker, request: pb.LogsRequest
) -> AsyncGenerator[pb.LogsResponse, None]:
    """Yield the log lines of a service or task. With `follow`, include the service's new tasks."""
    return subscribe_to_tasks(store, broker, request, _resolve_tasks(store, request.ref))


async def subscribe_to_tasks(
    store: ApiStore, broker: LogSubscriptionBroker, request: pb.LogsRequest, selection: TaskSelection, grep: str = ""
) -> AsyncGenerator[pb.LogsResponse, None]:
    """Yield the log lines of the selected tasks. With `follow`, include new ones."""
    # Read the tasks with no await after starting the watch, so that none is missed.
    with _NewTaskWatcher(store, selection, follow=request.follow) as watcher:
        tasks = watcher.filter_new(selection.current(store.view()))
        async with broker.subscribe(request, grep) as reader:
            warnings = reader.add(_group_by_node(tasks))
            if warnings:
                yield pb.LogsResponse(warnings=_replace_node_ids(store, warnings))
            while True:
                reader.add(_group_by_node(watcher.newly_assigned()), whole=True)
                reader.resume_reconnected(partial(_has_log, store))
                response = await _next_response(store, reader, follow=request.follow)
                if response is None:
                    return
                if response.lines or response.warnings:
                    yield response


async def read_last_lines(store: ApiStore, broker: LogSubscriptionBroker, task_id: str) -> tuple[str, ...]:
    """Return the end of a task's output as printable text, or as much of it as its node sends in time."""
    request, lines = pb.LogsRequest(ref=task_id, tail=LAST_LINES), deque[str](maxlen=LAST_LINES)
    if _has_log(store, task_id):
        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_LINES_TIMEOUT_S), aclosing(read_logs(store, broker, request)) as responses:
                async for response in responses:
                    texts = (line.data[:LAST_LINE_BYTES].decode(errors="replace") for line in response.lines)
                    lines.extend(sanitize_text(text.removesuffix("\r")) for text in texts)  # a terminal adds it
    return tuple(lines)


class _NewTaskWatcher:
    """Finds a selection's newly assigned tasks, whose logs have not been requested yet."""

    def __init__(self, store: ApiStore, selection: TaskSelection, *, follow: bool) -> None:
        self._store = store
        self._selection = selection
        self._follow = follow
        self._seen: set[str] = set()
        self._stack = ExitStack()
        self._watch: Watch | None = None

    def __enter__(self) -> Self:
        if self._follow:
            self._watch = self._stack.enter_context(self._store.watch(TASKS))
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def filter_new(self, tasks: Iterable[Task]) -> list[Task]:
        """Return the tasks that are on a node and were not returned before."""
        new = [t for t in tasks if t.node_id and t.id not in self._seen]
        self._seen.update(t.id for t in new)
        return new

    def newly_assigned(self) -> list[Task]:
        """Return the selected tasks that have come to a node since the last call."""
        if self._watch is None:
            return []
        try:
            changes = [change for commit in self._watch.drain() for change in commit.changes_to(TASKS)]
        except CompactedError:
            # A reader that pauses for long falls behind the watch; reread the tasks from the store.
            self._stack.close()
            self._watch = self._stack.enter_context(self._store.watch(TASKS))
            return self.filter_new(self._selection.current(self._store.view()))
        view, changed = self._store.view(), (change.after for change in changes if change.after is not None)
        return self.filter_new(task for task in changed if self._selection.includes(view, task))


async def _next_response(store: ApiStore, reader: LogReader, *, follow: bool) -> pb.LogsResponse | None:
    """Return the next lines; None at the end; an empty response now and then while following."""
    if not follow:
        found = await reader.next()
        return None if found is None else _build_response(store, *found)
    try:
        async with asyncio.timeout(0.5):
            found = await reader.next()
    except TimeoutError:
        return pb.LogsResponse()
    if found is None:
        await asyncio.sleep(0.2)
        return pb.LogsResponse()
    return _build_response(store, *found)


def find_service_or_task(view: StoreView, ref: str) -> Service | Task | None:
    """Return the service or else the task that `ref` names. Raises SwarmError if it is ambiguous or refused."""
    for find in (find_service, find_task):
        try:
            return find(view, ref)
        except SwarmError as error:
            if error.code is not Code.NOT_FOUND:
                raise
    return None


def _resolve_tasks(store: ApiStore, ref: str) -> TaskSelection:
    found = find_service_or_task(store.view(), ref)
    if found is None:
        raise SwarmError(Code.NOT_FOUND, f"no such service or task: {ref}")
    if isinstance(found, Task):
        return TaskSelection(lambda _: [found], lambda _, new: new.id == found.id)
    return TaskSelection(partial(_service_tasks, service_id=found.id), lambda _, new: new.service_id == found.id)


def _has_log(store: ApiStore, task_id: str) -> bool:
    task = store.view().get(TASKS, task_id)
    return task is not None and task.state is not TaskState.REJECTED


def _service_tasks(view: StoreView, service_id: str) -> list[Task]:
    """Return a service's tasks, except rejected ones, which never ran and have no logs."""
    return [task for task in view.find(TASKS, "service_id", service_id) if task.state is not TaskState.REJECTED]


def _group_by_node(tasks: Iterable[Task]) -> dict[str, list[str]]:
    nodes: dict[str, list[str]] = defaultdict(list)
    for task in tasks:
        if task.node_id:
            nodes[task.node_id].append(task.id)
    return nodes


def _build_response(store: ApiStore, node_id: str, chunk: dispatcher_pb2.LogChunk) -> pb.LogsResponse:
    response = pb.LogsResponse()
    if chunk.problem:
        response.warnings.extend(_replace_node_ids(store, [chunk.problem]))
    for line in chunk.lines:
        stream = pb.LOG_STREAM_STDERR if line.stream == 2 else pb.LOG_STREAM_STDOUT
        data = line.data.removesuffix(b"\n")
        partial = len(data) == len(line.data)
        response.lines.add(task_id=line.task_id, node_id=node_id, at=line.at, stream=stream, data=data, partial=partial)
    return response


def _replace_node_ids(store: ApiStore, messages: Iterable[str]) -> list[str]:
    """Replace node ids in messages with node names."""
    names = {node.id: node.name for node in store.view().all(NODES)}
    return [" ".join(names.get(word, word) for word in message.split(" ")) for message in messages]

"""The API for kept logs: searches and purges on all nodes.

A search first merges the nodes' stored lines. With `follow`, it then subscribes to new lines (`logs.py`).
"""

from __future__ import annotations

import asyncio
import math
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, aclosing
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2, dispatcher_pb2, logs_pb2_grpc
from swarmpy.api.v1 import logs_pb2 as pb
from swarmpy.errors import Code, SwarmError, invalid, not_found
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.api.log_results import MAX_LAST_BYTES, Entry, NodeLogRequests, NodeResult, last_entries, merge
from swarmpy.manager.api.log_subject import LogSubject, TaskTracker
from swarmpy.manager.api.logs import (
    LogSubscriptionBroker,
    find_service_or_task,
    read_chunks,
    read_last_lines,
    resolve_current,
    with_node_names,
)
from swarmpy.manager.api.request_search import no_such_route, request_log_warnings, resolve_requests
from swarmpy.manager.api.resolve import find_task, full_name_hint
from swarmpy.manager.policy.quotes import masked_lines
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.logs.log_options import has_local_copy
from swarmpy.model.logs.search import (
    MIN_ID_PREFIX,
    FoundLine,
    LogContext,
    LoggedTask,
    LogQuery,
    LogSelector,
    check_search,
    paginate,
)
from swarmpy.model.workload.hook import hook_job_name
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id

MAX_REF_CHARACTERS: Final = 256
_STDERR: Final = 2


class LogsServicer(logs_pb2_grpc.LogsServicer):
    """Serves log searches and purges on the leader. `get_requests` returns a connected node's `NodeLogRequests`."""

    def __init__(
        self,
        store: ApiStore,
        broker: LogSubscriptionBroker,
        get_requests: Callable[[str], NodeLogRequests | None],
        clock: Clock,
        random_bytes: RandomBytes,
    ) -> None:
        self._store = store
        self._broker = broker
        self._get_requests = get_requests
        self._clock = clock
        self._random_bytes = random_bytes

    async def SearchLogs(self, request: pb.SearchLogsRequest, context: Any) -> AsyncIterator[pb.SearchLogsResponse]:  # noqa: N802  # gRPC's name
        is_for_routes = request.HasField("requests")
        async with aclosing(self._search_requests(request) if is_for_routes else self._search_tasks(request)) as found:
            async for response in found:
                yield response

    async def _search_requests(self, request: pb.SearchLogsRequest) -> AsyncGenerator[pb.SearchLogsResponse]:
        view, query, started_at = self._store.view(), _to_query(request), self._clock.now()
        wanted, exists = resolve_requests(view, request)
        message = _to_node_request(new_id(self._random_bytes), LogSelector(grants=_grants(), requests=wanted), query)
        results = [NodeResult(node, self._clock) for node in sorted(view.all(NODES), key=lambda node: node.name)]
        yield pb.SearchLogsResponse(warnings=request_log_warnings(view))
        with ExitStack() as open_requests:
            async with asyncio.TaskGroup() as group:
                for result in results:
                    group.create_task(result.start(message, self._get_requests, open_requests))
            if not (exists or any(result.task_count or result.problem for result in results)):
                raise no_such_route(wanted)
            async with aclosing(self._stored_lines(results, query.last)) as responses:
                async for response in responses:
                    yield response
        yield pb.SearchLogsResponse(missing=_missing(results), caught_up_at=started_at)

    async def _search_tasks(self, request: pb.SearchLogsRequest) -> AsyncGenerator[pb.SearchLogsResponse]:
        view, current_only = self._store.view(), request.current_only
        subject = resolve_current(view, request.ref) if current_only else _resolve(view, request.ref, request.stack)
        query, started_at = _to_query(request), self._clock.now()
        follow = request.follow and not 0 < request.until < started_at
        yield pb.SearchLogsResponse()  # tells the client that it has reached the leader
        with ExitStack() as trackers:
            with ExitStack() as open_requests:
                tracker = trackers.enter_context(TaskTracker(self._store, subject, follow=follow))
                results = await self._ask_nodes(subject, query, open_requests, current_only=current_only)
                if not _is_found(subject, results) and (prefixed := _find_in_store(self._store.view(), request.ref)):
                    tracker = trackers.enter_context(TaskTracker(self._store, prefixed, follow=follow))
                    subject, results = prefixed, await self._ask_nodes(prefixed, query, open_requests)
                _require_found(self._store.view(), subject, results)
                async with aclosing(self._stored_lines(results, query.last)) as responses:
                    async for response in responses:
                        yield response
            searched = {result.node.id: result.searched_at for result in results if result.searched_at}
            yield pb.SearchLogsResponse(missing=_missing(results))
            yield pb.SearchLogsResponse(warnings=_without_local_copy(self._store.view(), subject))
            caught_up = pb.SearchLogsResponse(caught_up_at=min(searched.values(), default=started_at))
            yield caught_up
            if not follow:
                return
            # With `tail=0` the earlier matches are not shown, so their context lines must not be shown either.
            if query.context and query.tail == 0:
                query = replace(query, context=replace(query.context, since=max(query.since, caught_up.caught_up_at)))
            async with aclosing(self._follow(tracker, query, searched)) as responses:
                async for response in responses:
                    yield response
        ending = "has stopped" if subject.task_id else "was removed"
        yield pb.SearchLogsResponse(warnings=[f"no more lines will follow: {subject} {ending}"])
        yield caught_up

    async def QuoteLogs(self, request: pb.QuoteLogsRequest, context: Any) -> pb.QuoteLogsResponse:  # noqa: N802  # gRPC's name
        task = find_task(self._store.view(), request.ref)
        lines = await read_last_lines(self._store, self._broker, task.id)
        # The caller may read the whole log, and a traceback is of little use without its lines of source code.
        return pb.QuoteLogsResponse(lines=masked_lines(self._store.view(), task, lines, for_log_reader=True))

    async def PurgeLogs(self, request: pb.PurgeLogsRequest, context: Any) -> pb.PurgeLogsResponse:  # noqa: N802  # gRPC's name
        subject = _resolve(self._store.view(), request.ref, "")
        with ExitStack() as open_requests:
            results = await self._ask_nodes(subject, None, open_requests)
            # Also purge the logs of the service's before-update commands, which may have printed the same secrets.
            if subject.name:
                job_name = hook_job_name(subject.name)
                results += await self._ask_nodes(LogSubject(job_name, name=job_name), None, open_requests)
        _require_found(self._store.view(), subject, results)
        tasks, size_bytes = sum(result.task_count for result in results), sum(result.purged_bytes for result in results)
        return pb.PurgeLogsResponse(tasks=tasks, size_bytes=size_bytes, missing=_missing(results))

    async def _ask_nodes(
        self, subject: LogSubject, query: LogQuery | None, open_requests: ExitStack, *, current_only: bool = False
    ) -> list[NodeResult]:
        """Start a search or, without a query, a purge on the nodes, and wait for the first result of each."""
        view, request_id = self._store.view(), new_id(self._random_bytes)
        grants = _grants()
        task_ids: defaultdict[str, set[str]] = defaultdict(set)
        for task in subject.tasks(view):
            task_ids[task.node_id].add(task.id)
        # Any node may keep logs of a service's removed tasks, but a stored task's log is only on its own node.
        asks_all = not current_only and not (subject.task_id and task_ids)
        nodes = (node for node in view.all(NODES) if asks_all or node.id in task_ids)
        kept_ref = "" if current_only else subject.ref
        results = [NodeResult(node, self._clock) for node in sorted(nodes, key=lambda node: node.name)]
        async with asyncio.TaskGroup() as group:
            for result in results:
                result.has_tasks = bool(task_ids[result.node.id])
                selector = LogSelector(frozenset(task_ids[result.node.id]), kept_ref, subject.stack, grants)
                request = _to_node_request(request_id, selector, query)
                group.create_task(result.start(request, self._get_requests, open_requests))
        return results

    async def _stored_lines(
        self, results: Sequence[NodeResult], last: int | None
    ) -> AsyncGenerator[pb.SearchLogsResponse]:
        async with aclosing(merge(results)) as batches:
            if last is None:
                async for batch in batches:
                    for response in self._to_responses(batch):
                        yield response
                return
            entries, is_cut = await last_entries(batches, last)
        if is_cut:
            yield pb.SearchLogsResponse(warnings=[f"only the last {MAX_LAST_BYTES >> 20} MiB of the lines are shown"])
        for response in self._to_responses(entries):
            yield response

    async def _follow(
        self, tracker: TaskTracker, query: LogQuery, searched: Mapping[str, float]
    ) -> AsyncGenerator[pb.SearchLogsResponse]:
        """Yield the log lines that the search of stored logs did not cover, by subscribing to the tasks' logs.

        `searched` maps each node's id to the time up to which its stored logs were searched.

        Raises:
            SwarmError: UNAVAILABLE if the tracker has lost tasks. The client then resumes with a search, which finds
                those tasks on the nodes.
        """

        def is_wanted(task: LoggedTask) -> bool:
            node = self._store.view().get(NODES, task.node_id)
            return node is not None and not node.description.is_outdated

        count = query.last if query.tail is None else query.tail
        request = control_pb2.LogsRequest(follow=True, tail=count, since=query.since, until=query.until)
        tasks = tracker.take_new()
        for task in tasks:
            since = math.nextafter(searched[task.node_id], math.inf) if task.node_id in searched else 0.0
            if since := max(since and max(since, query.since), query.task_since.get(task.id, 0.0)):
                request.task_since[task.id] = since
        async with (
            self._broker.subscribe(request, query) as reader,
            aclosing(read_chunks(reader, tracker, tasks, follow=True, is_wanted=is_wanted)) as chunks,
        ):
            async for _, chunk in chunks:
                if tracker.has_gap:
                    break
                lines = (line for line in chunk.lines if line.task_id in tracker.tasks)
                for page in self._to_responses((_to_found_line(line), tracker.tasks[line.task_id]) for line in lines):
                    yield page
                if chunk.problem:
                    yield pb.SearchLogsResponse(warnings=[with_node_names(self._store.view(), chunk.problem)])
        if tracker.has_gap:
            raise SwarmError(
                Code.UNAVAILABLE, "the client read the logs too slowly and fell too far behind: search again"
            )

    def _to_responses(self, entries: Iterable[Entry]) -> Iterator[pb.SearchLogsResponse]:
        for page in paginate(entries):
            view = self._store.view()
            nodes = (view.get(NODES, node_id) for node_id in {task.node_id for task in page.tasks.values()})
            page.node_names.update((node.id, node.name) for node in nodes if node is not None)
            yield pb.SearchLogsResponse(page=msgspec.msgpack.encode(page))


def _grants() -> tuple[Grant, ...]:
    return tuple(Grant(grant.role, grant.stacks) for grant in current_caller().grants)


def _resolve(view: StoreView, ref: str, stack: str) -> LogSubject:
    if bool(ref) == bool(stack) or len(ref + stack) > MAX_REF_CHARACTERS:
        raise invalid(f"give either a service, a task or a stack, in at most {MAX_REF_CHARACTERS} characters")
    if stack:
        if not current_caller().may(Role.LOG_READER, stack):
            raise current_caller().denied("read logs", Role.LOG_READER, stack)
        return LogSubject(stack=stack, exists=bool(view.find(SERVICES, "stack", stack)))
    # A short name of a removed service, such as `db`, may also be the start of an unrelated id. The name takes
    # precedence.
    is_unambiguous = len(ref) >= MIN_ID_PREFIX or "." in ref or view.find(SERVICES, "name", ref)
    return (_find_in_store(view, ref) if is_unambiguous else None) or LogSubject(ref, name=ref, exists=False)


def _find_in_store(view: StoreView, ref: str) -> LogSubject | None:
    match find_service_or_task(view, ref) if ref else None:
        case Service() as service:
            return LogSubject(ref, name=ref) if ref == service.name else LogSubject(service.id, service_id=service.id)
        case Task() as task:
            return LogSubject(task.id, task_id=task.id)
    return None


def _is_found(subject: LogSubject, results: Sequence[NodeResult]) -> bool:
    return subject.exists or any(result.task_count for result in results)


def _require_found(view: StoreView, subject: LogSubject, results: Sequence[NodeResult]) -> None:
    if _is_found(subject, results):
        return
    what = f"stack: {subject.stack}" if subject.stack else f"service or task: {subject.ref}"
    problems = [f"node {node.name} {node.reason}" for node in _missing(results)]
    unasked = f" (its logs may be on a node that was not searched: {'; '.join(problems[:5])})" if problems else ""
    raise not_found(f"no such {what}{unasked}{full_name_hint(view, subject.ref)}")


def _to_query(request: pb.SearchLogsRequest) -> LogQuery:
    tail, last = _optional(request, "tail"), _optional(request, "last")
    has_context = request.before or request.after
    query = LogQuery(
        LogSelector(),
        grep=request.grep,
        since=request.since,
        until=request.until,
        tail=tail,
        last=last,
        task_since=dict(request.task_since),
        ends_now=request.follow or tail is not None or last is not None,
        stderr_only=request.stderr_only,
        context=LogContext(request.before, request.after, request.context_since) if has_context else None,
    )
    check_search(query)
    return query


def _to_node_request(request_id: str, selector: LogSelector, query: LogQuery | None) -> dispatcher_pb2.LogRequest:
    if query is None:
        return dispatcher_pb2.LogRequest(id=request_id, purge=msgspec.msgpack.encode(selector))
    task_since = {task_id: query.task_since[task_id] for task_id in selector.task_ids if task_id in query.task_since}
    search = replace(query, selector=selector, task_since=task_since)
    return dispatcher_pb2.LogRequest(id=request_id, search=msgspec.msgpack.encode(search))


def _optional(request: Any, field: str) -> int | None:
    return getattr(request, field) if request.HasField(field) else None


def _missing(results: Iterable[NodeResult]) -> list[pb.MissingNode]:
    failed = {result.node.id: result for result in results if result.problem}
    return [
        pb.MissingNode(
            node_id=failure.node.id, name=failure.node.name, reason=failure.problem, has_tasks=failure.has_tasks
        )
        for failure in failed.values()
    ]


def _without_local_copy(view: StoreView, subject: LogSubject) -> list[str]:
    """Return a warning for each of the subject's services whose log driver leaves nothing to search."""
    services = filter(
        None, (view.get(SERVICES, service_id) for service_id in {task.service_id for task in subject.tasks(view)})
    )
    return sorted(
        f"service {service.name} keeps no logs on its nodes: its log driver, {driver.name}, has no local copy"
        for service in services
        if not has_local_copy(driver := service.spec.task.log_driver)
    )


def _to_found_line(line: dispatcher_pb2.WorkerLogLine) -> FoundLine:
    return FoundLine(line.at, line.task_id, line.stream == _STDERR, line.data, line.starts_group)

"""Streaming RPCs of the Containers service: attach and exec sessions, logs and stats."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, suppress
from typing import Final, cast

from swarmpy.api.v1 import containers_pb2 as pb
from swarmpy.errors import SwarmError, invalid
from swarmpy.model.spec.container import Container
from swarmpy.rpc.convert import to_proto
from swarmpy.util.clock import Clock
from swarmpy.worker.concurrency.fairness import iterate_cooperatively
from swarmpy.worker.logs.follow import LogRange, read_log
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.standalone.api import ContainerApi
from swarmpy.worker.standalone.exec_process import ExecParams, execute
from swarmpy.worker.standalone.sessions import (
    MAX_STDIN_CHUNKS,
    AttachParams,
    AttachSessionResult,
    DetachEvent,
    ExecFifoOpenReport,
    ResizeEvent,
    SessionEvent,
    SignalEvent,
    StdinChunk,
    attach,
    parse_terminal_size,
)
from swarmpy.worker.standalone.stats import compute_stats, sample_metrics

MIN_STATS_INTERVAL_S: Final = 0.5

FINAL_OUTPUT_TIMEOUT_S: Final = 5.0
"""How long a log request waits for the final output of a container that has just exited."""

CLIENT_CLOSE_TIMEOUT_S: Final = 10.0
"""How long a finished session waits for the client to close the call."""

WriteResponse = Callable[[pb.StreamResponse], Awaitable[None]]


class AttachSessionCall:
    """The server side of the gRPC stream of an attach or exec session. The first request has already been read."""

    def __init__(self, requests: AsyncIterator[pb.StreamRequest], write: WriteResponse) -> None:
        self._requests = requests
        self._write = write
        self._write_lock = asyncio.Lock()
        self._stdin_credit = MAX_STDIN_CHUNKS

    def events(self) -> AsyncIterator[SessionEvent]:
        return _parse_events(self._requests, self._acknowledge)

    async def begin(self, tty: bool, pid: int = 0, pipes: str = "") -> None:
        await self._respond(pb.StreamResponse(room=self._stdin_credit))
        await self._respond(pb.StreamResponse(ready=tty, pid=pid, pipes=pipes))

    async def send(self, source: Stream, data: bytes) -> None:
        is_error = source is Stream.STDERR
        await self._respond(pb.StreamResponse(stderr=data) if is_error else pb.StreamResponse(stdout=data))

    async def finish(self, result: AttachSessionResult, clock: Clock) -> None:
        await self._respond(pb.StreamResponse(end=_result_to_proto(result)))
        # Let the client close the call. If the server closed it while the client was sending, the client would lose the
        # exit status.
        await clock.sleep(CLIENT_CLOSE_TIMEOUT_S)

    async def _acknowledge(self) -> None:
        self._stdin_credit += 1
        # Shielded: if the session ends during this write, a half-sent message would block the response with the exit
        # status.
        await asyncio.shield(self._respond(pb.StreamResponse(room=self._stdin_credit)))

    async def _respond(self, response: pb.StreamResponse) -> None:
        async with self._write_lock:  # output and input acknowledgements are written concurrently
            await self._write(response)


async def serve_session(api: ContainerApi, requests: AsyncIterator[pb.StreamRequest], write: WriteResponse) -> None:
    """Serve one session until the client disconnects. The first request selects attach or exec."""
    first = await anext(requests, None)
    kind = first.WhichOneof("request") if first is not None else None
    call = AttachSessionCall(requests, write)
    if first is not None and kind == "attach":
        end = await attach(api, _parse_attach_params(first.attach), call.events(), call.begin, call.send)
    elif first is not None and kind == "exec":
        end = await execute(api, parse_exec_params(first.exec), call.events(), call.begin, call.send)
    else:
        raise invalid("the first request must be an attach or exec request")
    await call.finish(end, api.clock)


def _result_to_proto(end: AttachSessionResult) -> pb.StreamEnd:
    message = pb.StreamEnd(error=end.error, reason=end.reason.value)
    if end.exit_code is not None:
        message.exit_code = end.exit_code
    return message


def _parse_attach_params(begin: pb.AttachBegin) -> AttachParams:
    return AttachParams(
        begin.ref,
        start=begin.start,
        awaits=begin.awaits,
        stdin=begin.stdin,
        stdout=begin.stdout,
        stderr=begin.stderr,
        size=parse_terminal_size(begin.size.width, begin.size.height),
    )


def parse_exec_params(begin: pb.ExecBegin) -> ExecParams:
    return ExecParams(
        begin.ref,
        tuple(begin.command),
        env=tuple(begin.env),
        workdir=begin.workdir,
        user=begin.user,
        tty=begin.tty,
        stdin=begin.stdin,
        detach=begin.detach,
        size=parse_terminal_size(begin.size.width, begin.size.height),
        id=begin.id,
        lend_pipes=begin.lend_pipes and not begin.tty and not begin.detach,
        privileged=begin.privileged,
    )


async def _parse_events(
    requests: AsyncIterator[pb.StreamRequest], acknowledge: Callable[[], Awaitable[None]]
) -> AsyncIterator[SessionEvent]:
    async for request in requests:
        match request.WhichOneof("request"):
            case "stdin":
                if request.stdin:
                    yield StdinChunk(request.stdin, acknowledge)
            case "stdin_closed":
                yield StdinChunk(b"")
            case "size":
                size = parse_terminal_size(request.size.width, request.size.height)
                if size is not None:
                    yield ResizeEvent(*size)
            case "signal":
                yield SignalEvent(request.signal)
            case "detach":
                yield DetachEvent()
            case "has_pipes":
                yield ExecFifoOpenReport(request.has_pipes)


async def stream_logs(api: ContainerApi, request: pb.ContainerLogsRequest) -> AsyncGenerator[pb.ContainerLogsResponse]:
    """Yield a container's log."""
    container_id = api.find(request.ref)
    changed = asyncio.Event()
    tail = request.tail if request.HasField("tail") else None
    log_range = LogRange(request.follow, tail, request.since, request.until)
    if not request.follow:
        await _wait_for_final_output(api, container_id)
    reading = read_log(api.logs, container_id, log_range, api.is_live, changed)
    with api.manager.subscribe(container_id, changed):
        async with aclosing(reading) as parts:
            async for part in parts:
                response = pb.ContainerLogsResponse()
                for line in part:
                    response.lines.add(at=line.at, stderr=line.stream is Stream.STDERR, data=line.data)
                yield response


async def _wait_for_final_output(api: ContainerApi, container_id: str) -> None:
    """Wait until the log has all the output of a process that has just exited.

    The exit is reported before the pipes reach EOF, and a final line without a newline is written only at EOF.
    """

    def is_complete() -> bool:
        record = api.manager.records.get(container_id)
        return record is None or record.is_live or api.logs.get(container_id) is None

    with suppress(TimeoutError):  # on timeout, return the log as it is
        async with asyncio.timeout(FINAL_OUTPUT_TIMEOUT_S):
            await api.manager.wait_until(container_id, is_complete)


async def stream_stats(
    api: ContainerApi, request: pb.ContainerStatsRequest, memory_bytes: int
) -> AsyncGenerator[pb.ContainerStatsResponse]:
    """Yield container stats, once or every `interval_s` seconds."""

    async def select_containers() -> list[Container]:
        if request.refs:
            return [api.get(ref) for ref in request.refs]
        return [container for container in await api.list() if container.state.pid]

    before = await sample_metrics(api, await select_containers(), api.clock)
    wait_s = MIN_STATS_INTERVAL_S
    while True:
        await asyncio.sleep(wait_s)
        try:
            containers = await select_containers()
        except SwarmError:
            return  # a requested container has been removed
        now = await sample_metrics(api, containers, api.clock)
        rows = [
            to_proto(compute_stats(container, before, now, memory_bytes))
            async for container in iterate_cooperatively(containers)
        ]
        yield pb.ContainerStatsResponse(figures=cast("list[pb.ContainerFigures]", rows))
        if not request.interval_s:
            return
        before, wait_s = now, max(MIN_STATS_INTERVAL_S, request.interval_s)

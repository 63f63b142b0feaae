"""Long-lived container endpoints: attach, resize, logs, stats and wait."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TypeAlias

from aiohttp import web

from swarmpy.client.containers import WaitFor
from swarmpy.client.log_lines import LogLine
from swarmpy.client.sessions import ContainerSession, Ended, Output, Ready
from swarmpy.docker_json.container_request import validate_terminal_size
from swarmpy.docker_json.container_summary import container_labels
from swarmpy.docker_json.stats import StatsSample, stats_document
from swarmpy.engine_api import container_ids
from swarmpy.engine_api.call import JSON, ApiCall, empty_response, json_line
from swarmpy.engine_api.errors import ApiError
from swarmpy.engine_api.hijack import HijackedConnection
from swarmpy.engine_api.output import STDERR, STDOUT, SYSTEM_ERROR, LogQuery, content_type, frame
from swarmpy.engine_api.websocket import WebSocket
from swarmpy.errors import SwarmError
from swarmpy.model.logs.log_attributes import select_attributes
from swarmpy.model.logs.log_options import has_local_copy
from swarmpy.model.spec.container import Container
from swarmpy.parsing.detach_keys import DEFAULT_DETACH_KEYS, DetachKeyDetector, parse_detach_keys

Connection: TypeAlias = HijackedConnection | WebSocket
_CONDITIONS = {"": WaitFor.NOT_RUNNING, "not-running": WaitFor.NOT_RUNNING, "next-exit": WaitFor.NEXT_EXIT}
_CONDITIONS["removed"] = WaitFor.REMOVED


async def wait(call: ApiCall) -> web.StreamResponse:
    """Wait for a container and send its exit code.

    The headers are sent immediately, because `docker run` starts the container only after receiving them.
    """
    condition = call.query("condition")
    if condition not in _CONDITIONS:
        raise ApiError(400, f"invalid condition: {condition!r}")
    ref = await call.path_container()
    await call.client.containers.get(ref)
    waiting = asyncio.ensure_future(call.client.containers.wait(ref, _CONDITIONS[condition]))
    try:
        await asyncio.sleep(0)  # send the wait call before the client learns that it may start the container
        async with call.stream(JSON) as response:
            try:
                code, failure = await waiting, None
            except SwarmError as error:
                code, failure = 125, {"Message": error.message}
            await response.write(json_line({"StatusCode": code, "Error": failure}))
            return response
    finally:
        waiting.cancel()


async def attach(call: ApiCall) -> web.StreamResponse:
    """Attach the client to a container's streams. The container may be started afterwards."""
    await call.request.read()
    return await _attach(call, lambda tty: HijackedConnection.open(call.request, content_type(call.version, tty=tty)))


async def attach_by_websocket(call: ApiCall) -> web.StreamResponse:
    """Attach over a WebSocket, with stdout and stderr unframed."""
    return await _attach(call, lambda _: WebSocket.open(call.request), raw=True)


async def _attach(
    call: ApiCall, connect: Callable[[bool], Awaitable[Connection]], *, raw: bool = False
) -> web.StreamResponse:
    """Attach to the container in the request path, over the connection that `connect` opens.

    Args:
        connect: sends the HTTP response and returns the open connection. Its argument is whether the container has a
            TTY.
        raw: whether to send output unframed, as for a TTY.
    """
    ref = await call.path_container()
    container = await call.client.containers.get(ref)
    tty = container.config.task.container.tty
    stream = call.query_bool("stream")
    keys = parse_detach_keys(
        call.query("detachKeys") or DEFAULT_DETACH_KEYS
    )  # validate now, while an HTTP error is still possible
    opening = await call.client.containers.attach(
        ref,
        awaits=True,
        stdin=stream and call.query_bool("stdin"),
        output=stream and call.query_bool("stdout"),
        stderr=stream and call.query_bool("stderr"),
    )
    async with opening as session:
        events = session.events()
        first = await anext(events, None)
        if not isinstance(first, Ready):
            raise ApiError(500, f"unexpected response from the node to an attach request: {first}")
        with call.engine.register_session(ref, session):
            connection = await connect(tty)
            raw = raw or tty
            if call.query_bool("logs"):
                async for lines in call.client.containers.logs(ref):
                    for line in lines:
                        data = line.data
                        await connection.write(data if raw else frame(STDERR if line.stderr else STDOUT, data))
            if stream:
                await relay_streams(connection, session, events, raw=raw, keys=keys if tty else b"")
    return await connection.close()


async def relay_streams(
    connection: Connection,
    session: ContainerSession,
    events: AsyncIterator[Ready | Output | Ended],
    *,
    raw: bool,
    keys: bytes,
) -> Ended | None:
    """Relay input and output until the program exits or the client leaves; return the `Ended` event, if any.

    Args:
        raw: whether to send output unframed.
    """

    async def forward_input() -> None:
        detector = DetachKeyDetector(keys)
        async for data in connection.input():
            passed, detaches = detector.feed(data)
            if passed:
                await session.send_input(passed)
            if detaches:
                await session.detach()
                return
        await session.close_input()

    async def forward_output() -> Ended | None:
        ended: Ended | None = None
        try:
            async for event in events:
                match event:
                    case Output(data=data, stderr=stderr):
                        await connection.write(data if raw else frame(STDERR if stderr else STDOUT, data))
                    case Ended():
                        ended = event
        except SwarmError as error:  # the connection is hijacked, so report the error in the stream
            ended = Ended(error=error.message)
        if ended is not None and ended.error and ended.exit_code is None:
            text = ended.error.encode()
            await connection.write(text if raw else frame(SYSTEM_ERROR, text))
        return ended

    input_task, output_task, disconnected = (
        asyncio.ensure_future(part) for part in (forward_input(), forward_output(), connection.wait_disconnected())
    )
    try:
        await asyncio.wait((output_task, disconnected), return_when=asyncio.FIRST_COMPLETED)
        return output_task.result() if output_task.done() else None
    finally:
        for part in (input_task, output_task, disconnected):
            part.cancel()
        with contextlib.suppress(asyncio.CancelledError, SwarmError):
            await input_task


async def resize(call: ApiCall) -> web.Response:
    """Resize the container's TTY through its attach session, or through a temporary session if it has none."""
    width, height = validate_terminal_size(call.query_int("w"), call.query_int("h"))
    ref = await call.path_container()
    if not (await call.client.containers.get(ref)).state.pid:
        raise ApiError(409, f"container {call.path_param('id')} is not running")
    session = call.engine.get_session(ref)
    if session is not None:
        await session.resize(width, height)
        return empty_response(200)
    async with await call.client.containers.attach(ref, output=False, size=(width, height)) as opened:
        async for event in opened.events():
            if isinstance(event, Ready):
                await opened.detach()
    return empty_response(200)


async def logs(call: ApiCall) -> web.StreamResponse:
    query = LogQuery.parse(call)
    ref = await call.path_container()
    container = await call.client.containers.get(ref)
    if not has_local_copy(container.config.task.log_driver):
        # Log collectors stop retrying when they get this error.
        raise ApiError(501, "configured logging driver does not support reading")
    tty = container.config.task.container.tty
    details = f"{_details(container)} ".encode() if query.details else b""

    def encode(line: LogLine) -> bytes:
        data = query.timestamp_prefix(line.at) + details + line.data
        return data if tty else frame(STDERR if line.stderr else STDOUT, data)

    found = call.client.containers.logs(ref, follow=query.follow, tail=query.tail, since=query.since, until=query.until)
    async with call.stream(content_type(call.version, tty=tty)) as response, contextlib.aclosing(found) as batches:
        async for lines in batches:
            await response.write(b"".join(encode(line) for line in lines if query.wants(stderr=line.stderr)))
        return response


def _details(container: Container) -> str:
    """Return the labels and environment variables selected by the container's log options, as `key=value,...`."""
    spec = container.config.task.container
    variables = dict(pair.partition("=")[::2] for pair in (*container.inherited.env, *spec.env))
    chosen = select_attributes(container.config.task.log_driver.options, container_labels(container), variables)
    return ",".join(f"{key}={value}" for key, value in chosen.items())


async def stats(call: ApiCall) -> web.StreamResponse:
    ref = await call.path_container()
    container = await call.client.containers.get(ref)
    stream = call.query_bool("stream", default=True)
    cpus = os.cpu_count() or 1

    def encode_stats(now: StatsSample | None, before: StatsSample | None) -> bytes:
        return json_line(
            {**stats_document(container.name, now, before, cpus), "id": container_ids.to_docker_id(container.id)}
        )

    if not (stream or container.state.pid):  # a stopped container has no samples
        return web.Response(body=encode_stats(None, None), headers={"Content-Type": JSON})
    before: StatsSample | None = None
    found = call.client.containers.stats((ref,), interval_s=1.0)
    async with call.stream(JSON) as response, contextlib.aclosing(found) as samples:
        async for batch in samples:
            now = StatsSample(batch[0], call.engine.now(), time.monotonic_ns() * cpus)
            if before is not None or stream or call.query_bool("one-shot"):
                await response.write(encode_stats(now, before))
                if not stream:
                    break
            before = now
        return response

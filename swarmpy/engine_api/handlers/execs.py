"""Exec endpoints: create, start, resize and inspect."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import Any

from aiohttp import web

from swarmpy.client.containers import Containers
from swarmpy.client.sessions import ContainerSession, Ended, Output, Ready, SessionEvent
from swarmpy.docker_json.container_request import parse_console_size, validate_terminal_size
from swarmpy.engine_api import container_ids
from swarmpy.engine_api.call import ApiCall, empty_response, json_response
from swarmpy.engine_api.errors import ApiError, start_error_message
from swarmpy.engine_api.execs import ExecInstance
from swarmpy.engine_api.handlers.container_streams import relay_streams
from swarmpy.engine_api.hijack import HijackedConnection
from swarmpy.engine_api.output import STDERR, content_type, frame
from swarmpy.engine_api.remote_tasks import locate_container
from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.container import ContainerStatus
from swarmpy.parsing.detach_keys import DEFAULT_DETACH_KEYS, parse_detach_keys

_START_FAILED_EXIT_CODE = 126
_CLOCK_SKEW_S = 60.0
"""The search for an exec's exit event starts this long before the exec did, because its node's clock may differ."""


async def create(call: ApiCall) -> web.Response:
    body = await call.body()
    container, task = await locate_container(call)
    if not container.state.pid:
        raise ApiError(409, f"container {container_ids.to_docker_id(container.id)} is not running")
    if container.state.status is ContainerStatus.PAUSED:
        raise ApiError(409, f"container {container.name} is paused, unpause the container before exec")
    command = body.get_strings("Cmd")
    if not command:
        raise ApiError(400, "No exec command specified")
    # Validate the keys now. The start request parses them when it can no longer respond with an HTTP error.
    parse_detach_keys(body.get_str("DetachKeys"))
    if (workdir := body.get_str("WorkingDir")) and not workdir.startswith("/"):
        raise ApiError(400, f"the working directory {workdir!r} is invalid: it must be an absolute path")
    privileged = body.get_bool("Privileged")
    if privileged and call.project is not None:
        raise ApiError(403, "privileged commands are not allowed on this socket: its profile is project")
    instance = ExecInstance(
        container.id,
        command,
        env=body.get_strings("Env"),
        workdir=workdir,
        user=body.get_str("User"),
        tty=body.get_bool("Tty"),
        stdin=body.get_bool("AttachStdin"),
        stdout=body.get_bool("AttachStdout"),
        stderr=body.get_bool("AttachStderr"),
        privileged=privileged,
        # Without labels, an exec on another node is hidden from sockets that are restricted to one project.
        container_labels={} if task else container.config.task.container.labels,
        detach_keys=body.get_str("DetachKeys"),
        size=parse_console_size(body),
        task=task,
    )
    return json_response({"Id": call.engine.execs.add(instance)}, 201)


async def start(call: ApiCall) -> web.StreamResponse:
    """Start an exec. Whether it has a TTY was fixed at creation; `Tty` here only selects unframed output."""
    body = await call.body()
    instance = call.engine.execs.get(call.path_param("id"), call.is_visible)
    if instance.started:
        raise ApiError(409, f"exec {instance.id} has already been started")
    tty = body.get_bool("Tty")
    instance.size = parse_console_size(body) or instance.size
    if body.get_bool("Detach"):
        await call.engine.run_in_background(_run_detached(call, instance))
        return empty_response(200)
    started_at = call.engine.now()
    try:
        async with await _open_session(call, instance) as session:
            return await _serve_attached(call, instance, session, raw=tty)
    finally:
        instance.session = None
        if instance.running:  # its client has detached or disconnected
            await call.engine.run_in_background(_record_exit(_containers(call, instance), instance, started_at))


def _containers(call: ApiCall, instance: ExecInstance) -> Containers:
    return (
        call.client.containers if instance.task is None else call.client.on_node(instance.task.task.node_id).containers
    )


async def _open_session(call: ApiCall, instance: ExecInstance) -> ContainerSession:
    """Start an exec's command.

    On this node the command keeps running after its client disconnects, as in Docker. On another node it gets SIGHUP.
    """
    options: dict[str, Any] = {
        "env": instance.env,
        "workdir": instance.workdir,
        "user": instance.user,
        "tty": instance.tty,
        "stdin": instance.stdin,
        "size": instance.size,
        "exec_id": instance.id,
        "privileged": instance.privileged,
    }
    if instance.task is None:
        return await call.client.containers.exec(instance.container_id, instance.command, lend_pipes=True, **options)
    return await call.client.on_node(instance.task.task.node_id).task_access.exec(
        instance.task, instance.command, **options
    )


async def _serve_attached(
    call: ApiCall, instance: ExecInstance, session: ContainerSession, *, raw: bool
) -> web.StreamResponse:
    events = _filter_attached_streams(session.events(), instance)
    first = await _first_event(events)
    instance.started = True
    if isinstance(first, Ended):
        instance.exit_code = _exit_code(first)
    elif isinstance(first, Ready):
        instance.session, instance.pid = session, first.pid
    connection = await HijackedConnection.open(call.request, content_type(call.version, tty=raw))
    if isinstance(first, Ended):
        text = f"{start_error_message(first.error, first.reason)}\r\n".encode()
        await connection.write(text if raw else frame(STDERR, text))
        return await connection.close()
    if instance.task is None:
        keys = parse_detach_keys(instance.detach_keys or DEFAULT_DETACH_KEYS) if instance.tty else b""
        ended = await relay_streams(connection, session, events, raw=raw, keys=keys)
    else:
        async with asyncio.TaskGroup() as group:
            detector = group.create_task(connection.detect_close())
            ended = await relay_streams(connection, session, events, raw=raw, keys=b"")
            detector.cancel()
    # Set the exit code before closing the connection: the CLI inspects it right afterwards.
    instance.session, instance.exit_code = None, None if ended is None else _exit_code(ended)
    return await connection.close()


def _exit_code(ended: Ended) -> int | None:
    return _START_FAILED_EXIT_CODE if ended.exit_code is None and ended.error else ended.exit_code


async def _record_exit(containers: Containers, instance: ExecInstance, started_at: float) -> AsyncGenerator[None]:
    """Record the exit code of an exec that has no attached client. The exec counts as failed if its node is lost."""
    yield
    exit_code = _START_FAILED_EXIT_CODE
    try:
        async with aclosing(containers.events(since=started_at - _CLOCK_SKEW_S)) as events:
            async for event in events:
                if event.action == "exec_die" and event.attributes.get("execID") == instance.id:
                    exit_code = int(event.attributes["exitCode"])
                    return
    finally:
        instance.exit_code = exit_code


async def _filter_attached_streams(
    events: AsyncIterator[SessionEvent], instance: ExecInstance
) -> AsyncGenerator[SessionEvent]:
    """Yield the session's events, dropping output of streams that the exec is not attached to."""
    async for event in events:
        if not isinstance(event, Output) or (instance.stderr if event.stderr else instance.stdout):
            yield event


async def _first_event(events: AsyncGenerator[SessionEvent]) -> SessionEvent | None:
    """Return the first event of an exec, converting a failure to start into an `Ended` event.

    That way the reason reaches the user; for an HTTP error the CLI would show only the status code.
    """
    try:
        return await anext(events, None)
    except SwarmError as error:
        if error.code not in (Code.INVALID_ARGUMENT, Code.FAILED_PRECONDITION):
            raise
        return Ended(error=error.message)


async def _run_detached(call: ApiCall, instance: ExecInstance) -> AsyncGenerator[None]:
    """Run a detached exec; yield once it has started."""
    opening = await _containers(call, instance).exec(
        instance.container_id,
        instance.command,
        env=instance.env,
        workdir=instance.workdir,
        user=instance.user,
        tty=instance.tty,
        size=instance.size,
        exec_id=instance.id,
        privileged=instance.privileged,
    )
    try:
        async with opening as session:
            async for event in session.events():
                match event:
                    case Ready(pid=pid):
                        instance.started, instance.pid = True, pid
                        yield
                    case Ended():
                        instance.exit_code = _START_FAILED_EXIT_CODE if event.exit_code is None else event.exit_code
                        if not instance.started:
                            raise ApiError(400, start_error_message(event.error, event.reason))
    finally:
        if instance.running:  # its node was lost
            instance.exit_code = _START_FAILED_EXIT_CODE


async def resize(call: ApiCall) -> web.Response:
    instance = call.engine.execs.get(call.path_param("id"), call.is_visible)
    size = validate_terminal_size(call.query_int("w"), call.query_int("h"))
    if instance.exit_code is not None:
        raise ApiError(409, f"exec {instance.id} has already exited")
    instance.size = size
    if instance.session is not None:
        await instance.session.resize(*instance.size)
    return empty_response(200)


async def inspect(call: ApiCall) -> web.Response:
    instance = call.engine.execs.get(call.path_param("id"), call.is_visible)
    return json_response(
        {
            "ID": instance.id,
            "Running": instance.running,
            "ExitCode": instance.exit_code,
            "ProcessConfig": {
                "tty": instance.tty,
                "entrypoint": instance.command[0],
                "arguments": list(instance.command[1:]),
                "privileged": instance.privileged,
                "user": instance.user,
            },
            "OpenStdin": instance.stdin,
            "OpenStderr": instance.stderr,
            "OpenStdout": instance.stdout,
            "CanRemove": instance.exit_code is not None,
            "ContainerID": container_ids.to_docker_id(instance.container_id),
            "DetachKeys": instance.detach_keys,
            "Pid": instance.pid if instance.running else 0,
        }
    )

"""The real CLI and client, connected to the simulated cluster."""

from __future__ import annotations

import asyncio
import io
import itertools
import queue
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import NamedTuple

import click

from scripts.cluster.command_line import without_keepalives
from swarmpy.api.v1 import logs_pb2, volumes_pb2
from swarmpy.cli import main
from swarmpy.cli.session import Session
from swarmpy.client import Client
from swarmpy.client.paths import sockets
from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.api.watch import watch
from swarmpy.rpc.status import NODE_KEY
from tests.sim.production.cluster import SimulatedCluster
from tests.sim.production.model import ADMIN

FOLLOW_S = 8.0
"""How long the user follows a command before pressing Ctrl-C. What the command has started continues."""
_NOWHERE = Path("/nonexistent")


class CommandResult(NamedTuple):
    status: int
    output: str

    @property
    def has_failed(self) -> bool:
        return self.status not in (0, main.EXIT_INTERRUPTED)


async def run_command(cluster: SimulatedCluster, *arguments: str, answer: str | None = None) -> CommandResult:
    """Run `swarmpy` as an admin. With an `answer` to its questions, its input is a terminal.

    The CLI is synchronous, so it gets a thread. That thread and the event loop never run at the same time, which keeps
    the simulation deterministic.
    """
    output, requests = io.StringIO(), queue.SimpleQueue()
    keyboard = io.StringIO() if answer is None else _Keyboard(f"{answer}\n")
    session = _RelayedSession(
        out=output, err=output, environ={}, state_dir=_NOWHERE, clock=cluster.clock, stdin=lambda: keyboard
    )
    loop = asyncio.get_running_loop()  # the command's thread has none
    session.requests, session.now = requests, lambda: loop.time() + cluster.clock.skipped_s
    thread = threading.Thread(target=lambda: requests.put(main.run(arguments, session)), daemon=True)
    thread.start()
    client = connect(cluster)
    while not isinstance(request := requests.get(), int):
        work, reply = request
        async with asyncio.TaskGroup() as group:
            running = group.create_task(_serve(work(client)))
            await cluster.wait_until(running.done, FOLLOW_S)
            running.cancel()
        reply.set_result(click.Abort() if running.cancelled() else running.result())
    thread.join()
    return CommandResult(request, without_keepalives(output.getvalue()))


def connect(cluster: SimulatedCluster, caller: Principal = ADMIN, max_calls: int | None = None) -> Client:
    """Return a client. After `max_calls`, it dies with ConnectionAbortedError."""
    transport = _Transport(cluster, itertools.repeat(caller) if max_calls is None else iter([caller] * max_calls))
    return Client(sockets(_NOWHERE), clock=cluster.clock, transport=lambda *_, **__: transport)


async def _serve(work) -> object:
    try:
        return await work
    except (SwarmError, click.Abort, click.ClickException) as error:
        return error


class _Keyboard(io.StringIO):
    def isatty(self) -> bool:
        return True


class _RelayedSession(Session):
    """Hands each coroutine of a command to the simulation's event loop."""

    requests: queue.SimpleQueue

    def run(self, work, *, connect=None):
        self.requests.put((work, reply := Future()))
        if isinstance(result := reply.result(), Exception):
            raise result
        return result


class _Transport:
    is_connected = True

    def __init__(self, cluster: SimulatedCluster, callers: Iterator[Principal]) -> None:
        self._cluster, self._callers = cluster, callers

    def control(self, messages, service: str) -> _Stub:
        return _Stub(self._cluster, self._callers, service)

    node = control


class _Stream:
    def __init__(self, responses: AsyncIterator) -> None:
        self._responses = responses

    def __aiter__(self) -> AsyncIterator:
        return self._responses

    async def initial_metadata(self) -> None:
        """There is none."""

    def cancel(self) -> None:
        """The event loop closes the generator."""


class _Stub:
    def __init__(self, cluster: SimulatedCluster, callers: Iterator[Principal], service: str) -> None:
        self._cluster, self._callers, self._service = cluster, callers, service

    def __getattr__(self, name: str):
        if name == "Watch":
            return lambda request: _Stream(watch(self._cluster.store, request))
        return partial(self._call, f"{self._service}/{name}")

    async def _call(self, method: str, request, *, timeout: float, metadata=()):
        if method == "Volumes/Get":
            return self._get_volume(dict(metadata)[NODE_KEY].decode(), request.name)
        if method == "Logs/QuoteLogs":
            return logs_pb2.QuoteLogsResponse()  # simulated tasks print nothing
        if (caller := next(self._callers, None)) is None:
            raise ConnectionAbortedError
        try:
            return await self._cluster.send(caller, method, request)
        except SwarmError as error:  # not retried, since the client's delays are random
            raise SwarmError(error.code, error.message, reason=error.reason, retryable=False) from error

    def _get_volume(self, node: str, name: str) -> volumes_pb2.VolumeResponse:
        worker = self._cluster.workers[node]
        if not worker.is_reachable:
            raise SwarmError(Code.UNAVAILABLE, "the node is not connected", retryable=False)
        if name not in worker.volumes:
            raise not_found(f"there is no volume {name}")
        return volumes_pb2.VolumeResponse(volume={"name": name})


async def run_detached(deploys, stack, services, begun, *, show=lambda deploy: None, **options):
    """Run a deploy with `detach`. `begun` is its record if it has begun already, and otherwise None."""
    if begun is None:
        return await deploys.run(stack, services, detach=True, show=show, **options)
    return await deploys.follow(await deploys.steps.commit(begun, services, **options), detach=True, show=show)

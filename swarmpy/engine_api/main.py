"""Entry point of the Engine API process: gets its sockets from swarmpyd and serves them until idle."""

from __future__ import annotations

import asyncio
import itertools
import shutil
import socket
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final

from aiohttp import web

from swarmpy.client import Client
from swarmpy.client.paths import Sockets
from swarmpy.client.paths import sockets as find_sockets
from swarmpy.daemon.client import SupervisorClient
from swarmpy.daemon.node_file import read_node_file
from swarmpy.engine_api.call import EngineState
from swarmpy.engine_api.half_close import listen
from swarmpy.engine_api.profiles import SocketAccessProfile
from swarmpy.engine_api.projects import ProjectSocketScope, project_from_settings
from swarmpy.engine_api.server import make_app, make_runner
from swarmpy.errors import Code, SwarmError
from swarmpy.util import log as logging
from swarmpy.util.bootstrap import startup
from swarmpy.util.bootstrap.process import options, run

IDLE_TIMEOUT_S: Final = 300.0
"""The process exits after this much idle time; swarmpyd restarts it on the next connection."""
_POLL_INTERVAL_S: Final = 5.0


def main() -> int:
    """Serve the sockets; return the exit status."""
    arguments = options()

    async def work() -> None:
        startup.enable_gc()
        with SupervisorClient(arguments.state_dir / "run" / "supervisor.sock") as supervisor:
            sockets = list(_sockets(supervisor))
        await serve(arguments.state_dir, sockets, IDLE_TIMEOUT_S)

    logging.configure("engineapi")
    return run("engineapi", arguments.state_dir, work)


def _sockets(
    supervisor: SupervisorClient,
) -> Iterator[tuple[socket.socket, SocketAccessProfile, ProjectSocketScope | None]]:
    for number in itertools.count():
        try:
            sock, row = supervisor.api_socket(number)
        except SwarmError as error:
            if error.code is not Code.NOT_FOUND:
                raise
            return
        yield sock, SocketAccessProfile(row["profile"]), project_from_settings(row)


async def serve(
    state_dir: Path,
    sockets: Iterable[tuple[socket.socket, SocketAccessProfile, ProjectSocketScope | None]],
    idle_s: float,
) -> None:
    """Serve until there have been no connections and no background work for `idle_s`."""
    async with Client.connect(state_dir=state_dir) as client, AsyncExitStack() as stack:
        engine = EngineState(client, state_dir)
        if read_node_file(state_dir).cluster_reads:
            node = find_sockets(state_dir).node
            engine.reader = await stack.enter_async_context(Client(Sockets(control=node, node=node)))
        await asyncio.to_thread(_reset_directory, engine.build_temp_dir)
        runners = []
        for sock, profile, project in sockets:
            runner = make_runner(make_app(engine, profile, project), idle_s)
            await runner.setup()
            stack.push_async_callback(runner.cleanup)
            sock.setblocking(False)
            stack.callback((await listen(runner, sock)).close)
            runners.append(runner)
        await _wait_until_idle(runners, engine, idle_s)


def _reset_directory(directory: Path) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(mode=0o700)


async def _wait_until_idle(runners: Sequence[web.AppRunner], engine: EngineState, idle_s: float) -> None:
    clock = asyncio.get_running_loop().time
    last_s = clock()
    while clock() - last_s < idle_s:
        await asyncio.sleep(min(_POLL_INTERVAL_S, idle_s))
        if engine.is_busy or any(runner.server is not None and runner.server.connections for runner in runners):
            last_s = clock()

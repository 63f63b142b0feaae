"""Entry point and wiring of the gateway process. It exits when its manager closes its standard input."""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from contextlib import AsyncExitStack, closing
from pathlib import Path
from typing import Final

import grpc.aio
import msgspec

from swarmpy.client import Client
from swarmpy.client.paths import sockets
from swarmpy.engine_api.half_close import listen
from swarmpy.engine_api.server import make_runner
from swarmpy.gateway.connections import ConnectionTable, HandshakeQueue
from swarmpy.gateway.disk_faults import DiskFaults
from swarmpy.gateway.docker_api import DockerApi
from swarmpy.gateway.listener import GRPC, HTTP, UserPortListener, tls_context
from swarmpy.gateway.logins import LoginLimiter
from swarmpy.gateway.manager_link import ManagerLink
from swarmpy.gateway.protocol import UPDATE_INTERVAL_S, GatewaySettings, GatewayUpdate
from swarmpy.gateway.rpc_proxy import SERVER_OPTIONS, RpcProxy
from swarmpy.rpc.dial import unix_channel
from swarmpy.rpc.server import AuthAndErrorInterceptor, serving
from swarmpy.rpc.user_port import Hello
from swarmpy.util import log as logging
from swarmpy.util.aio.cancellation import race
from swarmpy.util.bootstrap import startup
from swarmpy.util.bootstrap.process import exclude_memory_from_core_dumps, run
from swarmpy.util.clock import Clock, SystemClock

MAX_UPDATE_BYTES: Final = 64 * 1024 * 1024
MANAGER_SILENCE_S: Final = 3 * UPDATE_INTERVAL_S
"""After this long without an update, the manager counts as hung, and new clients prefer another one."""
HTTP_IDLE_TIMEOUT_S: Final = 300.0


def main() -> int:
    """Run the gateway; return its exit status."""
    state_dir, listener_fd = Path(sys.argv[1]), int(sys.argv[2])

    async def work() -> None:
        startup.enable_gc()
        updates = asyncio.StreamReader(MAX_UPDATE_BYTES)
        protocol = asyncio.StreamReaderProtocol(updates)
        pipe, _ = await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin.buffer)
        with closing(pipe), socket.socket(fileno=listener_fd) as listener:
            listener.setblocking(False)
            if (first := await _read_update(updates)) is not None:
                await Gateway(state_dir, first, SystemClock()).run(listener, updates)

    logging.configure("gateway")
    exclude_memory_from_core_dumps()  # it holds users' tokens
    os.umask(0o077)  # for the sockets of the two servers
    return run("gateway", state_dir, work)


async def _read_update(updates: asyncio.StreamReader) -> GatewayUpdate | None:
    line = await updates.readline()
    return msgspec.json.decode(line, type=GatewayUpdate) if line.endswith(b"\n") else None


class Gateway:
    """The listener, the gRPC and HTTP servers behind it, and the state that the manager sends."""

    def __init__(self, state_dir: Path, first: GatewayUpdate, clock: Clock) -> None:
        self._state_dir = state_dir
        self._clock = clock
        self._connections = ConnectionTable()
        self._logins = LoginLimiter(self._connections, clock)
        self._apply(first)

    async def run(self, listener: socket.socket, updates: asyncio.StreamReader) -> None:
        """Serve until `updates` ends."""
        backends = {GRPC: self._state_dir / "run" / "user-rpc.sock", HTTP: self._state_dir / "run" / "user-http.sock"}
        async with AsyncExitStack() as stack:
            channel = await stack.enter_async_context(unix_channel(sockets(self._state_dir).control))
            node = await stack.enter_async_context(Client(sockets(self._state_dir)))
            manager = ManagerLink(channel, self._logins, lambda: self._settings, DiskFaults(node, self._clock))
            server = grpc.aio.server(
                handlers=(RpcProxy(self._connections, manager),),
                interceptors=(AuthAndErrorInterceptor(),),
                options=SERVER_OPTIONS,
            )
            server.add_insecure_port(f"unix:{backends[GRPC]}")
            await stack.enter_async_context(serving(server, grace_s=0))
            runner = make_runner(DockerApi(self._connections, manager, self._state_dir).make_app(), HTTP_IDLE_TIMEOUT_S)
            await runner.setup()
            stack.push_async_callback(runner.cleanup)
            backends[HTTP].unlink(missing_ok=True)
            http_socket = socket.create_server(str(backends[HTTP]), family=socket.AF_UNIX)
            stack.callback((await listen(runner, http_socket)).close)
            handshakes = stack.enter_context(closing(HandshakeQueue(self._clock)))
            user_port = UserPortListener(self._connections, handshakes, backends, lambda: self._context, self._hello)
            await race(self._follow(updates), user_port.run(listener))

    async def _follow(self, updates: asyncio.StreamReader) -> None:
        while (update := await _read_update(updates)) is not None:
            self._apply(update)

    def _apply(self, update: GatewayUpdate) -> None:
        if update.settings is not None:
            self._settings: GatewaySettings = update.settings
            self._context = tls_context(update.settings)
        self._has_quorum_until_s = self._clock.monotonic() + MANAGER_SILENCE_S if update.has_quorum else 0.0
        self._logins.apply(update)

    def _hello(self) -> Hello:
        return Hello(self._settings.root_pem, has_quorum=self._clock.monotonic() < self._has_quorum_until_s)

"""The stack of one health check case, and the clients that measure it."""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import os
import signal
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from scripts.apps.engines import Compose, Container, Engine
from scripts.trial.deployment import CommandError
from swarmpy.util.aio.exception_groups import unwrap_exception_group
from swarmpy.worker.machine.namespace import open_in

Services = Mapping[str, Mapping[str, Any]]
"""The `services` of a Compose file."""
_REQUEST_INTERVAL_S: Final = 0.5
_REQUEST_TIMEOUT_S: Final = 5.0
_STEADY_REQUESTS: Final = 20
_SETTLE_TIMEOUT_S: Final = 150.0


@dataclass(frozen=True)
class Figure:
    """A measurement, which is infinite if the awaited event never came.

    Args:
        limit: the highest value that passes under swarmpy. With `is_relative`, it is added to Compose's value.
    """

    value: float
    limit: float = math.inf
    is_relative: bool = False


@dataclass
class Traffic:
    """One client's requests, in the order of their starts. Each yields the time of its success, or None."""

    requests: list[asyncio.Task[float | None]] = field(default_factory=list)

    @property
    def failures(self) -> int:
        return sum(request.done() and request.result() is None for request in self.requests)

    async def steady_since(self) -> float:
        """Wait for an unbroken series of successes, and return when it began, or infinity after a timeout."""
        deadline_s = time.monotonic() + _SETTLE_TIMEOUT_S
        series: list[float] = []
        position = 0
        while time.monotonic() < deadline_s:
            for request in self.requests[position:]:
                served_s = await request
                series = [] if served_s is None else [*series, served_s]
                position += 1
            if len(series) >= _STEADY_REQUESTS:
                return min(series)
            await asyncio.sleep(_REQUEST_INTERVAL_S)
        return math.inf


class HealthStack:
    """A stack on one engine. `outage_s` is the duration of the longest fault, and `figures` collects the results."""

    def __init__(self, name: str, services: Services, engine: Engine, outage_s: float) -> None:
        self.name, self.engine, self.outage_s = name, engine, outage_s
        self.services = {service: dict(keys) for service, keys in services.items()}
        self.is_compose = isinstance(engine, Compose)
        self.figures: dict[str, Figure] = {}
        site = engine.site
        self.shell = replace(
            engine.shells["laptop"], directory=site.home / name, transcript=site.output / f"{name}.txt"
        )
        self.shell.directory.mkdir()
        self._host = site.network.address(1)
        if self.is_compose:  # it cannot publish one port for several replicas
            for keys in self.services.values():
                keys.pop("scale", None)

    async def deploy(self) -> None:
        mounts = (mount for keys in self.services.values() for mount in keys.get("volumes", ()))
        document = {"services": self.services, "volumes": {mount.partition(":")[0]: {} for mount in mounts}}
        (self.shell.directory / "compose.yaml").write_text(json.dumps(document, indent=2))
        await self.engine.deploy(self.shell)

    async def containers(self) -> list[Container]:
        return await self.engine.containers(self.shell)

    async def send_signal(self, number: signal.Signals, count: int | None = None) -> float:
        """Signal the main process of `count` containers, by default of all, and return the time."""
        for container in (await self.containers())[:count]:
            os.kill(container.pid, number)
            self.shell.note(f"sent {number.name} to {container.service}")
        return time.monotonic()

    async def set_running(self, service: str, *, is_running: bool) -> None:
        if self.is_compose:
            await self.shell.run("docker-compose", "start" if is_running else "stop", service)
        else:
            await self.shell.run("swarmpy", "service", "scale", "--detach", f"{self.name}_{service}={is_running:d}")

    async def served_at(self, service: str, path: str = "/") -> float:
        """Return when a service starts to serve steadily, or infinity."""
        async with self.traffic(service, path) as traffic:
            return await traffic.steady_since()

    @contextlib.asynccontextmanager
    async def traffic(self, service: str, path: str = "/") -> AsyncIterator[Traffic]:
        """Send requests or queries to a service's published port at a fixed rate, however long each takes."""
        traffic = Traffic()

        async def send() -> None:
            while True:
                traffic.requests.append(group.create_task(self._request(service, path)))
                await asyncio.sleep(_REQUEST_INTERVAL_S)

        with unwrap_exception_group():
            async with asyncio.TaskGroup() as group:
                sender = group.create_task(send())
                yield traffic
                sender.cancel()

    async def query(self, sql: str) -> None:
        """Run a statement in the service `db`."""
        port, _, target = self.services["db"]["ports"][0].partition(":")
        if target == "3306":
            await self.shell.run("mariadb", "--no-defaults", "-h", self._host, "-P", port, "-e", sql, quiet=True)
        else:
            await self.shell.run("psql", "-h", self._host, "-p", port, "-U", "postgres", "-c", sql, quiet=True)

    async def _request(self, service: str, path: str) -> float | None:
        try:
            async with asyncio.timeout(_REQUEST_TIMEOUT_S):
                await (self.query("SELECT 1") if service == "db" else self._get(service, path))
        except (CommandError, OSError) as error:
            self.shell.note(f"a request to {service}{path} failed: {error!r}")
            return None
        return time.monotonic()

    async def _get(self, service: str, path: str) -> None:
        """Send a GET from the laptop. A curl process for each request would load the machine that is measured."""
        port = int(self.services[service]["ports"][0].partition(":")[0])
        loop = asyncio.get_running_loop()
        with open_in(self.shell.location.netns, socket.socket) as connection:
            connection.setblocking(False)
            await loop.sock_connect(connection, (self._host, port))
            await loop.sock_sendall(connection, f"GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n".encode())
            response = await loop.sock_recv(connection, 4096)
        if response.split()[1:2] != [b"200"]:
            raise CommandError(f"the response is {response[:40]!r}")


Step = Callable[[HealthStack], Awaitable[None]]

"""Fakes of the data plane's dependencies, and factories for endpoints."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import TypeVar

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import (
    AppProtocol,
    Backend,
    HostPort,
    PublishMode,
    ServiceEndpoint,
    ServicePort,
    Transport,
)
from swarmpy.worker.dataplane.proxy.api import ListenKey, TrafficCounterRow
from swarmpy.worker.dataplane.sockets import NODE_SOCKET_PREFIX, Port, bind_socket


def service(
    name: str,
    *ports: ServicePort,
    service_id: str = "",
    vip: int = 0,
    stack: str = "",
    dnsrr: bool = False,
) -> ServiceEndpoint:
    """Return a service; its id is its name unless given."""
    return ServiceEndpoint(
        service_id=service_id or name, name=name, vip_index=vip, ports=ports, stack=stack, dnsrr=dnsrr
    )


def port(text: str) -> ServicePort:
    """Parse `[name=][published:]target[/udp][@host][+http]`."""
    text, _, http = text.partition("+")
    text, _, mode = text.partition("@")
    text, _, transport = text.partition("/")
    name, _, numbers = text.rpartition("=")
    published, _, target = numbers.rpartition(":")
    return ServicePort(
        target=int(target),
        published=int(published or 0),
        transport=Transport[transport.upper() or "TCP"],
        mode=PublishMode[mode.upper() or "INGRESS"],
        app_protocol=AppProtocol[http.upper() or "TCP"],
        name=name,
    )


def task(task_id: str, service_id: str, *ports: tuple[int, int], slot: int = 1, address: str = "127.0.0.2") -> Backend:
    """Return a backend on node `n-<address>`; `ports` are (target, host port)."""
    return Backend(
        task_id=task_id,
        service_id=service_id,
        slot=slot,
        node_id=f"n-{address}",
        address=address,
        ports=tuple(HostPort(target=target, port=number) for target, number in ports),
    )


T = TypeVar("T")


class FakeBalancer:
    """Records its calls in order, and closes the sockets that it is given."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.listeners: dict[ListenKey, tuple[socket.socket, str, ServicePort]] = {}
        self.backends: dict[str, tuple[Backend, ...]] = {}
        self.busy_tasks: frozenset[str] = frozenset()
        self.closed = False

    def apply(
        self,
        services: Mapping[str, ServiceEndpoint],
        backends: Mapping[str, tuple[Backend, ...]],
    ) -> None:
        assert services.keys() == backends.keys()
        ready = [backend.task_id for some in backends.values() for backend in some]
        self.calls.append(f"apply {sorted(services)} ready {ready}")
        self.backends.update(backends)

    def remove_service(self, service_id: str) -> None:
        self.calls.append(f"remove {service_id}")
        self.backends.pop(service_id, None)

    def resend_requests(self, task_ids: frozenset[str]) -> None:
        self.calls.append(f"resend {sorted(task_ids)}")

    def busy(self) -> frozenset[str]:
        return self.busy_tasks

    async def listen(self, key: ListenKey, sock: socket.socket, service_id: str, port: ServicePort) -> None:
        assert key not in self.listeners, f"{key} is listened on already"
        self.calls.append(f"listen {key.address}:{key.port} {service_id} {port.target}")
        self.listeners[key] = (sock, service_id, port)

    async def unlisten(self, key: ListenKey) -> None:
        self.calls.append(f"unlisten {key.address}:{key.port}")
        self.listeners.pop(key)[0].close()

    def counters(self) -> list[TrafficCounterRow]:
        return [TrafficCounterRow(service_id=s, port=0, connections=1) for s in sorted(self.backends)]

    async def drain(self) -> None:
        self.calls.append("drain")

    async def close(self) -> None:
        self.calls.append("close")
        for key in tuple(self.listeners):
            await self.unlisten(key)
        self.closed = True


class FakeNamespaces:
    """Fake namespaces that map paths to ids. `open_in` runs in the current namespace."""

    def __init__(self) -> None:
        self.existing: dict[Path, int] = {}
        self.checked: list[Path] = []
        self.entered: list[Path] = []
        self.error: SwarmError | None = None

    def identity(self, path: Path) -> int | None:
        self.checked.append(path)
        return self.existing.get(path)

    def open_in(self, path: Path, make: Callable[[], T]) -> T:
        self.entered.append(path)
        if self.error is not None:
            raise self.error
        if path not in self.existing:
            raise SwarmError(Code.NOT_FOUND, f"no network namespace is pinned at {path}")
        return make()


class FakeSockets:
    """A socket provider that always binds a free port on 127.0.0.1, and fails as configured."""

    def __init__(self) -> None:
        self.failing: set[Port] = set()
        self.absent: set[str] = set()  # addresses that this machine does not have
        self.calls: list[str] = []
        self.shared: dict[str, socket.socket] = {}
        self.taken: set[str] = {"node/netfilter"}  # socket names that `share` rejects
        self.held: dict[Port, socket.socket] = {}

    async def bind(self, port: Port) -> socket.socket:
        await asyncio.sleep(0)
        if port.address in self.absent:
            raise SwarmError(Code.UNAVAILABLE, f"cannot bind {port}: a test says that it is elsewhere")
        if port in self.failing:
            raise SwarmError(Code.ALREADY_EXISTS, f"cannot bind {port}: a test says so")
        self.calls.append(f"bind {port.address}:{port.port}/{port.transport}")
        if port not in self.held:
            self.held[port] = bind_socket(Port(port.transport, "127.0.0.1", 0))
        return self.held[port].dup()

    async def unbind(self, port: Port) -> None:
        if port in self.failing:
            raise SwarmError(Code.UNAVAILABLE, f"cannot unbind {port}: a test says so")
        self.calls.append(f"unbind {port.address}:{port.port}/{port.transport}")
        held = self.held.pop(port, None)
        if held is not None:
            held.close()

    async def share(self, name: str, make: Callable[[], socket.socket]) -> socket.socket:
        if name in self.taken:
            raise SwarmError(Code.ALREADY_EXISTS, f"{name}: a test says that it is another's")
        if name not in self.shared:
            self.shared[name] = socket.socket(type=socket.SOCK_DGRAM) if name.startswith(NODE_SOCKET_PREFIX) else make()
        return self.shared[name].dup()

    async def retain_shared(self, names: Collection[str]) -> None:
        for name in [name for name in self.shared if name not in names and not name.startswith(NODE_SOCKET_PREFIX)]:
            self.shared.pop(name).close()

    async def watch(self) -> None:
        return

    async def sync_supervisor(self) -> None:
        self.calls.append("keep")

    def close(self) -> None:
        while self.held:
            self.held.popitem()[1].close()
        while self.shared:
            self.shared.popitem()[1].close()

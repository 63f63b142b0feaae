from __future__ import annotations

import asyncio
import errno
import os
import socket
from collections.abc import Callable, Collection
from typing import Any

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.dataplane.sockets import (
    SUPERVISOR_CHECK_INTERVAL_S,
    InProcessSocketProvider,
    Port,
    SocketProvider,
    SupervisorSocketProvider,
    bind_socket,
)
from tests.support.clock import FakeClock, settle


class FakeSupervisor:
    """Binds, and keeps copies until it dies."""

    def __init__(self) -> None:
        self.pid = 1
        self.away = False
        self.held: dict[tuple[str, str, int], socket.socket] = {}
        self.named: dict[str, socket.socket] = {}
        self.closed = False
        self.status_calls = 0
        self._died = asyncio.Event()

    async def bind(self, transport: str, address: str, port: int) -> socket.socket:
        key = (transport, address, port)
        if key not in self.held:
            self.held[key] = bind_socket(Port("tcp", "127.0.0.1", 0))
        return self.held[key].dup()

    async def unbind(self, transport: str, address: str, port: int) -> None:
        self.held.pop((transport, address, port)).close()

    async def return_socket(self, transport: str, address: str, port: int, sock: socket.socket) -> None:
        key = (transport, address, port)
        if key not in self.held:
            self.held[key] = sock.dup()

    async def store_socket(self, name: str, sock: socket.socket) -> None:
        if self.away:
            raise SwarmError(Code.UNAVAILABLE, "a test says so")
        self.named.setdefault(name, sock.dup())

    async def fetch_socket(self, name: str) -> socket.socket:
        if name not in self.named:
            raise SwarmError(Code.NOT_FOUND, "there is none")
        return self.named[name].dup()

    async def retain_sockets(self, names: Collection[str]) -> None:
        for name in self.named.keys() - names:
            self.named.pop(name).close()

    async def status(self) -> dict[str, Any]:
        self.status_calls += 1
        if self.away:
            raise SwarmError(Code.UNAVAILABLE, "cannot talk to the supervisor: a test says so")
        return {"ok": True, "pid": self.pid}

    async def wait_for_exit(self, pid: int) -> None:
        if pid == self.pid:
            await self._died.wait()

    def die(self) -> None:
        self.pid += 1
        self._died.set()
        self._died = asyncio.Event()
        while self.held:
            self.held.popitem()[1].close()
        while self.named:
            self.named.popitem()[1].close()

    def close(self) -> None:
        self.closed = True


async def test_a_new_supervisor_gets_the_sockets_that_died_with_the_old_one() -> None:
    clock, supervisor = FakeClock(), FakeSupervisor()
    sockets = SupervisorSocketProvider(supervisor, clock=clock)
    port = Port("tcp", "127.0.0.2", 8080)
    with await sockets.bind(port) as mine:
        async with asyncio.TaskGroup() as tasks:
            watching = tasks.create_task(sockets.watch())
            await settle()
            supervisor.away = True
            supervisor.die()
            await clock.advance(3 * SUPERVISOR_CHECK_INTERVAL_S)
            assert supervisor.held == {}
            supervisor.away = False
            await clock.advance(2 * SUPERVISOR_CHECK_INTERVAL_S)
            assert supervisor.held[port].getsockname() == mine.getsockname()
            watching.cancel()
        supervisor.die()
        await sockets.sync_supervisor()
        assert list(supervisor.held) == [port], "at the end of a process it is looked at once more"
        await sockets.unbind(port)
        assert supervisor.held == {}
    sockets.close()
    assert supervisor.closed


async def test_a_living_supervisor_is_not_polled_but_gets_a_socket_that_it_missed() -> None:
    clock, supervisor = FakeClock(), FakeSupervisor()
    sockets = SupervisorSocketProvider(supervisor, clock=clock)
    async with asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(sockets.watch())
        await clock.advance(10 * SUPERVISOR_CHECK_INTERVAL_S)
        assert supervisor.status_calls == 1
        supervisor.away = True
        (await sockets.share("dns", socket.socket)).close()
        supervisor.away = False
        await clock.advance(SUPERVISOR_CHECK_INTERVAL_S)
        assert list(supervisor.named) == ["dns"]
        watching.cancel()
    supervisor.die()
    sockets.close()


async def test_bind_returns_the_same_socket_until_unbind() -> None:
    sockets = InProcessSocketProvider()
    port = Port("tcp", "127.0.0.1", 0)
    with await sockets.bind(port) as first, await sockets.bind(port) as second:
        assert first.getsockname() == second.getsockname()
        assert first.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) == 1
        taken = Port("tcp", "127.0.0.1", first.getsockname()[1])
        with pytest.raises(SwarmError, match="it is in use by another process") as caught:
            await InProcessSocketProvider().bind(taken)
        assert caught.value.code is Code.ALREADY_EXISTS
    await sockets.unbind(port)
    await sockets.unbind(port)
    with bind_socket(taken):
        sockets.close()


def test_non_local_address_is_reported() -> None:
    with pytest.raises(SwarmError, match="no interface of this machine") as caught:
        bind_socket(Port("udp", "192.0.2.1", 5354))
    assert caught.value.code is Code.UNAVAILABLE


async def test_descriptor_exhaustion_raises_unavailable(monkeypatch: pytest.MonkeyPatch) -> None:
    """Connections may have them all: those would be lost with the process."""

    def refuse(*_: object) -> socket.socket:
        raise OSError(errno.EMFILE, "Too many open files")

    sockets = InProcessSocketProvider()
    port = Port("udp", "127.0.0.1", 0)
    (await sockets.bind(port)).close()
    (await sockets.share("7/udp", fresh)).close()
    monkeypatch.setattr(socket.socket, "dup", refuse)
    for again in (sockets.bind(port), sockets.share("7/udp", fresh)):
        with pytest.raises(SwarmError, match="out of file descriptors") as caught:
            await again
        assert caught.value.code is Code.UNAVAILABLE
    sockets.close()
    monkeypatch.setattr(socket, "socket", refuse)
    with pytest.raises(SwarmError, match="out of file descriptors"):
        bind_socket(port)


def inode(sock: socket.socket) -> int:
    return os.fstat(sock.fileno()).st_ino


def fresh() -> socket.socket:
    return bind_socket(Port("udp", "127.0.0.1", 0))


async def test_shared_socket_survives_a_process_restart() -> None:
    supervisor = FakeSupervisor()
    sockets = SupervisorSocketProvider(supervisor, clock=FakeClock())
    with await sockets.share("7/udp", fresh) as first, await sockets.share("7/udp", fresh) as second:
        assert inode(first) == inode(second)
        sockets.close()
        sockets = SupervisorSocketProvider(supervisor, clock=FakeClock())
        with await sockets.share("7/udp", fresh) as after:
            assert inode(after) == inode(first)
    await sockets.retain_shared([])
    assert supervisor.named == {}
    sockets.close()


async def test_shared_socket_is_sent_to_the_next_supervisor() -> None:
    supervisor = FakeSupervisor()
    sockets = SupervisorSocketProvider(supervisor, clock=FakeClock())
    await sockets.sync_supervisor()
    supervisor.away = True
    (await sockets.share("7/udp", fresh)).close()
    assert supervisor.named == {}
    supervisor.away = False
    await sockets.sync_supervisor()
    assert set(supervisor.named) == {"7/udp"}
    sockets.close()
    supervisor.die()


@pytest.mark.parametrize(
    "make", [InProcessSocketProvider, lambda: SupervisorSocketProvider(FakeSupervisor(), clock=FakeClock())]
)
async def test_failed_socket_creation_is_not_cached(make: Callable[[], SocketProvider]) -> None:
    sockets = make()

    def refuse() -> socket.socket:
        raise SwarmError(Code.ALREADY_EXISTS, "the task holds it")

    with pytest.raises(SwarmError, match="the task holds it"):
        await sockets.share("7/udp", refuse)
    (await sockets.share("7/udp", fresh)).close()
    await sockets.retain_shared([])
    sockets.close()

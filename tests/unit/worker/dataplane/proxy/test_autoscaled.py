"""Clients of a service that is autoscaled, scales to zero, is being updated, or has a primary."""

import asyncio
import socket
from collections import Counter

import pytest
from msgspec.structs import replace

from scripts.cluster import until
from swarmpy.model.networking.endpoints import (
    WAKE_TIMEOUT_S,
    AppProtocol,
    Backend,
    HostPort,
    ServiceEndpoint,
    ServicePort,
    Transport,
)
from swarmpy.worker.dataplane.proxy.api import ListenKey
from tests.support.balancer import SERVICE, TARGET, backend, echo, rig
from tests.support.http_peers import named_backend, read_response

IDLE = {SERVICE: ServiceEndpoint(SERVICE, "web", scales_to_zero=True)}
UPDATING = {SERVICE: ServiceEndpoint(SERVICE, "web", is_updating=True)}


async def test_waiting_client_is_reported_repeatedly_and_outlasts_the_usual_timeout():
    async with rig() as made:
        made.balancer.apply(IDLE, {SERVICE: ()})
        reader, _ = await made.open()
        await until(lambda: made.woken == [SERVICE])
        await made.clock.advance(WAKE_TIMEOUT_S - 20)
        await until(lambda: made.woken == [SERVICE, SERVICE])

        def greet(_reader, writer):
            writer.write(b"awake")
            writer.close()

        async with await asyncio.start_server(greet, "127.0.0.1", 0) as server:
            made.set_ready_backends([backend("task", server.sockets[0].getsockname()[1])])
            assert await reader.read() == b"awake"


@pytest.mark.parametrize("services", [IDLE, UPDATING])
async def test_waiting_clients_reach_the_first_task_a_few_at_a_time(services):
    async with rig() as made:
        made.balancer.apply(services, {SERVICE: ()})
        clients = [await made.open() for _ in range(21)]
        await until(lambda: made.counters().held == 21)
        made.set_ready_backends([await made.servers.start("task", echo)])
        assert made.counters("task").connections == 4
        for reader, writer in clients:
            writer.write(b"hi")
            assert await reader.readexactly(2) == b"hi"


async def test_a_client_waits_for_an_update_no_longer_than_for_a_service_at_zero():
    async with rig() as made:
        made.balancer.apply(UPDATING, {SERVICE: ()})
        await made.open()
        await until(lambda: made.counters().held == 1)
        await made.clock.advance(WAKE_TIMEOUT_S)
        await until(lambda: made.counters().refused == 1)
        assert made.woken == []


async def test_client_is_refused_if_no_task_starts():
    async with rig() as made:
        made.balancer.apply(IDLE, {SERVICE: ()})
        await made.open()
        await until(lambda: bool(made.woken))
        await made.clock.advance(WAKE_TIMEOUT_S)
        await until(lambda: made.counters().refused == 1)


async def test_other_services_are_not_reported():
    async with rig() as made:
        await made.open()
        await until(lambda: made.counters().held == 1)
        assert made.woken == []


@pytest.mark.slow
async def test_datagram_wakes_the_service_and_is_delivered():
    listener, task, client = (socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) for _ in range(3))
    with task, client:
        for sock in (listener, task):
            sock.bind(("127.0.0.1", 0))
        async with rig() as made:
            key = ListenKey(*listener.getsockname(), "udp")
            await made.balancer.listen(key, listener, SERVICE, ServicePort(TARGET, transport=Transport.UDP))
            made.balancer.apply(IDLE, {SERVICE: ()})
            client.sendto(b"first", key[:2])
            await until(lambda: made.woken == [SERVICE])
            port = HostPort(TARGET, task.getsockname()[1], Transport.UDP)
            made.set_ready_backends([Backend("task", SERVICE, 1, "node", "127.0.0.1", (port,))])
            assert await asyncio.get_running_loop().sock_recv(task, 100) == b"first"


@pytest.mark.parametrize(("autoscaled", "expected"), [(True, {b"old 2": 2, b"new 2": 2}), (False, {b"old 2": 4})])
async def test_persistent_connections_spread_to_a_task_that_the_autoscaler_adds(autoscaled, expected):
    async def post_on_each(connections):
        for _, writer in connections:
            writer.write(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\nhi")
        return Counter([(await read_response(reader)).body for reader, _ in connections])

    async with rig(AppProtocol.HTTP) as made:
        old, new = [await made.servers.start(name, named_backend(name.encode())) for name in ("old", "new")]
        made.set_ready_backends([old])
        connections = [await made.open() for _ in range(4)]
        assert await post_on_each(connections) == {b"old 2": 4}
        made.set_ready_backends([old, replace(new, autoscaled=autoscaled)])
        assert await post_on_each(connections) == expected
        opened = made.counters("old").connections
        assert await post_on_each(connections) == expected
        assert made.counters("old").connections == opened


async def test_clients_of_a_former_primary_are_reset_and_new_ones_wait_for_the_next():
    async with await asyncio.start_server(echo, "127.0.0.1", 0) as server, rig() as made:
        port = server.sockets[0].getsockname()[1]
        services = {SERVICE: ServiceEndpoint(SERVICE, "db", has_primary=True)}
        made.balancer.apply(services, {SERVICE: (backend("old", port),)})
        reader, writer = await made.open()
        writer.write(b"1")
        assert await reader.read(1) == b"1"
        made.set_ready_backends([])
        with pytest.raises(ConnectionResetError):
            await reader.read(1)

        reader, writer = await made.open()
        writer.write(b"2")
        await until(made.balancer.has_connections)
        await made.clock.advance(WAKE_TIMEOUT_S - 20)
        made.set_ready_backends([backend("new", port)])
        assert await reader.read(1) == b"2"

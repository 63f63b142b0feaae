"""Canary weights and requests by version in the load balancer."""

import asyncio
from collections import Counter

import pytest
from msgspec.structs import replace

from swarmpy.model.networking.endpoints import AppProtocol
from swarmpy.model.reports.version_counts import VersionCounts, merge_counts
from swarmpy.worker.dataplane.proxy.rollout import MAX_SWITCHES_PER_S, SwitchPacer
from tests.support.balancer import SERVICE, backend, close_connection, rig
from tests.support.http_peers import named_backend, ok, read_head, read_response, scripted_backend
from tests.support.ports import free_port

GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
POST = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\nhi"


async def send(connection, request=GET):
    connection[1].write(request)
    return await read_response(connection[0])


async def bodies(connection, count, request=GET):
    return Counter([(await send(connection, request)).body for _ in range(count)])


async def test_a_persistent_connection_follows_the_weight_until_promotion():
    async with rig(AppProtocol.HTTP) as made:
        old, new = [await made.servers.start(name, named_backend(name.encode())) for name in ("old", "new")]
        made.set_ready_backends([old])
        connection = await made.open()
        assert await bodies(connection, 1) == {b"old 0": 1}

        made.set_ready_backends([old, replace(new, canary=True, canary_weight=0.1)])
        assert await bodies(connection, 40, POST) == {b"old 2": 36, b"new 2": 4}

        made.set_ready_backends([old, new])
        assert len(await bodies(connection, 10)) == 1
        assert made.balancer.take_version_counts() == ()


async def test_new_connections_follow_the_weight():
    async with rig() as made:
        old, new = [await made.servers.start(name, named_backend(name.encode())) for name in ("old", "new")]
        made.set_ready_backends([old, replace(new, canary=True, canary_weight=0.25)])
        assert Counter([(await send(await made.open())).body for _ in range(8)]) == {b"old 0": 6, b"new 0": 2}


def test_switches_are_limited_under_load():
    pacer = SwitchPacer()
    due = [pacer.is_due(number, number / 5000) for number in range(15_000)]
    assert sum(due[10_000:]) == pytest.approx(MAX_SWITCHES_PER_S, rel=0.1)


async def test_errors_and_slow_responses_are_counted_by_version():
    async with rig(AppProtocol.HTTP) as made:

        async def fail_slowly(_head, _body):
            await made.clock.advance(2)
            return b"HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n"

        old = await made.servers.start("old", named_backend(b"old"))
        new = await made.servers.start("new", scripted_backend(fail_slowly))
        made.set_ready_backends([replace(one, analyzed_version=n, max_latency_s=1) for n, one in ((1, old), (2, new))])
        await bodies(await made.open(), 6)

        expected = (VersionCounts(SERVICE, 1, 3, 0, 3, 0), VersionCounts(SERVICE, 2, 3, 3, 3, 3))
        assert merge_counts(made.balancer.take_version_counts()) == expected
        assert made.balancer.take_version_counts() == ()


async def test_a_refused_connection_is_an_error_of_its_version_although_the_client_is_served():
    async with rig(AppProtocol.HTTP) as made:
        old = replace(await made.servers.start("old", named_backend(b"old")), analyzed_version=1)
        made.set_ready_backends([replace(backend("new", free_port()), analyzed_version=2), old])
        assert await bodies(await made.open(), 1) == {b"old 0": 1}
        assert set(made.balancer.take_version_counts()) == {
            VersionCounts(SERVICE, 1, 1),
            VersionCounts(SERVICE, 2, 1, 1),
        }


async def test_a_hanging_request_is_slow_once_and_a_slow_upload_is_not():
    async with rig(AppProtocol.HTTP) as made:
        has_head, has_body, may_respond = asyncio.Event(), asyncio.Event(), asyncio.Event()

        async def hang(reader, writer):
            await read_head(reader)
            has_head.set()
            await reader.readexactly(2)
            has_body.set()
            await may_respond.wait()
            writer.write(ok(b""))

        made.set_ready_backends([replace(await made.servers.start("new", hang), analyzed_version=2, max_latency_s=1)])
        reader, writer = await made.open()
        writer.write(POST[:-1])
        await has_head.wait()
        await made.clock.advance(5)
        writer.write(POST[-1:])
        await has_body.wait()
        assert made.balancer.take_version_counts() == ()

        await made.clock.advance(5)
        assert made.balancer.take_version_counts() == (VersionCounts(SERVICE, 2, timed=1, slow=1),)
        may_respond.set()
        await read_response(reader)
        await close_connection(writer)
        assert made.balancer.take_version_counts() == (VersionCounts(SERVICE, 2, requests=1),)

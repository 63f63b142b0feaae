"""The errors and slow responses that are counted for each version."""

import asyncio

import pytest

from scripts.cluster.polling import until
from swarmpy.model.reports.version_counts import VersionCounts
from swarmpy.worker.edge.config import ADMIN_SOCKET
from tests.support.edge import App, backend
from tests.support.edge_site import HOST, grpc_task, plain

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy"), pytest.mark.asyncio(loop_scope="module")]


async def test_a_grpc_status_counts_as_an_error_or_as_unknown(rig):
    async with grpc_task(rig, analyzed_version=2) as channel:
        await rig.controller.take_version_counts()
        for status in (b"INTERNAL", b"UNAVAILABLE", b"NOT_FOUND"):
            assert (await channel.unary_unary("/test.Test/Fail")(status).code()).name == status.decode()
        assert [message async for message in channel.stream_stream("/test.Test/Echo")(iter([b"one"]))] == [b"one"]
        assert await rig.controller.take_version_counts() == (VersionCounts("web", 2, requests=4, errors=2, unknown=1),)


async def test_errors_and_retries_are_counted_by_version(rig, app):
    await rig.set_routes(plain())
    async with App("two").serve() as new:
        await rig.set_backends(
            backend("old", app.port, analyzed_version=1), backend("new", new.port, analyzed_version=2)
        )
        assert await rig.controller.take_version_counts() == ()
        assert sorted([(await rig.get(HOST, "/fail/two")).status for _ in range(4)]) == [200, 200, 500, 500]
        expected = {VersionCounts("web", 1, requests=2), VersionCounts("web", 2, requests=2, errors=2)}
        assert set(await rig.controller.take_version_counts()) == expected

        assert [(await rig.get(HOST, "/drop/two")).status for _ in range(4)] == [200] * 4
        of_old, of_new = sorted(await rig.controller.take_version_counts(), key=lambda row: row.spec_version)
        assert of_old == VersionCounts("web", 1, requests=4)
        assert 2 <= of_new.errors == of_new.requests <= 4


async def test_broken_off_responses_and_timeouts_are_counted_once(rig, app):
    await rig.set_routes(plain(timeout_s=0.2))
    await rig.set_backends(backend("failing", app.port, analyzed_version=2))

    rows = []

    async def take_errors():
        rows.extend(new := await rig.controller.take_version_counts())
        return sum(row.errors for row in new)

    await take_errors()
    for path in ("/truncated", "/hold"):
        await rig.get(HOST, path)
        assert await until(take_errors, what="HAProxy has counted the failure, which its client may see first") == 1
    assert sum(row.requests for row in rows) == 2


async def test_late_and_hanging_responses_are_slow(rig, app):
    take = rig.controller.take_version_counts
    await rig.set_routes(plain())
    await rig.set_backends(backend("timed", app.port, analyzed_version=2, max_latency_s=30))
    await take()
    await rig.get(HOST)
    assert await take() == (VersionCounts("web", 2, requests=1, timed=1),)

    await rig.set_backends(backend("timed", app.port, analyzed_version=2, max_latency_s=0.01))
    await take()
    held = asyncio.create_task(rig.get(HOST, "/hold"))
    await app.holding.wait()
    assert await until(take, what="the request is overdue") == (VersionCounts("web", 2, timed=1, slow=1),)
    await asyncio.sleep(0.02)  # HAProxy's clock has whole milliseconds
    app.release.set()
    await held
    assert await take() == (VersionCounts("web", 2, requests=1),)


async def test_unreadable_counters_are_unknown_rather_than_zero(rig):
    await rig.set_routes(plain())
    assert await rig.controller.take_traffic() is not None
    (socket,) = rig.directory.rglob(ADMIN_SOCKET)
    moved = socket.rename(socket.with_name("moved"))
    try:
        assert await rig.controller.take_traffic() is None
    finally:
        moved.rename(socket)

"""The load balancer's traffic counts for cluster stats."""

from __future__ import annotations

import pytest

from scripts.cluster import until
from swarmpy.model.networking.endpoints import AppProtocol
from swarmpy.model.reports.stats_report import Traffic
from swarmpy.worker.dataplane.balancer_processes.counters import TrafficBuffer, merge_traffic
from tests.support.balancer import SERVICE, close_connection, echo, rig
from tests.support.http_peers import ok, read_head
from tests.support.ports import free_port


def responding(response):
    async def handler(reader, writer):
        await read_head(reader)
        writer.write(response)

    return handler


async def request(made, method=b"GET"):
    reader, writer = await made.open()
    writer.write(method + b" / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
    await reader.read()
    await close_connection(writer)


def take(made, *fields):
    return {row.task_id: tuple(getattr(row, field) for field in fields) for row in made.balancer.take_traffic()}


@pytest.mark.parametrize(
    ("method", "response", "errors"),
    [
        (b"GET", ok(b"hello"), 0),
        (b"GET", b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n", 0),
        (b"GET", b"HTTP/1.0 200 OK\r\n\r\nends at EOF", 0),
        (b"GET", b"HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n", 1),
        (b"GET", b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n", 1),
        (b"HEAD", b"HTTP/1.1 500 Oops\r\nContent-Length: 9\r\n\r\n", 1),
        (b"GET", b"HTTP/1.0 500 Oops\r\n\r\nends at EOF", 1),
        (b"GET", b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\ntruncated", 1),
        (b"GET", b"", 1),
    ],
)
async def test_each_request_counts_once_for_its_task(method, response, errors):
    async with rig(AppProtocol.HTTP) as made:
        good = await made.servers.start("good", responding(ok(b"")))
        made.set_ready_backends([good, await made.servers.start("tested", responding(response))])
        for _ in range(4):
            await request(made, method)

        assert take(made, "requests", "errors") == {"": (4, 2 * errors), "good": (2, 0), "tested": (2, 2 * errors)}


async def test_a_withdrawn_task_reports_its_last_errors_once():
    async with rig(AppProtocol.HTTP) as made:
        made.set_ready_backends([await made.servers.start("bad", responding(b""))])
        await request(made)
        await until(lambda: not made.balancer.has_connections())
        made.set_ready_backends([])

        assert take(made, "connections", "errors") == {"": (1, 1), "bad": (1, 1)}
        assert made.balancer.take_traffic() == []


async def test_open_connections_are_repeated_and_failed_connects_are_errors():
    async with rig() as made:
        dead = await made.servers.start("dead", echo, free_port())
        made.set_ready_backends([dead, await made.servers.start("live", echo)])
        await made.servers.stop("dead")
        for _ in range(2):
            reader, writer = await made.open()
            writer.write(b"x")
            await reader.readexactly(1)

        assert take(made, "active", "errors") == {"": (2, 1), "dead": (0, 1), "live": (2, 0)}
        assert take(made, "active", "connections", "errors") == {"": (2, 0, 0), "live": (2, 0, 0)}


def test_a_child_process_adds_up_increments_but_not_open_connections():
    buffer = TrafficBuffer()
    buffer.add([Traffic(service_id=SERVICE, active=3, requests=10)])
    buffer.add([Traffic(service_id=SERVICE, active=2, requests=5)])

    assert merge_traffic(buffer.take()) == [Traffic(service_id=SERVICE, active=2, requests=15)]
    assert merge_traffic(buffer.take()) == [Traffic(service_id=SERVICE, active=2)]

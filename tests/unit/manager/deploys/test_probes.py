"""The leader's requests to tasks, against real sockets."""

import asyncio

import pytest

from swarmpy.manager.deploys.probes import find_statuses, send_to_task
from swarmpy.manager.deploys.steps import Probe
from swarmpy.model.networking.endpoints import SmokeTest
from swarmpy.model.workload.smoke_test import NO_RESPONSE
from tests.support.ports import free_port


def request_to(port):
    return SmokeTest(80, "shop.example", "/api", reference_address="127.0.0.1", reference_port=port, scheme="https")


@pytest.mark.parametrize(
    ("response", "status"),
    [
        (b"HTTP/1.1 502 Bad Gateway\r\n\r\n", 502),
        (b"HTTP/1.0 200\n", 200),
        (b"-ERR unknown command\r\n", NO_RESPONSE),
        (b"", NO_RESPONSE),
        (b"x" * 70_000, NO_RESPONSE),
        (b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\nHTTP/1.1 500 Oops\r\n\r\n", 500),
    ],
    ids=["error", "terse", "not HTTP", "closed", "endless line", "early hints"],
)
async def test_a_request_is_like_one_on_the_route_and_only_a_status_line_counts(response, status):
    received = []

    async def respond(reader, writer):
        received.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(response)
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        assert await send_to_task(request_to(server.sockets[0].getsockname()[1]), 60.0) == status
    assert received[0].startswith(b"GET /api HTTP/1.1\r\nHost: shop.example\r\n")
    assert b"X-Forwarded-Proto: https\r\n" in received[0]


async def test_a_closed_port_is_no_response():
    assert await send_to_task(request_to(free_port()), 60.0) == NO_RESPONSE


async def test_an_entry_point_responds_if_any_of_its_tasks_does():
    async def send(request, timeout_s):
        return request.reference_port

    requests = {"mixed": [request_to(502), request_to(404)], "failing": [request_to(500)], "without tasks": []}
    requests |= {"unreachable": [request_to(0)], "partly unreachable": [request_to(0), request_to(502)]}
    statuses = await find_statuses(Probe(requests, 1.0, lambda state, statuses: state.deploy), send)
    assert list(statuses.values()) == [404, 500, NO_RESPONSE, 0, 502]


async def test_a_connection_that_times_out_says_nothing_about_the_task():
    assert await send_to_task(request_to(free_port()), 0.0) == 0

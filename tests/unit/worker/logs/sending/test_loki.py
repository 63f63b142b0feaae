"""Tests of the Loki driver: requests and error responses."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any

import pytest

from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.util.clock import SystemClock
from swarmpy.worker.logs.format import LogLine, Stream
from swarmpy.worker.logs.sending.drivers import LogDrivers
from swarmpy.worker.logs.sending.loki import loki_encoder
from swarmpy.worker.logs.sending.source import LogSource

LABELS = {"com.docker.swarm.service.name": "shop_web", "com.docker.stack.namespace": "shop", "com.example/team": "blue"}
SOURCE = LogSource("3g2etuwz9vl38eyg46j3h6l9t", "shop_web.1", labels=LABELS)


class Loki(ThreadingHTTPServer):
    """Answers each request with the next of its statuses, and keeps what it was sent."""

    daemon_threads = False  # so that closing it waits for those who are served

    def __init__(self, *statuses: int) -> None:
        super().__init__(("127.0.0.1", 0), Answer)
        self.statuses = iter(statuses)
        self.heads: list[tuple[str, dict[str, str]]] = []
        self.bodies: list[dict[str, Any]] = []
        self.url = f"http://me:secret@127.0.0.1:{self.server_port}/loki/api/v1/push"


class Answer(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Loki

    def do_POST(self) -> None:
        self.server.heads.append((self.path, dict(self.headers)))
        self.server.bodies.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.send_response(next(self.server.statuses))
        self.send_header("Content-Length", "4")
        self.end_headers()
        self.wfile.write(b"why\n")

    def log_message(self, *_: object) -> None:
        """Say nothing."""


@contextmanager
def listening(*statuses: int) -> Iterator[Loki]:
    with Loki(*statuses) as loki:
        thread = Thread(target=loki.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield loki
        finally:
            loki.shutdown()
            thread.join()


async def send(url: str, *lines: bytes, **options: str) -> int:
    """Send lines, and return how many were given up."""
    driver = LogDriver("loki", {"loki-url": url, **options})
    sender = LogDrivers(SystemClock(), random.Random(1)).open(driver, SOURCE, list)
    sender.append(Stream.STDOUT, lines)
    sender.close()
    await sender.run()
    return sender.dropped_lines


def test_labels_match_dockers_loki_driver() -> None:
    options = {"labels": "com.example/team"}
    [stream] = map(json.loads, loki_encoder(SOURCE, options, hostname="node1")(LogLine(1.5, Stream.STDERR, b"oh\n")))
    assert stream["stream"] == {
        "container_name": "shop_web.1",
        "com_example_team": "blue",
        "swarm_service": "shop_web",
        "swarm_stack": "shop",
        "host": "node1",
        "source": "stderr",
    }
    assert stream["values"] == [["1500000000", "oh"]]


def test_identical_lines_get_unique_timestamps() -> None:
    encode = loki_encoder(SOURCE, {"loki-external-labels": "job=x"}, hostname="node1")
    rows = [
        json.loads(stream) for text in (b".\n", b"\n", b".\n") for stream in encode(LogLine(1.0, Stream.STDOUT, text))
    ]
    assert [row["values"] for row in rows] == [[["1000000000", "."]], [["1000000001", "."]]]


async def test_lines_are_posted_in_one_batch_with_the_tenant() -> None:
    with listening(200) as loki:
        assert await send(loki.url, b"one\n", b"two\n", **{"loki-tenant-id": "shop"}) == 0
    [(path, headers)], [body] = loki.heads, loki.bodies
    assert path == "/loki/api/v1/push"
    assert (headers["X-Scope-OrgID"], headers["Authorization"]) == ("shop", "Basic bWU6c2VjcmV0")
    assert [row["values"][0][1] for row in body["streams"]] == ["one", "two"]


@pytest.mark.slow
async def test_status_503_and_429_are_retried_but_400_is_not() -> None:
    with listening(503, 429, 400) as loki:
        assert await send(loki.url, b"one\n", **{"loki-retries": "5"}) == 1
    assert len(loki.bodies) == 3
    assert loki.bodies[0] == loki.bodies[2]

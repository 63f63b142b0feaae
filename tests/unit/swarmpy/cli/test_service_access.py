"""Argument parsing and output of `service port-forward` and `service exec --all`."""

from __future__ import annotations

import asyncio
import io
import socket
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from swarmpy.cli.service.exec import exec_
from swarmpy.cli.service.exec_all import MAX_LINE_BYTES, PrefixedLineWriter
from swarmpy.cli.service.port_forward import _forward, parse_addresses, parse_port_mapping, port_forward
from swarmpy.cli.session import Session
from swarmpy.client import ListedService, ServiceSpec, ServiceStatus
from swarmpy.client.running_tasks import RunningTask
from swarmpy.client.sessions import Ended
from swarmpy.errors import Code, SwarmError
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task


@pytest.mark.parametrize(
    ("text", "ports"), [("80", (80, 80)), ("8080:80/tcp", (8080, 80)), (":80", (0, 80)), ("0:80", (0, 80))]
)
def test_port_mapping(text, ports):
    assert parse_port_mapping(text) == ports


@pytest.mark.parametrize("text", ["", "0", "80:", "http", "70000:80", "53/udp", "0.0.0.0:80:80"])
def test_invalid_port_mapping(text):
    with pytest.raises(SwarmError, match="invalid port"):
        parse_port_mapping(text)


def test_addresses():
    assert parse_addresses(()) == {"127.0.0.1": True, "::1": False}
    assert parse_addresses(("[::1],localhost", "0.0.0.0")) == {"::1": True, "127.0.0.1": True, "0.0.0.0": True}
    for text in ("", "example.test", "127.0.0.1:80"):
        with pytest.raises(SwarmError, match="invalid address"):
            parse_addresses((text,))


def test_lines_are_joined_across_chunks_and_split_when_too_long():
    out = io.StringIO()
    lines = PrefixedLineWriter(out, "web.1")
    for chunk in (b"a", b"b\n\nc", b"c" * MAX_LINE_BYTES, b"d"):
        lines.write(chunk)
    lines.flush()
    assert out.getvalue().splitlines() == ["web.1 | ab", "web.1 | ", f"web.1 | c{'c' * MAX_LINE_BYTES}", "web.1 | d"]


class OneOfThreeRunning(Session):
    """A session whose cluster has a service with three replicas, of which one runs. Commands in it succeed."""

    dial_error = Code.INVALID_ARGUMENT

    @property
    def fake_client(self):
        return SimpleNamespace(services=self, on_node=lambda _: SimpleNamespace(task_access=self))

    def run(self, work):
        return asyncio.run(work(self.fake_client))

    async def dial(self, target, port):
        raise SwarmError(self.dial_error, "refused")

    async def running_tasks(self, ref):
        return [RunningTask(task=Task("t1", "s1", 1, 1), name="web.1")]

    async def get(self, ref):
        return ListedService(service=Service("s1", ServiceSpec(name="web")), status=ServiceStatus(desired=3))

    async def exec(self, target, command, **options):
        return nullcontext(self)

    async def events(self):
        yield Ended(exit_code=0)


@pytest.mark.parametrize(("ref", "warns"), [("web", True), ("web.1", False), ("t1", False)])
def test_all_warns_about_tasks_that_are_not_running(ref, warns):
    err = io.StringIO()
    session = OneOfThreeRunning(out=io.StringIO(), err=err, environ={})
    assert exec_.main(["--all", ref, "true"], obj=session, standalone_mode=False) == 0
    assert ("only 1 of 3 tasks" in err.getvalue()) == warns


async def test_port_forward_keeps_listening_after_an_aborted_connection():
    errors = [ConnectionAbortedError(), OSError("the second accept")]

    class Listener(socket.socket):
        def accept(self):
            raise errors.pop(0)

    session = OneOfThreeRunning(out=io.StringIO(), err=io.StringIO(), environ={})
    with Listener() as listener, pytest.raises(OSError, match="the second accept"):
        listener.setblocking(False)
        await _forward(session, session.fake_client, "web", [([listener], 80)])


def test_port_forward_does_not_start_without_permission():
    out = io.StringIO()
    session = OneOfThreeRunning(out=out, err=io.StringIO(), environ={})
    session.dial_error = Code.PERMISSION_DENIED
    with pytest.raises(SwarmError, match="refused"):
        port_forward.main(["web", ":80"], obj=session, standalone_mode=False)
    assert out.getvalue() == ""

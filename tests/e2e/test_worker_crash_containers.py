"""Worker crashes while containers and sessions are active: no output is lost and nothing hangs."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import socket
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest
import pytest_asyncio

from scripts.cluster import Node, until
from scripts.cluster.node import PROGRAM
from scripts.cluster.processes import is_running
from tests.support import docker_registry
from tests.support.docker_cli import DOCKER, Docker
from tests.support.images import busybox_image, push
from tests.support.single_node import single_node

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.needs("containers", "docker-registry"),
]
FOREVER = "trap 'exit 0' TERM; while :; do sleep 0.05; done"
TALKER = "trap 'echo bye; echo failed >&2; exit 3' USR1; echo begun; while :; do sleep 0.05; done"
FLOOD_KIB = 20_000  # more than pipes, the worker and its client hold together


@pytest.fixture(scope="module")
def image() -> Iterator[str]:
    with docker_registry.DockerRegistry() as registry:
        push(registry.url, "idle", "1", busybox_image(cmd=("sh", "-c", FOREVER)))
        yield f"{registry.host}/idle:1"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node() -> AsyncIterator[Node]:
    async with single_node() as running:
        yield running


async def restart_worker(node: Node) -> None:
    """Kill the worker and wait for the next one."""
    await node.close()
    await asyncio.to_thread(node.kill, "worker")
    await node.ready()


async def test_port_stays_with_its_current_container(node: Node, image: str) -> None:
    publish = ("-p", "17082:80")
    await node.cli("run", "-d", "--name", "former", *publish, image)
    await node.cli("stop", "former")
    await node.cli("run", "-d", "--name", "present", *publish, image, "nc", "-ll", "-p", "80", "-e", "echo", "here")
    await restart_worker(node)
    await node.cli("run", "--rm", image, "true")  # the new worker has written its table

    def request() -> bytes:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", 17082), timeout=5) as sock:
            return sock.recv(100)
        return b""

    assert await until(lambda: asyncio.to_thread(request), what="the port leads to the container") == b"here\n"
    third = await node.cli("run", "--name", "third", *publish, image, check=False)
    assert third.status == 125
    assert "tcp port 17082 is already allocated" in third.err
    await node.cli("rm", "-f", "former", "present", "third")


@pytest.mark.parametrize("client", ["swarmpy", pytest.param("docker", marks=pytest.mark.needs("docker"))])
async def test_exec_finishes_after_its_client_disconnects(node: Node, image: str, client: str) -> None:
    """The command writes more than its stalled client reads, and then waits for input that no longer comes."""
    await node.cli("run", "-d", "--name", "busy", image)
    script = f"touch /begun; dd if=/dev/zero bs=1024 count={FLOOD_KIB}; cat; touch /ended"
    program = (DOCKER, "-H", Docker(node).host) if client == "docker" else (PROGRAM, "--state-dir", node.state_dir)
    words = [*program, "exec", "-i", "busy", "sh", "-c", script]
    pipe = asyncio.subprocess.PIPE

    async def has(path: str) -> bool:
        return (await node.cli("exec", "busy", "ls", path, check=False)).status == 0

    user = await asyncio.create_subprocess_exec(*words, stdin=pipe, stdout=pipe, stderr=pipe, env=node.environ)
    await until(lambda: has("/begun"), what="the command runs")
    await restart_worker(node)
    await until(lambda: has("/ended"), what="the command has ended")
    _, said = await user.communicate()
    assert user.returncode == 1
    assert "this session has ended, but the container's processes keep running" in said.decode()
    await until(lambda: nothing_left(node), what="nothing is left of the command")
    await node.cli("rm", "-f", "busy")


async def nothing_left(node: Node) -> bool:
    return not list(node.state_dir.glob("run/fifos/*/exec/*"))


async def inspected(node: Node, name: str) -> dict[str, Any]:
    document: dict[str, Any] = json.loads((await node.cli("container", "inspect", name)).out)[0]
    return document


async def has_said(node: Node, name: str, out: str, err: str = "") -> None:
    async def ask() -> bool:
        logs = await node.cli("logs", name)
        return (logs.out, logs.err) == (out, err)

    await until(ask, what=f"{name} has said {out!r} and {err!r}")


@pytest.mark.parametrize("killed", [("swarmpyd", "worker"), ("swarmpyd", "worker", "containerd")])
async def test_exit_while_worker_is_down_is_fully_reported(node: Node, image: str, killed: tuple[str, ...]) -> None:
    rules = {"ends": "no", "again": "on-failure:1"}
    for name, rule in rules.items():
        await node.cli("run", "-d", "--name", name, "--restart", rule, image, "sh", "-c", TALKER)
        await has_said(node, name, "begun\n")
    pids = [(await inspected(node, name))["State"]["Pid"] for name in rules]
    await node.close()
    for process in killed:
        node.kill(process)
    for pid in pids:
        os.kill(pid, signal.SIGUSR1)
    await until(lambda: not any(map(is_running, pids)), what="both have ended")
    node.start()
    await node.ready()

    await has_said(node, "ends", "begun\nbye\n", "failed\n")
    await has_said(node, "again", "begun\nbye\nbegun\n", "failed\n")
    state = (await inspected(node, "ends"))["State"]
    assert (state["Status"], state["ExitCode"]) == ("exited", 3)
    again = await inspected(node, "again")
    assert (again["State"]["Status"], again["RestartCount"]) == ("running", 1)
    await node.cli("rm", "-f", *rules)

"""Helpers that run commands and servers on the sample's nodes."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import AsyncIterator, Collection, Iterable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from scripts.cluster import Node, until
from swarmpy.worker.machine.namespace import open_in
from tests.support.swarm import is_listening

CONTAINER: Final = "--resolve-image never --stop-signal SIGKILL --update-monitor 1s"


async def run_commands(node: Node, lines: Iterable[str], statuses: Collection[int] = (0, 7)) -> None:
    """Run commands, and check their exit statuses. 7 is the status of `swarmpy run` with `/pause now`."""
    for line in lines:
        done = await node.cli(*shlex.split(line.replace("{root}", str(node.state_dir.parent))), check=False)
        assert done.status in statuses, f"{line}: {done.out}{done.err}"


def while_paused(name: str, lines: Iterable[str]) -> tuple[str, ...]:
    """Return commands that run `lines` while a node gets no new tasks."""
    return (f"node update --availability pause {name}", *lines, f"node update --availability active {name}")


async def has_replicas(node: Node, replicas: Mapping[str, str]) -> bool:
    listed = (await node.cli("service", "ls", "--format", "{{.Name}} {{.Replicas}}")).out.splitlines()
    shown = dict(line.split(maxsplit=1) for line in listed)
    return all(shown[name].startswith(count) for name, count in replicas.items())


@asynccontextmanager
async def serving(node: Node, port: int, *command: str) -> AsyncIterator[Path]:
    """Run a server in a node's network namespace, and yield the file with its output."""
    log = node.log_path.with_name(f"port-{port}.log")
    with log.open("wb") as output:
        server = await asyncio.create_subprocess_exec(*node.location.nsenter, *command, stdout=output, stderr=output)
    try:
        await until_listening(node, "127.0.0.1", port)
        yield log
    finally:
        server.kill()
        await server.wait()


async def until_listening(node: Node, address: str, port: int) -> None:
    await until(lambda: open_in(node.location.netns, lambda: is_listening(address, port)), what=f"port {port} is open")

"""Identifies the program or container that holds a port needed for routes, such as the user's previous proxy."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Set
from typing import Final

from swarmpy.errors import SwarmError
from swarmpy.linux import proc
from swarmpy.worker.machine import dockerd
from swarmpy.worker.machine.listening_ports import listeners, socket_holders

_DOCKER_PROGRAMS: Final = ("docker-proxy", "dockerd")


class PortHolders:
    """Finds the program that listens on a port. The search scans all processes, so its result is cached per socket."""

    def __init__(self) -> None:
        self._known: dict[int, tuple[Set[int], str]] = {}

    async def describe(self, port: int) -> str:
        """Describe what listens on a port, in words such as `the program nginx`."""
        inodes = (await asyncio.to_thread(listeners, [port])).get(port, set())
        if port not in self._known or self._known[port][0] != inodes:
            self._known[port] = inodes, await _describe(port, inodes)
        return self._known[port][1]


async def _describe(port: int, inodes: Set[int]) -> str:
    name = await asyncio.to_thread(_program_name, inodes)
    if name in _DOCKER_PROGRAMS and (socket := await asyncio.to_thread(dockerd.find_docker_socket)):
        with contextlib.suppress(SwarmError):  # on failure, fall back to the program's name, which identifies Docker
            if container := await dockerd.find_publishing_container(socket, port):
                return f"the Docker container {container}"
    return f"the program {name}" if name else "another program"


def _program_name(inodes: Set[int]) -> str:
    pids = [pid for holders in socket_holders(inodes).values() for pid in holders]
    name = proc.read(min(pids), "comm").decode(errors="replace") if pids else ""
    return "".join(filter(str.isprintable, name))

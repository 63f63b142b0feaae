"""The Docker engine that runs beside the node, if there is one."""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path
from typing import Any, Final

from swarmpy.linux import proc

_DEFAULT_SOCKET: Final = "/run/docker.sock"
_TIMEOUT_S: Final = 2.0


def find_docker_socket() -> str:
    """Return the socket of the dockerd that root runs on this host; empty if there is none.

    This looks for a dockerd process, because connecting to the default socket would make systemd start a stopped
    dockerd, and with it Docker's old containers.
    """
    for pid in proc.all_pids():
        if proc.read(pid, "comm") != b"dockerd\n":
            continue
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # it has exited, or is hidden
            is_here = all(Path(f"/proc/{pid}/ns/{kind}").samefile(f"/proc/self/ns/{kind}") for kind in ("net", "pid"))
            if is_here and Path(f"/proc/{pid}").stat().st_uid == 0:
                given = re.search(rb"\0(?:-H|--host)[=\0]?unix://(/[^\0]+)", proc.read(pid, "cmdline"))
                return os.fsdecode(given[1]) if given else _DEFAULT_SOCKET
    return ""


async def find_publishing_container(socket: str, port: int) -> str:
    """Return the name of Docker's container that publishes a TCP port; empty if there is none.

    Raises:
        SwarmError: Docker does not respond.
    """
    from swarmpy.deploy.adopt_swarm.docker_engine import connect  # only nodes with Docker need an HTTP client

    async with connect(f"unix://{socket}") as engine:
        for row in await engine.get("containers/json", timeout_s=_TIMEOUT_S):
            if any((entry.get("PublicPort"), entry["Type"]) == (port, "tcp") for entry in row.get("Ports") or ()):
                return container_name(row)
    return ""


def container_name(row: Any) -> str:
    """Return a container's name from Docker's container list. Take the shortest, since `--link` adds longer names."""
    return str(min(row.get("Names") or [row["Id"]], key=len)).lstrip("/")

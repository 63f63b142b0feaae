"""The replacement of a running HAProxy by a successor that shares its listening sockets and starts with its routes."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol

from swarmpy.errors import Code, SwarmError
from swarmpy.util.files import make_directory, write_atomic
from swarmpy.worker.edge import config
from swarmpy.worker.edge.maps import Maps
from swarmpy.worker.edge.plan import HaproxyContents, Server, Source
from swarmpy.worker.edge.runtime_api import Certificate, RuntimeApi, format_command

SUCCESSOR_TIMEOUT_S: Final = 30.0
_POLL_S: Final = 0.02
_BACKEND: Final = re.compile(r"^backend (\S+) from tasks\n", re.MULTILINE)


class Supervisor(Protocol):
    """swarmpyd's operations on one HAProxy. They raise `SwarmError` if swarmpyd refuses them or is not running."""

    async def sync(self) -> None:
        """Start, restart or stop HAProxy to match the configuration file."""

    async def step(self, step: str, **fields: object) -> Mapping[str, Any]:
        """Carry out a step of `HaproxyRunner.handle`, and return its response."""


class Snapshot(NamedTuple):
    """Everything that HAProxy has got through its runtime API."""

    contents: HaproxyContents
    admission: Maps
    certificates: Mapping[str, Certificate]
    source: Source


def loaded_files(files: Mapping[str, str], config_name: str, snapshot: Snapshot) -> dict[str, str]:
    """Return the files of an HAProxy that starts with the snapshot, given those of one that starts empty.

    An empty successor would accept its share of the connections at once, and respond with 503 until it is loaded.
    """
    contents, loaded = snapshot.contents, dict(files)
    for name, entries in (contents.maps | snapshot.admission).items():
        loaded[f"{name}.map"] = "".join(f"{format_command(entry)}\n" for entry in entries.items())
    loaded |= {name: certificate.pem for name, certificate in snapshot.certificates.items()}
    lines = (certificate.list_entry(name) for name, certificate in snapshot.certificates.items())
    loaded[config.CERTIFICATE_LIST] = "".join(f"{line}\n" for line in lines)
    servers: defaultdict[str, str] = defaultdict(str)
    for server in contents.servers:
        servers[server.backend] += _server_line(server, snapshot)
    loaded[config_name] = _BACKEND.sub(lambda section: section[0] + servers[section[1]], files[config_name])
    return loaded


def _server_line(server: Server, snapshot: Snapshot) -> str:
    contents = snapshot.contents
    state = ("weight", str(contents.weights.get(server, 1)), "enabled" if contents.servers[server] else "disabled")
    words = ("server", server.name, f"{server.address}:{server.port}", *server.options, *state)
    return f"    {format_command((*words, *snapshot.source.options_for(server)))}\n"


def new_admin_socket() -> str:
    """Return a name for a successor's control socket. With its predecessor's name, both would share one socket."""
    return f"{os.urandom(3).hex()}.s"


@contextlib.asynccontextmanager
async def successor_files(directory: Path, files: Mapping[str, str]) -> AsyncIterator[None]:
    """Write the successor's files, and delete them afterwards, since they include private keys.

    The directory itself stays, because it is the working directory of the processes that were started in it.
    """

    def write() -> None:
        make_directory(directory, mode=0o700)
        delete_successor_files(directory)
        if not (jail := directory / config.JAIL_DIRECTORY).is_symlink():
            jail.symlink_to(f"../{config.JAIL_DIRECTORY}")
        for name, text in files.items():
            write_atomic(directory / name, text.encode(), durable=False)

    try:
        await asyncio.to_thread(write)
        yield
    finally:
        await asyncio.to_thread(delete_successor_files, directory)


def delete_successor_files(directory: Path) -> None:
    for path in directory.glob("*"):
        if path.name != config.JAIL_DIRECTORY:
            path.unlink(missing_ok=True)


async def start_successor(supervisor: Supervisor, admin_socket: Path, sockets: str) -> None:
    """Start the successor, and return once it responds. Raises SwarmError if it exits or takes too long.

    Args:
        sockets: the UNIX socket that passes on the listening sockets, relative to the successor's directory.
    """
    await supervisor.step("start", sockets=sockets)
    try:
        async with asyncio.timeout(SUCCESSOR_TIMEOUT_S):
            while not await RuntimeApi(admin_socket).responds():
                if reason := (await supervisor.step("status"))["successor_exit"]:
                    raise SwarmError(Code.UNAVAILABLE, f"the new process failed ({reason})")
                await asyncio.sleep(_POLL_S)
    except TimeoutError:
        raise SwarmError(Code.UNAVAILABLE, f"the new process did not respond in {SUCCESSOR_TIMEOUT_S:g} s") from None

"""Docker Swarm as a baseline for benchmarks, with each dockerd in its own network namespace."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shutil
import signal
import subprocess
import tempfile
from base64 import b64encode
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

from scripts.bench.report import Value
from scripts.cluster import until
from scripts.cluster.network import Namespaces, can_make_namespaces
from scripts.cluster.node import Node, NodeLocation

DEFAULT_RUNTIME: Final = ("info", "--format", "{{.DefaultRuntime}}")
"""The arguments with which `swarmpy` and `docker` print the name of the default OCI runtime."""
SEARCH_PATH: Final = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
CALL_TIMEOUT_S: Final = 30.0
START_TIMEOUT_S: Final = 60.0
NO_NETWORKS: Final = ("--bridge=none", "--iptables=false", "--ip6tables=false", "--storage-driver=vfs")

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def docker_unavailable_reason() -> str | None:
    """Return why Docker Swarm cannot run here, or None if it can."""
    for program in ("dockerd", "containerd"):
        if shutil.which(program, path=SEARCH_PATH) is None:
            return f"{program} not found (apt-get install docker.io)"
    return None if can_make_namespaces() else "cannot create network namespaces: needs root"


class DockerError(Exception):
    """A Docker API call failed or got no response."""


class DockerApi:
    """A Docker Engine API client with one keep-alive connection. It supports one call at a time."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._connection: Connection | None = None

    async def call(self, method: str, path: str, body: object = None, *, timeout_s: float = CALL_TIMEOUT_S) -> Any:
        """Return the decoded response. Raises `DockerError` for an error status or no response."""
        data = b"" if body is None else json.dumps(body).encode()
        head = f"{method} {path} HTTP/1.1\r\nHost: docker\r\nContent-Type: application/json\r\n"
        request = f"{head}Content-Length: {len(data)}\r\n\r\n".encode() + data
        try:
            async with asyncio.timeout(timeout_s):
                self._connection = self._connection or await asyncio.open_unix_connection(self._path)
                status, response = await _exchange(self._connection, request)
        except (OSError, TimeoutError, ValueError, asyncio.IncompleteReadError) as error:
            self.close()
            raise DockerError(f"{method} {path}: {type(error).__name__}") from error
        except asyncio.CancelledError:
            self.close()
            raise
        if status >= 400:
            raise DockerError(f"{method} {path}: {status} {response.decode(errors='replace').strip()}")
        return json.loads(response) if response.strip() else None

    async def create_config(self, name: str, data: bytes, *, timeout_s: float = CALL_TIMEOUT_S) -> None:
        body = {"Name": name, "Data": b64encode(data).decode()}
        await self.call("POST", "/configs/create", body, timeout_s=timeout_s)

    def close(self) -> None:
        if self._connection is not None:
            self._connection[1].close()
            self._connection = None


async def _exchange(connection: Connection, request: bytes) -> tuple[int, bytes]:
    reader, writer = connection
    writer.write(request)
    head = (await reader.readuntil(b"\r\n\r\n")).lower()
    status = int(head.split(b" ", 2)[1])
    if b"transfer-encoding: chunked" in head:
        return status, await _read_chunked(reader)
    _, found, rest = head.partition(b"content-length: ")
    return status, await reader.readexactly(int(rest.split(b"\r\n", 1)[0])) if found else b""


async def _read_chunked(reader: asyncio.StreamReader) -> bytes:
    pieces = []
    while size := int(await reader.readuntil(b"\r\n"), 16):
        pieces.append(await reader.readexactly(size))
        await reader.readexactly(2)
    await reader.readexactly(2)
    return b"".join(pieces)


class DockerDaemon:
    """One dockerd with its containerd. `wrap` is a command that executes its arguments, which start dockerd."""

    def __init__(
        self, directory: Path, location: NodeLocation, options: Sequence[str] = NO_NETWORKS, wrap: Sequence[str] = ()
    ) -> None:
        self.location = location
        self._options, self._wrap = tuple(options), tuple(wrap)
        self.socket = directory / "sock"
        self.api = DockerApi(self.socket)
        self._dir = directory
        self._process: subprocess.Popen[bytes] | None = None
        directory.mkdir()

    def start(self) -> None:
        program = shutil.which("dockerd", path=SEARCH_PATH)
        assert program is not None, "the caller checked that dockerd is installed"
        here = self._dir
        places = ("--data-root", here / "data", "--exec-root", here / "exec", "--pidfile", here / "pid")
        arguments = (*self._options, *map(str, places), "-H", f"unix://{self.socket}")
        command = [*self.location.nsenter, *self._wrap, program, *arguments]
        with (here / "log").open("ab") as log:
            environ = {**os.environ, "PATH": SEARCH_PATH}
            self._process = subprocess.Popen(command, stdout=log, stderr=log, env=environ, start_new_session=True)

    @property
    def pid(self) -> int:
        """The pid of the started dockerd."""
        assert self._process is not None, "it was started"
        return self._process.pid

    async def is_responding(self) -> bool:
        with contextlib.suppress(DockerError):
            await self.api.call("GET", "/version", timeout_s=2.0)
            return True
        return False

    def kill(self) -> None:
        """Kill dockerd, and also its containerd, which would block the next start."""
        self._signal_and_wait(signal.SIGKILL)
        with contextlib.suppress(OSError, ValueError):
            os.kill(int((self._dir / "exec/containerd/containerd.pid").read_text()), signal.SIGKILL)
        (self._dir / "pid").unlink(missing_ok=True)

    def unmount(self) -> None:
        """Unmount the network namespaces that dockerd leaves behind."""
        for pinned in (self._dir / "exec" / "netns").glob("*"):
            subprocess.run(["umount", str(pinned)], capture_output=True, check=False)

    def stop(self) -> None:
        """Stop dockerd gracefully, or kill it after a timeout."""
        if self._process is not None and self._process.poll() is None:
            self._process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(START_TIMEOUT_S)
                return
        self.kill()

    def _signal_and_wait(self, number: signal.Signals) -> None:
        if self._process is not None and self._process.poll() is None:
            self._process.send_signal(number)
            self._process.wait()


class DockerSwarm:
    """A Docker swarm. Use it with `async with`.

    Args:
        role: the role of all nodes except the first, which is a manager.
    """

    def __init__(self, nodes: int, options: Sequence[str] = NO_NETWORKS, *, role: str = "Manager") -> None:
        self._role = role
        self.network = Namespaces()
        self._root = Path(tempfile.mkdtemp(prefix="dockers-"))
        places = [self.network.locate(n) for n in range(1, nodes + 1)]
        self.daemons = [DockerDaemon(self._root / str(n), location, options) for n, location in enumerate(places, 1)]

    async def __aenter__(self) -> Self:
        try:
            for daemon in self.daemons:
                daemon.start()
            for daemon in self.daemons:
                await until(daemon.is_responding, what="dockerd responds", deadline_s=START_TIMEOUT_S)
            first, *others = self.daemons
            address = f"{first.location.address}:2377"
            await first.api.call("POST", "/swarm/init", {"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": address})
            for daemon in others:
                await self._join(daemon, address)
        except BaseException:
            self._discard()
            raise
        return self

    async def _join(self, daemon: DockerDaemon, address: str) -> None:
        token = (await self.daemons[0].api.call("GET", "/swarm"))["JoinTokens"][self._role]
        own = f"{daemon.location.address}:2377"
        body = {"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": own, "RemoteAddrs": [address], "JoinToken": token}
        await daemon.api.call("POST", "/swarm/join", body, timeout_s=2 * CALL_TIMEOUT_S)

    async def leader(self) -> DockerDaemon:
        """Wait until all managers are reachable, and return the leader."""

        async def find_leader() -> DockerDaemon | None:
            for daemon in self.daemons:
                with contextlib.suppress(DockerError):
                    rows = [n["ManagerStatus"] for n in await daemon.api.call("GET", "/nodes", timeout_s=5.0)]
                    if len(rows) < len(self.daemons) or any(row["Reachability"] != "reachable" for row in rows):
                        return None
                    addresses = {row["Addr"].partition(":")[0] for row in rows if row.get("Leader")}
                    return next((d for d in self.daemons if d.location.address in addresses), None)
            return None

        return await until(find_leader, what="Docker has elected a leader", deadline_s=2 * START_TIMEOUT_S)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await asyncio.to_thread(self._discard)

    def _discard(self) -> None:
        for daemon in self.daemons:
            daemon.api.close()
            daemon.stop()
            daemon.unmount()
        self.network.close()
        shutil.rmtree(self._root, ignore_errors=True)


async def default_runtimes(node: Node) -> dict[str, str]:
    """Return the fields of a result that name the OCI runtimes of a node, and of a dockerd with default settings."""
    return {"runtime": (await node.cli(*DEFAULT_RUNTIME)).out.strip(), "peer_runtime": "runc"}


def peer_source(reason: str | None) -> dict[str, Value]:
    """Return the result field that states whether the baseline was measured or recorded earlier."""
    before = f"Docker Swarm 20.10.24, recorded earlier: {reason}"
    return {"peer_is": "measured in this run" if reason is None else before}

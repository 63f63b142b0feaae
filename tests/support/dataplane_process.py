"""A real data plane process, and a worker's connection to it."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import subprocess
import sys
from pathlib import Path

from scripts.cluster import until
from swarmpy.errors import SwarmError
from swarmpy.model.networking.endpoints import ENCODER, EndpointsUpdate
from swarmpy.worker.dataplane.client import DataPlaneClient
from swarmpy.worker.dataplane.protocol import Applied, Hello
from tests.support.ports import free_port

TIMEOUT_S = 60.0
ADDRESS = "127.0.0.1"


class DataPlaneProcess:
    """A data plane process with its own state directory. It binds its ports itself."""

    def __init__(self, state: Path) -> None:
        self.state = state
        self.dns_port = free_port()
        self.control = state / "run" / "dataplane.sock"
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "swarmpy.worker.dataplane", "--state-dir", str(self.state), "--addr", ADDRESS]
        self._process = subprocess.Popen([*command, "--dns-port", str(self.dns_port)], stderr=subprocess.PIPE)
        return self._process

    def stop(self, number: signal.Signals | None = None) -> int:
        """Send a signal if one is given, wait for the process to exit, and return its exit code."""
        assert self._process is not None
        if number is not None:
            self._process.send_signal(number)
        code = self._process.wait(TIMEOUT_S)
        assert self._process.stderr is not None
        self._process.stderr.close()
        self._process = None
        return code

    @property
    def running(self) -> bool:
        return self._process is not None


async def connect_dataplane(control: Path) -> DataPlaneClient:
    """Connect, retrying until the process is listening."""

    async def connect() -> DataPlaneClient | None:
        with contextlib.suppress(SwarmError):
            return await DataPlaneClient.connect(control, node_id="node", cluster_id="cluster")
        return None

    return await until(connect, what="the data plane listens")


async def apply_update(client: DataPlaneClient, update: EndpointsUpdate) -> Hello:
    """Send an update, wait until it is applied, and return the `Hello` with the VIP prefix."""
    await client.send_endpoints(ENCODER.encode(update))
    done = False
    async with asyncio.timeout(TIMEOUT_S), contextlib.aclosing(client.events()) as events:
        while not (done and client.hello and client.hello.vip_prefix and client.hello.dns_port):
            done = await anext(events) == Applied(revision=update.revision) or done
    assert client.hello is not None
    return client.hello

"""Helpers for the processes that benchmarks start, including the data plane."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from swarmpy.errors import SwarmError
from swarmpy.model.networking.endpoints import ENCODER, EndpointsUpdate
from swarmpy.worker.dataplane.client import DataPlaneClient
from swarmpy.worker.dataplane.protocol import Applied

STOP_TIMEOUT_S: Final = 10.0


def require(packages: Mapping[str, str]) -> None:
    """Exit if a program is missing. `packages` maps each program to its Debian package."""
    missing = [program for program in packages if shutil.which(program) is None]
    if missing:
        names = " ".join(packages[program] for program in missing)
        sys.exit(f"{' and '.join(missing)} not found: apt-get install {names}")


@contextlib.contextmanager
def stop_on_exit(process: subprocess.Popen[bytes]) -> Iterator[None]:
    """Stop a process when the context exits."""
    try:
        yield
    finally:
        process.terminate()
        try:
            process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


async def connect_dataplane(path: Path) -> DataPlaneClient:
    """Connect to a data plane, retrying until it listens."""
    while True:
        try:
            return await DataPlaneClient.connect(path, node_id="node", cluster_id="bench")
        except SwarmError:
            await asyncio.sleep(0.05)


async def apply_endpoints(path: Path, update: EndpointsUpdate) -> None:
    """Send a data plane its initial endpoints, and wait until it has applied them."""
    client = await connect_dataplane(path)
    await client.send_endpoints(ENCODER.encode(update))
    events = client.events()
    async for event in events:
        if isinstance(event, Applied) and event.revision == update.revision:
            break
    await events.aclose()
    await client.close()

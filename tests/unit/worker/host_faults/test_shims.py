"""Which shims would make a restart of containerd kill their containers."""

import asyncio
import json
import socket
import tempfile
from pathlib import Path

import pytest

from swarmpy.worker.host_faults.shims import BUNDLES, find_hung_shims


@pytest.fixture
def state():
    with tempfile.TemporaryDirectory() as directory:  # short enough for a socket
        yield Path(directory)


def add_bundle(state: Path, name: str, file: str = "address") -> str:
    (bundle := state / BUNDLES / "node" / name).mkdir(parents=True)
    address = f"unix://{state / name}"
    (bundle / file).write_text(address if file == "address" else json.dumps({"version": 3, "address": address}))
    return str(state / name)


@pytest.mark.parametrize("file", ["address", "bootstrap.json"])
async def test_a_shim_that_listens_but_does_not_respond_is_hung(state, file):
    with socket.create_server(add_bundle(state, "stopped", file), family=socket.AF_UNIX):
        assert await find_hung_shims(state, 0.01) == ["stopped"]


async def test_a_shim_that_responds_or_has_ended_is_not_hung(state):
    requests = []

    async def respond(reader, writer):
        requests.append(await reader.readuntil(b"working"))
        writer.write(bytes(10))
        writer.close()

    socket.create_server(add_bundle(state, "killed"), family=socket.AF_UNIX).close()
    add_bundle(state, "ended")
    async with await asyncio.start_unix_server(respond, add_bundle(state, "working")):
        assert await find_hung_shims(state, 60) == []
    assert requests[0] == b"\0\0\0\x2d\0\0\0\1\1\0\n\x17containerd.task.v2.Task\x12\7Connect\x1a\t\n\7working"

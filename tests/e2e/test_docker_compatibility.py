"""The same requests to Docker Engine and to swarmpy: every difference in the responses must be a known one."""

from __future__ import annotations

import asyncio
import os
import subprocess
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

import pytest

from scripts.bench.dockers import SEARCH_PATH, DockerSwarm
from tests.support.docker_requests import differences, read_requests, send_requests
from tests.support.images import busybox_entries, tar_bytes
from tests.support.single_node import single_node

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.asyncio,
    pytest.mark.needs("dockerd"),
]
DATA: Final = Path(__file__).parent.parent / "testdata" / "engine_api"
IMAGE: Final = ("-c", "CMD sh", "-c", "ENV PATH=/bin", "-", "box:latest")


async def test_responses_match_docker() -> None:
    requests = read_requests(DATA / "requests.txt")
    async with DockerSwarm(1, options=("--storage-driver=vfs",)) as dockers, single_node() as node:
        (daemon,) = dockers.daemons
        await daemon.api.call("POST", "/swarm/leave?force=1")
        command = ["docker", "-H", f"unix://{daemon.socket}", "import", *IMAGE]
        environ = {**os.environ, "PATH": SEARCH_PATH}
        rootfs = tar_bytes(busybox_entries())
        await asyncio.to_thread(subprocess.run, command, input=rootfs, check=True, capture_output=True, env=environ)
        archive = daemon.socket.parent / "box.tar"
        save = ["docker", "-H", f"unix://{daemon.socket}", "save", "-o", str(archive), "box:latest"]
        await asyncio.to_thread(subprocess.run, save, check=True, env=environ)
        await node.cli("image", "import", str(archive))
        theirs, ours = await asyncio.gather(
            send_requests(daemon.socket, requests, {"PORT": "2377"}),
            send_requests(node.state_dir / "run" / "docker.sock", requests, {"PORT": "2978"}),
        )
    known = [line for line in (DATA / "differences.txt").read_text().splitlines() if line and line[0] != "#"]
    asked = [request for request in requests if request.method != "UNTIL"]
    found = {
        f"{request.method} {request.path} {difference}"
        for request, mine, docker in zip(asked, ours, theirs, strict=True)
        for difference in differences(mine, docker)
    }
    new = sorted(one for one in found if not any(fnmatchcase(one, pattern) for pattern in known))
    assert not new, "\n".join(("answers differ from Docker's:", *new))

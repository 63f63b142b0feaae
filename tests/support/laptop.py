"""A client on the user port, whose project is at a path that the nodes do not have."""

from __future__ import annotations

import asyncio
import os
import shlex
import subprocess
from collections.abc import Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from scripts.cluster.command_line import reject_stack_traces
from scripts.cluster.node import PROGRAM
from scripts.cluster.polling import until
from scripts.cluster.release import python_for
from tests.support.images import busybox_image, write_layout_tar
from tests.support.overlay_swarm import OverlaySwarm, load_images

USER_PORT = 2376
IMAGE = "localhost:1/box:1"
DEPLOY = "stack deploy --resolve-image never -c"


@asynccontextmanager
async def swarm_with_user_port(size):
    async with OverlaySwarm(size) as running:
        write_layout_tar(running.root / "box.tar", {IMAGE: busybox_image()})
        for node in running.nodes:
            await load_images(node, running.root / "box.tar")
        await running.manager.cli("swarm", "update", f"--user-port={USER_PORT}")
        await until(lambda: USER_PORT in running.manager.listening_ports(), what="the user port is open")
        yield running


async def laptop(swarm: OverlaySwarm, tmp_path: Path, *role: str) -> Callable[..., Awaitable[str]]:
    """Return a function that runs a command where `tmp_path / "files"` is at a path that the nodes do not have."""
    token = await swarm.manager.cli("token", "create", *role, f"dev-{tmp_path.name[-8:]}")
    environ = {**os.environ, "SWARMPY_HOST": swarm.manager.address, "SWARMPY_TOKEN": token.out.strip()}
    (tmp_path / "laptop").mkdir()
    script = "mount -t tmpfs none laptop && mkdir laptop/shop && mount --bind files laptop/shop && cd laptop/shop"

    async def run(line, status=0, *, sources=None):
        """With `sources`, run the CLI of that release."""
        program = ("env", f"PYTHONPATH={sources}", python_for(sources), "-m", "swarmpy") if sources else (PROGRAM,)
        words = (*swarm.manager.location.nsenter, "unshare", "--mount", "sh", "-c", f'{script} && exec "$@"', "-")
        command = (*words, *map(str, program), *shlex.split(line))
        options = {"cwd": tmp_path, "env": environ, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        done = await asyncio.to_thread(subprocess.run, command, text=True, timeout=60, check=False, **options)
        reject_stack_traces(done.stdout)
        assert done.returncode == status, done.stdout
        return done.stdout

    return run

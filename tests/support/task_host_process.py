"""A real task host in a temporary state directory."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Self

from scripts.cluster import until
from scripts.cluster.forks import ForkedProcess
from scripts.cluster.node import remove_cgroup_tree
from swarmpy.errors import SwarmError
from swarmpy.worker.taskhost.client import TaskHostClient, socket_path

TIMEOUT_S = 60.0
STREAMS = (0, 1, 2)  # inherited from this process


def node_key(state_dir: Path) -> str:
    """Return the cgroup name of the node with this state directory."""
    return hashlib.sha256(str(state_dir).encode()).hexdigest()[:12]


def remove_cgroups(state_dir: Path) -> None:
    """Remove the cgroups that a killed worker left behind."""
    root, node = Path("/sys/fs/cgroup"), f"swarmpy/{node_key(state_dir)}"
    for top in (*root.glob(node), *root.glob(f"*/{node}")):
        remove_cgroup_tree(top)
    for top in Path("/sys/fs/cgroup").glob("*/swarmpy"):
        with contextlib.suppress(OSError):  # it still contains another node's cgroups
            top.rmdir()


class TaskHostProcess:
    """A task host. Its state `directory` has a short path for sockets, and is traversable by other users' tasks."""

    def __init__(self) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="swp-"))
        self.directory.chmod(0o711)
        self._process: ForkedProcess | None = None

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            await self.shut_down()
        finally:
            shutil.rmtree(self.directory)
            remove_cgroups(self.directory)

    async def start(self) -> None:
        """Start the process, and wait until it responds."""
        command = [sys.executable, "-m", "swarmpy.worker.taskhost", "--state-dir", str(self.directory)]
        self._process = ForkedProcess(command, os.environ, STREAMS)
        await until(self._is_responding, what="the task host responds")

    async def _is_responding(self) -> bool:
        try:
            client = await TaskHostClient.connect(socket_path(self.directory), lambda _: None)
        except SwarmError:
            return False
        await client.close()
        return True

    async def kill(self) -> None:
        """Simulate a crash of the task host. Its tasks keep running."""
        assert self._process is not None, "it was started"
        self._process.kill()

    async def shut_down(self) -> None:
        """Stop all tasks and the task host."""
        assert self._process is not None, "it was started"
        if self._process.poll() is None:
            client = await TaskHostClient.connect(socket_path(self.directory), lambda _: None)
            with contextlib.suppress(SwarmError):
                await client.shutdown(grace_s=0.2)
            await client.close()
        await asyncio.to_thread(self._process.wait, TIMEOUT_S)

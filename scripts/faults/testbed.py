"""The nodes of a round, with controls for their network, disks and clocks."""

from __future__ import annotations

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from scripts.cluster import ROOT, Cluster, LoopbackBlock, Namespaces, Node, can_make_namespaces
from scripts.faults.clock_hook.sitecustomize import OFFSET, VARIABLE
from scripts.faults.plan import FaultPlan
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.cluster import ClusterSpec

HOOK: Final = Path(__file__).with_name("clock_hook")
DISK_BYTES: Final = 384 * 1024 * 1024
"""Enough for two 64 MiB log segments, and two snapshots that contain everything the nemesis writes."""
BALLAST: Final = "ballast"
SPEC: Final = ClusterSpec(heartbeat_period_s=1.0, snapshot_interval=300)
"""Frequent snapshots, so that a manager that was down has to catch up from one."""


def can_cut() -> bool:
    """Return whether links between nodes can be cut, which needs root and network namespaces."""
    return os.geteuid() == 0 and can_make_namespaces()


def can_fill() -> bool:
    """Return whether a node can be given its own small disk, which needs root."""
    return os.geteuid() == 0


class FaultTestbed:
    """A cluster with fault injection controls. Use it as a context manager that encloses the cluster's lifetime."""

    def __init__(self, root: Path, plan: FaultPlan) -> None:
        """Prepare the testbed in `root`, an empty directory that also receives the logs."""
        self.namespaces = Namespaces() if plan.can_cut else None
        self.small_disk = f"node{plan.managers}" if plan.can_fill else ""
        self._root = root
        self._stack = contextlib.ExitStack()
        self.cluster = Cluster(network=self.namespaces or LoopbackBlock(), spec=SPEC, root=root)
        self._count = plan.managers

    def __enter__(self) -> FaultTestbed:
        with contextlib.ExitStack() as stack:
            stack.callback(self.cluster.network.close)
            if self.small_disk:
                stack.enter_context(_mount_small_disk(self._root / self.small_disk))
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    async def start(self) -> None:
        """Start the nodes and form the cluster."""
        for number in range(1, self._count + 1):
            node = self.cluster.new_node()
            self._offset_file(node).write_bytes(OFFSET.pack(0.0))
            node.environ["PYTHONPATH"] = os.pathsep.join((str(HOOK), str(ROOT)))
            node.environ[VARIABLE] = str(self._offset_file(node))
            assert node.name == f"node{number}", "nodes are numbered as they come"
            node.start()
        await self.cluster.form(self._count)

    async def is_healthy(self) -> bool:
        """Return whether all managers are reachable voters and exactly one is the leader."""
        try:
            rows = await self.cluster.list_nodes()
        except SwarmError:
            return False
        managers = [row.manager for row in rows if row.manager is not None]
        are_healthy = all(manager.reachable and not manager.learner for manager in managers)
        return len(managers) == self._count and are_healthy and sum(manager.leader for manager in managers) == 1

    def number(self, node: Node) -> int:
        """Return the number of a node on the network."""
        return self.cluster.nodes.index(node) + 1

    def set_clock(self, node: Node, offset_s: float) -> None:
        """Set a node's wall clock `offset_s` seconds ahead of the machine's."""
        with self._offset_file(node).open("r+b") as file:
            file.write(OFFSET.pack(offset_s))

    def fill_disk(self, node: Node) -> None:
        """Use up the free space of a node's small disk."""
        with contextlib.suppress(OSError), self._ballast(node).open("wb") as file:
            while True:
                file.write(bytes(64 * 1024))
                file.flush()

    def free_disk(self, node: Node) -> None:
        """Undo `fill_disk`."""
        self._ballast(node).unlink(missing_ok=True)

    def heal(self) -> None:
        """Revert all network, disk and clock faults, and resume suspended processes."""
        if self.namespaces is not None:
            self.namespaces.restore_all()
        for node in self.cluster.nodes:
            node.thaw()
            self.set_clock(node, 0.0)
            if node.name == self.small_disk:
                self.free_disk(node)

    def _ballast(self, node: Node) -> Path:
        return node.state_dir / BALLAST

    def _offset_file(self, node: Node) -> Path:
        return self._root / f"{node.name}.clock"


@contextlib.contextmanager
def _mount_small_disk(directory: Path) -> Iterator[None]:
    """Mount a small tmpfs on a directory."""
    directory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "swarmpy-faults", directory], check=True)
    try:
        yield
    finally:
        # Unmount lazily: an interrupted round may have left a process that still uses the file system.
        subprocess.run(["umount", "--lazy", directory], check=True)

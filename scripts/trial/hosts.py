"""Simulated hosts, each with its own network namespace, disk and power switch."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import subprocess
import sys
import uuid
from collections.abc import AsyncIterator, Iterable, Iterator
from pathlib import Path
from typing import Final

from scripts.cluster import ROOT, STOP_TASKS, Cluster, Namespaces, Node
from scripts.trial.disks import Disk
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.mesh import MeshSpec
from swarmpy.worker.volume.mount_syscalls import mount, unmount_below

_VISITORS: Final = 100
"""The number, on the hosts' network, of the machine from which the web load comes."""
_STORAGE: Final = 101
"""The number of the machine that stores the backups."""
# Each boot has its own mount namespace, so the host's mounts disappear with its processes, and its own boot id.
# A clone's records name paths on the original's disk. As on a real clone, those must lead to its own copy.
BOOT: Final = """
mount --bind "$TRIAL_ROOT/$SWARMPY_HOSTNAME.boot-id" /proc/sys/kernel/random/boot_id
[ -z "${TRIAL_COPIED_DISK:-}" ] || mount --bind "$TRIAL_OWN_DISK" "$TRIAL_COPIED_DISK"
exec "$@"
"""


def new_boot_id(root: Path, node: Node) -> None:
    (root / f"{node.name}.boot-id").write_text(f"{uuid.uuid4()}\n")


class Hosts(Cluster):
    """The trial's cluster. Use it with `async with`, inside `isolated_run`."""

    def __init__(self, *, managers: int = 3, workers: int = 0, mesh: bool = True, sources: Path = ROOT) -> None:
        self._namespaces = Namespaces()
        super().__init__(
            managers=managers,
            workers=workers,
            spec=ClusterSpec(mesh=MeshSpec() if mesh else None),
            network=self._namespaces,
            options=(*STOP_TASKS, "--containerd", ""),
            wrap=("unshare", "--mount", "sh", "-ec", BOOT, "sh"),
            sources=sources,
        )
        self.root.chmod(0o711)
        self._images = self.root / "disks"
        self._images.mkdir()
        mount("tmpfs", str(self._images), "tmpfs", 0, "mode=700")
        self._environ = {**os.environ, "TRIAL_ROOT": str(self.root)}
        self.visitors = self._namespaces.locate(_VISITORS)
        self.storage = self._namespaces.locate(_STORAGE)

    def new_node(self, *, name: str = "") -> Node:
        node = super().new_node(name=name)
        self.disk(node).create()
        new_boot_id(self.root, node)
        return node

    @contextlib.asynccontextmanager
    async def extra_host(self, log_directory: Path, *, clone_of: Node | None = None) -> AsyncIterator[Node]:
        """Boot a fourth host, with an empty disk or a copy of another's. On exit, destroy it and keep its log."""
        node = self.new_node()
        try:
            if clone_of is not None:
                await self._copy_disk(clone_of, node)
            await self.power_on(node)
            yield node
        finally:
            await self.power_off(node)
            (log_directory / f"{node.name}.log").write_text(node.log())
            self.disk(node).unmount()
            self.nodes.remove(node)

    def programs(self, node: Node) -> Path:
        """Return the directory of the `swarmpy` that runs the commands on a host."""
        return Path(sys.executable).parent

    def stop(self) -> None:
        """Power the hosts off. Their data is about to be deleted, so a graceful shutdown would only take longer."""
        for node in self.nodes:
            node.power_off()

    def discard(self) -> None:
        self.stop()
        if problems := unmount_below(self.root):
            raise RuntimeError("; ".join(problems))
        super().discard()

    def disk(self, node: Node) -> Disk:
        return Disk(self._images / node.state_dir.name, node.state_dir)

    async def snapshot(self, node: Node) -> Path:
        """Return a new snapshot of a host's disk, for `Disk.restore`."""
        image = self._images / f"snapshot-{uuid.uuid4().hex}"
        await asyncio.to_thread(self.disk(node).snapshot, image)
        return image

    async def boot_clone(self, node: Node) -> Node:
        """Boot a copy of a host's disk on a new host."""
        clone = self.new_node()
        await self._copy_disk(node, clone)
        await self.power_on(clone)
        return clone

    def unplug(self, node: Node) -> None:
        """Disconnect a host from the network, without its peers being notified."""
        self._namespaces.unplug(self._number(node))

    def plug_in(self, node: Node) -> None:
        self._namespaces.plug_in(self._number(node))

    @contextlib.contextmanager
    def cut_links(self, links: Iterable[tuple[Node, Node]], *, one_way: bool = False) -> Iterator[None]:
        """Drop the packets between each pair of hosts, with nftables on the switch. Cuts may overlap.

        Args:
            one_way: drop only the packets from the first host of a pair to the second.
        """
        table = f"bridge cut_{uuid.uuid4().hex}"
        directions = [pair for link in links for pair in ([link] if one_way else [link, link[::-1]])]
        pairs = ", ".join(f"{source.address} . {destination.address}" for source, destination in directions)
        chain = f"type filter hook forward priority 0; ip saddr . ip daddr {{ {pairs} }} drop;"
        nft = ("nsenter", f"--net={self._namespaces.switch}", "nft")
        subprocess.run([*nft, f"table {table} {{ chain forward {{ {chain} }}; }}"], check=True)
        try:
            yield
        finally:
            subprocess.run([*nft, f"delete table {table}"], check=True)

    async def power_off(self, *nodes: Node) -> None:
        """Cut the power of hosts, which lose what they have not synced to their disks.

        They are unplugged first, or the kernel would close their connections for them.
        """
        for node in nodes:
            self.unplug(node)
        for node in nodes:
            await node.close()
        await asyncio.gather(*(asyncio.to_thread(self._cut_power, node) for node in nodes))

    async def power_on(self, *nodes: Node) -> None:
        """Boot hosts with nothing but the contents of their disks."""
        for node in nodes:
            self._namespaces.reset(self._number(node))
            new_boot_id(self.root, node)
            node.start()
        for node in nodes:
            await node.ready()

    def restart_daemon(self, node: Node) -> None:
        """Start a killed swarmpyd again, as systemd would. It joins its surviving children's mount namespace."""
        boot, node.wrap = node.wrap, ("nsenter", f"--mount=/proc/{node.pid('worker')}/ns/mnt")
        try:
            node.start()
        finally:
            node.wrap = boot

    async def destroy(self, *nodes: Node) -> None:
        """Cut the power of hosts, and replace their disks with empty ones."""
        await self.power_off(*nodes)
        for node in nodes:
            self.disk(node).unmount()
            self.disk(node).create()

    async def lose_volumes(self, node: Node, *names: str) -> None:
        """Cut the power of a host, and delete these volumes, as if the disk that had them had failed."""
        await self.power_off(node)
        for name in names:
            await asyncio.to_thread(shutil.rmtree, node.state_dir / "volumes" / name)

    async def _copy_disk(self, original: Node, clone: Node) -> None:
        self.disk(clone).restore(await self.snapshot(original))
        clone.environ |= {"TRIAL_COPIED_DISK": str(original.state_dir), "TRIAL_OWN_DISK": str(clone.state_dir)}

    def _cut_power(self, node: Node) -> None:
        disk = self.disk(node)
        node.freeze()  # freeze first, so that the node sees no errors from its disk
        disk.lose_power()  # before its containers end, since unmounting their file systems flushes the disk
        node.power_off()
        disk.unmount()
        disk.mount()

    def _number(self, node: Node) -> int:
        return self.nodes.index(node) + 1

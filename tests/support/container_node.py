"""A real swarmpyd with its own containerd and a busybox root file system."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Final

from scripts.cluster import blocking_until
from swarmpy.errors import SwarmError
from swarmpy.linux import proc
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.instance import containerd_namespace, read_containerd_instance
from swarmpy.worker.containerd.types import Container, Mount
from swarmpy.worker.network.teardown import tear_down_networks
from swarmpy.worker.volume.mount_syscalls import mounts_below, unmount_below
from tests.support.node_process import TIMEOUT_S, NodeProcess

BUSYBOX: Final = Path("/bin/busybox")
_NAMES: Final = ("sh", "sleep", "cat", "true")


class ContainerNode(NodeProcess):
    """A node whose `start` also waits for containerd. Leaving the context kills all containers, even after a crash."""

    def __init__(self, *options: str, **processes: list[str]) -> None:
        super().__init__("--containerd", "", *options, **processes)

    @property
    def socket(self) -> Path:
        return self.state / "run" / "containerd.sock"

    @property
    def namespace(self) -> str:
        return containerd_namespace(self.state)

    async def client(self) -> ContainerdConnection:
        """Wait until the node's containerd is serving, and return a client."""
        socket = read_containerd_instance(self.state).socket
        assert socket is not None, read_containerd_instance(self.state).missing
        client = ContainerdConnection.connect(socket, self.namespace)
        try:
            await client.wait_until_serving(TIMEOUT_S)
            await client.namespaces.ensure(self.namespace)
        except SwarmError:
            await client.close()
            raise
        return client

    def mounts(self) -> list[str]:
        """Return what is mounted below the state directory."""
        return mounts_below(self.state.resolve(), Path("/proc/self/mountinfo").read_text())

    def shims(self) -> list[int]:
        """Return the pids of the shims of this node's containers."""
        needle = f"-namespace\0{self.namespace}\0".encode()
        return [pid for pid in proc.all_pids() if needle in proc.read(pid, "cmdline")]

    def containers(self) -> list[int]:
        """Return the pids of the programs in this node's containers."""
        needle = f"SWARMPY_NAMESPACE={self.namespace}".encode()
        return [pid for pid in proc.all_pids() if needle in proc.read(pid, "environ")]

    def shut_down(self) -> None:
        """Shut down the node and its tasks, and wait for it to exit."""
        assert self.daemon is not None
        with self.supervisor() as client:
            client.call("shutdown", tasks=True)
        self.daemon.wait(4 * TIMEOUT_S)

    async def make_base(self, client: ContainerdConnection, driver: str = "overlayfs") -> None:
        """Create the committed snapshot "base" containing busybox, protected from garbage collection."""
        snapshots = client.snapshots(driver)
        keep = {"containerd.io/gc.root": "test"}
        mounts = await snapshots.prepare("base-draft", labels=keep)
        populate_rootfs(Path(mounts[0].source))
        await snapshots.commit("base", "base-draft", labels=keep)

    async def make(
        self, client: ContainerdConnection, name: str, command: Sequence[str], labels: Mapping[str, str] | None = None
    ) -> tuple[Mount, ...]:
        """Create a container from "base", and return its rootfs mounts."""
        mounts = await client.snapshots("overlayfs").prepare(name, "base", {"containerd.io/gc.root": "test"})
        await client.containers.create(
            Container(
                id=name,
                labels=labels or {},
                spec=self.spec(name, command),
                snapshotter="overlayfs",
                snapshot_key=name,
            )
        )
        return mounts

    def spec(self, name: str, command: Sequence[str]) -> dict[str, object]:
        """Return the smallest OCI runtime spec that runs `command`."""
        env = ["PATH=/bin", f"SWARMPY_NAMESPACE={self.namespace}"]
        return {
            "ociVersion": "1.0.2",
            "process": {"user": {"uid": 0, "gid": 0}, "args": list(command), "env": env, "cwd": "/"},
            "root": {"path": "rootfs"},
            "mounts": [
                {"destination": "/proc", "type": "proc", "source": "proc"},
                {"destination": "/dev", "type": "tmpfs", "source": "tmpfs", "options": ["mode=755"]},
                {"destination": "/dev/pts", "type": "devpts", "source": "devpts", "options": ["ptmxmode=0666"]},
            ],
            "linux": {
                "cgroupsPath": f"/{self.namespace}/{name}",
                "namespaces": [{"type": kind} for kind in ("pid", "ipc", "uts", "mount", "network")],
            },
        }

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        def none_left() -> bool:
            pids = [*self.marked_pids(), *self.shims(), *self.containers()]
            for pid in pids:
                proc.kill(pid)
            if self.daemon:
                self.daemon.poll()
            return not pids

        blocking_until(none_left, what="every process is killed")
        tear_down_networks(self.state, self.namespace.removeprefix("swarmpy-"))
        unmount_below(self.state.resolve())
        top = Path("/sys/fs/cgroup")
        for hierarchy in (*top.glob(self.namespace), *top.glob(f"*/{self.namespace}")):
            for group in sorted(hierarchy.rglob("*"), reverse=True):
                if group.is_dir():
                    with contextlib.suppress(OSError):
                        group.rmdir()
            with contextlib.suppress(OSError):
                hierarchy.rmdir()
        super().__exit__(kind, error, trace)


def populate_rootfs(root: Path) -> None:
    """Put busybox and what a container needs into an empty directory."""
    for name in ("bin", "proc", "dev", "sys", "tmp"):
        (root / name).mkdir(exist_ok=True)
    shutil.copy(BUSYBOX, root / "bin" / "busybox")
    for name in _NAMES:
        (root / "bin" / name).symlink_to("busybox")


def kill_hard(pid: int) -> None:
    """Kill one process that this test started."""
    os.kill(pid, signal.SIGKILL)

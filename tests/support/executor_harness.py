"""A container executor with fake dependencies."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from pathlib import Path

from swarmpy.daemon.full_disk import DiskReserve
from swarmpy.daemon.node_file import NodeConfigFile
from swarmpy.model.cluster.node import Platform
from swarmpy.worker.concurrency.subprocess_jobs import ForkServerClient
from swarmpy.worker.containerd.oci_runtimes import OciRuntimes
from swarmpy.worker.containerd.types import Mount
from swarmpy.worker.executor.cgroup_manager import CgroupManager
from swarmpy.worker.executor.container.aborted_starts import AbortedStartTracker
from swarmpy.worker.executor.container.apparmor import DefaultAppArmorProfile
from swarmpy.worker.executor.container.chroot import ImageDirectory
from swarmpy.worker.executor.container.executor import ContainerExecutor
from swarmpy.worker.executor.container.full_disk import FullDiskRelief
from swarmpy.worker.executor.container.image_volumes import ImageVolumes
from swarmpy.worker.executor.container.kept_files import ContainerFileManager
from swarmpy.worker.executor.container.mount_setup import ContainerMountPreparer
from swarmpy.worker.executor.container.preparer import ContainerPreparer
from swarmpy.worker.executor.container.rootfs import RootfsAccess
from swarmpy.worker.executor.container.sent_files import SentFiles
from swarmpy.worker.executor.container.teardown import ContainerTeardown
from swarmpy.worker.executor.container.tree_copy import FileMetadata
from swarmpy.worker.executor.container.unsaved_files import UnsavedFileTracker
from swarmpy.worker.executor.container.volume_refills import VolumeRefiller
from swarmpy.worker.executor.directories import TaskDirectories
from swarmpy.worker.executor.ports import PortPool
from swarmpy.worker.executor.protocol import ExistingTaskProcess, TaskExitResult
from swarmpy.worker.host_faults.table import Program
from swarmpy.worker.logs.sending.drivers import LogDrivers
from swarmpy.worker.logs.store import LogStore
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.machine.permissions import check_permitted
from swarmpy.worker.oci.inputs import NodeContainerFeatures
from swarmpy.worker.oci.users import PasswdAndGroupFiles
from swarmpy.worker.secrets.files import TaskSecretAndConfigFiles
from swarmpy.worker.secrets.store import SecretAndConfigDataStore
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.mounts import VolumeMounts
from swarmpy.worker.volume.store import VolumeStore
from swarmpy.worker.volume.users import VolumeUsageReader
from tests.support.clock import FakeClock, settle
from tests.support.containers import FakeContainerd, FakeImages, FakeNetworks, FakeOutputs
from tests.support.program_monitor import program_monitor
from tests.support.volume_mounter import FakeMounter

ADDRESS = "127.0.0.1"


def node_facts() -> NodeInfoForTasks:
    """Return the node facts that are exposed to tasks."""
    return NodeInfoForTasks("node1", "host1", Platform(os="linux", arch="x86_64"), ADDRESS)


class FakeRootfs(RootfsAccess):
    """A fake rootfs whose only user is root, unless `passwd` overrides the file for a snapshot.

    `read` lists the snapshots whose accounts were read. `filled` holds the directories that are non-empty in every
    image.
    """

    def __init__(self, place: Path) -> None:
        super().__init__(place, ForkServerClient())
        self.passwd: dict[str, str] = {}
        self.read: list[str] = []
        self.filled: set[str] = set()

    async def accounts(self, mounts: Sequence[Mount]) -> PasswdAndGroupFiles:
        self.read.append(mounts[0].source)
        return PasswdAndGroupFiles(self.passwd.get(mounts[0].source, "root:x:0:0::/root:/bin/sh\n"))

    async def find_directory(self, mounts: Sequence[Mount], path: str) -> ImageDirectory | None:
        return ImageDirectory(FileMetadata(0, 0, 0o755, {}, (0, 0)), is_empty=False) if path in self.filled else None


class RecordingListener:
    """Records the executor's callbacks."""

    def __init__(self) -> None:
        self.inventories: list[dict[str, ExistingTaskProcess]] = []
        self.exits: list[tuple[str, TaskExitResult]] = []
        self.delays: list[tuple[str, str]] = []

    def inventory(self, found: Mapping[str, ExistingTaskProcess]) -> None:
        self.inventories.append(dict(found))

    def exited(self, task_id: str, ended: TaskExitResult) -> None:
        self.exits.append((task_id, ended))

    def delayed(self, task_id: str, reason: str) -> None:
        self.delays.append((task_id, reason))


class ExecutorHarness:
    """An executor, its fake dependencies, and its listener."""

    def __init__(self, state: Path, *programs: Program) -> None:
        self.state, self._programs = state, programs
        self.clock = FakeClock()
        self.containerd, self.images, self.networks = FakeContainerd(), FakeImages(), FakeNetworks()
        self.outputs, self.rootfs = FakeOutputs(), FakeRootfs(state / "rootfs")
        self.listener = RecordingListener()
        self.directories = TaskDirectories(state / "tasks")
        self.volumes, self.machine = VolumeStore(state, self.clock), FakeMounter()
        self.logs = LogStore(
            state / "tasks", self.clock, drivers=LogDrivers(self.clock, random.Random(1), state / "journal")
        )
        self.ports = PortPool(
            ADDRESS, clock=self.clock, rng=random.Random(1), ephemeral=range(32768, 61000), namespace=str(state)
        )
        cgroups = CgroupManager({}, "key", self.clock)
        shared = {"client": self.containerd, "images": self.images, "networks": self.networks}
        volume_mounts = VolumeMounts(self.volumes, self.machine)
        users = VolumeUsageReader(self.containerd.containers, tuple, node_facts)
        catalog = VolumeCatalog(self.volumes, volume_mounts.plugin_mounts.drivers, users, self.clock)
        shared["files"] = TaskSecretAndConfigFiles(
            SecretAndConfigDataStore(state / "payloads", in_memory=False), self.fetch, node_facts
        )
        preparation = self.preparer = ContainerPreparer(
            **shared,  # type: ignore[arg-type]  # four parts that the two below share
            mounts=ContainerMountPreparer(catalog, volume_mounts, self.rootfs, node_facts),
            rootfs=self.rootfs,
            node=node_facts,
            features=NodeContainerFeatures(arch="x86_64"),
            apparmor=DefaultAppArmorProfile(state / "sys"),
            permit=partial(check_permitted, state_dir=state),
            runtimes=OciRuntimes(NodeConfigFile()),
            cgroup=cgroups.path,
        )
        self.ending = ContainerTeardown(
            **shared,  # type: ignore[arg-type]  # as above
            volumes=catalog,
            volume_mounts=volume_mounts,
            directories=self.directories,
            logs=self.logs,
            outputs=self.outputs,
            cgroups=cgroups,
        )
        self._payloads, self._subpaths = shared["files"], volume_mounts.subpaths
        self._create_executor(preparation, catalog, cgroups)

    def _create_executor(self, preparation: ContainerPreparer, catalog: VolumeCatalog, cgroups: CgroupManager) -> None:
        state = self.state
        relief = FullDiskRelief(DiskReserve(str(state)), self.images, self.directories, tuple)
        self.own_files = ContainerFileManager(self.volumes, self.images, self.directories, self.clock)
        self.unsaved = UnsavedFileTracker(catalog, relief, self.own_files, self.directories, self.clock)
        self.executor = ContainerExecutor(
            client=self.containerd,
            images=self.images,
            preparer=preparation,
            teardown=self.ending,
            relief=relief,
            unsaved=self.unsaved,
            sent=SentFiles(
                catalog,
                self._subpaths,
                self._payloads,
                self.unsaved,
                self.directories,
                tuple,
                self.containerd.tasks.list,
                self.clock,
            ),
            image_volumes=ImageVolumes(
                catalog, self.rootfs, node_facts, self.containerd.tasks.list, tuple, relief.layer
            ),
            refiller=VolumeRefiller(catalog, self.containerd, self.rootfs, ForkServerClient(), node_facts),
            directories=self.directories,
            logs=self.logs,
            outputs=self.outputs,
            ports=self.ports,
            cgroups=cgroups,
            unfinished=AbortedStartTracker(
                state / "containerd", "node1", cgroups, self.clock, runc_root=state / "runc"
            ),
            programs=program_monitor(state, self.clock, *self._programs),
            data_addr=ADDRESS,
            clock=self.clock,
            rng=random.Random(1),
        )

    async def fetch(self, payload: str) -> bytes:
        return payload.encode()

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the executor for the duration of the context."""
        async with asyncio.TaskGroup() as group:
            watch = group.create_task(self.executor.run(self.listener))
            await settle()
            yield
            watch.cancel()

    @property
    def leftovers(self) -> list[object]:
        kept = (self.containerd.records, self.containerd.processes, self.images.keys, self.networks.attached)
        return [*kept, self.directories.list_names(), self.volumes.list()]

"""Wiring of a node's container components. They contact containerd only on first use."""

from __future__ import annotations

import asyncio
import random
import shutil
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
import structlog

from swarmpy.daemon.full_disk import DiskReserve
from swarmpy.daemon.node_file import NodeConfigFile
from swarmpy.docker_json.identifiers import layer_file
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.node import VOLUME_DRIVER_PREFIX, NodeDescription
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.registry.credentials import Credentials
from swarmpy.registry.node_settings import read_registry_settings
from swarmpy.security.identity import Identity
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.fairness import run_disk_write, run_tree_operation
from swarmpy.worker.concurrency.subprocess_jobs import ForkServerClient
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.instance import containerd_namespace
from swarmpy.worker.containerd.oci_runtimes import OciRuntimes, read_chosen_runtime
from swarmpy.worker.containerd.storage_driver import choose_driver
from swarmpy.worker.containerd.types import Mount
from swarmpy.worker.executor.cgroup_manager import CgroupManager
from swarmpy.worker.executor.container.aborted_starts import AbortedStartTracker
from swarmpy.worker.executor.container.executor import ContainerExecutor
from swarmpy.worker.executor.container.features import detect_features
from swarmpy.worker.executor.container.full_disk import FullDiskRelief
from swarmpy.worker.executor.container.image_volumes import ImageVolumes
from swarmpy.worker.executor.container.kept_files import ContainerFileManager
from swarmpy.worker.executor.container.mount_setup import ContainerMountPreparer
from swarmpy.worker.executor.container.preparer import ContainerPreparer
from swarmpy.worker.executor.container.protocols import ContainerOutputRetainer, TaskNetworking
from swarmpy.worker.executor.container.rootfs import RootfsAccess
from swarmpy.worker.executor.container.sent_files import SentFiles
from swarmpy.worker.executor.container.teardown import ContainerTeardown
from swarmpy.worker.executor.container.unsaved_files import UnsavedFileTracker
from swarmpy.worker.executor.container.volume_refills import VolumeRefiller
from swarmpy.worker.executor.directories import TaskDirectories, disk_error
from swarmpy.worker.executor.ports import PortPool
from swarmpy.worker.host_faults.monitor import ProgramMonitor
from swarmpy.worker.image.access import ANY_USER, ImageUser
from swarmpy.worker.image.components import ImageComponents, build_image_components
from swarmpy.worker.image.peers import ImagePeers
from swarmpy.worker.image.store import ImageStore
from swarmpy.worker.image.types import Image, ProgressCallback, RootfsSnapshot
from swarmpy.worker.logs.store import LogStore
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.machine.permissions import check_permitted
from swarmpy.worker.manager_connection import ManagerConnection
from swarmpy.worker.secrets.files import TaskSecretAndConfigFiles
from swarmpy.worker.templates import expand_assignment
from swarmpy.worker.volume.callbacks import VolumeChangeCallback
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.mounts import VolumeMounts
from swarmpy.worker.volume.plugins.drivers import VolumeDrivers
from swarmpy.worker.volume.plugins.mounts import PluginMounts
from swarmpy.worker.volume.store import VolumeStore
from swarmpy.worker.volume.users import VolumeUsageReader

CONTAINERD_START_TIMEOUT_S: Final = 10.0


class LazyImageStore:
    """This node's image store, opened on first use, when containerd is up and a storage driver can be chosen."""

    def __init__(
        self,
        client: ContainerdConnection,
        state_dir: Path,
        driver: str,
        *,
        clock: Clock,
        rng: random.Random,
        peers: ImagePeers | None = None,
    ) -> None:
        """
        Args:
            driver: the configured storage driver, or empty to detect one.
        """
        self._client = client
        self._state_dir = state_dir
        self._driver = driver
        self._peers = peers
        self._clock = clock
        self._rng = rng
        self._components: ImageComponents | None = None
        self._open_lock = asyncio.Lock()

    async def open(self) -> ImageStore:
        """Return the image store. Raises the same errors as `components`."""
        return (await self.components()).images

    async def components(self) -> ImageComponents:
        """Return the image components, initializing them on first use.

        Raises:
            SwarmError: UNAVAILABLE if containerd is down; FAILED_PRECONDITION for a storage driver mismatch;
                INVALID_ARGUMENT for invalid registry settings in node.toml.
        """
        async with self._open_lock:
            if self._components is None:
                await self._client.wait_until_serving(
                    CONTAINERD_START_TIMEOUT_S
                )  # containerd starts at the same time as the worker
                await self._client.namespaces.ensure(self._client.namespace)
                driver = await choose_driver(self._client, self._state_dir, self._driver)
                registry = read_registry_settings(self._state_dir)
                self._components = build_image_components(
                    self._client,
                    driver,
                    registry,
                    state_dir=self._state_dir,
                    clock=self._clock,
                    rng=self._rng,
                    peers=self._peers,
                )
            return self._components

    @property
    def snapshotter(self) -> str:
        """The storage driver. Available only after an image or a snapshot has been requested."""
        assert self._components is not None, "the image store has not been opened yet"
        return self._components.images.snapshotter

    async def prefetch(self, reference: str, auth: Credentials | None, stack: str) -> None:
        """Pull a missing image for a stack's task that is about to come to this node."""
        # An image that was uploaded to the swarm cannot be prefetched. Other nodes send it only after a task that uses
        # it has been assigned to this node.
        if not is_swarm_image(reference):
            await (await self.open()).ensure(reference, auth=auth, for_service=True, stack=stack)

    async def ensure(
        self,
        reference: str,
        *,
        task_id: str,
        version_id: str,
        auth: Credentials | None,
        watch: ProgressCallback | None,
        user: ImageUser = ANY_USER,
    ) -> Image:
        tasks = (await self.components()).tasks
        return await tasks.ensure(reference, task_id=task_id, version_id=version_id, auth=auth, watch=watch, user=user)

    async def snapshot(self, key: str, image: Image) -> RootfsSnapshot:
        """Return the snapshot for a container's root file system.

        Also write the snapshot's key to the file in which tools for Docker look up a container's layer.
        """
        root = await (await self.open()).snapshot(key, image)
        file = layer_file(self._state_dir, self.snapshotter, key)
        if not file.exists():
            try:
                await run_disk_write(_write_layer_file, file, key)
            except OSError as error:
                raise disk_error(file, error) from error
        return root

    async def mounts(self, key: str) -> tuple[Mount, ...]:
        return await (await self.open()).mounts(key)

    async def remove_snapshot(self, key: str) -> None:
        await (await self.open()).remove_snapshot(key)
        directory = layer_file(self._state_dir, self.snapshotter, key).parent
        await run_tree_operation(shutil.rmtree, directory, ignore_errors=True)

    async def snapshots(self) -> tuple[str, ...]:
        return await (await self.open()).snapshots()


DESCRIBE_TIMEOUT_S: Final = 1.0
_log: Final = structlog.get_logger()


class ContainerSubsystem:
    """A node's container components: the containerd client, images, volumes and the executor.

    Args:
        node: returns the current node details that are exposed to tasks.
        tasks: returns this node's service tasks and standalone containers.
        processes: runs slow operations on a container's files.
        identity: returns the node's identity, or None outside a cluster.
    """

    def __init__(
        self,
        *,
        state_dir: Path,
        socket: Path,
        driver: str,
        networks: TaskNetworking,
        files: TaskSecretAndConfigFiles,
        logs: LogStore,
        outputs: ContainerOutputRetainer,
        ports: PortPool,
        cgroups: CgroupManager,
        node: Callable[[], NodeInfoForTasks],
        tasks: Callable[[], Iterable[Assignment]],
        processes: ForkServerClient,
        clock: Clock,
        rng: random.Random,
        file: NodeConfigFile,
        on_volume_change: VolumeChangeCallback,
        managers: ManagerConnection,
        programs: ProgramMonitor,
        identity: Callable[[], Identity | None],
    ) -> None:
        self.client = ContainerdConnection.connect(socket, containerd_namespace(state_dir))
        self.peers = ImagePeers(self.client, managers, identity)
        self.images = LazyImageStore(self.client, state_dir, driver, clock=clock, rng=rng, peers=self.peers)
        self.volume_drivers = VolumeDrivers(tuple(map(Path, file.volume_plugins)), clock, on_volume_change)
        self.volume_mounts = self._make_volume_mounts(VolumeStore(state_dir, clock, on_volume_change))
        self.volume_catalog = self._make_catalog(VolumeUsageReader(self.client.containers, tasks, node), clock)
        self.processes, self._node = processes, node
        self.rootfs = RootfsAccess(state_dir / "run" / "rootfs", processes)
        directories = TaskDirectories(state_dir / "tasks")
        self.preparer = self._make_preparer(state_dir, networks, files, node, cgroups, file)
        relief = FullDiskRelief(DiskReserve(str(state_dir)), self.images, directories, tasks)
        self.own_files = ContainerFileManager(self.volumes, self.images, directories, clock)
        self.unsaved_files = UnsavedFileTracker(self.volume_catalog, relief, self.own_files, directories, clock)
        self.sent_files = self._make_sent_files(files, directories, tasks, clock)
        self.executor = ContainerExecutor(
            client=self.client,
            images=self.images,
            preparer=self.preparer,
            teardown=self._make_teardown(networks, files, directories, logs, outputs, cgroups),
            relief=relief,
            unsaved=self.unsaved_files,
            sent=self.sent_files,
            image_volumes=ImageVolumes(
                self.volume_catalog, self.rootfs, node, self.client.tasks.list, tasks, relief.layer
            ),
            refiller=VolumeRefiller(self.volume_catalog, self.client, self.rootfs, processes, node),
            directories=directories,
            logs=logs,
            outputs=outputs,
            ports=ports,
            cgroups=cgroups,
            unfinished=AbortedStartTracker(state_dir / "run" / "containerd", self.client.namespace, cgroups, clock),
            programs=programs,
            data_addr=node().data_addr,
            clock=clock,
            rng=rng,
        )

    def _make_catalog(self, users: VolumeUsageReader, clock: Clock) -> VolumeCatalog:
        return VolumeCatalog(self.volumes, self.volume_drivers, users, clock)

    def _make_volume_mounts(self, store: VolumeStore) -> VolumeMounts:
        return VolumeMounts(store, plugin_mounts=PluginMounts(store.state_dir / "run" / "volumes", self.volume_drivers))

    def _make_sent_files(
        self,
        files: TaskSecretAndConfigFiles,
        directories: TaskDirectories,
        tasks: Callable[[], Iterable[Assignment]],
        clock: Clock,
    ) -> SentFiles:
        subpaths, running = self.volume_mounts.subpaths, self.client.tasks.list
        return SentFiles(self.volume_catalog, subpaths, files, self.unsaved_files, directories, tasks, running, clock)

    def _make_teardown(
        self,
        networks: TaskNetworking,
        files: TaskSecretAndConfigFiles,
        directories: TaskDirectories,
        logs: LogStore,
        outputs: ContainerOutputRetainer,
        cgroups: CgroupManager,
    ) -> ContainerTeardown:
        return ContainerTeardown(
            client=self.client,
            images=self.images,
            networks=networks,
            volumes=self.volume_catalog,
            volume_mounts=self.volume_mounts,
            files=files,
            directories=directories,
            logs=logs,
            outputs=outputs,
            cgroups=cgroups,
        )

    def _make_preparer(
        self,
        state_dir: Path,
        networks: TaskNetworking,
        files: TaskSecretAndConfigFiles,
        node: Callable[[], NodeInfoForTasks],
        cgroups: CgroupManager,
        file: NodeConfigFile,
    ) -> ContainerPreparer:
        return ContainerPreparer(
            client=self.client,
            images=self.images,
            networks=networks,
            mounts=ContainerMountPreparer(self.volume_catalog, self.volume_mounts, self.rootfs, node),
            files=files,
            rootfs=self.rootfs,
            node=node,
            features=detect_features(node().platform.arch),
            permit=partial(check_permitted, state_dir=state_dir),
            runtimes=OciRuntimes(file, chosen=read_chosen_runtime(state_dir)),
            cgroup=cgroups.path,
        )

    def expand_placeholders(self, task: Assignment) -> Assignment:
        """Return a service task with its placeholders expanded."""
        return expand_assignment(task, self._node())

    @property
    def volumes(self) -> VolumeStore:
        """The volumes of this node."""
        return self.volume_mounts.volumes

    async def close(self) -> None:
        """Close the containerd connection. Containers keep running."""
        await self.client.close()

    async def extend_description(self, description: NodeDescription) -> NodeDescription:
        """Add the volume drivers to a node description, and containerd's version and storage driver if it responds."""
        drivers = (f"{VOLUME_DRIVER_PREFIX}{name}" for name in await self.volume_drivers.names_to_report())
        description = msgspec.structs.replace(description, capabilities=(*description.capabilities, *drivers))
        try:
            async with asyncio.timeout(DESCRIBE_TIMEOUT_S):
                version, components = await self.client.version(), await self.images.components()
        except (SwarmError, TimeoutError) as error:
            _log.info("containerd_info_unavailable", error=str(error) or f"no response within {DESCRIBE_TIMEOUT_S:g} s")
            return description
        runtime = f"containerd {version.version}"
        driver = components.images.snapshotter
        return msgspec.structs.replace(description, container_runtime=runtime, storage_driver=driver)


def _write_layer_file(file: Path, key: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(key)

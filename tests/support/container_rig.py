"""A worker's real task runner, container executor and networks, run in this process against a real containerd."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import random
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterable
from ipaddress import IPv4Address
from pathlib import Path
from types import TracebackType
from typing import Final, Self, TypeVar

import msgspec

from scripts.cluster import until
from swarmpy.daemon.node_file import NodeConfigFile
from swarmpy.model.cluster.node import Platform
from swarmpy.model.states import Runtime, TaskState
from swarmpy.model.workload.task import TaskStatus
from swarmpy.util.clock import SystemClock
from swarmpy.worker.assignments import Assignment, AssignmentChanges
from swarmpy.worker.concurrency.subprocess_jobs import ForkServerClient
from swarmpy.worker.concurrency.timers import Timers
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.instance import containerd_namespace
from swarmpy.worker.dataplane.protocol import TaskNamespace
from swarmpy.worker.ending import stop_containers
from swarmpy.worker.executor.cgroup_manager import CgroupManager
from swarmpy.worker.executor.cgroups import find_cgroup_mounts, find_hierarchies
from swarmpy.worker.executor.container.components import ContainerSubsystem
from swarmpy.worker.executor.container.crun_probe import choose_default_runtime
from swarmpy.worker.executor.ports import PortPool
from swarmpy.worker.image.importer import Importer
from swarmpy.worker.logs.store import LogStore
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.manager_connection import ManagerConnection
from swarmpy.worker.network.link.paths import NodeNetworkConfig
from swarmpy.worker.network.networks import NodeNetworks
from swarmpy.worker.network.teardown import tear_down_networks
from swarmpy.worker.secrets.files import TaskSecretAndConfigFiles
from swarmpy.worker.secrets.store import SecretAndConfigDataStore
from swarmpy.worker.task.journal import FileJournal, held_ports
from swarmpy.worker.task.runner import TaskRunner
from swarmpy.worker.volume.callbacks import ignore_change
from swarmpy.worker.volume.mount_syscalls import unmount_below
from tests.support.container_tasks import IMAGE
from tests.support.containerd_process import ContainerdProcess
from tests.support.containers import FakeOutputs
from tests.support.images import BuiltImage, busybox_image, write_layout_tar
from tests.support.program_monitor import program_monitor

TIMEOUT_S: Final = 60.0
ADDRESS: Final = "127.0.0.1"
BOOT: Final = "this-boot"
T = TypeVar("T")


class ContainerRig:
    """A state directory and a containerd. `worker()` runs a worker; leaving the rig removes everything it created."""

    def __init__(self) -> None:
        self.directory = Path()
        self.containerd = ContainerdProcess()

    def __enter__(self) -> Self:
        self.directory = Path(tempfile.mkdtemp(prefix="rig-"))
        self.containerd.__enter__()
        (self.state / "run").mkdir(parents=True)
        (self.state / "worker").mkdir()
        asyncio.run(choose_default_runtime(self.state))
        return self

    @property
    def state(self) -> Path:
        return self.directory / "state"

    @property
    def key(self) -> str:
        return hashlib.sha256(str(self.state.resolve()).encode()).hexdigest()[:12]

    @contextlib.asynccontextmanager
    async def worker(self) -> AsyncIterator[RigWorker]:
        """Run a worker. Leaving the context simulates a worker crash: its containers keep running."""
        worker = RigWorker(self.state, self.containerd.socket, self.key)
        async with asyncio.TaskGroup() as group:
            running = group.create_task(worker.run())
            try:
                yield worker
            finally:
                running.cancel()

    async def load(self, **images: BuiltImage) -> None:
        """Import the given images, or by default busybox as `IMAGE`."""
        archive = self.directory / "images.tar"
        named = {name.replace("_", ":"): built for name, built in images.items()} or {IMAGE: busybox_image()}
        write_layout_tar(archive, named)
        async with self.worker() as worker:
            await worker.load(archive)

    async def clean(self) -> None:
        """Remove all tasks through a worker, and fail if any of their resources remain."""
        async with self.worker() as worker:
            task_ids = [path.stem for path in _entries(self.state / "worker" / "tasks") if path.suffix == ".msgpack"]
            await until(
                lambda: all(i in worker.runner.statuses for i in task_ids), what="the worker has read its journal"
            )
            worker.remove(*task_ids)
            await worker.wait_until_removed(*task_ids)
            deadline_s = asyncio.get_running_loop().time() + TIMEOUT_S
            try:
                while left := await self.leftovers():
                    assert asyncio.get_running_loop().time() < deadline_s, left
                    await asyncio.sleep(0.02)
            finally:  # a volume that stayed would also fail the module's later tests
                worker.remove_volumes()

    async def leftovers(self) -> list[str]:
        """Return the host resources held by this node's tasks. The list must be empty if there are no tasks."""
        async with ContainerdConnection.connect(self.containerd.socket, containerd_namespace(self.state)) as client:
            await client.namespaces.ensure(client.namespace)
            found = [f"record {c.id}" for c in await client.containers.list()]
            found += [f"task {t.container_id}" for t in await client.tasks.list()]
            snapshots = await client.snapshots("overlayfs").list('labels."swarmpy.snapshot"')
            found += [f"snapshot {s.name}" for s in snapshots]
        return found + self._host_leftovers()

    def _host_leftovers(self) -> list[str]:
        found: list[str] = []
        for below in ("tasks", "run/netns", "volumes", "payloads"):
            found += [f"{below}/{p.name}" for p in _entries(self.state / below) if p.name != "fabric"]
        found += [
            f"link {p.name}" for p in Path("/sys/class/net").glob(f"sp{self.key[:6]}*") if not p.name.endswith("-0")
        ]
        found += [f"cgroup {p}" for p in Path("/sys/fs/cgroup").glob(f"*/swarmpy/{self.key}/*/")]
        roots = (str(self.state), str(self.containerd.directory))
        lines = Path("/proc/self/mountinfo").read_text().splitlines()
        points = [line.split()[4] for line in lines]
        return found + [f"mount {p}" for p in points if p.startswith(roots) and not p.endswith("/netns")]

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            asyncio.run(self._tear_down())
        finally:
            tear_down_networks(self.state, self.key)
            self.containerd.__exit__(kind, error, trace)
            unmount_below(self.state)
            shutil.rmtree(self.directory)
            for directory in Path("/sys/fs/cgroup").glob(f"*/swarmpy/{self.key}"):
                for group in (*directory.glob("*/"), directory):
                    with contextlib.suppress(OSError):
                        group.rmdir()

    async def _tear_down(self) -> None:
        with contextlib.suppress(Exception):  # the test may have killed containerd
            async with ContainerdConnection.connect(self.containerd.socket, containerd_namespace(self.state)) as client:
                await stop_containers(client, grace_s=0.0)


def rig_node() -> NodeInfoForTasks:
    """Return the node facts that are exposed to tasks."""
    return NodeInfoForTasks("node1", "host1", Platform(os="linux", arch="x86_64"), ADDRESS)


class FakeNameService:
    """A name service that acts as if the data plane were down. `served` records the requested namespaces."""

    def __init__(self) -> None:
        self.served: dict[str, TaskNamespace] = {}

    async def serve(self, namespace: TaskNamespace) -> str:
        self.served[namespace.task_id] = namespace
        return "there is no data plane in this rig"

    def erase(self, task_id: str) -> None:
        self.served.pop(task_id, None)

    def replace(self, namespaces: Iterable[TaskNamespace]) -> None:
        self.served = {namespace.task_id: namespace for namespace in namespaces}


class RigWorker:
    """The worker components that run containers, wired in the same order as in production."""

    def __init__(self, state: Path, socket: Path, key: str) -> None:
        clock, rng = SystemClock(), random.Random(1)
        mountinfo = Path("/proc/self/mountinfo").read_text()
        mounted = find_hierarchies(mountinfo, lambda mount: (mount / "cgroup.controllers").read_text())
        self._clock = clock
        self.payloads: dict[str, bytes] = {}
        self.fetched: list[str] = []
        self.cgroups = CgroupManager(mounted, key, clock, others=find_cgroup_mounts(mountinfo))
        self.processes = ForkServerClient()
        self.logs = LogStore(state / "tasks", clock, processes=self.processes)
        self.ports = PortPool(ADDRESS, clock=clock, rng=rng, ephemeral=range(32768, 61000))
        self.names = FakeNameService()
        place = NodeNetworkConfig(state, key, IPv4Address(ADDRESS))
        journal = FileJournal(state / "worker" / "tasks")
        saved_ports = held_ports(journal, BOOT)
        self.networks = NodeNetworks(place, names=self.names, clock=clock, rng=rng, saved_ports=saved_ports)
        self.containers = ContainerSubsystem(
            state_dir=state,
            socket=socket,
            driver="overlayfs",
            networks=self.networks,
            files=TaskSecretAndConfigFiles(
                SecretAndConfigDataStore(state / "payloads", in_memory=True), self.fetch, rig_node
            ),
            logs=self.logs,
            outputs=FakeOutputs(),
            ports=self.ports,
            cgroups=self.cgroups,
            node=rig_node,
            tasks=lambda: tuple(self.runner.assignments.values()),
            processes=self.processes,
            clock=clock,
            rng=rng,
            file=NodeConfigFile(volume_plugins=()),
            on_volume_change=ignore_change,
            managers=ManagerConnection(lambda: None, clock),
            programs=program_monitor(state, clock),
            identity=lambda: None,
        )
        self.timers = Timers(clock)
        self.runner = TaskRunner(
            executors={Runtime.CONTAINER: self.containers.executor},
            journal=journal,
            timers=self.timers,
            clock=clock,
            rng=rng,
            boot_id=BOOT,
            orphan_grace_s=0.5,
        )
        self._state = state

    async def run(self) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self.timers.run())
                group.create_task(self.runner.run())
                group.create_task(self.networks.run())
        finally:
            await self.containers.close()
            self.logs.close()
            self.ports.close()
            self.processes.close()

    async def fetch(self, payload: str) -> bytes:
        """Return an entry of `payloads`, as a manager would."""
        self.fetched.append(payload)
        return self.payloads[payload]

    async def load(self, archive: Path) -> None:
        """Import an archive of images."""
        await self.containers.client.wait_until_serving(TIMEOUT_S)
        images = await self.containers.images.open()
        importer = Importer(self.containers.client, images.snapshotter, images.unpacker, self._clock, images.platform)
        await importer.load(archive)

    def put(self, assignment: Assignment) -> None:
        self.runner.apply(AssignmentChanges(put=(assignment,)))

    def stop(self, assignment: Assignment) -> None:
        """Set a task's desired state to SHUTDOWN, as a service update does."""
        self.put(msgspec.structs.replace(assignment, desired_state=TaskState.SHUTDOWN))

    def remove(self, *task_ids: str) -> None:
        """Remove tasks from the worker's assignments."""
        self.runner.apply(AssignmentChanges(removed=task_ids))

    def remove_volumes(self) -> None:
        """Remove all of the worker's volumes."""
        for volume in self.containers.volumes.list():
            self.containers.volumes.remove(volume.name)

    async def wait_for_state(self, task_id: str, *states: TaskState) -> TaskStatus:
        """Wait until a task is in one of `states`. Fail if it reaches another terminal state."""

        def poll() -> TaskStatus | None:
            self.acknowledge()
            status = self.runner.statuses.get(task_id)
            if status is None or (status.state not in states and not status.state.is_stopped):
                return None
            assert status.state in states, status
            return status

        return await until(poll, what=f"{task_id} is {[s.name for s in states]}: {self.runner.statuses.get(task_id)}")

    async def wait_until_removed(self, *task_ids: str) -> None:
        """Wait until the tasks and their resources are removed."""

        def poll() -> bool:
            self.acknowledge()
            return not any(task_id in self.runner.statuses for task_id in task_ids)

        await until(poll, what=f"{task_ids} are forgotten")

    def log(self, task_id: str) -> str:
        """Return a task's stdout and stderr so far."""
        path = self._state / "tasks" / task_id / "logs" / "json.log"
        lines = path.read_text().splitlines() if path.exists() else []
        return "".join(str(msgspec.json.decode(line)["log"]) for line in lines)

    async def output(self, task_id: str) -> str:
        """Return a stopped task's full output. This waits, because the state changes before the log is complete."""
        await until(lambda: self.logs.get(task_id) is None, what=f"the log of {task_id} is complete")
        return self.log(task_id)

    async def run_to_completion(self, assignment: Assignment) -> str:
        """Run a task until it is COMPLETE, and return its output."""
        self.put(assignment)
        await self.wait_for_state(assignment.id, TaskState.COMPLETE)
        return await self.output(assignment.id)

    def acknowledge(self) -> None:
        """Acknowledge all status reports, as a manager does."""
        while (batch := self.runner.reports.next_batch()) is not None:
            self.runner.reports.acknowledge(batch[0])


def _entries(directory: Path) -> list[Path]:
    return list(directory.iterdir()) if directory.is_dir() else []

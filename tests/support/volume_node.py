"""A node's volume catalog and API on a real directory, with fake containers as the volumes' users."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from swarmpy.model.cluster.node import Platform
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import MountType
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.containerd.types import Process, ProcessStatus
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.volume.api import VolumeApi
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.plugins.drivers import VolumeDrivers
from swarmpy.worker.volume.store import VolumeStore
from swarmpy.worker.volume.transfers import VolumeTransfers
from swarmpy.worker.volume.users import VolumeUsageReader
from tests.support.clock import FakeClock
from tests.support.container_tasks import task
from tests.support.containers import FakeContainerd


class VolumeNode:
    """Plugins are looked up in `<state>/plugins`. A second one on the same directory is a restarted worker."""

    def __init__(self, state: Path, clock: Clock | None = None) -> None:
        clock = clock or FakeClock()
        facts = NodeInfoForTasks("node1", "host1", Platform(os="linux", arch="x86_64"), "127.0.0.1")
        self.volumes = VolumeStore(state, clock)
        self.drivers = VolumeDrivers((state / "plugins",), clock)
        self.containerd = FakeContainerd()
        self.tasks: list[Assignment] = []
        users = VolumeUsageReader(self.containerd.containers, lambda: self.tasks, lambda: facts)
        self.catalog = VolumeCatalog(self.volumes, self.drivers, users, clock)
        self.reserved: list[str] = []
        self.api = VolumeApi(self.catalog, reserved=lambda: self.reserved)
        self.running: set[str] = set()
        self.unresponsive: set[str] = set()
        self.transfers = VolumeTransfers(self.catalog, self.processes, clock)

    def add_user(self, container_id: str, volume: str, *, is_running=False, is_standalone=False) -> None:
        mount = Mount(type=MountType.VOLUME, source=volume, target="/d")
        self.tasks.append(replace(task(container_id, mounts=(mount,)), local=is_standalone))
        if is_running:
            self.running.add(container_id)

    async def processes(self) -> list[Process]:
        statuses = dict.fromkeys(self.running, ProcessStatus.RUNNING)
        statuses |= dict.fromkeys(self.unresponsive, ProcessStatus.UNKNOWN)
        return [Process(name, "", 1, status, "", "", "", False, None) for name, status in statuses.items()]

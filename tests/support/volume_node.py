"""A node's volume catalog and API on a real directory, with fake containers as the volumes' users."""

from __future__ import annotations

from pathlib import Path

from swarmpy.model.node import Platform
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.volume.api import VolumeApi
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.plugins.drivers import VolumeDrivers
from swarmpy.worker.volume.store import VolumeStore
from swarmpy.worker.volume.users import VolumeUsageReader
from tests.support.clock import FakeClock
from tests.support.containers import FakeContainerd


class VolumeNode:
    """Plugins are looked up in `<state>/plugins`. A second one on the same directory is a restarted worker."""

    def __init__(self, state: Path) -> None:
        clock = FakeClock()
        facts = NodeInfoForTasks("node1", "host1", Platform(os="linux", arch="x86_64"), "127.0.0.1")
        self.volumes = VolumeStore(state, clock)
        self.drivers = VolumeDrivers((state / "plugins",), clock)
        self.containerd = FakeContainerd()
        self.tasks: list[Assignment] = []
        users = VolumeUsageReader(self.containerd.containers, lambda: self.tasks, lambda: facts)
        self.catalog = VolumeCatalog(self.volumes, self.drivers, users, clock)
        self.reserved: list[str] = []
        self.api = VolumeApi(self.catalog, reserved=lambda: self.reserved)

"""Three simulated nodes under the real orchestrator, scheduler, reaper and claim recorder, for tests of volumes."""

from __future__ import annotations

from collections import defaultdict
from contextlib import asynccontextmanager

from msgspec.structs import replace

from swarmpy.manager.orchestrator.loop import Orchestrator
from swarmpy.manager.orchestrator.reaper import TaskReaper
from swarmpy.manager.scheduler.loop import Scheduler
from swarmpy.manager.store.tables import CLUSTERS, NODES, SERVICES, VOLUME_CLAIMS
from swarmpy.manager.volumes.recorder import VolumeClaimRecorder
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.spec.service_spec import Mount, Placement, Resources, UpdateConfig
from swarmpy.model.states import Availability, Defaults, MountType, UpdateOrder, VolumeAffinity
from swarmpy.model.storage.volume_copy import VolumeCopy, VolumeReport
from tests.support.clock import FakeClock
from tests.support.cluster import FakeCluster, finalize_upgrade, random_source, run_control_loops, service_spec
from tests.support.store import put, running_store

PREFER = {"volume_affinity": VolumeAffinity.PREFER}
PER_SLOT = "db-{{.Task.Slot}}"
NFS = {"type": "nfs", "device": ":/export"}


def database(source="db", *, name="db", image="db:1", replicas=1, order=UpdateOrder.STOP_FIRST, **fields):
    """Return a service that writes to `source`; `fields` are those of its placement, `options` or `memory`."""
    kind = MountType.BIND if source.startswith("/") else MountType.VOLUME
    mount = Mount(type=kind, source=source, target="/data", driver_options=fields.pop("options", {}))
    reserved = Resources(memory_bytes=fields.pop("memory", 0))
    spec = service_spec(name, image=image, replicas=replicas, update=UpdateConfig(order=order, monitor_s=0))
    container = replace(spec.task.container, mounts=(mount,))
    task = replace(spec.task, container=container, placement=Placement(**fields), reservations=reserved)
    return replace(spec, task=task)


def with_affinity(spec, affinity):
    return replace(spec, task=replace(spec.task, placement=replace(spec.task.placement, volume_affinity=affinity)))


class Swarm(FakeCluster):
    """Three nodes with 100 bytes of memory each."""

    def __init__(self, store):
        super().__init__(store, FakeClock(), with_scheduler=False)
        self.recorder = VolumeClaimRecorder(store)
        self.scheduler = Scheduler(store, self.clock, nodes_with_volume=self.recorder.nodes_with)

    async def deploy(self, spec, service_id=""):
        await self.clock.advance(1)
        if self.store.view().count(SERVICES, "name", spec.name):
            await self.update_service(service_id or spec.name, spec)
        else:
            await self.create_service(spec, service_id)
        await self.settle()

    async def deploy_apart(self, *specs):
        """Deploy services that get their volume affinity only once they run, so each node has its own data."""
        for spec in specs:
            await self.deploy(with_affinity(spec, VolumeAffinity.NONE))
        for spec in specs:
            await self.deploy(spec)

    async def set_node(self, name, **fields):
        await self.change_node(name, **fields)
        await self.settle()

    async def remove(self, service_id):
        await self.remove_service(service_id)
        await self.settle()

    async def report_volumes(self, node, *names):
        """Report these volumes on a node. A user has removed any others that it had."""
        claims = (claim for claim in self.store.view().all(VOLUME_CLAIMS) if claim.node_id == node and claim.copy)
        removed = [claim.copy.removal_key(claim.source) for claim in claims if claim.source not in names]
        await self.report_copies(node, removed, **dict.fromkeys(names, VolumeCopy(created_at=1.0)))

    async def report_copies(self, node, removed=(), **copies):
        self.recorder.set_volumes(node, VolumeReport(copies, frozenset(removed)))
        await self.settle()

    async def report_directories(self, directories, files=(), databases=()):
        """Let every node report whether each of these paths is a local directory."""
        for node in "abc":
            report = VolumeReport(directories=directories, files=frozenset(files), databases=frozenset(databases))
            self.recorder.set_volumes(node, report)
        await self.settle()

    async def finalize(self):
        await self.store.update(finalize_upgrade)
        await self.settle()

    def nodes(self, service_id="db"):
        return [task.node_id for task in self.running(service_id)]

    def newest(self, service_id="db"):
        return self.tasks(service_id)[-1]

    def claims(self):
        return sorted((claim.source, claim.node_id) for claim in self.store.view().all(VOLUME_CLAIMS))


@asynccontextmanager
async def three_nodes(level=features.LEVEL, defaults=Defaults.DOCKER):
    async with running_store() as store:
        swarm, spec = Swarm(store), ClusterSpec(task_history_limit=2, defaults=defaults)
        await put(store, CLUSTERS, Cluster(id="cluster", feature_level=level, spec=spec))
        await swarm.add_nodes("a", "b", "c")
        for node in list(store.view().all(NODES)):
            description = replace(node.description, hostname=node.id, resources=Resources(memory_bytes=100))
            await put(store, NODES, replace(node, description=description))
        swarm.unsaved_files = defaultdict(tuple)  # by node, as the nodes report them
        orchestrator = Orchestrator(
            store, clock=swarm.clock, random_bytes=random_source(), unsaved_files=swarm.unsaved_files.__getitem__
        )
        async with run_control_loops(orchestrator, swarm.scheduler, TaskReaper(store), swarm.recorder):
            yield swarm


async def start_on_c(swarm, spec):
    """Deploy on the node that the scheduler would otherwise choose last."""
    for name in "ab":
        await swarm.set_node(name, availability=Availability.PAUSE)
    await swarm.deploy(spec)
    for name in "ab":
        await swarm.set_node(name, availability=Availability.ACTIVE)

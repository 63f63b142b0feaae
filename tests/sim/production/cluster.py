"""A real manager's API, access control, control loops and dispatcher, with simulated nodes and virtual time."""

from __future__ import annotations

import asyncio
import itertools
import os
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TypeVar

from google.protobuf import descriptor_pool, message_factory
from msgspec import structs

from swarmpy.manager.access.admission import check_changes
from swarmpy.manager.access.caller import LOCAL_ADMIN, Principal, acting_as
from swarmpy.manager.access.guarded_store import GuardedStore
from swarmpy.manager.access.quotas import check_quotas
from swarmpy.manager.access.roles import check_roles
from swarmpy.manager.allocator.allocator import Allocator
from swarmpy.manager.api.backups import BackupsServicer
from swarmpy.manager.api.deploy_writes import DeployWriter
from swarmpy.manager.api.deploys import DeploysServicer
from swarmpy.manager.api.operations import OperationsServicer
from swarmpy.manager.api.restores import RestoresServicer
from swarmpy.manager.api.routes_servicer import RoutesServicer
from swarmpy.manager.api.swarm_images import SwarmImagesServicer
from swarmpy.manager.api.transfers import TransfersServicer
from swarmpy.manager.api.upgrades import UpgradesServicer
from swarmpy.manager.backups.guard import track_backup_changes
from swarmpy.manager.backups.histories import Boot
from swarmpy.manager.backups.loop import BackupRunner
from swarmpy.manager.backups.restore_source import BackupSource
from swarmpy.manager.backups.restore_test_source import RestoreTestSource
from swarmpy.manager.backups.restore_test_starter import RestoreTestStarter
from swarmpy.manager.certificates.loop import CertificateLoop
from swarmpy.manager.certificates.orders import AcmeOrders
from swarmpy.manager.deploys.loop import DeployController
from swarmpy.manager.deploys.ordering import track_deploys
from swarmpy.manager.dispatcher.dispatcher import Dispatcher
from swarmpy.manager.dispatcher.logs import LogBroker
from swarmpy.manager.dispatcher.servicer import DispatcherServicer
from swarmpy.manager.images.loop import ImageReplicator
from swarmpy.manager.mesh.admission_loop import MeshAdmitter
from swarmpy.manager.mesh.conversion_loop import MeshConverter
from swarmpy.manager.orchestrator.enforcer import ConstraintEnforcer
from swarmpy.manager.orchestrator.loop import Orchestrator
from swarmpy.manager.orchestrator.payloads import SecretAndConfigDataReaper
from swarmpy.manager.orchestrator.reaper import TaskReaper
from swarmpy.manager.orchestrator.schedules import CronScheduler
from swarmpy.manager.policy.halt import check_not_halted
from swarmpy.manager.reboots.loop import RebootRunner
from swarmpy.manager.recovery.history import HistoryMonitor
from swarmpy.manager.recovery.new_cluster import RecoveringManagerInfo, force_new_cluster
from swarmpy.manager.scheduler.loop import Scheduler
from swarmpy.manager.store.snapshot import Snapshot, SnapshotReader
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import BACKUPS, CLUSTERS, NODES, SERVICES, TASKS, UPGRADES, VOLUME_TRANSFERS
from swarmpy.manager.store.view import get_cluster
from swarmpy.manager.upgrades.loop import UpgradeRunner
from swarmpy.manager.volumes.transfers.destinations import Destinations
from swarmpy.manager.volumes.transfers.loop import TransferRunner
from swarmpy.manager.volumes.transfers.sources import MoveSource, UploadedSource
from swarmpy.model import features
from swarmpy.model.alerts.issues import ClusterIssue
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec, RootCA
from swarmpy.model.cluster.node import Node, NodeSpec
from swarmpy.model.cluster.reboot import NodeReboot
from swarmpy.model.networking.endpoints import Backend, SmokeTest, TargetPort, backends_for
from swarmpy.model.networking.mesh import MeshPhase
from swarmpy.model.networking.ping import PingResult
from swarmpy.model.networking.route_status import RouteListing
from swarmpy.model.states import NodeRole
from swarmpy.model.storage.volume_transfer import TransferKind, VolumeTransfer
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.smoke_test import NO_RESPONSE
from swarmpy.model.workload.task import Task
from swarmpy.rpc.convert import from_proto, unpack
from swarmpy.rpc.policy import PACKAGE
from swarmpy.security.names import CertificateSubject
from swarmpy.security.x509 import new_root
from swarmpy.util.ids import RandomBytes
from tests.sim.production.backup_store import BackupStore
from tests.sim.production.disks import Disks
from tests.sim.production.installations import Installations
from tests.sim.production.virtual_time import LoopClock
from tests.sim.production.worker import TICK_S, Observer, Process, Worker
from tests.support.api import control_servicer
from tests.support.cluster import random_source
from tests.support.dns_provider import FakeCa, FakeDns, run_inline
from tests.support.raft_group import FakeGroup
from tests.support.store import put, running_store

T = TypeVar("T")

MANAGER = "m1"
NODE_NAMES = (MANAGER, "w1", "w2", "w3")
_ROOT_CA = RootCA(cert_pem=new_root("c", now_s=0.0).cert_pem.decode())


class SimulatedCluster:
    def __init__(
        self, store: Store, group: asyncio.TaskGroup, observer: Observer, random_bytes: RandomBytes, kind: type[Worker]
    ) -> None:
        self.store, self.clock, self._group = store, LoopClock(), group
        self.workers = {name: kind(name, self.clock, observer) for name in NODE_NAMES}
        self.clones: list[Worker] = []  # further machines with the identities of those nodes
        self.disks = Disks(self.workers, self.clock)
        self.boot = Boot()
        self.backup_store = BackupStore(self.workers, self.disks, self.clock)
        self.installations = Installations(self.workers, self.clock)
        self.dns, self.orders_certificates = FakeDns(self.clock), False
        self.ca = FakeCa(self.clock, self.dns)
        self._random_bytes, self._request_ids = random_bytes, itertools.count(1)
        self._api_store = GuardedStore(
            store,
            (check_roles, check_changes, check_quotas),
            (check_not_halted, partial(track_deploys, self.clock), partial(track_backup_changes, self.clock)),
        )
        self._servicers: dict[str, object] = {
            "Control": control_servicer(
                self._api_store, self.clock, self._random_bytes, store, MANAGER, run_dns=self.dns
            ),
            "Deploys": DeploysServicer(self._api_store, self.clock, self._random_bytes),
            "Upgrades": UpgradesServicer(self._api_store, self.clock),
            "Operations": OperationsServicer(self._api_store, self.clock),
            "SwarmImages": SwarmImagesServicer(self._api_store, self.clock, self.installations.connect),
        }
        self.served_methods: set[str] = set()
        self.raft, self._observer = FakeGroup(), observer
        self.broken_pairs: list[PingResult] = []
        self.pair_test_s = 0.0
        self.failing_services: set[str] = set()  # the ids of those that fail their requests
        self.requests: list[SmokeTest] = []  # all that leaders have sent to tasks
        self.drops_requests = False
        self._election = asyncio.Lock()
        self._term: list[asyncio.Task] = []
        self.clients: list[asyncio.Task] = []
        # By default, ids are consecutive, so transfers have the same short id. It names their loaders.
        self._test_ids = random.Random(0)
        self.extra_loops: list[Callable[[Scheduler], Coroutine[object, object, None]]] = []  # for the next leaders

    async def elect_leader(self) -> None:
        """Replace everything that a leader keeps in memory."""
        async with self._election:
            await self.stop_leader()
            self._start_leader()

    def _start_leader(self) -> None:
        store, clock, random_bytes = self.store, self.clock, self._random_bytes
        dispatcher = Dispatcher(store, clock)
        self._sessions = sessions = DispatcherServicer(
            dispatcher,
            LogBroker(dispatcher, random_bytes),
            store,
            clock,
            random_bytes=random_bytes,
            peer=lambda worker: CertificateSubject("c", worker.name, NodeRole.WORKER),
        )
        scheduler = Scheduler(store, clock)
        destinations = Destinations(partial(scheduler.explain, on_each_node=True))
        self._servicers |= {
            "Routes": RoutesServicer(self._api_store, clock, dispatcher),
            "Transfers": TransfersServicer(
                self._api_store, clock, random_bytes, destinations, dispatcher.claims.reported_copy
            ),
            "Backups": BackupsServicer(self._api_store, clock, random_bytes, self.backup_store),
            "Restores": RestoresServicer(self._api_store, clock, random_bytes, self.backup_store, destinations),
        }
        sources = {
            TransferKind.MOVE: MoveSource(self.disks, clock),
            TransferKind.IMPORT: UploadedSource(),
            TransferKind.RESTORE: BackupSource(store, clock, random_bytes, self.backup_store),
            TransferKind.TEST: RestoreTestSource(store, clock, random_bytes, self.backup_store),
        }
        self.restore_tests = RestoreTestStarter(store, clock, self._test_ids.randbytes, self.backup_store)
        loops = (
            dispatcher,
            Allocator(store, clock),
            scheduler,
            Orchestrator(
                store,
                clock=clock,
                random_bytes=random_bytes,
                is_silent=dispatcher.is_silent,
                is_failing_requests=self.failing_services.__contains__,
            ),
            ConstraintEnforcer(store),
            CronScheduler(store, clock),
            RebootRunner(store, self.raft, clock, self._order_reboot),
            UpgradeRunner(store, self.raft, clock, Path(), self.installations.connect),
            ImageReplicator(store, clock, self.installations.hold),
            MeshAdmitter(store),
            MeshConverter(store, self.raft, clock, self._test_pairs),
            TransferRunner(store, clock, self.disks, sources, dispatcher.claims.reported_copy),
            BackupRunner(store, clock, self.backup_store, self.restore_tests, boot=self.boot),
            DeployController(store, clock, DeployWriter(self._api_store, clock, random_bytes), self._send_request),
            TaskReaper(store),
            SecretAndConfigDataReaper(store, clock),
        )
        if self.orders_certificates:
            orders = AcmeOrders(store, clock, os.urandom, dispatcher, self.ca.connect, run_inline, self.dns)
            loops += (CertificateLoop(store, clock, os.urandom, orders),)
        history = HistoryMonitor(store, clock, os.urandom, lambda: self.start_client(self.elect_leader()))
        loops = (history, dispatcher) if history.is_halted else (history, *loops)
        work = [*(loop.run() for loop in loops), *(worker.connect(sessions) for worker in self.machines)]
        work += (start(scheduler) for start in self.extra_loops)
        self._term = [self._group.create_task(one) for one in work]

    async def restore_state(self, snapshot: Snapshot) -> None:
        """Return the swarm to an earlier state, as `swarm snapshot restore` does. The nodes keep what they have."""
        await self.stop_leader()
        reader = SnapshotReader()
        for chunk in snapshot:
            list(reader.feed(chunk))
        state, founder = reader.finish(), RecoveringManagerInfo(MANAGER, MANAGER)
        force_new_cluster(state, state.index + 1, founder, now_s=self.clock.now(), is_restore=True)
        await self.store.restore(Snapshot(state))
        await put(self.store, NODES, structs.replace(self.node(MANAGER), manager=None))  # Raft is not simulated
        await self.elect_leader()

    async def restore_disk(self, snapshot: Snapshot, machine: Worker) -> None:
        """Boot the manager's machine from an earlier copy of its disk, of which the managers are not told."""
        await self.stop_leader()
        await self.store.restore(snapshot)
        self.workers[MANAGER], machine.is_reachable = machine, True
        await self.elect_leader()

    def add_worker(self, name: str) -> Worker:
        """Start a node whose row has been stored."""
        self.workers[name] = worker = Worker(name, self.clock, self._observer)
        self._term.append(self._group.create_task(worker.connect(self._sessions)))
        return worker

    @property
    def machines(self) -> list[Worker]:
        return [*self.workers.values(), *self.clones]

    def add_clone(self, clone: Worker) -> None:
        self.clones.append(clone)
        self._term.append(self._group.create_task(clone.connect(self._sessions)))

    async def _test_pairs(self, nodes: Sequence[Node], spec: ClusterSpec) -> list[PingResult]:
        found = self.broken_pairs
        if self.pair_test_s:
            await self.clock.sleep(self.pair_test_s)
        return found

    async def _send_request(self, request: SmokeTest, timeout_s: float) -> int:
        self.requests.append(request)
        await self.clock.sleep(0.01)
        for name, worker in self.workers.items():
            is_reached = worker.is_reachable and not self.drops_requests
            if is_reached and self.node(name).data_addr == request.reference_address:
                for process in worker.processes.values():
                    if any(
                        (port.port, port.target) == (request.reference_port, process.port)
                        for port in process.status.host_ports
                    ):
                        return self.status_of(process)
                return NO_RESPONSE
        await self.clock.sleep(timeout_s)
        return 0

    def status_of(self, process: Process) -> int:
        """Return a task's response to a request. With `UPSTREAM=SERVICE:PORT`, it is a proxy for that service."""
        if not process.is_listening:
            return NO_RESPONSE
        name, _, port = process.setting("UPSTREAM").partition(":")
        if not name:
            return 200
        table, services = self.workers[process.node].endpoints, self.store.view().find(SERVICES, "name", name)
        backends = {backend.task_id for service in services for backend in table.backends(service.id)}
        upstreams = (other for other in self.serving(name) if other.id in backends)
        return 200 if any(other.is_listening and other.port == int(port) for other in upstreams) else 502

    async def _order_reboot(self, node_id: str, boot_id: str) -> str:
        return self.workers[node_id].order_reboot(boot_id)

    def start_client(self, work: Coroutine[object, object, None]) -> None:
        """Run a user's command in the background, at most until the simulation ends."""
        self.clients.append(self._group.create_task(work))

    async def stop_leader(self) -> None:
        for task in self._term:
            task.cancel()
        await asyncio.gather(*self._term, return_exceptions=True)  # the task group raises real failures

    async def wait(self, seconds: float) -> None:
        """Let time pass, and a moment more, in which the nodes get the endpoints."""
        for _ in range(round(seconds / TICK_S)):
            await self.clock.sleep(TICK_S)
            for worker in self.machines:
                worker.tick()
            self.disks.tick()
            self._observer.ticked()
        revision = -1
        while revision != self.store.revision:
            revision = self.store.revision
            await self.clock.sleep(0.01)

    async def wait_until(self, holds: Callable[[], object], limit_s: float) -> bool:
        """Let time pass until a condition holds, and return whether it does."""
        await self.wait(0)
        for _ in range(round(limit_s / TICK_S)):
            if holds():
                break
            await self.wait(TICK_S)
        return bool(holds())

    async def during(self, call: Awaitable[T]) -> T:
        """Let time pass during a call that waits for the nodes."""
        running = asyncio.ensure_future(call)
        assert await self.wait_until(running.done, 60), "rule 16: a call does not return"
        return running.result()

    async def call(self, caller: Principal, method: str, **fields):
        """Call `Service/Method`, or a method of `Control`, as a user. Structs in `fields` must be converted already."""
        method = method if "/" in method else f"Control/{method}"
        descriptor = descriptor_pool.Default().FindMethodByName(f"swarmpy.api.v1.{method.replace('/', '.')}")
        request = message_factory.GetMessageClass(descriptor.input_type)(**fields)
        # The managers refuse these updates without the fields that show a current client.
        if method == "Control/UpdateService":
            request.client_level = features.LEVEL
        elif method == "Control/UpdateCluster":
            request.spec.edge.proxy_protocol.SetInParent()
        return await self.send(caller, method, request)

    async def call_deploys(self, caller: Principal, method: str, **fields):
        return await self.call(caller, f"Deploys/{method}", **fields)

    async def call_transfers(self, caller: Principal, method: str, **fields):
        return await self.call(caller, f"Transfers/{method}", **fields)

    async def call_backups(self, caller: Principal, method: str, **fields):
        return await self.call(caller, f"Backups/{method}", **fields)

    async def call_restores(self, caller: Principal, method: str, **fields):
        return await self.call(caller, f"Restores/{method}", **fields)

    async def send(self, caller: Principal, method: str, request):
        """Send a request to `Service/Method`."""
        if "request_id" in request.DESCRIPTOR.fields_by_name:
            request.request_id = request.request_id or str(next(self._request_ids))
        service, _, name = method.partition("/")
        with acting_as(replace(caller, method=f"{PACKAGE}{method}")):
            response = await getattr(self._servicers[service], name)(request, None)
        self.served_methods.add(method)
        return response

    def service(self, name: str) -> Service:
        (service,) = self.store.view().find(SERVICES, "name", name)
        return service

    def node(self, name: str) -> Node:
        return self.store.view().get(NODES, name)

    def task(self, task_id: str) -> Task | None:
        return self.store.view().get(TASKS, task_id)

    def transfers(self) -> list[VolumeTransfer]:
        """Return the transfers that have not ended, oldest first. Restore tests do not count."""
        unfinished = (one for one in self.store.view().all(VOLUME_TRANSFERS) if not (one.has_ended or one.is_test))
        return sorted(unfinished, key=lambda one: (one.created_at, one.id))

    def operations(self) -> dict[str, str]:
        """Return the state of each long operation, by a name. It is read from the rows, and not from the listing."""
        view = self.store.view()
        found = {
            f"transfer {one.id}": f"{one.kind} of {one.name}, {one.step} {one.message}" for one in self.transfers()
        }
        nodes = [self.node(name) for name in self.workers]
        if rebooting := [_describe_turn(one, one.reboot) for one in nodes if one.reboot]:
            found["reboots"] = ", ".join(rebooting)
        mesh = get_cluster(view).mesh_status
        turns = [_describe_turn(one, one.mesh.turn) for one in nodes if one.mesh and one.mesh.turn]
        if turns or (mesh.phase is not MeshPhase.ACTIVE and not mesh.is_canceled):
            found["conversion"] = ", ".join((mesh.phase, *turns))
        for upgrade in (one for one in view.all(UPGRADES) if not one.has_ended):
            found["upgrade"] = upgrade.summary
        for status in (one for one in view.all(BACKUPS) if one.volume):
            if any(work.is_requested or work.running_since for work in (status.backup, status.trial)):
                found[f"backup of {status.service}"] = status.volume
        return found

    async def issues(self) -> list[ClusterIssue]:
        return [from_proto(issue, ClusterIssue) for issue in (await self.call(LOCAL_ADMIN, "ListIssues")).issues]

    async def route_listing(self) -> RouteListing:
        return unpack((await self.call(LOCAL_ADMIN, "Routes/ListRoutes")).listing, RouteListing)

    @property
    def entry_node(self) -> Worker | None:
        """The node to which clients connect. A node between two sessions is behind, and one off the mesh is idle."""
        connected = (one for one in self.workers.values() if one.has_session)
        return next((one for one in connected if not self.node(one.name).is_off_mesh), None)

    def serving(self, name: str) -> list[Process]:
        """Return the ready tasks of a service on reachable nodes."""
        processes = (
            one for worker in self.workers.values() if worker.is_reachable for one in worker.processes.values()
        )
        return [process for process in processes if process.version.name == name and process.status.ready]

    def backends(self, service_id: str) -> list[Backend]:
        """Return the tasks that get a service's traffic, unless all are on a lost node and are only a last resort."""
        backends = self.entry_node.endpoints.backends(service_id)
        return list(backends) if any(self.workers[one.node_id].is_reachable for one in backends) else []

    def responders(self, service_id: str, target: int) -> Iterator[Process | None]:
        """Yield each task to which a load balancer sends a port's requests; None for one that would not respond."""
        for backend in backends_for(self.backends(service_id), TargetPort(target)):
            worker = self.workers[backend.node_id]
            process = worker.processes.get(backend.task_id) if worker.is_reachable else None
            own_ports = process.status.host_ports if process and process.status.ready else ()
            for port in (port for port in backend.ports if port.target == target):
                yield process if any((own.port, own.target) == (port.port, process.port) for own in own_ports) else None


def _describe_turn(node: Node, turn: NodeReboot) -> str:
    return f"{node.name} {turn.step}{' (canceled)' if turn.is_canceled else ''} {turn.message}"


@asynccontextmanager
async def simulated_cluster(
    observer: Observer, random_bytes: RandomBytes | None = None, worker_class: type[Worker] = Worker
) -> AsyncIterator[SimulatedCluster]:
    async with running_store() as store, asyncio.TaskGroup() as group:
        await put(store, CLUSTERS, Cluster(id="c", root_ca=_ROOT_CA, feature_level=features.LEVEL))
        for name in NODE_NAMES:
            role = NodeRole.MANAGER if name == MANAGER else NodeRole.WORKER
            await put(store, NODES, Node(id=name, spec=NodeSpec(name=name, role=role)))
        cluster = SimulatedCluster(store, group, observer, random_bytes or random_source(), worker_class)
        observer.attach(cluster)
        await cluster.elect_leader()
        try:
            await cluster.wait(1)
            yield cluster
        finally:
            for client in cluster.clients:
                client.cancel()
            await cluster.stop_leader()

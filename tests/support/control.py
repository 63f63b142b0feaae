"""A swarm of one manager for tests of clients and the CLI, served by `tests.support.control_server`.

The store, the API and the allocator are the manager's own, and so is the loop that carries out deploys. The
orchestrator and the workers are scripted: `settle` is called for each service that was created or changed. By default,
all its tasks run at once and its version is judged good.

After each call or write, the cluster runs until nothing changes any more, and only then answers another call. So a
client never sees an intermediate state by chance, and its output is the same every time.
"""

from __future__ import annotations

import asyncio
import itertools
import threading
from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from swarmpy import __version__
from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import node_pb2, types_pb2
from swarmpy.errors import Code, SwarmError, invalid, not_found
from swarmpy.manager.access.guarded_store import GuardedStore
from swarmpy.manager.allocator.allocator import Allocator
from swarmpy.manager.api.deploy_writes import DeployWriter
from swarmpy.manager.api.services import ServicesApi
from swarmpy.manager.deploys.loop import INTERVAL_S, DeployController
from swarmpy.manager.deploys.ordering import track_deploys
from swarmpy.manager.orchestrator.apply import ServiceChangePlan, apply
from swarmpy.manager.orchestrator.judge import failed_update, judge_slots, judge_version
from swarmpy.manager.orchestrator.proof import REPORT_WAIT_S
from swarmpy.manager.orchestrator.service_context import Observations, ServiceContext
from swarmpy.manager.orchestrator.symptoms import SymptomLog
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, CONFIGS, NETWORKS, NODES, SECRETS, SERVICES, TABLES, TASKS, Table
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model import features
from swarmpy.model.alerts.issues import ClusterIssue
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec, JoinTokens
from swarmpy.model.cluster.node import Capability, ManagerStatus, Node, NodeDescription, NodeSpec, Platform
from swarmpy.model.networking.endpoints import HostPort, SmokeTest
from swarmpy.model.networking.network import Network, NetworkAddress
from swarmpy.model.placement.desired_slots import desired_node_ids
from swarmpy.model.spec.config import Config
from swarmpy.model.spec.secret import Secret
from swarmpy.model.spec.service_spec import Resources, ServiceSpec
from swarmpy.model.states import Defaults, NodeRole, NodeState, RunState, TaskState, UpdateState
from swarmpy.model.workload.rollout_progress import is_update_open
from swarmpy.model.workload.rollout_status import RolloutStatus
from swarmpy.model.workload.service import Move, Service, UpdateStatus
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import VerdictState, VersionVerdict
from swarmpy.reasons import Reason
from swarmpy.rpc.convert import fill
from swarmpy.util.ids import RandomBytes
from tests.support.clock import FakeClock, IdleAwareLoop
from tests.support.store import FakeProposer

NOW: Final = 1_700_000_000.0
"""The wall time at which the cluster starts."""
TICK_S: Final = 0.001
"""The wall time that passes after each change of a service, since the managers tell changes apart by their times."""
TIMEOUT_S: Final = 60.0

T = TypeVar("T")
Settle = Callable[["FakeCluster", Service], None]


def fake_id(kind: str, number: int) -> str:
    """Return a well-formed, readable id."""
    return f"{kind}{number}".ljust(25, "0")


def run_all(cluster: FakeCluster, service: Service) -> None:
    """Reconcile the service's tasks with its spec in one step, and record the result as the orchestrator would."""
    if service.spec.mode.kind.is_job:
        _run_job(cluster, service)
        return
    run_tasks(cluster, service)
    complete(cluster, service)


def run_tasks(cluster: FakeCluster, service: Service) -> None:
    """Run a task of the current version in each slot, and stop all others."""
    live = {task.slot_id: task for task in cluster.tasks.values() if task.service_id == service.id and task.is_wanted}
    wanted = cluster.slots(service)
    for slot_key, task in sorted(live.items()):
        if slot_key not in wanted:
            cluster.stop_task(task, "scaled down")
        elif task.spec_version != service.spec_version:
            cluster.stop_task(task, "replaced by an update")
            cluster.run_in_slot(service, slot_key)
    for slot_key in wanted:
        if slot_key not in live:
            cluster.run_in_slot(service, slot_key)


def complete(cluster: FakeCluster, service: Service) -> None:
    """End the service's update or rollback, if it has one, and judge its version good."""
    status, at = service.update_status, service.updated_at
    if is_update_open(service) and status.state is UpdateState.ROLLBACK_STARTED:
        status = UpdateStatus(UpdateState.ROLLBACK_COMPLETED, at, completed_at=at, message="rollback completed")
    elif is_update_open(service):
        status = UpdateStatus(UpdateState.COMPLETED, at, completed_at=at, message="update completed")
    verdict = VersionVerdict(service.spec_version, VerdictState.GOOD, decided_at=at, updated_at=at)
    cluster.put(replace(service, update_status=status, release=RolloutStatus(service.spec_version), verdict=verdict))


def pause(cluster: FakeCluster, service: Service, message: str = "paused") -> None:
    """Fail the service's update, and pause it."""
    _fail_update(cluster, service, UpdateStatus(UpdateState.PAUSED, service.updated_at, message=message))


def roll_back(cluster: FakeCluster, service: Service, message: str = "the task failed") -> None:
    """Fail the service's update, and start its automatic rollback. `settle` is then called for the restored version."""
    _fail_update(cluster, service, UpdateStatus(UpdateState.ROLLBACK_STARTED, service.updated_at, message=message))


def _fail_update(cluster: FakeCluster, service: Service, status: UpdateStatus) -> None:
    now = cluster.clock.now()
    plan = ServiceChangePlan(service, (), status, verdict=failed_update(service, status, Reason.EXITED_EARLY, now))
    cluster.run(cluster.store.update(partial(apply, decision=plan, now=now, new_id=partial(cluster.new_id, "task"))))


def by_name(**outcomes: Settle) -> Settle:
    """Return a `settle` function that scripts some services' updates. All other changes, and all rollbacks, succeed."""

    def settle(cluster: FakeCluster, service: Service) -> None:
        is_rollback = service.update_status.state is UpdateState.ROLLBACK_STARTED
        (run_all if is_rollback else outcomes.get(service.name, run_all))(cluster, service)

    return settle


def judge(cluster: FakeCluster, service: Service) -> None:
    """Store the managers' verdict on the service's tasks as they are."""
    slots: defaultdict[SlotId, list[Task]] = defaultdict(list)
    for task in cluster.tasks.values():
        if task.service_id == service.id:
            slots[task.slot_id].append(task)
    observations = Observations(NOW, SymptomLog(service.updated_at, ()), lambda _: False, lambda _: False, lambda _: ())
    context = ServiceContext(cluster.store.view, service, cluster.clock.now(), observations)
    findings = [finding for _, finding in judge_slots(context, slots)]
    cluster.put(replace(service, verdict=judge_version(context, findings)))


def by_hand(cluster: FakeCluster, service: Service) -> None:
    """Leave the service and its tasks to the test."""


def _run_job(cluster: FakeCluster, service: Service) -> None:
    """Finish the active run, if any. Its tasks complete, or fail if the command is `false`."""
    if service.runs and service.runs[-1].is_active:
        fails = service.spec.task.container.args[:1] == ("false",)
        slots = cluster.slots(service)
        for slot_id in slots:
            outcome = {"state": TaskState.FAILED, "error": "exit status 1"} if fails else {"state": TaskState.COMPLETE}
            cluster.stop_task(cluster.run_in_slot(service, slot_id), "", **outcome)
        *earlier, run = service.runs
        message = f"{len(slots)} of {len(slots)} tasks failed; task 1: exit status 1" if fails else ""
        state = RunState.FAILED if fails else RunState.COMPLETE
        ended = replace(run, state=state, ended_at=service.updated_at + 1, message=message)
        service = replace(service, runs=(*earlier, ended))
    judge(cluster, service)


class _SteadyClock(FakeClock):
    """A clock whose wall time does not follow its monotonic time, so that the loops can poll without aging objects."""

    wall_s = NOW

    def now(self) -> float:
        return self.wall_s

    def skip(self, seconds: float) -> None:
        """Move both times at once. The wall time alone would be a jump of the clock, which restarts every wait."""
        self.wall_s += seconds
        self._now_s += seconds


async def _respond_ok(request: SmokeTest, timeout_s: float) -> int:
    return 200


class FakeCluster:
    """The cluster's state and control loops. The loops run in a thread of their own, until `close`."""

    def __init__(self, *, settle: Settle = run_all) -> None:
        self.settle = settle
        self.on_watch: dict[str, Settle] = {}  # by service id; called once, when a client starts to watch that service
        self.on_deploy_wait: list[Callable[[], None]] = []  # called once, when a client waits for a deploy to change
        self.compacted = 0
        self.refused_watches = 0
        self.page_size = 1000
        self.calls: list[tuple[str, Any]] = []
        self.digests: dict[str, str] = {}
        self.unresolved: set[str] = set()
        self.deleted: set[str] = set()  # the tags and digests that the registry lacks
        self.issues: list[ClusterIssue] = []
        self.manifests: dict[str, dict[str, str]] = {}
        self.lookups: list[str] = []
        self.image_volumes: dict[str, list[str]] = {}
        self.names: dict[str, list[str]] = {}  # the records of the tasks' name server
        self.failures: list[SwarmError] = []
        self.mesh_problems: tuple[str, ...] = ()
        self.mesh_warnings: tuple[str, ...] = ()
        self.tokens = JoinTokens(worker="SWMTKN-1-root-worker1", manager="SWMTKN-1-root-manager1")
        self.output, self.broken_logs = list[pb.LogLine](), list[int]()  # lines before each of the next streams fails
        self.touched: set[str] = set()
        self.stale_reads: list[str] = []
        self.consensus = _one_manager()
        self.snapshot = b""
        self._start()
        spec = ClusterSpec(defaults=Defaults.SAFE)
        spec = replace(spec, edge=replace(spec.edge, large_headers=False))
        self.put(Cluster(id=self.new_id("cluster"), spec=spec, created_at=NOW, feature_level=features.LEVEL))
        leader = ManagerStatus(raft_id=1, addr="127.0.0.1:2377", leader=True, reachable=True)
        self.here = self.add_node("n1", manager=leader).id
        self.info = node_pb2.InfoResponse(
            node_id=self.here,
            cluster_id=self.cluster.id,
            role=types_pb2.NODE_ROLE_MANAGER,
            state="connected",
            addr="127.0.0.1",
            data_addr="127.0.0.1",
            managers=["127.0.0.1:2377"],
            dns_addr="127.0.0.1:5354",
        )
        fill(self.info.description, self.nodes[self.here].description)

    def _start(self) -> None:
        self.changed = threading.Condition()  # its lock is held until the cluster has come to rest
        self._is_busy = False
        self._settled: dict[str, int] = {}  # the `spec_revision` of each service that `settle` has seen
        self._numbers: defaultdict[str, Iterator[int]] = defaultdict(partial(itertools.count, 1))
        self.clock, log = _SteadyClock(), FakeProposer()
        self.store = Store(log)
        log.attach(self.store.apply)
        self.api_store = GuardedStore(self.store, (), (partial(track_deploys, self.clock),))
        self._stopping, self._loop = asyncio.Event(), IdleAwareLoop()
        self._thread = threading.Thread(target=self._run_thread, name="fake-cluster", daemon=True)
        self._thread.start()

    def _run_thread(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._run_loops())

    async def _run_loops(self) -> None:
        writer = DeployWriter(self.api_store, self.clock, self.id_source("service"))
        deploys = DeployController(self.store, self.clock, writer, _respond_ok)
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(loop.run()) for loop in (self.store, Allocator(self.store, self.clock), deploys)]
            await self.clock.advance(REPORT_WAIT_S)  # a new leader sends no probes before that
            await self._stopping.wait()
            for task in tasks:
                task.cancel()

    def close(self) -> None:
        """Stop the control loops. The state can still be read."""
        if self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._stopping.set)
            self._thread.join(TIMEOUT_S)

    def submit(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        """Start `work` on the manager's event loop."""
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run `work` on the manager's event loop, and return its result once the cluster has come to rest."""
        with self.at_once():
            return self.submit(work).result(TIMEOUT_S)

    @contextmanager
    def at_once(self) -> Iterator[None]:
        """Answer no call until the block has ended, and the cluster has come to rest."""
        with self.changed:
            was_busy, self._is_busy, revision = self._is_busy, True, self.revision
            try:
                yield
                if not was_busy and self.revision != revision:
                    self._come_to_rest()
            finally:
                self._is_busy = was_busy
                self.changed.notify_all()

    def _come_to_rest(self) -> None:
        revision = 0
        while revision != self.revision:
            revision = self.revision
            self.run(self.clock.advance(INTERVAL_S))
            services = self.services
            for task in [task for task in self.tasks.values() if task.service_id in self._settled.keys() - services]:
                self.put(task, removed=True)
            self._settled = {key: number for key, number in self._settled.items() if key in services}
            changed = (row for row in services.values() if self._settled.get(row.id) != row.spec_revision)
            if (service := min(changed, key=lambda row: row.spec_revision, default=None)) is not None:
                self._settled[service.id] = service.spec_revision
                self.clock.wall_s += TICK_S
                self.settle(self, service)
                revision = 0

    def wait(self, seconds: float) -> None:
        """Let wall time pass."""
        with self.at_once():
            self.clock.skip(seconds)
            self._come_to_rest()

    def new_id(self, kind: str) -> str:
        """Return the next id of a kind. Multiples of ten are left out, since `task10` would be padded like `task1`."""
        return fake_id(kind, next(number for number in self._numbers[kind] if number % 10))

    def id_source(self, kind: str) -> RandomBytes:
        """Return a random source from which the managers derive the next id of a kind. Other requests get zeros."""
        return lambda size: int(self.new_id(kind), 36).to_bytes(17, "big") if size == 16 else bytes(size)

    def _rows(self, table: Table[Any]) -> dict[str, Any]:
        with self.changed:
            return {row.id: row for row in self.store.view().all(table)}

    @property
    def revision(self) -> int:
        return self.store.revision

    @property
    def cluster(self) -> Cluster:
        row: Cluster = next(iter(self._rows(CLUSTERS).values()))
        return row

    @property
    def nodes(self) -> dict[str, Node]:
        return self._rows(NODES)

    @property
    def services(self) -> dict[str, Service]:
        return self._rows(SERVICES)

    @property
    def tasks(self) -> dict[str, Task]:
        return self._rows(TASKS)

    @property
    def networks(self) -> dict[str, Network]:
        return self._rows(NETWORKS)

    @property
    def configs(self) -> dict[str, Config]:
        return self._rows(CONFIGS)

    @property
    def secrets(self) -> dict[str, Secret]:
        return self._rows(SECRETS)

    def put(self, row: T, *, removed: bool = False) -> T:
        """Write or remove a row, whatever its version, and return it as stored. `settle` is not called for it."""
        (table,) = (table for table in TABLES if table.row is type(row))
        given: Any = row

        def change(tx: Transaction) -> Any:
            if (stored := tx.get(table, given.id)) is None:
                return tx.create(table, given)
            return tx.delete(table, given.id) if removed else tx.update(table, replace(given, version=stored.version))

        with self.at_once():
            if isinstance(row, Service):
                self._settled[row.id] = row.spec_revision
            return self.run(self.store.update(change)) or row

    def use_defaults(self, defaults: Defaults) -> None:
        """Choose the swarm's defaults, before it has services."""
        self.put(replace(self.cluster, spec=replace(self.cluster.spec, defaults=defaults)))

    def add_manager(self, name: str, *, voter: bool = True, **progress: Any) -> Node:
        """Add a follower. `progress` sets the fields of its `ConsensusMember`."""
        member_id = len(self.nodes) + 1
        addr = f"127.0.0.{member_id}:2377"
        active = progress.setdefault("active", True)
        node = self.add_node(
            name, manager=ManagerStatus(raft_id=member_id, addr=addr, reachable=active, learner=not voter)
        )
        self.consensus.members.add(
            member_id=member_id, node_id=node.id, hostname=name, addr=addr, voter=voter, **progress
        )
        return node

    def add_node(self, name: str, *, manager: ManagerStatus | None = None, state: NodeState = NodeState.READY) -> Node:
        node = Node(
            id=self.new_id("node"),
            spec=NodeSpec(role=NodeRole.MANAGER if manager else NodeRole.WORKER),
            created_at=NOW,
            updated_at=NOW,
            description=NodeDescription(
                hostname=name,
                platform=Platform(os="linux", arch="x86_64"),
                resources=Resources(nano_cpus=2_000_000_000, memory_bytes=4 * 1024**3),
                engine_version=__version__,
                capabilities=tuple(sorted(set(Capability) - {Capability.PRIVILEGED})),
                container_runtime="containerd 1.6.20",
                storage_driver="overlayfs",
            ),
            state=state,
            addr="127.0.0.1",
            data_addr="127.0.0.1",
            manager=manager,
        )
        return self.put(node)

    def slots(self, service: Service) -> list[SlotId]:
        """Return the slots that the service's tasks should fill."""
        mode = service.spec.mode
        run = service.iteration
        if mode.kind.is_global:
            nodes = desired_node_ids(service.spec.task.placement, self.nodes.values())
            return [SlotId(node_id=node_id, iteration=run) for node_id in sorted(nodes)]
        count = mode.total_completions if mode.kind.is_job else mode.replicas
        return [SlotId(slot, iteration=run) for slot in range(1, count + 1)]

    def run_in_slot(self, service: Service, place: SlotId) -> Task:
        """Run a task of the service's current version in the given slot."""
        where = {"node_id": place.node_id, "pinned_to": place.node_id} if place.node_id else {}
        return self.run_task(service, place.slot, iteration=place.iteration, **where)

    def run_task(self, service: Service, slot: int, **fields: Any) -> Task:
        """Create a running task of the service's current version, by default on the first node."""
        port = service.spec.endpoint.ports[0].target if service.spec.endpoint.ports else 0
        defaults: dict[str, Any] = {
            "node_id": fake_id("node", 1),
            "state": TaskState.RUNNING,
            "ready": True,
            "host_ports": (HostPort(target=port, port=20_000 + slot),) if port else (),
            "networks": tuple(
                NetworkAddress(network_id=vip.network_id, address=f"{vip.address.rpartition('.')[0]}.{100 + slot}")
                for vip in service.endpoint.vips
            ),
        }
        task = Task(
            id=self.new_id("task"),
            service_id=service.id,
            spec_version=service.spec_version,
            slot=slot,
            created_at=self.clock.now() + self.revision * 1e-6,
            status_at=NOW,
            **(defaults | fields),
        )
        return self.put(task)

    def stop_task(self, task: Task, reason: str, **fields: Any) -> None:
        defaults: dict[str, Any] = {"desired_state": TaskState.SHUTDOWN, "state": TaskState.SHUTDOWN, "ready": False}
        self.put(replace(task, desired_reason=reason, **(defaults | fields)))

    def find(self, table: dict[str, Any], ref: str, what: str) -> Any:
        named = [row for row in table.values() if row.id == ref or getattr(row, "name", None) == ref]
        rows = named or [row for row in table.values() if row.id.startswith(ref)]
        if len(rows) != 1:
            raise not_found(f"{what} {ref} not found") if not rows else invalid(f"{what} {ref} is ambiguous")
        return rows[0]

    def update(self, service: Service, spec: ServiceSpec) -> Service:
        """Update a service, as another client would."""
        return self.run(self._services_api.update(service.id, service.version, spec, ""))[0]

    def remove(self, ref: str) -> None:
        """Remove a service, as another client would."""
        self.run(self._services_api.remove(ref, ""))

    @property
    def _services_api(self) -> ServicesApi:
        return ServicesApi(self.api_store, self.clock, self.id_source("service"), dict)

    def rebalance(self, service: Service) -> Service:
        """Move the task in the highest slot to the last node, unless it is already there."""
        last = max(self.nodes.values(), key=lambda node: node.name)
        tasks = [task for task in self.tasks.values() if task.service_id == service.id and task.is_wanted]
        going = max(tasks, key=lambda task: task.slot, default=None)
        if going is None or going.node_id == last.id:
            return service
        moves = (Move(task_id=going.id, slot=going.slot, node_id=last.id),)
        at = self.clock.now()
        begun = self.put(replace(service, moves=moves, updated_at=at))
        self.stop_task(going, "moved to another node")
        self.run_task(service, going.slot, node_id=last.id)
        status = UpdateStatus(state=UpdateState.COMPLETED, started_at=at, message="rebalance completed")
        complete(self, replace(begun, moves=(), update_status=status))
        return begun

    def update_node(self, node_id: str, version: int, spec: NodeSpec) -> Node:
        node: Node = self.find(self.nodes, node_id, "node")
        if node.version != version:
            raise out_of_sequence_error("node")
        return self.put(replace(node, spec=spec))

    def rotate(self, role: NodeRole) -> None:
        if role is NodeRole.MANAGER:
            self.tokens = replace(self.tokens, manager="SWMTKN-1-root-manager2")
        else:
            self.tokens = replace(self.tokens, worker="SWMTKN-1-root-worker2")


def _one_manager() -> pb.GetConsensusResponse:
    return pb.GetConsensusResponse(
        node_id=fake_id("node", 1),
        member_id=1,
        role="leader",
        term=3,
        leader_id=1,
        leader_addr="127.0.0.1:2377",
        first_index=1,
        last_index=42,
        commit_index=42,
        applied_index=42,
        log_bytes=9_000,
        log_segments=1,
        feature_level=features.LEVEL,
        members=[
            pb.ConsensusMember(
                member_id=1,
                node_id=fake_id("node", 1),
                hostname="n1",
                addr="127.0.0.1:2377",
                voter=True,
                leader=True,
                active=True,
                state="replicate",
                match=42,
            )
        ],
    )


def out_of_sequence_error(what: str) -> SwarmError:
    message = f"update out of sequence: the {what} was modified concurrently: read it again and retry the change"
    return SwarmError(Code.OUT_OF_SEQUENCE, message)

"""A scripted allocator, scheduler and workers, for testing the orchestrator.

`FakeCluster.step()` advances every task in the store by one state, in order of id. A script maps each task to its
`TaskBehavior`.
"""

from __future__ import annotations

import asyncio
import enum
import itertools
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Final, Protocol

import msgspec

from swarmpy.manager.policy.pending_reasons import RESOURCES, PendingReason
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.cluster.node import Capability, Node, NodeAbsence, NodeDescription, NodeSpec
from swarmpy.model.networking.endpoints import HostPort
from swarmpy.model.spec.service_spec import ContainerSpec, Healthcheck, ServiceMode, ServiceSpec, TaskSpec, UpdateConfig
from swarmpy.model.states import Availability, NodeState, TaskState, UpdateState
from swarmpy.model.workload.job import append_run
from swarmpy.model.workload.service import Service, ServiceVersion, UpdateStatus, version_id
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason
from tests.support.clock import FakeClock, settle


class TaskBehavior(enum.Enum):
    """How a simulated task behaves."""

    SERVE = "serve"
    FAIL = "fail"
    COMPLETE = "complete"
    REJECT = "reject"
    NEVER_PREPARED = "never prepared"
    PREPARING = "preparing"
    NEEDS_ROOM = "needs room"
    NEEDS_ADDRESS = "needs address"
    NEEDS_PORT = "needs port"
    NEEDS_SPACE = "needs space"
    NEVER_READY = "never ready"
    NOT_LISTENING = "not listening"
    FAILS_SMOKE_TEST = "fails smoke test"
    HANG_ON_STOP = "hang on stop"


class ControlLoop(Protocol):
    async def run(self) -> None: ...


Script = Callable[[Task], TaskBehavior]
_PREPARED: Final = {
    TaskState.NEW: TaskState.PENDING,
    TaskState.ASSIGNED: TaskState.ACCEPTED,
    TaskState.ACCEPTED: TaskState.PREPARING,
    TaskState.PREPARING: TaskState.READY,
    TaskState.STARTING: TaskState.RUNNING,
}
_NOT_ACTIVE: Final = PendingReason("not available for new tasks", (Reason.NODE_NOT_ACTIVE,))
_PENDING_REASONS: Final = {
    TaskBehavior.NEEDS_ROOM: RESOURCES,
    TaskBehavior.NEEDS_ADDRESS: PendingReason("no address is free", (Reason.NO_FREE_ADDRESS,)),
}
BATCH: Final = 200
CHECK: Final = Healthcheck(test=("HTTP", "/ready"))


def random_source(seed: int = 0) -> Callable[[int], bytes]:
    """Return a fake random source that counts up, so that ids sort in creation order."""
    numbers = itertools.count(seed * 10**9 + 1)
    return lambda size: next(numbers).to_bytes(size, "big")


def node(name: str, *, state: NodeState = NodeState.READY, labels: dict[str, str] | None = None) -> Node:
    """Return a node with all capabilities."""
    able = NodeDescription(capabilities=tuple(Capability))
    return Node(id=name, spec=NodeSpec(name=name, labels=labels or {}), state=state, description=able)


def service_spec(
    name: str = "web",
    *,
    image: str = "app:1",
    replicas: int = 3,
    update: UpdateConfig | None = None,
    task: TaskSpec | None = None,
) -> ServiceSpec:
    """Return a service spec with a readiness check, so that a ready task counts as verified."""
    template = task or TaskSpec()
    template = msgspec.structs.replace(template, container=ContainerSpec(image=image, readiness=CHECK))
    mode = ServiceMode(replicas=replicas)
    return ServiceSpec(name=name, task=template, mode=mode, update=update or UpdateConfig())


def _version(service: Service) -> ServiceVersion:
    return ServiceVersion(
        id=version_id(service.id, service.spec_version),
        service_id=service.id,
        number=service.spec_version,
        name=service.name,
        task=service.spec.task,
    )


class FakeWorkers:
    """Simulates the allocator, scheduler and workers for one task at a time.

    `schedules` is False when a real scheduler is running.
    """

    def __init__(
        self,
        view: Callable[[], StoreView],
        now: Callable[[], float],
        script: Script | None = None,
        *,
        places: bool = True,
    ) -> None:
        self.schedules = places
        self.view = view
        self.now = now
        self.script: Script = script or (lambda task: TaskBehavior.SERVE)

    def advance(self, task: Task, load: Counter[str]) -> Task:
        """Return the task in its next state, or unchanged. `load` counts tasks per node, and is updated."""
        if task.state.is_stopped:
            return task
        if task.state is TaskState.PENDING:
            return self._assign(task, load) if self.schedules else task
        if task.node_id:
            where = self.view().get(NODES, task.node_id)
            if where is None or where.state is NodeState.DOWN:
                return task
            if task.desired_state > TaskState.RUNNING:
                stays = self.script(task) is TaskBehavior.HANG_ON_STOP and task.state is TaskState.RUNNING
                return task if stays else self.terminate(task, TaskState.SHUTDOWN)
        if task.state in _PREPARED:
            return self._transition(task, _PREPARED[task.state])
        if task.state is TaskState.READY and task.desired_state is TaskState.RUNNING:
            return self._transition(task, TaskState.STARTING)
        return self._step_running(task) if task.state is TaskState.RUNNING and not task.is_unhealthy else task

    def _assign(self, task: Task, load: Counter[str]) -> Task:
        eligible = [
            row.id
            for row in self.view().all(NODES)
            if row.state is NodeState.READY
            and row.spec.availability is Availability.ACTIVE
            and task.pinned_to in ("", row.id)
        ]
        lacks = _PENDING_REASONS.get(self.script(task)) if load.total() else None
        if lacks or not eligible:
            reason = lacks or _NOT_ACTIVE
            message, causes = f"no suitable node ({reason} on 1 node)", tuple(map(str, reason.causes))
            pending = msgspec.structs.replace(task, pending_reason=message, pending_causes=causes)
            return task if task.pending_reason else pending
        chosen = min(eligible, key=lambda name: (load[name], name))
        load[chosen] += 1
        return msgspec.structs.replace(
            task, state=TaskState.ASSIGNED, node_id=chosen, pending_reason="", pending_causes=(), status_at=self.now()
        )

    def _transition(self, task: Task, state: TaskState) -> Task:
        if state is TaskState.PREPARING and self.script(task) is TaskBehavior.REJECT:
            return self.terminate(task, TaskState.REJECTED)
        if state is TaskState.READY and self.script(task) is TaskBehavior.PREPARING:
            return task
        if state is TaskState.READY and self.script(task) is TaskBehavior.NEVER_PREPARED:
            return task if task.not_ready_reason else msgspec.structs.replace(task, not_ready_reason="no answer")
        if state is TaskState.READY and self.script(task) is TaskBehavior.NEEDS_SPACE:
            there = self.view().find(TASKS, "node_id", task.node_id)
            if any(other.state is TaskState.RUNNING and other.spec_version == task.spec_version - 1 for other in there):
                reason = Reason.DISK_HELD_BY_SERVICE.value
                waiting = msgspec.structs.replace(task, not_ready_reason="no space left", status_reason=reason)
                return task if waiting == task else waiting
            task = msgspec.structs.replace(task, not_ready_reason="", status_reason="")
        if state is TaskState.READY and self.script(task) is TaskBehavior.NEEDS_PORT:
            there = self.view().find(TASKS, "node_id", task.node_id)
            if any(other.occupies_node for other in there if other.id != task.id):
                return msgspec.structs.replace(
                    task,
                    not_ready_reason="port 80: another task here still has it",
                    status_reason=Reason.HELD_BY_OTHER_TASK.value,
                )
        return msgspec.structs.replace(task, state=state, status_at=self.now())

    def _step_running(self, task: Task) -> Task:
        match self.script(task):
            case TaskBehavior.FAIL:
                return self.terminate(task, TaskState.FAILED)
            case TaskBehavior.COMPLETE:
                return self.terminate(task, TaskState.COMPLETE)
            case TaskBehavior.NEVER_READY:
                return task
            case TaskBehavior.FAILS_SMOKE_TEST if not task.status_reason:
                reason = Reason.SMOKE_TEST_FAILED.value
                return msgspec.structs.replace(task, not_ready_reason="GET /: status 500", status_reason=reason)
            case TaskBehavior.FAILS_SMOKE_TEST:
                return task
        if task.ready:
            return task
        version = self.view().get(SERVICE_VERSIONS, task.service_version_id)
        ports = tuple(HostPort(port.target, 20000 + port.target % 1000) for port in (version.ports if version else ()))
        closed = tuple(port.target_port for port in ports if self.script(task) is TaskBehavior.NOT_LISTENING)
        return msgspec.structs.replace(task, ready=True, ready_since=self.now(), host_ports=ports, closed_ports=closed)

    def terminate(self, task: Task, state: TaskState) -> Task:
        if task.state.is_stopped:
            return task
        return msgspec.structs.replace(
            task,
            state=state,
            status_at=self.now(),
            ready=False,
            exit_code=0 if state is TaskState.COMPLETE else 1 if state is TaskState.FAILED else None,
            error="exit code 1" if state is TaskState.FAILED else "",
        )


def finalize_upgrade(tx: Transaction) -> None:
    tx.update(CLUSTERS, msgspec.structs.replace(get_cluster(tx), feature_level=features.LEVEL))


class FakeCluster:
    """The control API, allocator, scheduler and workers, over a store, one step at a time."""

    def __init__(
        self, store: Store, clock: FakeClock, script: Script | None = None, *, with_scheduler: bool = True
    ) -> None:
        self.store = store
        self.clock = clock
        self.workers = FakeWorkers(store.view, clock.now, script, places=with_scheduler)

    async def add_nodes(self, *names: str) -> None:
        await self.store.update(lambda tx: [tx.create(NODES, node(name)) for name in names])

    async def limit_history(self, limit: int) -> None:
        cluster = Cluster(id="cluster", feature_level=features.LEVEL, spec=ClusterSpec(task_history_limit=limit))
        await self.store.update(lambda tx: tx.create(CLUSTERS, cluster))

    async def change_node(
        self,
        name: str,
        *,
        state: NodeState | None = None,
        availability: Availability | None = None,
        labels: dict[str, str] | None = None,
    ) -> None:
        def change(tx: Transaction) -> None:
            row = tx.get(NODES, name)
            assert row is not None
            spec = msgspec.structs.replace(
                row.spec,
                availability=row.spec.availability if availability is None else availability,
                labels=row.spec.labels if labels is None else labels,
            )
            if state not in (None, row.state):
                absence = NodeAbsence(self.clock.now()) if state is NodeState.DOWN else None
                row = msgspec.structs.replace(row, state=state, absence=absence)
            tx.update(NODES, msgspec.structs.replace(row, spec=spec))

        await self.store.update(change)

    async def remove_node(self, name: str) -> None:
        await self.store.update(lambda tx: tx.delete(NODES, name))

    async def create_service(self, spec: ServiceSpec, service_id: str = "") -> str:
        now = self.clock.now()
        runs = append_run((), 1, now, kept=5, total=spec.mode.total_completions) if spec.mode.kind.is_job else ()
        service = Service(id=service_id or spec.name, spec=spec, created_at=now, updated_at=now, runs=runs)

        def change(tx: Transaction) -> str:
            tx.create(SERVICE_VERSIONS, _version(service))
            return tx.create(SERVICES, service).id

        return await self.store.update(change)

    async def update_service(self, service_id: str, spec: ServiceSpec, *, rollback: bool = False) -> None:
        """Replace the spec like the control API: a changed task template creates a new version."""

        now = self.clock.now()

        def change(tx: Transaction) -> None:
            before = tx.get(SERVICES, service_id)
            assert before is not None
            changed = before.spec.task != spec.task
            after = msgspec.structs.replace(
                before,
                spec=spec,
                previous_spec=before.spec,
                spec_version=before.spec_version + changed,
                spec_revision=tx.revision,
                updated_at=now if now != before.updated_at else now + 0.001,
                update_status=UpdateStatus() if changed else before.update_status,
            )
            if rollback:
                status = UpdateStatus(state=UpdateState.ROLLBACK_STARTED, started_at=after.updated_at)
                after = msgspec.structs.replace(after, update_status=status)
            tx.update(SERVICES, after)
            if changed:
                tx.create(SERVICE_VERSIONS, _version(after))

        await self.store.update(change)

    async def remove_service(self, service_id: str) -> None:
        await self.store.update(lambda tx: tx.delete(SERVICES, service_id))

    def service(self, service_id: str) -> Service:
        row = self.store.view().get(SERVICES, service_id)
        assert row is not None
        return row

    def tasks(self, service_id: str) -> list[Task]:
        """Return a service's tasks by slot, each slot's oldest first."""
        rows = self.store.view().find(TASKS, "service_id", service_id)
        return sorted(rows, key=lambda task: (task.slot, task.created_at, task.id))

    def running(self, service_id: str) -> list[Task]:
        return [task for task in self.tasks(service_id) if task.is_endpoint]

    async def settle(self, *, rounds: int = 400) -> None:
        """Step until nothing changes without advancing time."""
        for _ in range(rounds):
            await settle()
            if not await self.step():
                before = self.store.revision
                await settle()
                if self.store.revision == before:
                    return
        raise AssertionError(f"the cluster does not come to rest in {rounds} rounds")

    async def rewrite_statuses(self, service_id: str, **fields: object) -> None:
        """Set fields on all tasks of a service."""

        def change(tx: Transaction, task: Task) -> None:
            tx.update(TASKS, msgspec.structs.replace(task, **fields))

        await self.store.update_each(self.tasks(service_id), change)

    async def end_task(self, task_id: str, state: TaskState = TaskState.FAILED) -> None:
        """Simulate a task exiting on its own."""
        await self._write([task_id], lambda task: self.workers.terminate(task, state))

    async def step(self) -> int:
        """Advance every task by one state, and return how many changed."""
        view = self.store.view()
        load = Counter(task.node_id for task in view.all(TASKS) if task.occupies_node)
        moved: dict[str, Task] = {}
        for task in sorted(view.all(TASKS), key=lambda task: task.id):
            after = self.workers.advance(task, load)
            if after is not task:
                moved[task.id] = after
        await self._write(list(moved), lambda task: self.workers.advance(task, Counter({moved[task.id].node_id: -1})))
        return len(moved)

    async def _write(self, task_ids: Sequence[str], move: Callable[[Task], Task]) -> None:
        for start in range(0, len(task_ids), BATCH):
            some = task_ids[start : start + BATCH]

            def change(tx: Transaction, some: Sequence[str] = some) -> None:
                for task_id in some:
                    task = tx.get(TASKS, task_id)
                    if task is not None and (after := move(task)) is not task:
                        tx.update(TASKS, after)

            await self.store.update(change)


@asynccontextmanager
async def run_control_loops(*loops: ControlLoop) -> AsyncIterator[None]:
    """Run control loops as a leader does, until the block ends."""
    async with asyncio.TaskGroup() as group:
        running = [group.create_task(loop.run()) for loop in loops]
        try:
            await settle()
            yield
        finally:
            for task in running:
                task.cancel()

"""The allocator's control loop: allocates subnets to networks, ports and VIPs to services, and addresses to tasks."""

from __future__ import annotations

from collections import OrderedDict

from swarmpy.manager.allocator.transactions import AllocationTransactions
from swarmpy.manager.allocator.wait_queues import (
    AddressWaiterKind,
    container_request,
    is_replacement,
    task_request,
    vip_request,
)
from swarmpy.manager.store.commit import Commit, RowChange
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import ATTACHMENTS, NETWORKS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch, keep_watching, next_or_deadline
from swarmpy.model.networking.network import Network
from swarmpy.model.states import TaskState
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.model.workload.service import Endpoint, Service
from swarmpy.model.workload.task import Task
from swarmpy.util.clock import Clock


class Allocator:
    """Allocates network resources. Runs on the leader and rebuilds its pools from stored rows on every start."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._transactions = AllocationTransactions(clock)
        self._without_subnet: dict[str, None] = {}
        self._networks: dict[str, None] = {}
        self._services: dict[str, None] = {}
        self._tasks: OrderedDict[str, None] = OrderedDict()
        self._containers: OrderedDict[str, None] = OrderedDict()
        self._freed = False

    async def run(self) -> None:
        """Allocate until cancelled."""
        await keep_watching("allocator", self._store, self._follow, NETWORKS, SERVICES, TASKS, ATTACHMENTS)

    async def _follow(self, watch: Watch) -> None:
        self._resync(self._store.view())
        while True:
            if self._has_work():
                await self._process_batch()
            elif (first := await next_or_deadline(watch, self._clock, self._deadline_s())) is not None:
                self._handle_commit(first)
            for commit in watch.drain():
                self._handle_commit(commit)
            # Do this after a batch too: a requeued row may have been deleted, which frees its address for the next
            # waiter.
            self._requeue_waiters()

    def _resync(self, view: StoreView) -> None:
        self._transactions = AllocationTransactions(self._clock)
        addresses, now_s = self._transactions.addresses, self._clock.monotonic()
        networks, services = list(view.all(NETWORKS)), list(view.all(SERVICES))
        for network in networks:
            if network.subnet:
                addresses.add(network, now_s)
        for service in services:
            self._transactions.pools.reserve(service.endpoint)
            addresses.reserve(service.endpoint.vips, vip_request(service).user)
        self._without_subnet = dict.fromkeys(n.id for n in networks if not n.subnet)
        self._networks = dict(self._without_subnet)
        self._services = dict.fromkeys(s.id for s in services if not addresses.is_allocated(s))
        self._containers.clear()
        for container in view.all(ATTACHMENTS):
            addresses.reserve(container.addresses, container_request(container).user)
            if not container.is_allocated:
                self._containers[container.id] = None
        self._tasks.clear()
        for task in view.all(TASKS):
            if task.state is TaskState.NEW:
                self._tasks[task.id] = None
            elif task.networks and not task.state.is_stopped:
                addresses.reserve(task.networks, task_request(view.get(SERVICES, task.service_id), task).user)
                self._track_unplaced(task)

    def _track_unplaced(self, task: Task) -> None:
        """Record that an unscheduled task's addresses may be given to other tasks.

        A task that replaces an earlier, scheduled task keeps its addresses.
        """
        is_unplaced = task.state is TaskState.PENDING and task.pending_reason and task.networks
        if is_unplaced and not is_replacement(self._store.view(), task):
            self._transactions.unplaced.add(task)

    def _handle_commit(self, commit: Commit) -> None:
        for network_change in commit.changes_to(NETWORKS):
            self._handle_network_change(network_change)
        for service_change in commit.changes_to(SERVICES):
            self._handle_service_change(service_change)
        for container_change in commit.changes_to(ATTACHMENTS):
            self._handle_container_change(container_change)
        for task_change in commit.changes_to(TASKS):
            before, after = task_change.before, task_change.after
            if after is not None and after.state is TaskState.PENDING:
                self._track_unplaced(after)
            elif before is not None and before.state is TaskState.PENDING:
                self._transactions.unplaced.discard(before.service_version_id, before.id)
            if after is not None and after.state is TaskState.NEW:
                self._tasks[task_change.id] = None
                continue
            held = before.networks if before is not None and not before.state.is_stopped else ()
            if held and (after is None or after.state.is_stopped):
                self._transactions.addresses.release(held, self._clock.monotonic())

    def _handle_network_change(self, change: RowChange[Network]) -> None:
        after = change.after
        if after is None or after.subnet:
            self._without_subnet.pop(change.id, None)
        elif change.before is None:
            self._without_subnet[change.id] = self._networks[change.id] = None
        if after is None:
            self._networks.pop(change.id, None)
            self._transactions.addresses.remove(change.id, self._clock.monotonic())

    def _handle_service_change(self, change: RowChange[Service]) -> None:
        after = change.after
        if after is None:
            assert change.before is not None, "a removal has a previous row"
            self._transactions.pools.release(change.before.endpoint)
            self._transactions.addresses.release(change.before.endpoint.vips, self._clock.monotonic())
        old_endpoint = change.before.endpoint if change.before is not None else Endpoint()
        if old_endpoint != (after.endpoint if after is not None else Endpoint()) and old_endpoint != Endpoint():
            self._freed = True
        if after is None:
            return
        is_allocated = self._transactions.addresses.is_allocated
        if not is_allocated(after):
            self._services[after.id] = None
        elif change.before is None or not is_allocated(change.before):
            new = self._store.view().find(TASKS, "service_id", after.id)
            self._tasks.update(dict.fromkeys(t.id for t in new if t.state is TaskState.NEW))

    def _handle_container_change(self, change: RowChange[ContainerAttachment]) -> None:
        after = change.after
        if after is None:
            assert change.before is not None, "a removal has a previous row"
            self._transactions.addresses.release(change.before.addresses, self._clock.monotonic())
        elif not after.is_allocated and not after.problem:  # a container with a problem is already in a wait queue
            self._containers[after.id] = None

    def _deadline_s(self) -> float | None:
        """Return the monotonic time at which a released address or subnet is next free for a waiter, or None."""
        now_s = self._clock.monotonic()
        times = [self._transactions.addresses.next_free_s(n, now_s) for n in self._transactions.waiting.networks]
        if self._without_subnet:
            times.append(self._transactions.addresses.next_subnet_s())
        return min((at_s for at_s in times if at_s is not None), default=None)

    def _requeue_waiters(self) -> None:
        """Requeue the rows that were waiting for an address or subnet that is now available."""
        now_s, waiting = self._clock.monotonic(), self._transactions.waiting
        rows = {
            AddressWaiterKind.SERVICE: self._services,
            AddressWaiterKind.TASK: self._tasks,
            AddressWaiterKind.CONTAINER: self._containers,
        }
        for network_id in waiting.networks:
            for request in self._transactions.pop_servable(network_id):
                rows[request.kind][request.row_id] = None
        self._containers.update(dict.fromkeys(self._transactions.addresses.pop_ready_waiters()))
        if self._transactions.addresses.expire_subnet_cooldowns(now_s):
            self._networks.update(self._without_subnet)

    def _has_work(self) -> bool:
        return bool(self._networks or self._services or self._tasks or self._containers or self._freed)

    async def _process_batch(self) -> None:
        """Process one batch of work. The watch must be drained between batches, or it falls behind."""
        if self._freed:
            # A port or VIP index may have been freed, so retry the services that are waiting.
            self._freed = False
            waiting = [s.id for s in self._store.view().all(SERVICES) if s.allocation_problem]
            self._services.update(dict.fromkeys(waiting))
        networks, services, self._networks, self._services = list(self._networks), list(self._services), {}, {}
        tasks, containers = _pop_batch(self._tasks), _pop_batch(self._containers)
        for start in range(0, len(networks), MAX_CHANGES):
            remaining = await self._store.update(
                self._transactions.allocate_networks(networks[start : start + MAX_CHANGES])
            )
            self._networks.update(dict.fromkeys(remaining))
        for start in range(0, len(services), MAX_CHANGES):
            remaining = await self._store.update(
                self._transactions.allocate_services(services[start : start + MAX_CHANGES])
            )
            self._services.update(dict.fromkeys(remaining))
        if tasks:
            remaining = await self._store.update(self._transactions.allocate_tasks(tasks))
            self._tasks.update(dict.fromkeys(remaining))
        if containers:
            remaining = await self._store.update(self._transactions.allocate_containers(containers))
            self._containers.update(dict.fromkeys(remaining))


def _pop_batch(rows: OrderedDict[str, None]) -> list[str]:
    """Pop one transaction's worth of ids.

    This needs an OrderedDict: popping a plain dict's front rescans deleted entries.
    """
    return [rows.popitem(last=False)[0] for _ in range(min(len(rows), MAX_CHANGES))]

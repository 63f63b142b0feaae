"""The allocator's transactions. Each allocates for a list of rows, and returns the rows that exceeded its size limit.

The pools are changed inside the transaction and never rolled back: a failed transaction ends leadership, and the next
leader rebuilds them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial

import msgspec

from swarmpy.manager.allocator.endpoints import EndpointPools, allocate_endpoint
from swarmpy.manager.allocator.networks import SINCE_CREATION, AddressShortage, NetworkPools
from swarmpy.manager.allocator.subnets import allocate_network
from swarmpy.manager.allocator.wait_queues import (
    AddressRequest,
    AddressWaitQueues,
    UnplacedTasks,
    container_request,
    is_replacement,
    task_request,
    vip_request,
)
from swarmpy.manager.policy.pending_reasons import ADDRESS_COOLDOWN, PendingReason, has_reason, with_pending_reason
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.tables import ATTACHMENTS, NETWORKS, NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, cluster_spec
from swarmpy.model.cluster.cluster import DEFAULT_ADDR_POOL
from swarmpy.model.networking.network import NetworkAddress
from swarmpy.model.networking.subnets import CLOUD_PREFIX_LENGTH
from swarmpy.model.spec.service_spec import cluster_network_ids
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason
from swarmpy.util.clock import Clock

AllocationTransaction = Callable[[Transaction], list[str]]
"""A transaction function that returns the ids of the rows still to be processed."""


class AllocationTransactions:
    """The allocator's pools, and factories for the transactions that allocate from them."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.pools = EndpointPools()
        self.addresses = NetworkPools()
        self.waiting = AddressWaitQueues()
        self.unplaced = UnplacedTasks()

    def pop_servable(self, network_id: str) -> list[AddressRequest]:
        """Remove and return the waiters of a network that can get an address now."""
        count = self.addresses.free_count(network_id, self._clock.monotonic()) + self.unplaced.reclaimable(network_id)
        return self.waiting.pop(network_id, count, lambda request: self._can_serve(network_id, request))

    def allocate_networks(self, network_ids: Sequence[str]) -> AllocationTransaction:
        """Return a transaction that gives networks a subnet, a gateway and a VXLAN id (VNI)."""

        def change(tx: Transaction) -> list[str]:
            spec = cluster_spec(tx)
            pools = spec.default_addr_pools or (DEFAULT_ADDR_POOL,)
            # The default pool avoids a whole range around each node's address. Pools that the user configured avoid
            # only the address itself, since the user knows which other hosts are in those pools.
            bits = 32 if spec.default_addr_pools else CLOUD_PREFIX_LENGTH
            taken = self.addresses.reserved_ranges(list(tx.all(NETWORKS)), tx.all(NODES), bits, spec.mesh)
            for position, network_id in enumerate(network_ids):
                network = tx.get(NETWORKS, network_id)
                if network is None or network.subnet:
                    continue
                if tx.is_full:
                    return list(network_ids[position:])
                result = allocate_network(network, taken, pools, spec.default_addr_mask)
                if result != network:
                    tx.update(NETWORKS, result)
                    taken = replace(taken, networks=[*taken.networks, result])
                if result.subnet:
                    self.addresses.add(result, SINCE_CREATION)
            return []

        return change

    def allocate_services(self, service_ids: Sequence[str]) -> AllocationTransaction:
        """Return a transaction that gives services their ports and VIPs."""

        def change(tx: Transaction) -> list[str]:
            budget = _TransactionSizeBudget(tx, self.addresses)
            for service_id in service_ids:
                service = tx.get(SERVICES, service_id)
                if service is None or self.addresses.is_allocated(service):
                    continue
                wanted = self.addresses.vip_network_ids(service)
                request, held = vip_request(service), {vip.network_id for vip in service.endpoint.vips}
                blocked = self._reclaim(tx, budget, request, [item for item in wanted if item not in held])
                if not budget.fits_or_defer(service_id, wanted):
                    continue
                result = allocate_endpoint(service, self.pools)
                vips = blocked or self.addresses.reallocate(
                    service.endpoint.vips,
                    wanted,
                    request.user,
                    self._clock.monotonic(),
                    self.addresses.fixed_vips(service),
                )
                problem = result.problem
                if isinstance(vips, AddressShortage):
                    self.waiting.add(vips.network_id, request)
                    problem = problem or _shortage_message(tx, vips)
                    vips = service.endpoint.vips
                changed = msgspec.structs.replace(
                    service,
                    endpoint=msgspec.structs.replace(result.endpoint, vips=vips),
                    allocated_for=service.allocated_for if problem else service.spec.effective_endpoint,
                    allocation_problem=problem,
                )
                if changed != service:
                    tx.update(SERVICES, changed)
                    budget.record_write(wanted)
            return budget.close()

        return change

    def allocate_containers(self, container_ids: Sequence[str]) -> AllocationTransaction:
        """Return a transaction that syncs standalone containers' addresses with the networks they are on."""

        def change(tx: Transaction) -> list[str]:
            budget = _TransactionSizeBudget(tx, self.addresses)
            for container_id in container_ids:
                row = tx.get(ATTACHMENTS, container_id)
                if row is None or row.is_allocated:
                    continue
                wanted = cluster_network_ids(row.networks)
                requested = {attachment.target: attachment.address for attachment in row.networks if attachment.address}
                request, settled = (
                    container_request(row),
                    {*requested, *(address.network_id for address in row.addresses)},
                )
                blocked = self._reclaim(tx, budget, request, [item for item in wanted if item not in settled])
                if not budget.fits_or_defer(container_id, wanted):
                    continue
                result = blocked or self.addresses.reallocate(
                    row.addresses, wanted, request.user, self._clock.monotonic(), requested
                )
                if isinstance(result, AddressShortage):
                    if result.chosen:
                        awaited = NetworkAddress(network_id=result.network_id, address=result.chosen)
                        self.addresses.add_waiter(awaited, container_id)
                    else:
                        self.waiting.add(result.network_id, request)
                    changed = msgspec.structs.replace(row, problem=_shortage_message(tx, result))
                else:
                    changed = msgspec.structs.replace(row, addresses=result, problem="")
                if changed != row:
                    tx.update(ATTACHMENTS, changed)
                    budget.record_write(wanted)
            return budget.close()

        return change

    def allocate_tasks(self, task_ids: Sequence[str]) -> AllocationTransaction:
        """Return a transaction that gives tasks addresses and makes them PENDING once their service is allocated."""

        def change(tx: Transaction) -> list[str]:
            budget = _TransactionSizeBudget(tx, self.addresses)
            allocations: dict[str, _TaskAllocationInputs | None] = {}
            for task_id in task_ids:
                task = tx.get(TASKS, task_id)
                if task is None or task.state is not TaskState.NEW:
                    continue
                key = task.service_version_id
                allocation = (
                    allocations[key]
                    if key in allocations
                    else allocations.setdefault(key, self._version_allocation(tx, task))
                )
                if allocation is not None:
                    self._allocate_task(tx, budget, task, allocation)
            return budget.close()

        return change

    def _allocate_task(
        self, tx: Transaction, budget: _TransactionSizeBudget, task: Task, allocation: _TaskAllocationInputs
    ) -> None:
        networks, now_s = allocation.networks if allocation.is_open else (), self._clock.monotonic()
        request = task_request(allocation.service, task)
        if not all(
            self._permits(network, request) for network in networks
        ):  # read the replica's earlier tasks only when addresses are short
            request = request._replace(is_replacement=is_replacement(tx, task))
        blocked = self._reclaim(tx, budget, request, networks)
        if not budget.fits_or_defer(task.id, networks):
            return
        shortage = allocation.problem
        if allocation.is_open:
            result = blocked or self.addresses.allocate(
                networks, request.user, now_s, is_replacement=request.is_replacement
            )
            if not isinstance(result, AddressShortage):
                ready = msgspec.structs.replace(
                    task, state=TaskState.PENDING, pending_reason="", pending_causes=(), networks=result
                )
                tx.update(TASKS, ready)
                budget.record_write(networks)
                return
            self.waiting.add(result.network_id, request)
            shortage = self._pending_reason(_shortage_message(tx, result), (result.network_id,), request)
        if not has_reason(task, shortage):
            tx.update(TASKS, with_pending_reason(task, shortage))
            budget.record_write(())

    def _permits(self, network_id: str, request: AddressRequest, reclaimed: int = 0) -> bool:
        now_s = self._clock.monotonic()
        return self.addresses.permits(
            network_id, request.user, now_s, is_replacement=request.is_replacement, reclaimed=reclaimed
        )

    def _can_serve(self, network_id: str, request: AddressRequest) -> bool:
        """Return whether a request can get an address, either a free one or one taken from an unscheduled task."""
        may_reclaim = request.is_replacement or not self.unplaced.has_version(request.version_id)
        return self._permits(network_id, request, self.unplaced.reclaimable(network_id) if may_reclaim else 0)

    def _reclaim(
        self, tx: Transaction, budget: _TransactionSizeBudget, request: AddressRequest, network_ids: Sequence[str]
    ) -> AddressShortage | None:
        """Take addresses back from tasks without a node until a request can be served, or the transaction is full.

        If that cannot free enough addresses, take nothing back and return the shortage.
        """
        for network_id in network_ids:
            if not self._can_serve(network_id, request):
                return self.addresses.shortage(network_id, self._clock.monotonic())
        for network_id in network_ids:
            while not self._permits(network_id, request) and self.unplaced.reclaimable(network_id) and budget.fits(()):
                task = tx.get(TASKS, self.unplaced.pop(network_id))
                if task is not None and task.state is TaskState.PENDING:
                    self.addresses.release_unused(task.networks)
                    tx.update(TASKS, msgspec.structs.replace(task, state=TaskState.NEW, networks=()))
                    budget.record_write(())
        return None

    def _version_allocation(self, view: StoreView, task: Task) -> _TaskAllocationInputs | None:
        service = view.get(SERVICES, task.service_id)
        if service is None:
            return None
        version = view.get(SERVICE_VERSIONS, task.service_version_id)
        networks = cluster_network_ids(version.task.networks) if version is not None else ()
        without_vip = set(self.addresses.vip_network_ids(service)) - {vip.network_id for vip in service.endpoint.vips}
        problem = self._pending_reason(service.allocation_problem, without_vip, vip_request(service))
        return _TaskAllocationInputs(service, self.addresses.is_allocated(service), problem, networks)

    def _pending_reason(self, message: str, network_ids: Iterable[str], request: AddressRequest) -> PendingReason:
        """Return the reason for a failed allocation that needs an address on each of these networks."""
        full = [network for network in network_ids if network in self.addresses and not self._permits(network, request)]
        is_cooling = partial(self.addresses.is_only_cooling, is_replacement=request.is_replacement)
        if message and full and all(is_cooling(network, request.user, self._clock.monotonic()) for network in full):
            return ADDRESS_COOLDOWN  # stopping the task's predecessor would not help
        cause = Reason.NO_FREE_ADDRESS if full else Reason.ALLOCATION_FAILED
        return PendingReason(message, (cause,) if message else ())


@dataclass(frozen=True)
class _TaskAllocationInputs:
    """Address allocation inputs shared by all tasks of a service version.

    `is_open` means that the service already has its ports and VIPs, so its tasks may proceed.
    """

    service: Service
    is_open: bool
    problem: PendingReason
    networks: Sequence[str]


class _TransactionSizeBudget:
    """Counts a transaction's changes against its size limit.

    Each network that is allocated from costs one extra change, to store the position of its next free address.
    """

    def __init__(self, tx: Transaction, addresses: NetworkPools) -> None:
        self._tx = tx
        self._addresses = addresses
        self._written = 0
        self._touched: dict[str, None] = {}
        self._deferred: list[str] = []

    def fits(self, network_ids: Sequence[str]) -> bool:
        """Return whether the transaction can hold one more row with addresses from these networks."""
        new = sum(network_id not in self._touched for network_id in network_ids) if network_ids else 0
        return self._written + len(self._touched) + new < MAX_CHANGES and not self._tx.is_full

    def fits_or_defer(self, row_id: str, network_ids: Sequence[str]) -> bool:
        """Return whether one more row fits; if not, defer it to the next transaction."""
        fits = self.fits(network_ids)
        if not fits:
            self._deferred.append(row_id)
        return fits

    def record_write(self, network_ids: Sequence[str]) -> None:
        self._written += 1
        for network_id in network_ids:
            self._touched[network_id] = None

    def close(self) -> list[str]:
        """Store the allocation cursor of each network that was used; return the ids of the rows left for a later
        transaction.
        """
        for network_id in self._touched:
            network = self._tx.get(NETWORKS, network_id)
            if network is not None and network_id in self._addresses:
                cursor = self._addresses.cursor(network_id)
                if cursor != network.cursor:
                    self._tx.update(NETWORKS, msgspec.structs.replace(network, cursor=cursor))
        return self._deferred


def _shortage_message(view: StoreView, shortage: AddressShortage) -> str:
    """Return the message for a failed allocation, preferring the network's own problem, such as having no subnet."""
    network = view.get(NETWORKS, shortage.network_id)
    return f"network {network.name}: {network.problem}" if network is not None and network.problem else shortage.reason

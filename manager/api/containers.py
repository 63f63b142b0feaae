"""API operations by which nodes attach standalone containers to networks. The allocator assigns the addresses."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final, cast

import msgspec

from swarmpy.api.v1 import attachments_pb2 as pb
from swarmpy.api.v1 import attachments_pb2_grpc
from swarmpy.api.v1 import types_pb2 as types
from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.manager.api.service_checks import resolve_attachments
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import ATTACHMENTS, NETWORKS, NODES, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import next_or_deadline
from swarmpy.model.cluster.node import Node, is_reachable
from swarmpy.model.networking.network import Network, NetworkRow
from swarmpy.model.networking.subnets import check_address
from swarmpy.model.placement.required_capabilities import network_capability
from swarmpy.model.spec.service_spec import NetworkAttachment
from swarmpy.model.states import NetworkDriver
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.model.workload.network_rows import to_network_row
from swarmpy.rpc.convert import from_proto, to_proto
from swarmpy.util.clock import Clock

ALLOCATION_TIMEOUT_S: Final = 5.0
_NO_ADDRESS: Final = "timed out waiting for the managers to allocate an address for the container: try again"


@dataclass(frozen=True)
class AttachmentSyncResult:
    """The result of syncing a node's list of attached containers, which is sent as a `KeepAttachedResponse`."""

    revision: int
    again: bool
    unknown: tuple[str, ...]


class ContainerAttachments:
    """Stores the network attachments of standalone containers. A node can change only its own containers."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    async def attach(
        self, node_id: str, wanted: ContainerAttachment
    ) -> tuple[ContainerAttachment, tuple[NetworkRow, ...]]:
        """Attach a container to exactly the requested networks; return it with its addresses, and those networks.

        The request stays stored even if no address is available, until the node's next `sync` call.

        Raises:
            SwarmError: NOT_FOUND or INVALID_ARGUMENT for a network's name; FAILED_PRECONDITION, the network is not
                attachable; RESOURCE_EXHAUSTED, no address is free.
        """
        now_s = self._clock.now()

        def change(tx: Transaction) -> str:
            networks = resolve_attachments(tx, wanted.networks)
            node = tx.get(NODES, node_id)
            if node is None:
                raise precondition("this node was removed from the cluster")
            if node.is_off_mesh:
                raise precondition("this node is not on the swarm's mesh: see `swarmpy info` for the cause")
            # Endpoints are keyed by id, so a container with a service's or task's id would overwrite it.
            if not wanted.id or tx.get(SERVICES, wanted.id) is not None or tx.get(TASKS, wanted.id) is not None:
                raise invalid(f"{wanted.id!r} is not the id of a standalone container")
            old = tx.get(ATTACHMENTS, wanted.id)
            if old is not None and old.node_id != node_id and is_reachable(tx.get(NODES, old.node_id)):
                raise precondition(f"container {wanted.name} ({wanted.id}) belongs to another node")
            joined = {item.target for item in old.networks} if old is not None else set()
            for item, given in zip(networks, wanted.networks, strict=True):
                network = tx.get(NETWORKS, item.target)
                assert network is not None, "its id was found in this transaction"
                if item.target not in joined:
                    _check_attachable(network, given.target, node)
                if item.address:
                    _check_requested_address(item.address, network)
            row = old or ContainerAttachment(id=wanted.id, node_id=node_id, created_at=now_s)
            # A node that left and rejoined has a new node id but the same containers.
            row = msgspec.structs.replace(row, node_id=node_id, name=wanted.name, networks=networks, problem="")
            if old is None:
                tx.create(ATTACHMENTS, row)
            elif row != old:
                tx.update(ATTACHMENTS, row)
            return wanted.id

        with self._store.watch(ATTACHMENTS) as watch:
            await self._store.update(change)
            deadline_s = self._clock.monotonic() + ALLOCATION_TIMEOUT_S
            while not (row := self._get_row(wanted)).is_allocated:
                if self._clock.monotonic() >= deadline_s:
                    raise SwarmError(Code.RESOURCE_EXHAUSTED, row.problem or _NO_ADDRESS)
                await next_or_deadline(watch, self._clock, deadline_s)
        view = self._store.view()
        networks = (view.get(NETWORKS, item.target) for item in row.networks)
        return row, tuple(to_network_row(network) for network in networks if network is not None)

    async def sync(
        self, node_id: str, attachments: Iterable[ContainerAttachment], revision: int
    ) -> AttachmentSyncResult:
        """Update a node's stored container attachments from its report, and delete the attachments that it omits.

        Args:
            attachments: all of the node's attached containers, with the addresses that they use.
            revision: the latest revision that the node has seen. Rows written later are left alone.
        """
        containers = {item.id: item for item in attachments}

        def change(tx: Transaction) -> tuple[bool, tuple[str, ...]]:
            rows = {row.id: row for row in tx.find(ATTACHMENTS, "node_id", node_id)}
            older = [row for row in rows.values() if row.version <= revision]
            changes = [(row, now) for row in older if (now := _apply_report(row, containers.get(row.id))) != row]
            for row, now in changes[:MAX_CHANGES]:
                if now is None:
                    tx.delete(ATTACHMENTS, row.id)
                else:
                    tx.update(ATTACHMENTS, now)
            unknown = [item.id for item in containers.values() if not _has_all_addresses(rows.get(item.id), item)]
            return len(older) < len(rows) or len(changes) > MAX_CHANGES, tuple(sorted(unknown))

        again, unknown = await self._store.update(change)
        return AttachmentSyncResult(self._store.revision, again, unknown)

    def _get_row(self, desired: ContainerAttachment) -> ContainerAttachment:
        row = self._store.view().get(ATTACHMENTS, desired.id)
        if row is None:
            raise SwarmError(Code.UNAVAILABLE, f"container {desired.name} was removed during the request")
        return row


def containers_on_network(view: StoreView, network_id: str) -> list[ContainerAttachment]:
    """Return the standalone containers on a network, sorted by name."""
    rows = (row for row in view.all(ATTACHMENTS) if any(item.target == network_id for item in row.networks))
    return sorted(rows, key=lambda row: (row.name, row.id))


def delete_node_attachments(tx: Transaction, node_id: str, limit: int = MAX_CHANGES) -> bool:
    """Delete up to `limit` container attachments of a removed node; return whether more remain."""
    rows = list(tx.find(ATTACHMENTS, "node_id", node_id))
    for row in rows[:limit]:
        tx.delete(ATTACHMENTS, row.id)
    return len(rows) > limit


# ruff: noqa: N802  # the methods have the names that the proto gives them


class AttachmentsServicer(attachments_pb2_grpc.AttachmentsServicer):
    """Serves workers' requests to attach standalone containers to networks.

    Args:
        caller: returns the id of the calling node, given the RPC context.
    """

    def __init__(self, containers: ContainerAttachments, caller: Callable[[Any], str]) -> None:
        self._containers, self._caller = containers, caller

    async def Attach(self, request: pb.AttachRequest, context: Any) -> pb.AttachResponse:
        desired = from_proto(request.container, ContainerAttachment)
        row, networks = await self._containers.attach(self._caller(context), desired)
        return pb.AttachResponse(
            container=cast(types.ContainerAttachment, to_proto(row)),
            networks=[cast(types.NetworkRow, to_proto(network)) for network in networks],
        )

    async def KeepAttached(self, request: pb.KeepAttachedRequest, context: Any) -> pb.KeepAttachedResponse:
        reported = [from_proto(container, ContainerAttachment) for container in request.containers]
        result = await self._containers.sync(self._caller(context), reported, request.revision)
        return pb.KeepAttachedResponse(revision=result.revision, again=result.again, unknown=result.unknown)


def _check_requested_address(address: str, network: Network) -> None:
    if not network.subnet:
        reason = network.problem or "it has no subnet yet: try again"
        raise SwarmError(Code.UNAVAILABLE, f"network {network.name}: {reason}")
    check_address(address, network)


def _check_attachable(network: Network, name: str, node: Node) -> None:
    if network.spec.driver is not NetworkDriver.BRIDGE and not network.spec.attachable:
        raise precondition(
            f"network {name} is for services only: standalone containers can attach only if it is created with "
            "--attachable"
        )
    needed = network_capability(network.spec)
    if needed and needed not in node.description.capabilities:
        raise precondition(
            f"network {name} needs the capability {needed}, which this node lacks: see `swarmpy info` for the reason"
        )


def _apply_report(row: ContainerAttachment, reported: ContainerAttachment | None) -> ContainerAttachment | None:
    """Return a row updated from its node's report; None if the container is no longer on any network."""
    if reported is None:
        return None
    on = {item.target: item for item in reported.networks}
    networks = tuple(_merge_attachment(item, on[item.target], row) for item in row.networks if item.target in on)
    problem = row.problem if networks == row.networks else ""
    return msgspec.structs.replace(
        row, name=reported.name, running=reported.running, networks=networks, problem=problem
    )


def _merge_attachment(
    requested: NetworkAttachment, reported: NetworkAttachment, row: ContainerAttachment
) -> NetworkAttachment:
    """Return a stored network attachment with the aliases that the node reports.

    A requested address that was refused is dropped, so that it is not granted later.
    """
    has = (item.address for item in row.addresses if item.network_id == requested.target)
    return msgspec.structs.replace(
        requested, aliases=reported.aliases, address=requested.address if requested.address in has else ""
    )


def _has_all_addresses(row: ContainerAttachment | None, reported: ContainerAttachment) -> bool:
    """Return whether every address that a container uses is allocated to it. If not, the address may be reassigned."""
    if row is None:
        return False
    joined = {item.target for item in row.networks}
    return joined.issuperset(item.target for item in reported.networks) and set(row.addresses).issuperset(
        reported.addresses
    )

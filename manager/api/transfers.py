"""The Transfers gRPC service: starts, lists and cancels volume transfers. The leader's loop executes them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final

from swarmpy.api.v1 import transfers_pb2 as pb
from swarmpy.api.v1 import transfers_pb2_grpc
from swarmpy.errors import invalid, not_found, precondition
from swarmpy.manager.api.preconditions import checked_request_id
from swarmpy.manager.api.resolve import find_node
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES, TASKS, VOLUME_TRANSFERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.transfers import requests
from swarmpy.manager.volumes.transfers.claims import affected_users
from swarmpy.manager.volumes.transfers.destinations import Destinations
from swarmpy.manager.volumes.transfers.existing_copies import use_copy, use_directory
from swarmpy.manager.volumes.users import (
    active_transfer,
    current_claims,
    data_nodes,
    is_away,
    mounted_volumes,
    next_task,
    require_stopped,
)
from swarmpy.model.cluster.node import Node
from swarmpy.model.storage.volume import check_volume_name
from swarmpy.model.storage.volume_copy import VolumeCopy
from swarmpy.model.storage.volume_transfer import TransferKind, VolumeTransfer
from swarmpy.model.workload.service import version_id
from swarmpy.rpc.convert import fill
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id

MAX_VOLUMES_PER_REQUEST: Final = 20

# ruff: noqa: N802  # the methods have the names that the proto gives them


class TransfersServicer(transfers_pb2_grpc.TransfersServicer):
    """Serves the API for transfers of volume data, such as moves between nodes.

    Args:
        reported_copy: takes a node's id and a volume's name, and returns that node's report on the volume to this
            leader.
    """

    def __init__(
        self,
        store: ApiStore,
        clock: Clock,
        random_bytes: RandomBytes,
        destinations: Destinations,
        reported_copy: Callable[[str, str], VolumeCopy | None],
    ) -> None:
        self._reported_copy = reported_copy
        self._store, self._clock, self._random_bytes, self._destinations = store, clock, random_bytes, destinations

    async def ListTransfers(self, request: pb.ListTransfersRequest, context: Any) -> pb.ListTransfersResponse:
        response = pb.ListTransfersResponse()
        for transfer in sorted(
            self._store.view().all(VOLUME_TRANSFERS), key=lambda transfer: (transfer.created_at, transfer.id)
        ):
            if not transfer.is_test:  # its made-up volumes would mean nothing to users
                fill(response.transfers.add(), transfer)
        return response

    async def LocateVolume(self, request: pb.LocateVolumeRequest, context: Any) -> pb.LocateVolumeResponse:
        view = self._store.view()
        node_id = _only_data_node(view, request.name, "--node")
        require_stopped(view, (request.name,), node_id)
        return pb.LocateVolumeResponse(node_id=node_id)

    async def MoveVolume(self, request: pb.MoveVolumeRequest, context: Any) -> pb.TransferResponse:
        def build(view: StoreView) -> VolumeTransfer:
            source = find_node(view, request.from_node).id if request.from_node else ""
            source = source or _only_data_node(view, request.name, "--from")
            transfer = VolumeTransfer(id=new_id(self._random_bytes), volumes=(request.name,), old_node_id=source)
            target = find_node(view, request.to_node).id if request.to_node else ""
            services = {user.task.service_id for user in affected_users(view, transfer)}
            return self._destinations.choose(view, transfer, target, lambda node: _task_counts(view, node.id, services))

        return await self._start(request, build)

    async def ImportVolume(self, request: pb.ImportVolumeRequest, context: Any) -> pb.TransferResponse:
        if not (request.transfer_id.isascii() and request.transfer_id.isalnum() and len(request.transfer_id) <= 64):
            raise invalid("a transfer's id must consist of up to 64 letters and digits")

        def build(view: StoreView) -> VolumeTransfer:
            name, holders = request.name, data_nodes(view, request.name)
            node_id = find_node(view, request.node).id if request.node else _only_data_node(view, name, "--node")
            if len(holders) > 1 and node_id not in holders:
                raise precondition(f"{_several_copies(view, name, holders)}: choose one of them with --node")
            old_node_id = node_id if node_id in holders else next(iter(holders), "")
            return VolumeTransfer(
                id=request.transfer_id,
                kind=TransferKind.IMPORT,
                volumes=(name,),
                node_id=node_id,
                old_node_id=old_node_id,
            )

        return await self._start(request, build)

    async def AdoptVolumes(self, request: pb.AdoptVolumesRequest, context: Any) -> pb.AdoptVolumesResponse:
        if not 0 < len(request.names) <= MAX_VOLUMES_PER_REQUEST:
            raise invalid(f"name between 1 and {MAX_VOLUMES_PER_REQUEST} volumes")

        def change(tx: Transaction) -> list[str]:
            node, replicas = find_node(tx, request.node), set[str]()
            for name in dict.fromkeys(request.names):
                if is_away(tx, node.id):
                    raise precondition(f"node {node.name} is down: bring it back, or choose another node")
                if name.startswith("/"):
                    replicas.update(use_directory(tx, name, node))
                    continue
                check_volume_name(name)
                if (copy := self._reported_copy(node.id, name)) is None:
                    raise not_found(f"node {node.name} has no local volume {name}: see `swarmpy volume ls --node`")
                replicas.update(use_copy(tx, name, node, copy))
            return sorted(replicas)

        return pb.AdoptVolumesResponse(
            replicas=await self._store.update(change, request_id=checked_request_id(request))
        )

    async def CancelTransfer(self, request: pb.CancelTransferRequest, context: Any) -> pb.TransferResponse:
        def change(tx: Transaction) -> VolumeTransfer:
            if (transfer := active_transfer(tx, request.name)) is None:
                raise not_found(f"volume {request.name} has no transfer in progress: see `swarmpy volume transfers`")
            return requests.cancel(tx, transfer)

        return _response(await self._store.update(change, request_id=checked_request_id(request)))

    async def _start(
        self, request: pb.MoveVolumeRequest | pb.ImportVolumeRequest, build: Callable[[StoreView], VolumeTransfer]
    ) -> pb.TransferResponse:
        check_volume_name(request.name)
        if request.dry_run:
            view = self._store.view()
            transfer = requests.check(view, build(view))
            users = affected_users(view, transfer)
            response = _response(transfer, sorted({user.name for user in users if user.task.is_wanted}))
            response.labels.update(_mount_labels(view, request.name))
            return response
        now_s, request_id = self._clock.now(), checked_request_id(request)
        return _response(
            await self._store.update(lambda tx: requests.create(tx, build(tx), now_s), request_id=request_id)
        )


def _only_data_node(view: StoreView, volume: str, flag: str) -> str:
    nodes = data_nodes(view, volume)
    if not nodes:
        raise not_found(
            f"cannot tell which node has volume {volume}, since no service has written to it: name the node with {flag}"
        )
    if len(nodes) > 1:
        raise precondition(f"{_several_copies(view, volume, nodes)}: choose one with {flag}")
    return nodes[0]


def _mount_labels(view: StoreView, volume: str) -> Mapping[str, str]:
    """Return the labels with which a service mounts a volume.

    A copy of the volume needs them to belong to the stack.
    """
    for claim in current_claims(view, (volume,)):
        for service in view.find(SERVICES, "name", claim.service):
            version = view.get(SERVICE_VERSIONS, version_id(service.id, service.spec_version))
            assert version is not None, "each service has its version"
            replica = next_task(service, claim.slot)
            if mount := mounted_volumes(version, replica, Node(id=claim.node_id)).get(volume):
                return mount.labels
    return {}


def _several_copies(view: StoreView, volume: str, node_ids: Sequence[str]) -> str:
    names = sorted(requests.node_name(view, node_id) for node_id in node_ids)
    return f"the replicas have separate copies of volume {volume} on the nodes {', '.join(names)}"


def _task_counts(view: StoreView, node_id: str, service_ids: Collection[str]) -> tuple[int, int]:
    """Return how many of a node's tasks belong to the given services, and how many tasks the node has in all."""
    tasks = [task for task in view.find(TASKS, "node_id", node_id) if task.is_wanted]
    return sum(task.service_id in service_ids for task in tasks), len(tasks)


def _response(transfer: VolumeTransfer, replicas: Sequence[str] = ()) -> pb.TransferResponse:
    response = pb.TransferResponse(replicas=replicas)
    fill(response.transfer, transfer)
    return response

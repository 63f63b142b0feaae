"""The Restores gRPC service: starts the transfers that restore volumes, and recovers the data of lost nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from swarmpy.api.v1 import restores_pb2 as pb
from swarmpy.api.v1 import restores_pb2_grpc, transfers_pb2
from swarmpy.errors import invalid, precondition
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.api.backup_files import BackupFiles
from swarmpy.manager.api.backups import target_of_volume
from swarmpy.manager.api.deploys import shown_deploy
from swarmpy.manager.api.dump_checks import check_dumps_are_complete
from swarmpy.manager.api.preconditions import checked_request_id
from swarmpy.manager.api.resolve import find_node
from swarmpy.manager.api.stack_copies import StackCopy
from swarmpy.manager.api.stack_restores import StackRestore, by_hand, find_point
from swarmpy.manager.backups import cluster_restores, lost_data, restores
from swarmpy.manager.backups.calls import BackupCalls
from swarmpy.manager.backups.names import resolve
from swarmpy.manager.backups.owners import restorable_points
from swarmpy.manager.backups.targets import unseal_access
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import BACKUP_TARGETS, NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, cluster_level
from swarmpy.manager.volumes import transitions
from swarmpy.manager.volumes.transfers import requests
from swarmpy.manager.volumes.transfers.claims import affected_claims, affected_users
from swarmpy.manager.volumes.transfers.destinations import Destinations
from swarmpy.manager.volumes.users import is_lost
from swarmpy.model import features
from swarmpy.model.cluster.node import Capability
from swarmpy.model.deploys.stack_deploy import StackDeploy
from swarmpy.model.storage.backup import BackupPoint, RestoredBackup, saved_together
from swarmpy.model.storage.backup_order import select_point
from swarmpy.model.storage.restore_point import RestorePoint, StackCopyPlan
from swarmpy.model.storage.volume import check_volume_name
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.service import Service
from swarmpy.rpc.convert import fill
from swarmpy.security.recovery_key import repository_access
from swarmpy.util.aio.cancellation import run_all
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id

# ruff: noqa: N802  # the methods have the names that the proto gives them

MAX_VOLUMES: Final = 32
MAX_NODE_CALLS: Final = 16
POLL_INTERVAL_S: Final = 0.25


class RestoresServicer(restores_pb2_grpc.RestoresServicer):
    def __init__(
        self, store: ApiStore, clock: Clock, random_bytes: RandomBytes, calls: BackupCalls, destinations: Destinations
    ) -> None:
        self._store, self._clock, self._random_bytes = store, clock, random_bytes
        self._calls, self._destinations = calls, destinations

    async def RestoreVolumes(self, request: pb.RestoreVolumesRequest, context: Any) -> transfers_pb2.TransferResponse:
        if request.HasField("path_restore"):
            volume = resolve(self._store.view(), request.path_restore.volume)
            target = target_of_volume(self._store.view(), volume, request.target)
            files = BackupFiles(self._store, self._clock, self._calls, volume, target)
            return await files.restore(request, new_id(self._random_bytes))
        request_id, volumes = checked_request_id(request), _volumes(self._store.view(), request)
        backups = await self._select_backups(request, volumes)

        def change(tx: Transaction) -> VolumeTransfer:
            planned = self._checked_transfers(tx, request, backups)
            transfer, *_ = [requests.create(tx, each, self._clock.now()) for each in planned]
            transitions.expect_data(tx, transfer)
            return transfer

        response = transfers_pb2.TransferResponse()
        fill(response.transfer, await self._store.update(change, request_id=request_id))
        return response

    async def PlanRestore(self, request: pb.RestoreVolumesRequest, context: Any) -> pb.PlanRestoreResponse:
        backups = await self._select_backups(request, _volumes(self._store.view(), request))
        view = self._store.view()
        transfer, *followers = self._checked_transfers(view, request, backups)
        users = (user for each in (transfer, *followers) for user in affected_users(view, each))
        running = (user for user in users if user.task.is_wanted and user.task.node_id)
        missing = {claim.source for claim in affected_claims(view, transfer) if claim.is_missing}
        response = pb.PlanRestoreResponse(replicas=sorted({user.name for user in running}), missing=sorted(missing))
        fill(response.transfer, transfer)
        return response

    async def RestoreStack(self, request: pb.RestoreStackRequest, context: Any) -> pb.RestoreStackResponse:
        stack, response = request.stack, pb.RestoreStackResponse()
        point = find_point(self._store.view(), stack)
        await self._check_backups_exist(stack, point)

        def prepare(view: StoreView) -> tuple[StackRestore, list[VolumeTransfer]]:
            if find_point(view, stack) != point or request.deploy_number not in (0, point.deploy_number):
                raise precondition(f"stack {stack} was deployed again meanwhile: repeat the command")
            restore = StackRestore(view, stack, point, force=request.force)
            transfers, others = list[VolumeTransfer](), list[RestoredBackup]()
            for backup in restore.backups():
                service = cluster_restores.service_to_fill(view, backup) if restore.keeps_volumes(backup) else None
                if service is None:
                    others.append(backup)
                else:
                    transfers += self._member_transfers(view, service, backup)
            groups = restores.by_node(view, others)
            return restore, transfers + [self._new_transfer(view, pb.RestoreVolumesRequest(), one) for one in groups]

        def change(tx: Transaction) -> StackDeploy:
            restore, transfers = prepare(tx)
            return restore.start(tx, new_id(self._random_bytes), transfers, current_caller(), self._clock.now())

        if request.deploy_number:
            deploy = await self._store.update(change, request_id=checked_request_id(request))
            fill(response.deploy, shown_deploy(deploy))
        else:
            restore, transfers = prepare(self._store.view())
            fill(response.plan, restore.plan(transfers))
        return response

    async def CopyStack(self, request: pb.CopyStackRequest, context: Any) -> pb.CopyStackResponse:
        if cluster_level(self._store.view()) <= features.LAST_LEVEL:  # COMPAT(0.11.0): 0.9.0 would drop the isolation
            raise precondition("a stack's data can be copied once all managers are upgraded, and that is finalized")
        match = partial(
            StackCopy, source=request.source, target=request.target, isolates=not request.declines_isolation
        )
        names = sorted(set(match(self._store.view()).backup_names.values()))
        chosen = await self._select_backups(pb.RestoreVolumesRequest(at=request.at), names)
        backups, response = {backup.volume: backup for backup in chosen}, pb.CopyStackResponse()

        def change(tx: Transaction) -> StackDeploy:
            copy = match(tx)
            planned = copy.checked_transfers(backups, force=request.force)
            transfers = [replace(transfer, id=new_id(self._random_bytes)) for transfer in planned]
            return copy.start(tx, new_id(self._random_bytes), transfers, current_caller(), self._clock.now())

        if request.is_confirmed:
            fill(
                response.deploy, shown_deploy(await self._store.update(change, request_id=checked_request_id(request)))
            )
        else:
            copy = match(self._store.view())
            transfers = copy.checked_transfers(backups, force=request.force)
            fill(response.plan, StackCopyPlan(transfers, tuple(copy.effects(backups))))
        return response

    async def _check_backups_exist(self, stack: str, point: RestorePoint) -> None:
        for backup in point.backups:
            view, what = self._store.view(), f"backup {backup.point.short_id} of {backup.label}"
            if (target := view.get(BACKUP_TARGETS, backup.target_id)) is None:
                raise precondition(
                    f"the backup target that holds {what} was removed: add the target again, then "
                    f"{by_hand(stack, backup.volume)}"
                )
            points = await self._calls.list_points(repository_access(unseal_access(view, target), backup.volume))
            if all(stored.id != backup.point.id for stored in points):
                raise precondition(
                    f"{what} has expired or was deleted from {target.name}, so nothing was changed: "
                    f"{by_hand(stack, backup.volume)}"
                )

    async def FindLostData(self, request: pb.FindLostDataRequest, context: Any) -> pb.FindLostDataResponse:
        inventory = await self._inventory()
        response = pb.FindLostDataResponse()
        for lost in lost_data.find_lost_data(self._store.view(), inventory):
            fill(response.lost.add(), lost)
        return response

    async def AdoptData(self, request: pb.AdoptDataRequest, context: Any) -> pb.AdoptDataResponse:
        inventory = await self._inventory()

        def change(tx: Transaction) -> None:
            found = lost_data.find_lost_data(tx, inventory)
            restores.return_to_data(tx, [lost for lost in found if lost.node_id == request.node_id])

        await self._store.update(change, request_id=checked_request_id(request))
        return pb.AdoptDataResponse()

    def _checked_transfers(
        self, view: StoreView, request: pb.RestoreVolumesRequest, backups: Sequence[RestoredBackup]
    ) -> list[VolumeTransfer]:
        """Return the transfer of a restore, and after it those for the other members of a cluster."""
        clusters = () if request.new_name else (cluster_restores.service_to_fill(view, backup) for backup in backups)
        if (service := next(filter(None, clusters), None)) is None:
            transfers = [self._new_transfer(view, request, backups)]
        elif len(backups) > 1:
            raise invalid(f"the dump of {service.name} is restored by itself: name no other volume")
        else:
            cluster_restores.check_one_image(view, service)
            node_id = find_node(view, request.node).id if request.node else ""
            transfers = self._member_transfers(view, service, backups[0], node_id)
        if not (request.backup or request.at or request.new_name):
            check_dumps_are_complete(view, transfers[0])
        return transfers

    def _member_transfers(
        self, view: StoreView, service: Service, backup: RestoredBackup, node_id: str = ""
    ) -> list[VolumeTransfer]:
        next_id = partial(new_id, self._random_bytes)
        return cluster_restores.plan_transfers(view, service, backup, self._destinations, next_id, node_id)

    def _new_transfer(
        self, view: StoreView, request: pb.RestoreVolumesRequest, backups: Sequence[RestoredBackup]
    ) -> VolumeTransfer:
        transfer = restores.new_transfer(view, new_id(self._random_bytes), backups, request.new_name)
        node_id = find_node(view, request.node).id if request.node else restores.default_node(view, transfer)
        transfer = self._destinations.choose(view, transfer, node_id, partial(restores.crowding, view, transfer))
        restores.check_replicas_stay_whole(view, transfer)
        return transfer

    async def _select_backups(self, request: pb.RestoreVolumesRequest, named: Sequence[str]) -> list[RestoredBackup]:
        """Choose a backup for each volume in `named`, and for any lost volumes that must be restored along with them.

        Where possible, all chosen backups come from the same backup run.
        """
        view, now = self._store.view(), self._clock.now()
        volumes = named if request.new_name else restores.with_lost_companions(view, named)
        targets = [target_of_volume(view, volume, request.target if volume in named else "") for volume in volumes]
        points: list[list[BackupPoint]] = []
        chosen: list[BackupPoint] = []
        for volume, target in zip(volumes, targets, strict=True):
            ref = request.backup if volume in named else ""
            points.append(
                await restorable_points(
                    self._calls, self._store, target, volume, now, is_explicit=bool(request.backup), at=request.at
                )
            )
            point = next((point for point in points[-1] if chosen and point.run and point.run == chosen[0].run), None)
            label = f"volume {volume} in {target.name}"
            chosen.append(point or select_point(points[-1], label, at=request.at, ref=ref, now=now))
        together = chosen if request.backup else saved_together(chosen, points)
        return [
            RestoredBackup(volume=volume, target_id=target.id, point=point)
            for volume, target, point in zip(volumes, targets, together, strict=True)
        ]

    async def _inventory(self) -> lost_data.Inventory:
        """Ask all nodes for their volumes.

        Raises if any node fails, since that node's data may be newer than any backup.
        """
        while any(lost_data.is_joining(node, self._clock.now()) for node in self._store.view().all(NODES)):
            await self._clock.sleep(POLL_INTERVAL_S)
        view, limit = self._store.view(), asyncio.Semaphore(MAX_NODE_CALLS)
        if not lost_data.find_lost_data(view, {}):
            return {}

        async def list_volumes(node_id: str) -> dict[str, float]:
            async with limit:
                return await self._calls.list_volumes(node_id)

        nodes = (node for node in view.all(NODES) if Capability.CONTAINER in node.description.capabilities)
        node_ids = [node.id for node in nodes if not is_lost(node)]
        return dict(zip(node_ids, await run_all(map(list_volumes, node_ids)), strict=True))


def _volumes(view: StoreView, request: pb.RestoreVolumesRequest) -> list[str]:
    """Return the volumes to restore, each once. Raises INVALID_ARGUMENT."""
    volumes = list(dict.fromkeys(resolve(view, ref) for ref in request.volumes[: MAX_VOLUMES + 1]))
    if not 0 < len(volumes) <= MAX_VOLUMES:
        raise invalid(f"name 1 to {MAX_VOLUMES} volumes to restore")
    if request.new_name and len(volumes) > 1:
        raise invalid("only one volume at a time can be restored under a new name")
    for name in filter(None, (*volumes, request.new_name)):
        check_volume_name(name)
    return volumes

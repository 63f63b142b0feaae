"""The calls for single files of a backup: listings, downloads, and the restore of a path."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from swarmpy.api.v1 import backups_pb2, restores_pb2, transfers_pb2
from swarmpy.errors import invalid, not_found, precondition
from swarmpy.manager.api.preconditions import checked_request_id
from swarmpy.manager.api.resolve import find_node
from swarmpy.manager.backups.calls import BackupCalls
from swarmpy.manager.backups.owners import restorable_points
from swarmpy.manager.backups.targets import unseal_access
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import BACKUPS, NODES, VOLUME_TRANSFERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.transfers import plan
from swarmpy.manager.volumes.users import active_transfer, data_nodes
from swarmpy.model.cluster.node import Node
from swarmpy.model.storage.backup import BackupPoint, RestoredBackup
from swarmpy.model.storage.backup_files import BackupFile, BackupPiece, PathRestore, aside_name, relative_path
from swarmpy.model.storage.backup_order import select_point
from swarmpy.model.storage.backup_target import BackupTarget, RepositoryAccess
from swarmpy.model.storage.volume_transfer import TransferKind, VolumeTransfer
from swarmpy.rpc.convert import fill
from swarmpy.security.recovery_key import repository_access
from swarmpy.util.clock import Clock


class BackupFiles:
    """Serves the calls for the backups of `volume` in `target`."""

    def __init__(self, store: ApiStore, clock: Clock, calls: BackupCalls, volume: str, target: BackupTarget) -> None:
        if not volume:  # the swarm's state has its keys
            raise invalid("name a volume: see `swarmpy backup ls`")
        self._store, self._clock, self._calls, self._volume, self._target = store, clock, calls, volume, target

    async def read(
        self, request: backups_pb2.ReadBackupRequest, write: Callable[[backups_pb2.BackupPiece], Awaitable[None]]
    ) -> None:
        async def send(piece: BackupPiece) -> None:
            fill(response := backups_pb2.BackupPiece(), piece)
            await write(response)

        def send_files(files: Sequence[BackupFile]) -> Awaitable[None]:
            return send(BackupPiece(files=tuple(files)))

        path = relative_path(request.path)
        await send(BackupPiece())  # tells the client that it has reached a manager
        point = await self._select(request.at, request.backup)
        await send(BackupPiece(point=point))
        async with self._calls.reader(self._repository(), point) as reader:
            if request.is_download:
                await reader.download(path, lambda data: send(BackupPiece(data=data)))
            else:
                await reader.list(path, send_files)

    async def restore(
        self, request: restores_pb2.RestoreVolumesRequest, transfer_id: str
    ) -> transfers_pb2.TransferResponse:
        """Restore a path while the replicas run, and then store an ended transfer as the record of that."""
        if request.volumes or request.new_name:
            raise invalid("a path is restored in place, in one volume")
        request_id, path, started_at = checked_request_id(request), request.path_restore.path, self._clock.now()
        destination, node = self._destination(self._store.view(), request.node)
        wanted = PathRestore(volume=destination, path=relative_path(path), replace=request.path_restore.replace)
        point, aside = await self._select(request.at, request.backup), aside_name(destination, transfer_id)
        files = await self._calls.restore_path(node.id, self._repository(), point, wanted, aside)
        transfer = VolumeTransfer(
            id=transfer_id,
            kind=TransferKind.RESTORE,
            volumes=(destination,),
            node_id=node.id,
            node_name=node.name,
            kept=(aside,) if files.replaced else (),
            created_at=started_at,
            updated_at=self._clock.now(),
            backups=(RestoredBackup(volume=self._volume, target_id=self._target.id, point=point),),
        )
        response = transfers_pb2.TransferResponse()
        fill(response.transfer, await self._store.update(partial(_record, transfer, wanted), request_id=request_id))
        fill(response.files, files)
        if self._destination(self._store.view(), request.node)[1].id != node.id:
            raise precondition(f"volume {destination} was moved during the restore: run the command again")
        return response

    async def _select(self, at: float, ref: str) -> BackupPoint:
        volume, now = self._volume, self._clock.now()
        points = await restorable_points(
            self._calls, self._store, self._target, volume, now, is_explicit=bool(ref), at=at
        )
        return select_point(points, f"volume {volume} in {self._target.name}", at=at, ref=ref, now=now)

    def _repository(self) -> RepositoryAccess:
        return repository_access(unseal_access(self._store.view(), self._target), self._volume)

    def _destination(self, view: StoreView, node_ref: str) -> tuple[str, Node]:
        """Return the volume into which a path is restored, and its node."""
        status = view.get(BACKUPS, self._volume)
        if status is not None and status.directory:
            raise precondition(
                f"{status.name} is a node's directory, in which single files are not restored: use `swarmpy backup "
                "download`, and copy the file there"
            )
        volume = (status.source if status else "") or self._volume
        if (transfer := active_transfer(view, volume)) is not None:
            raise precondition(f"a {transfer.kind} of volume {volume} is running: see `swarmpy volume transfers`")
        holders = [] if status and status.is_copy else data_nodes(view, volume)
        if not (ref := node_ref or (holders[0] if len(holders) == 1 else status.node if status else "")):
            raise not_found(f"cannot tell which node has volume {volume}: name the node with --node")
        node = view.get(NODES, ref) or find_node(view, ref)
        if node.is_down or node.outdated_message:
            raise precondition(node.outdated_message or f"node {node.name} is down: restore the whole volume")
        return volume, node


def _record(transfer: VolumeTransfer, restored: PathRestore, tx: Transaction) -> VolumeTransfer:
    return tx.create(VOLUME_TRANSFERS, plan.end(f"only /{restored.path}", tx, transfer))

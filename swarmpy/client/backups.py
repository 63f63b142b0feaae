"""Client calls for backups and their targets, and for one node's part in them."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.api.v1 import backups_pb2 as pb
from swarmpy.api.v1 import restores_pb2
from swarmpy.client.call import Caller
from swarmpy.errors import precondition
from swarmpy.model.deploys.stack_deploy import StackDeploy
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.storage.backup import (
    BackupPoint,
    BackupSource,
    BackupStatus,
    BackupWork,
    LostData,
    SavedBackup,
    barred_status_id,
)
from swarmpy.model.storage.backup_files import BackupPiece, PathRestore, RestoredFiles
from swarmpy.model.storage.backup_target import (
    BackupTarget,
    RepositoryAccess,
    TargetAccess,
    TargetCredentials,
    check_credentials,
)
from swarmpy.model.storage.restore_point import StackCopyPlan, StackRestorePlan
from swarmpy.model.storage.volume_transfer import TransferPlan, VolumeTransfer
from swarmpy.rpc.convert import fill, from_proto
from swarmpy.security.recovery_key import new_recovery_key, repository_access

if TYPE_CHECKING:
    from swarmpy.api.v1.backups_pb2_grpc import BackupsAsyncStub, NodeBackupsAsyncStub  # only in the type stubs
    from swarmpy.api.v1.restores_pb2_grpc import RestoresAsyncStub

TARGET_TIMEOUT_S: Final = 260.0
"""The timeout of calls for which the leader contacts a backup target. It covers both of the leader's attempts."""
_WORK_TIMEOUT_S: Final = 86400.0
_POLL_INTERVAL_S: Final = 0.25
_NO_CREDENTIALS: Final = TargetCredentials()


class Backups:
    """Backups of volumes and of the swarm's state, and the targets that store them (`client.backups`)."""

    def __init__(self, stub: BackupsAsyncStub, restores: RestoresAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._restores = restores
        self._call = call

    async def add_target(
        self,
        name: str,
        url: str,
        credentials: TargetCredentials = _NO_CREDENTIALS,
        *,
        recovery_key: str = "",
        read_only: bool = False,
        take_over: bool = False,
        state_keep_s: float | None = None,
    ) -> str:
        """Add a backup target and return its recovery key, which cannot be read back.

        A target that belongs to another swarm is added read-only.

        Args:
            recovery_key: the key of the backups that are already in the target; empty to generate a new key.
            read_only: use the target only for restores.
            take_over: make this swarm the target's owner. The previous owner then stops writing backups to it.
            state_keep_s: the minimum time for which backups of the swarm's state are kept; 0 for forever.
        """
        check_credentials(url, credentials)
        key = recovery_key or new_recovery_key(self._call.random_bytes)
        request = pb.AddTargetRequest(
            request_id=self._call.request_id(),
            name=name,
            is_read_only=read_only,
            take_over=take_over,
            state_keep_s=state_keep_s,
        )
        fill(request.access, TargetAccess(url=url, credentials=credentials, recovery_key=key))
        await self._call(self._stub.AddTarget, request, TARGET_TIMEOUT_S)
        return key

    async def update_target(
        self,
        ref: str,
        *,
        url: str = "",
        credentials: TargetCredentials = _NO_CREDENTIALS,
        read_only: bool | None = None,
        take_over: bool = False,
        state_keep_s: float | None = None,
        unset: Sequence[str] = (),
    ) -> None:
        """Change a target, if it can be opened with the new settings. What is not given stays as it is.

        Args:
            take_over, state_keep_s: as in `add_target`.
            unset: the fields of the credentials to remove, such as `region`.
        """
        request = pb.UpdateTargetRequest(
            request_id=self._call.request_id(),
            ref=ref,
            url=url,
            is_read_only=False if take_over else read_only,
            take_over=take_over,
            state_keep_s=state_keep_s,
            unset=unset,
        )
        fill(request.credentials, credentials)
        await self._call(self._stub.UpdateTarget, request, TARGET_TIMEOUT_S)

    async def remove_target(self, ref: str, *, force: bool = False, timeout_s: float | None = None) -> None:
        """Remove a target from the swarm, with `force` even if services use it. Its backups are not deleted."""
        request = pb.RemoveTargetRequest(request_id=self._call.request_id(), ref=ref, force=force)
        await self._call(self._stub.RemoveTarget, request, timeout_s)

    async def targets(self, *, timeout_s: float | None = None) -> Sequence[BackupTarget]:
        """Return the targets, oldest first."""
        response = await self._call(self._stub.ListTargets, pb.ListTargetsRequest(), timeout_s)
        return [from_proto(target, BackupTarget) for target in response.targets]

    async def list(self, *, timeout_s: float | None = None) -> Sequence[BackupStatus]:
        """Return the backup status of each volume, including services' volumes and directories that have no backups."""
        response = await self._call(self._stub.ListBackups, pb.ListBackupsRequest(), timeout_s)
        return [from_proto(backup, BackupStatus) for backup in response.backups]

    async def points(self, volume: str = "", *, target: str = "") -> Sequence[BackupPoint]:
        """Return the backups of a volume, or by default of the swarm's state, oldest first."""
        request = pb.ListPointsRequest(volume=volume, target=target)
        response = await self._call(self._stub.ListPoints, request, TARGET_TIMEOUT_S)
        return [from_proto(point, BackupPoint) for point in response.points]

    async def accept(self, volume: str, *, target: str = "") -> None:
        """Accept a volume's current data, and request a backup.

        Use this if the volume has shrunk, or if another stack or a clone of the swarm has made backups under its name.
        An empty `volume` stands for the swarm's state in `target`.
        """
        request = pb.VolumeBackupsRequest(request_id=self._call.request_id(), volume=volume, target=target)
        await self._call(self._stub.AcceptVolume, request, TARGET_TIMEOUT_S)

    async def delete(self, volume: str, *, target: str = "") -> None:
        """Delete all backups of a volume that is no longer backed up."""
        request = pb.VolumeBackupsRequest(request_id=self._call.request_id(), volume=volume, target=target)
        await self._call(self._stub.DeleteBackups, request, _WORK_TIMEOUT_S)

    async def start(self, service: str = "", work: BackupWork = BackupWork.BACKUP) -> Sequence[BackupStatus]:
        """Request a backup or a read-back of a service's volumes, or by default of the swarm's state.

        A database's read-back is followed by its restore test.
        """
        request = pb.RunBackupsRequest(request_id=self._call.request_id(), ref=service, work=work)
        return [
            from_proto(backup, BackupStatus) for backup in (await self._call(self._stub.RunBackups, request)).backups
        ]

    async def wait(
        self, started: Sequence[BackupStatus], work: BackupWork = BackupWork.BACKUP
    ) -> Sequence[BackupStatus]:
        """Wait for the runs that `start` has requested, and return their statuses.

        For each status, `status.work(work).error` tells whether the run failed. The wait for a read-back includes
        a database's restore test, whose outcome is in `status.test`.

        Raises:
            SwarmError: FAILED_PRECONDITION if a run was dropped because its settings have changed.
        """
        while True:
            statuses = {status.id: status for status in await self.list()}
            for status_before in started:
                status = statuses.get(barred_status_id(status_before.volume, status_before.stack)) or statuses.get(
                    status_before.id, BackupStatus(id=status_before.id)
                )
                if status.problem or not status.schedule or status.target != status_before.target:
                    raise precondition(
                        f"{status_before.label}: {status.problem or 'its backup settings have changed: try again'}"
                    )
            if all(_has_served(statuses[before.id], work, before.work(work).requested) for before in started):
                return [statuses[before.id] for before in started]
            await self._call.clock.sleep(_POLL_INTERVAL_S)

    async def plan_restore(
        self, volumes: Sequence[str], *, at: float = 0.0, backup: str = "", node: str = "", target: str = ""
    ) -> TransferPlan:
        """Return what `restore` would do to the existing volumes, or raise the error that it would raise."""
        request = restores_pb2.RestoreVolumesRequest(volumes=volumes, at=at, backup=backup, node=node, target=target)
        response = await self._call(self._restores.PlanRestore, request, TARGET_TIMEOUT_S)
        transfer = from_proto(response.transfer, VolumeTransfer)
        return TransferPlan(transfer=transfer, replicas=tuple(response.replicas), missing=tuple(response.missing))

    async def restore(
        self,
        volumes: Sequence[str],
        *,
        at: float = 0.0,
        backup: str = "",
        node: str = "",
        new_name: str = "",
        target: str = "",
    ) -> VolumeTransfer:
        """Start to restore the volumes of one replica. Follow the result with `client.transfers.wait`.

        Args:
            at: use the last backup before this Unix time, instead of the latest.
            backup: use the backup whose id starts with this.
            node: the node to restore to. The default is the volumes' node, or another node if that one is down.
            new_name: restore into a new volume with this name instead of in place. `volumes` must have one entry.
        """
        request = restores_pb2.RestoreVolumesRequest(
            request_id=self._call.request_id(),
            volumes=volumes,
            at=at,
            backup=backup,
            node=node,
            new_name=new_name,
            target=target,
        )
        response = await self._call(self._restores.RestoreVolumes, request, TARGET_TIMEOUT_S)
        return from_proto(response.transfer, VolumeTransfer)

    def read(
        self,
        volume: str,
        path: str = "",
        *,
        download: bool = False,
        at: float = 0.0,
        backup: str = "",
        target: str = "",
    ) -> AsyncGenerator[BackupPiece]:
        """Yield the list of a backup's files at or below `path`, which starts at the volume's root.

        Args:
            download: yield the content instead: that of a file or of a dump, or a tar archive of a directory.
            at, backup: as in `restore`.
        """
        request = pb.ReadBackupRequest(
            volume=volume, path=path, is_download=download, at=at, backup=backup, target=target
        )
        return self._call.stream(lambda: self._stub.ReadBackup(request), lambda piece: from_proto(piece, BackupPiece))

    async def restore_path(
        self,
        volume: str,
        path: str,
        *,
        replace: bool = False,
        at: float = 0.0,
        backup: str = "",
        node: str = "",
        target: str = "",
    ) -> tuple[VolumeTransfer, RestoredFiles]:
        """Restore one file or directory while the volume's tasks run, and return the ended transfer and the counts.

        Args:
            replace: also replace files that differ from the backup. The transfer's `kept` volume then has them.
            at, backup: as in `restore`.
        """
        request = restores_pb2.RestoreVolumesRequest(
            request_id=self._call.request_id(), at=at, backup=backup, node=node, target=target
        )
        fill(request.path_restore, PathRestore(volume=volume, path=path, replace=replace))
        response = await self._call(self._restores.RestoreVolumes, request, _WORK_TIMEOUT_S)
        return from_proto(response.transfer, VolumeTransfer), from_proto(response.files, RestoredFiles)

    async def plan_stack_restore(self, stack: str, *, force: bool = False) -> StackRestorePlan:
        """Return what `restore_stack` would do, or raise the error with which it would refuse.

        Args:
            force: roll back even if services have changed since the update that made the backups.
        """
        request = restores_pb2.RestoreStackRequest(stack=stack, force=force)
        response = await self._call(self._restores.RestoreStack, request, TARGET_TIMEOUT_S)
        return from_proto(response.plan, StackRestorePlan)

    async def restore_stack(self, stack: str, plan: StackRestorePlan, *, force: bool = False) -> StackDeploy:
        """Start rolling a stack back to the images and data from before its latest update that made backups.

        Data written since that update is lost. The managers run the rollback as a deploy: see `client.deploys.follow`.
        """
        request = restores_pb2.RestoreStackRequest(
            request_id=self._call.request_id(), stack=stack, force=force, deploy_number=plan.point.deploy_number
        )
        response = await self._call(self._restores.RestoreStack, request, TARGET_TIMEOUT_S)
        return from_proto(response.deploy, StackDeploy)

    async def plan_stack_copy(
        self, source: str, target: str, *, at: float = 0.0, isolate: bool = True, force: bool = False
    ) -> StackCopyPlan:
        """Return what `copy_stack` would do with the latest backups, or with the last ones before the Unix time `at`.

        Args:
            isolate: the target then reaches nothing outside the swarm.
            force: copy even if the two stacks seem to be swapped.
        """
        request = restores_pb2.CopyStackRequest(
            source=source, target=target, at=at, declines_isolation=not isolate, force=force
        )
        return from_proto((await self._call(self._restores.CopyStack, request, TARGET_TIMEOUT_S)).plan, StackCopyPlan)

    async def copy_stack(
        self, source: str, target: str, plan: StackCopyPlan, *, isolate: bool = True, force: bool = False
    ) -> StackDeploy:
        """Start replacing a stack's data with another stack's backups. See `client.deploys.follow`."""
        at = max(backup.point.created_at for transfer in plan.transfers for backup in transfer.backups)
        request = restores_pb2.CopyStackRequest(
            source=source, target=target, at=at, declines_isolation=not isolate, force=force, is_confirmed=True
        )
        request.request_id = self._call.request_id()
        return from_proto((await self._call(self._restores.CopyStack, request, TARGET_TIMEOUT_S)).deploy, StackDeploy)

    async def lost_data(self) -> Sequence[LostData]:
        """Return the volumes and directories that replicas have on nodes that are down or removed."""
        response = await self._call(self._restores.FindLostData, restores_pb2.FindLostDataRequest(), TARGET_TIMEOUT_S)
        return [from_proto(message, LostData) for message in response.lost]

    async def adopt(self, node_id: str) -> None:
        """Schedule replicas on a node that has rejoined the swarm with their data, as reported by `lost_data`."""
        request = restores_pb2.AdoptDataRequest(request_id=self._call.request_id(), node_id=node_id)
        await self._call(self._restores.AdoptData, request, TARGET_TIMEOUT_S)


def _has_served(status: BackupStatus, work: BackupWork, request: int) -> bool:
    awaits_test = work is BackupWork.TRIAL and status.is_test_requested
    return status.work(work).served >= request and not awaits_test


class NodeBackups:
    """The backup calls to a single node. They are for the leader and `swarm restore`, and are not a stable API."""

    def __init__(self, stub: NodeBackupsAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def save(
        self,
        repositories: Sequence[RepositoryAccess],
        policy: BackupPolicy,
        task_id: str,
        hostname: str = "",
        pinned: Sequence[str] = (),
        sources: Sequence[BackupSource] = (),
    ) -> list[SavedBackup]:
        request = pb.SaveVolumesRequest(task_id=task_id, hostname=hostname, pinned=pinned, now=self._call.clock.now())
        fill(request.policy, policy)
        for repository in repositories:
            fill(request.repositories.add(), repository)
        for source in sources:
            fill(request.sources.add(), source)
        response = await self._call(self._stub.SaveVolumes, request, _WORK_TIMEOUT_S)
        return [from_proto(backup, SavedBackup) for backup in response.backups]

    async def verify(self, repository: RepositoryAccess, point: BackupPoint, *, prune: bool, part: int = 0) -> None:
        request = pb.VerifyBackupRequest(prune=prune, part=part)
        fill(request.repository, repository)
        fill(request.point, point)
        await self._call(self._stub.VerifyBackup, request, _WORK_TIMEOUT_S)

    async def restore_files(self, repository: RepositoryAccess, point: BackupPoint, destination: str) -> None:
        request = pb.RestoreFilesRequest(destination=destination)
        fill(request.repository, repository)
        fill(request.point, point)
        await self._call(self._stub.RestoreFiles, request, _WORK_TIMEOUT_S)

    async def restore_path(
        self, repository: RepositoryAccess, point: BackupPoint, wanted: PathRestore, aside: str
    ) -> RestoredFiles:
        request = pb.RestoreFilesRequest(aside=aside)
        fill(request.repository, repository)
        fill(request.point, point)
        fill(request.path_restore, wanted)
        return from_proto(await self._call(self._stub.RestoreFiles, request, _WORK_TIMEOUT_S), RestoredFiles)

    async def restore_directory(
        self, repository: RepositoryAccess, point: BackupPoint, path: str, transfer_id: str
    ) -> None:
        request = pb.RestoreFilesRequest(directory=path, transfer_id=transfer_id)
        fill(request.repository, repository)
        fill(request.point, point)
        await self._call(self._stub.RestoreFiles, request, _WORK_TIMEOUT_S)

    async def load_dump(
        self, repository: RepositoryAccess, point: BackupPoint, task_id: str, command: Sequence[str]
    ) -> None:
        request = pb.LoadDumpRequest(task_id=task_id, command=command)
        fill(request.repository, repository)
        fill(request.point, point)
        await self._call(self._stub.LoadDump, request, _WORK_TIMEOUT_S)

    async def check_server(self, task_id: str, command: Sequence[str], staged: Sequence[str]) -> None:
        request = pb.LoadDumpRequest(task_id=task_id, command=command, staged=staged)
        await self._call(self._stub.LoadDump, request, _WORK_TIMEOUT_S)

    async def fetch_state(self, target: TargetAccess, at: float, backup: str = "") -> list[bytes]:
        """Download a backup of the swarm's state in chunks. They stay in memory, since they hold the swarm's keys."""
        request = pb.FetchStateRequest(at=at, backup=backup)
        fill(request.repository, repository_access(target))
        return [
            data async for data in self._call.stream(lambda: self._stub.FetchState(request), lambda chunk: chunk.data)
        ]

"""The NodeBackups gRPC service on node.sock. Its implementation is imported on first use.

Each call lasts as long as its work, and cancelling the call stops the work. So nothing is left to resume after a leader
change or a restart: the leader calls again, and restic does not upload again what it has already stored.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar
from weakref import WeakValueDictionary

from swarmpy.api.v1 import backups_pb2 as pb
from swarmpy.api.v1 import backups_pb2_grpc
from swarmpy.backup.restic.lock import RepositoryLock
from swarmpy.errors import precondition
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.storage.backup import BackupPoint, BackupSource
from swarmpy.model.storage.backup_files import PathRestore
from swarmpy.model.storage.backup_history import without_other_swarms
from swarmpy.model.storage.backup_order import divergence_error, rival_backups, select_point
from swarmpy.model.storage.backup_target import RepositoryAccess
from swarmpy.reasons import Reason
from swarmpy.rpc.convert import fill, from_proto
from swarmpy.util.aio.cancellation import race
from swarmpy.util.clock import Clock
from swarmpy.util.ids import new_id
from swarmpy.worker.machine.host import NodeEnvironment

if TYPE_CHECKING:
    from swarmpy.backup.restic.repository import Repository
    from swarmpy.worker.standalone.api import ContainerApi
    from swarmpy.worker.volume.api import VolumeApi

# ruff: noqa: N802  # the methods have the names that the proto gives them

_T = TypeVar("_T")


class NodeBackupsServicer(backups_pb2_grpc.NodeBackupsServicer):
    """The gRPC service with which a node saves and restores backups.

    `containers` is None on a node that cannot run containers. Such a node can still fetch a backup of the swarm's
    state.
    """

    def __init__(self, node_env: NodeEnvironment, containers: ContainerApi | None, clock: Clock) -> None:
        self._node_env, self._containers, self._clock = node_env, containers, clock
        self._locks: WeakValueDictionary[str, RepositoryLock] = WeakValueDictionary()
        self._pause_lock = asyncio.Lock()

    async def SaveVolumes(self, request: pb.SaveVolumesRequest, context: Any) -> pb.SaveVolumesResponse:
        from swarmpy.worker.backup.save import VolumeSaver

        run_id, clock_error_s = new_id(os.urandom), self._clock.now() - request.now
        (api, volumes), policy = await self._apis(), from_proto(request.policy, BackupPolicy)
        sources = [from_proto(source, BackupSource) for source in request.sources]
        async with AsyncExitStack() as stack:
            repositories = {
                source: await stack.enter_async_context(self._open(repository, run_id, clock_error_s))
                for source, repository in zip(sources, request.repositories, strict=True)
            }
            saver = VolumeSaver(api, volumes, repositories, policy, self._pause_lock, request.hostname)
            response = pb.SaveVolumesResponse()
            for saved in await saver.save(request.task_id, request.pinned):
                fill(response.backups.add(), saved)
            return response

    async def VerifyBackup(self, request: pb.VerifyBackupRequest, context: Any) -> pb.NodeBackupsResponse:
        from swarmpy.backup.restic.repository import open_repository

        access, env = from_proto(request.repository, RepositoryAccess), self._node_env
        async with open_repository(access, env.state_dir, env.hostname) as repository:
            await repository.verify(from_proto(request.point, BackupPoint), request.part)
            await self._lock(access).run_when_idle(partial(repository.free_space, has_retention=request.prune))
        return pb.NodeBackupsResponse()

    async def RestoreFiles(self, request: pb.RestoreFilesRequest, context: Any) -> pb.RestoredFiles:
        from swarmpy.worker.backup.restore import restore_directory, restore_files
        from swarmpy.worker.backup.restored_database import record_databases
        from swarmpy.worker.backup.sources import data_directory

        if request.HasField("path_restore"):
            return await self._restore_path(request)
        if request.directory:
            point = from_proto(request.point, BackupPoint)
            async with self._open(request.repository) as repository:
                await restore_directory(repository, point, request.directory, request.transfer_id, self._clock)
            return pb.RestoredFiles()
        _, volumes = await self._apis()
        async with self._open(request.repository) as repository:
            await repository.points()  # fails soon if this node cannot reach the target
            data = await data_directory(volumes, request.destination)
            await restore_files(repository, from_proto(request.point, BackupPoint), data, self._clock)
        if request.repository.is_for_test:
            await _inspect_files(record_databases, data)
        await volumes.date_restored(request.destination, request.repository.volume, request.point.created_at)
        return pb.RestoredFiles()

    async def _restore_path(self, request: pb.RestoreFilesRequest) -> pb.RestoredFiles:
        from swarmpy.worker.backup.restore_path import restore_path
        from swarmpy.worker.backup.sources import data_directory

        (api, volumes), response = await self._apis(), pb.RestoredFiles()
        point, wanted = from_proto(request.point, BackupPoint), from_proto(request.path_restore, PathRestore)
        async with self._open(request.repository) as repository:
            await data_directory(volumes, wanted.volume)
            reader, catalog = repository.reader(point), api.containers.volume_catalog
            fill(response, await restore_path(reader, point, wanted, request.aside, catalog, self._clock))
        return response

    async def LoadDump(self, request: pb.LoadDumpRequest, context: Any) -> pb.NodeBackupsResponse:
        from swarmpy.worker.backup.commands import run_restore
        from swarmpy.worker.backup.restore import watch_space

        if not request.HasField("point"):
            await self._check_server(request)
            return pb.NodeBackupsResponse()
        (api, _), point = await self._apis(), from_proto(request.point, BackupPoint)
        async with self._open(request.repository) as repository:
            await repository.points()
            async with repository.read_stream(point) as dump:
                is_cut_short = await race(
                    watch_space(repository, self._node_env.state_dir, point, self._clock),
                    run_restore(api, request.task_id, tuple(request.command), dump, point.size_bytes),
                )
        if is_cut_short and request.repository.is_for_test:  # a real restore saves what there is
            raise precondition("the dump is cut short: make the dump command fail on errors", Reason.BACKUP_UNUSABLE)
        return pb.NodeBackupsResponse()

    async def _check_server(self, request: pb.LoadDumpRequest) -> None:
        from swarmpy.worker.backup.commands import run_check
        from swarmpy.worker.backup.restore import check_space_for_test
        from swarmpy.worker.backup.restored_database import find_problem
        from swarmpy.worker.backup.sources import data_directory

        api, volumes = await self._apis()
        await check_space_for_test(self._node_env.state_dir)
        staged = [await data_directory(volumes, name) for name in request.staged]
        if staged and (problem := await _inspect_files(find_problem, staged)):
            raise precondition(problem, Reason.BACKUP_UNUSABLE)
        if request.command:
            await run_check(api, request.task_id, tuple(request.command))

    async def FetchState(self, request: pb.FetchStateRequest, context: Any) -> None:  # type: ignore[override]  # a coroutine that writes its responses
        from swarmpy.backup.restic.process import CHUNK_BYTES

        await context.send_initial_metadata(())
        async with self._open(request.repository) as repository:
            points, label = await repository.points(), "the swarm's state"
            if not request.backup:
                if rivals := rival_backups(points):
                    raise divergence_error(label, rivals, None, "")
                counted = (point for point in points if not point.is_rejected)
                points = without_other_swarms(counted, await repository.records(), reader="")
            point = select_point(points, label, at=request.at, ref=request.backup, now=self._clock.now())
            async with repository.read_stream(point) as state:
                while chunk := await state.read(CHUNK_BYTES):
                    await context.write(pb.StateChunk(data=chunk))

    @asynccontextmanager
    async def _open(
        self, message: pb.RepositoryAccess, run_id: str = "", clock_error_s: float = 0.0
    ) -> AsyncIterator[Repository]:
        """Open a backup repository under a lock, because a call from a former leader may still be using it.

        A restore test takes no lock, so that no backup or restore waits for it. The leader deletes nothing meanwhile.
        """
        from swarmpy.backup.restic.repository import open_repository

        access, env = from_proto(message, RepositoryAccess), self._node_env
        async with (
            nullcontext() if access.is_for_test else self._lock(access).hold(),
            open_repository(access, env.state_dir, env.hostname, run_id, clock_error_s) as repository,
        ):
            yield repository

    def _lock(self, access: RepositoryAccess) -> RepositoryLock:
        return self._locks.setdefault(access.volume, RepositoryLock())

    async def _apis(self) -> tuple[ContainerApi, VolumeApi]:
        if self._containers is None:
            raise precondition(
                "the node cannot run containers, so it has no volumes: run `swarmpy info` on that node to see why"
            )
        from swarmpy.worker.volume.api import VolumeApi

        await self._containers.pauses_recovered.wait()
        return self._containers, VolumeApi(self._containers.containers.volume_catalog)


async def _inspect_files(inspect: Callable[..., _T], argument: object) -> _T:
    try:
        return await asyncio.to_thread(inspect, argument)
    except OSError as error:
        raise precondition(f"cannot inspect the restored files: {error}") from error

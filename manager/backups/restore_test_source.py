"""The source of a restore test's transfer, which restores a database's backups and starts a server on them."""

from __future__ import annotations

from functools import partial
from typing import Final

from msgspec.structs import replace

from swarmpy.errors import SwarmError, precondition
from swarmpy.manager.backups import loader, restore_tests
from swarmpy.manager.backups.restore_source import POLL_INTERVAL_S, BackupSource
from swarmpy.manager.policy.quotes import masked_message
from swarmpy.manager.store.tables import SERVICES, VOLUME_TRANSFERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.storage.backup import RestoredBackup
from swarmpy.model.storage.backup_target import RepositoryAccess
from swarmpy.model.storage.dump_commands import built_in_commands
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.task import Task, sanitize_text
from swarmpy.reasons import Reason
from swarmpy.util.aio.cancellation import race
from swarmpy.util.ids import new_id
from swarmpy.util.units import format_duration

READY_TIMEOUT_S: Final = 1800.0
"""How long a server may take to recover from restored files, which are like those after a power failure."""
READY_POLL_INTERVAL_S: Final = 1.0
EXIT_REPORT_S: Final = 2.0
"""How long a node may take to report that a task has ended, after a command in it has failed for that reason."""


class RestoreTestSource(BackupSource):
    """Runs restore tests. `stage` returns if the test has a result, and raises if the test could not run."""

    async def _stage(self, transfer: VolumeTransfer) -> None:
        await race(self._give_way(transfer), self._test(transfer))

    async def _give_way(self, transfer: VolumeTransfer) -> None:
        service_id, limit_s = transfer.backups[0].service_id, restore_tests.time_limit_s(transfer.backups)
        deadline_s = self._clock.monotonic() + limit_s
        while not (cause := restore_tests.precedence(self._store.view(), service_id, transfer.node_id)):
            if self._clock.monotonic() >= deadline_s:
                raise precondition(f"it had not ended after {format_duration(limit_s)}, so a restore may hang too")
            await self._clock.sleep(POLL_INTERVAL_S)
        raise precondition(cause)

    async def _test(self, transfer: VolumeTransfer) -> None:
        # A defect must show twice, because a disk that was full for a moment leaves no trace.
        defect = await self._try(transfer) and await self._try(transfer)

        def record(tx: Transaction) -> None:
            if (stored := tx.get(VOLUME_TRANSFERS, transfer.id)) is not None:
                tx.update(VOLUME_TRANSFERS, replace(stored, defect=sanitize_text(defect)))

        await self._store.update(record)

    async def _try(self, transfer: VolumeTransfer) -> str:
        """Restore the backups and start the server. Return what is wrong with them; empty if nothing."""
        await self._stop_loaders(transfer)
        for volume, backup in zip(transfer.volumes, transfer.backups, strict=True):
            if not backup.point.is_stream:
                staging = await self._create_staging(transfer, volume, backup)
                await self._calls.restore_files(transfer.node_id, self._repository(backup), backup.point, staging)
        try:
            if transfer.backups[0].point.is_stream:
                await self._load_dump(transfer, transfer.volumes[0], transfer.backups[0])
            else:
                await self._open_files(transfer)
        except SwarmError as error:
            if defect := await self._find_defect(transfer, error):
                return defect
            raise
        return ""

    async def _open_files(self, transfer: VolumeTransfer) -> None:
        """Start the server on the restored files, check that it uses them, and have it read every table."""
        loader_id = new_id(self._random_bytes)
        commands = built_in_commands(await self._store.update(partial(self._copy_service, transfer, loader_id)))
        task_id = await self._wait_until_healthy(transfer, loader_id)
        await self._report(transfer, "waits for the server to accept connections")
        deadline_s = self._clock.monotonic() + READY_TIMEOUT_S
        while problem := await self._readiness_problem(loader_id, commands.ready if commands else ()):
            if self._clock.monotonic() >= deadline_s:
                message = f"the server was not ready after {format_duration(READY_TIMEOUT_S)}: {problem}"
                raise precondition(message, Reason.BACKUP_UNUSABLE)
            await self._clock.sleep(READY_POLL_INTERVAL_S)
        await self._report(transfer, "")
        staged = [transfer.staging_name(volume) for volume in transfer.volumes]
        await self._check(transfer.node_id, task_id, commands.read_all if commands else (), staged)
        loader.loader_task(self._store.view(), loader_id)  # raises if the server has crashed meanwhile

    async def _readiness_problem(self, loader_id: str, command: tuple[str, ...]) -> str:
        """Return why the server is not ready; empty if it is. Without a command, it is ready once it listens."""
        task = loader.loader_task(self._store.view(), loader_id)
        if task is None or not command:
            return "" if task and task.listening_ports else "it listens on no port"
        try:
            await self._check(task.node_id, task.id, command, [])
        except SwarmError as error:
            if error.reason is not Reason.COMMAND_FAILED:
                raise
            return error.message
        return ""

    async def _check(self, node_id: str, task_id: str, command: tuple[str, ...], staged: list[str]) -> None:
        try:
            await self._calls.check_server(node_id, task_id, command, staged)
        except SwarmError as error:
            if error.reason is not Reason.COMMAND_FAILED:
                raise
            raise precondition(masked_message(self._store.view(), task_id, error), error.reason) from None

    async def _find_defect(self, transfer: VolumeTransfer, error: SwarmError) -> str:
        """Return what an error shows to be wrong with the backup; empty if it shows nothing.

        Raises if the test has lacked memory or disk space, or was killed, since that makes a good backup fail too.
        """
        await self._clock.sleep(EXIT_REPORT_S)
        await self._calls.check_server(transfer.node_id, "", (), ())  # raises if the disk is nearly full
        task = self._current_task(transfer)
        if task is not None and loader.was_killed(task):
            raise precondition(f"its server was stopped: {task.error or task.desired_reason or 'out of memory'}")
        if task is not None and task.exit_code is not None:
            return f"the server {task.error or 'exited with code 0'}"
        return error.message if error.reason in (Reason.COMMAND_FAILED, Reason.BACKUP_UNUSABLE) else ""

    def _current_task(self, transfer: VolumeTransfer) -> Task | None:
        view = self._store.view()
        ids = (loader_id for loader_id in loader.loader_ids(view, transfer) if view.get(SERVICES, loader_id))
        return loader.first_task(view, next(ids, ""))

    def _copy_service(self, transfer: VolumeTransfer, loader_id: str, tx: Transaction) -> ServiceSpec:
        return loader.create_test_loader(tx, transfer, loader_id, self._clock.now())

    def _repository(self, backup: RestoredBackup) -> RepositoryAccess:
        return replace(super()._repository(backup), is_for_test=True)

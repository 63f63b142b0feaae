"""Backups as the source of a volume transfer, which then stops the tasks, swaps the data and starts them again."""

from __future__ import annotations

from functools import partial
from typing import Final

import structlog
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.backups import loader
from swarmpy.manager.backups.calls import BackupCalls
from swarmpy.manager.backups.reconnect import reconnecting
from swarmpy.manager.backups.targets import unseal_access
from swarmpy.manager.policy.quotes import masked_message
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import BACKUP_TARGETS, SERVICES, STACK_DEPLOYS, TASKS, VOLUME_TRANSFERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.volumes.users import is_away
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.storage.backup import BackupPoint, RestoredBackup
from swarmpy.model.storage.backup_target import RepositoryAccess
from swarmpy.model.storage.dump_commands import DumpCommands, dump_commands
from swarmpy.model.storage.volume_transfer import VolumeTransfer, staging_labels
from swarmpy.model.workload.task import sanitize_text
from swarmpy.reasons import Reason
from swarmpy.security.recovery_key import repository_access
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id
from swarmpy.util.retry import retry

LOADER_START_TIMEOUT_S: Final = 600.0
"""How long the task that loads a dump may take to become healthy, including the pull of its image."""
CONTAINER_REMOVAL_TIMEOUT_S: Final = 120.0
"""How long a node may take to remove a stopped loader's container, which keeps its staging volume in use until then."""
DEPLOY_TIMEOUT_S: Final = 3600.0
"""How long the restore of a dump waits for its service to be deployed, which may include a build."""
DEPLOY_POLL_INTERVAL_S: Final = 1.0
POLL_INTERVAL_S: Final = 0.25
MAX_FIRST_DELAY_S: Final = 10.0
LATER_DELAYS_S: Final = (20.0, 90.0)

_log: Final = structlog.get_logger()


class BackupSource:
    """Fills the staging volumes of a restore. Each attempt starts with empty volumes."""

    def __init__(self, store: Store, clock: Clock, random_bytes: RandomBytes, calls: BackupCalls) -> None:
        self._store, self._clock, self._random_bytes, self._calls = store, clock, random_bytes, calls

    async def stage(self, transfer: VolumeTransfer) -> None:
        await reconnecting(partial(self._stage, transfer), self._clock)

    async def _stage(self, transfer: VolumeTransfer) -> None:
        await self._stop_loaders(transfer)
        for volume, backup in zip(transfer.volumes, transfer.backups, strict=True):
            is_new_name = volume != backup.volume and not transfer.replaces_data
            if is_new_name and volume in await self._calls.list_volumes(transfer.node_id):
                raise precondition(f"node {transfer.node_name} already has a volume {volume}: choose another name")
            if transfer.is_follower:
                await self._create_staging(transfer, volume, backup)
            elif backup.point.is_stream:
                await self._load_dump(replace(transfer, volumes=(volume,), backups=(backup,)), volume, backup)
            elif backup.directory:
                repository, path = self._repository(backup), backup.directory
                await self._calls.restore_directory(transfer.node_id, repository, backup.point, path, transfer.id)
            else:
                staging = await self._create_staging(transfer, volume, backup)
                await self._calls.restore_files(transfer.node_id, self._repository(backup), backup.point, staging)

    async def finish(self, transfer: VolumeTransfer) -> None:
        """Do nothing: a backup does not change, so the transfer has no late writes to copy."""

    async def discard(self, transfer: VolumeTransfer) -> None:
        await self._stop_loaders(transfer)
        for backup in transfer.backups:
            if backup.directory and not is_away(self._store.view(), transfer.node_id):
                repository, nothing = self._repository(backup), BackupPoint(id="")
                await self._calls.restore_directory(
                    transfer.node_id, repository, nothing, backup.directory, transfer.id
                )

    def _repository(self, backup: RestoredBackup) -> RepositoryAccess:
        view = self._store.view()
        if (target := view.get(BACKUP_TARGETS, backup.target_id)) is None:
            raise precondition("the backup target was removed: add it again")
        return repository_access(unseal_access(view, target), backup.volume)

    async def _create_staging(self, transfer: VolumeTransfer, volume: str, backup: RestoredBackup) -> str:
        staging = transfer.staging_name(volume)
        await retry(
            partial(self._calls.create_empty, transfer.node_id, staging, staging_labels(backup.labels, transfer.id)),
            self._clock,
            when=lambda error: error.code is Code.FAILED_PRECONDITION,
            delay_s=POLL_INTERVAL_S,
            timeout_s=CONTAINER_REMOVAL_TIMEOUT_S,
        )
        return staging

    async def _load_dump(self, transfer: VolumeTransfer, volume: str, backup: RestoredBackup) -> None:
        """Load a dump, and start over with a longer delay if the restore command may have come too early.

        The task may be ready before its database is. Many services have no health check, and the official images
        initialize an empty volume with a temporary server, which passes the usual checks and is then shut down. The
        built-in command needs no delays, since it waits for the real server.
        """
        delay_s = 0.0
        if not backup.service_id:
            await self._wait_for_deploy(transfer, volume, backup)
        while True:
            await self._create_staging(transfer, volume, backup)
            loader_id = new_id(self._random_bytes)
            commands, monitor_s = await self._store.update(partial(self._create_loader, transfer, loader_id))
            task_id = await self._wait_until_healthy(transfer, loader_id)
            await self._report(transfer, "loading the dump")
            ready_s = self._clock.monotonic()
            if not commands.is_built_in:
                await self._clock.sleep(delay_s or min(monitor_s, MAX_FIRST_DELAY_S))
            try:
                loader.loader_task(self._store.view(), loader_id)
                await self._calls.load_dump(
                    transfer.node_id, self._repository(backup), backup.point, task_id, commands.load
                )
                break
            except SwarmError as error:
                delay_s = next(
                    (delay_s for delay_s in LATER_DELAYS_S if delay_s > self._clock.monotonic() - ready_s), 0.0
                )
                if error.reason is not Reason.COMMAND_FAILED:
                    raise
                message = masked_message(self._store.view(), task_id, error)
                if commands.is_built_in or not delay_s:
                    raise precondition(message, error.reason) from None
                _log.info("dump_load_repeated", volume=volume, delay_s=delay_s, reason=message)
                await self._report(transfer, f"starting over, in case the database was still initializing: {message}")
            await self._stop_loaders(transfer)
        loader.loader_task(self._store.view(), loader_id)  # a database that has crashed may have lost the last rows
        await self._stop_loaders(transfer)
        if await self._calls.is_empty(transfer.node_id, transfer.staging_name(volume)):
            raise precondition(
                f"the restore command succeeded, but nothing was written to volume {volume}: mount it at exactly the "
                "path where the image keeps its data",
                Reason.BACKUP_UNUSABLE,
            )

    async def _wait_for_deploy(self, transfer: VolumeTransfer, volume: str, backup: RestoredBackup) -> None:
        deadline_s = self._clock.monotonic() + DEPLOY_TIMEOUT_S
        while loader.service_to_load(self._store.view(), volume, backup) is None:
            if self._clock.monotonic() >= deadline_s:
                raise precondition("no service was deployed that could load the dump: restore again, and then deploy")
            await self._report(transfer, f"waits for a service with volume {volume} and a restore command: deploy it")
            await self._clock.sleep(DEPLOY_POLL_INTERVAL_S)

    def _create_loader(self, transfer: VolumeTransfer, loader_id: str, tx: Transaction) -> tuple[DumpCommands, float]:
        """Create the helper service that loads a dump. Return its commands and the update monitor period."""
        spec = self._copy_service(transfer, loader_id, tx)
        commands = dump_commands(spec)
        assert commands is not None, "only a service with a restore command loads a dump"
        deploy = tx.get(STACK_DEPLOYS, transfer.deploy_id)
        if deploy is not None and deploy.copied_stack and commands.is_built_in:
            commands = commands._replace(load=commands.load_as_copy)
        return commands, spec.update.monitor_s

    def _copy_service(self, transfer: VolumeTransfer, loader_id: str, tx: Transaction) -> ServiceSpec:
        return loader.create_loader(tx, transfer, loader_id, self._clock.now())

    async def _wait_until_healthy(self, transfer: VolumeTransfer, loader_id: str) -> str:
        deadline_s = self._clock.monotonic() + LOADER_START_TIMEOUT_S
        while (task := loader.loader_task(self._store.view(), loader_id)) is None or not task.ready:
            cause = task and (task.pending_reason or task.not_ready_reason or task.message)
            if self._clock.monotonic() >= deadline_s:
                raise precondition(
                    f"the task that loads the dump did not become healthy in time: {cause or 'it has not started'}",
                    Reason.BACKUP_UNUSABLE if task and task.pid else Reason.NONE,
                )
            if cause:
                await self._report(transfer, f"waits for the task that loads the dump: {cause}")
            await self._clock.sleep(POLL_INTERVAL_S)
        return task.id

    async def _report(self, transfer: VolumeTransfer, message: str) -> None:
        """Show users what the restore is doing."""
        message = sanitize_text(message)

        def write(tx: Transaction) -> None:
            stored = tx.get(VOLUME_TRANSFERS, transfer.id)
            if stored is not None and stored.message != message:
                tx.update(VOLUME_TRANSFERS, replace(stored, message=message, updated_at=self._clock.now()))

        await self._store.update(write)

    async def _stop_loaders(self, transfer: VolumeTransfer) -> None:
        """Remove the helper services that load the transfer's dumps, and wait until their tasks have stopped.

        The tasks get their full stop grace period, so that they can flush their data.
        """
        ids = loader.loader_ids(self._store.view(), transfer)

        def remove(tx: Transaction, loader_id: str) -> None:
            if tx.get(SERVICES, loader_id) is not None:
                tx.delete(SERVICES, loader_id)

        await self._store.update_each(sorted(ids), remove)
        while any(
            task.occupies_node
            for service_id in ids
            for task in self._store.view().find(TASKS, "service_id", service_id)
        ):
            if is_away(self._store.view(), transfer.node_id):
                raise SwarmError(Code.UNAVAILABLE, f"node {transfer.node_name} is down: restore to another node")
            await self._clock.sleep(POLL_INTERVAL_S)

"""The services of `directories.py`, with backups of the database's directory, and rule 41.

Rule 41: a directory changes only in a restore that names it, which brings back its latest backup and keeps what it
replaces. The replica then runs there, which rule 40 checks.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.manager.store.tables import VOLUME_TRANSFERS
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.storage.backup_scope import directory_backup_name
from swarmpy.rpc.convert import to_proto
from tests.sim.production.actor import operation
from tests.sim.production.data_operations import ACCESS, TARGET
from tests.sim.production.directories import DATA, Directories, DirectoryObserver
from tests.sim.production.model import ADMIN
from tests.sim.production.worker import Process

_NAME = directory_backup_name("site", DATA)
_LIMIT_S = 900


class RestoreObserver(DirectoryObserver):
    def started(self, process: Process) -> None:
        self._follow_transfers()
        super().started(process)


class DirectoryBackups(Directories):
    async def start(self) -> None:
        await self._call(ADMIN, "Backups/AddTarget", name=TARGET, access=to_proto(ACCESS))
        await super().start()

    @operation(3)
    async def restore_directory(self) -> None:
        store, contents = self.cluster.backup_store, self.cluster.disks.contents
        before = {node: list(contents[node, DATA]) for node in self.cluster.workers}
        if not store.points[_NAME] or not await self._call(
            ADMIN, "Restores/RestoreVolumes", may_refuse=True, volumes=[DATA]
        ):
            return
        if self.rng.random() < 0.3:
            await self.change_leader()
        await self.cluster.wait_until(lambda: not self.cluster.transfers(), _LIMIT_S)
        transfers = (one for one in self.cluster.store.view().all(VOLUME_TRANSFERS) if not one.is_test)
        transfer = max(transfers, key=lambda one: one.created_at)
        assert transfer.has_ended, f"rule 41: the restore still {transfer.message}"
        restored = dict.fromkeys(before, DATA)
        if transfer.is_committed:
            saved, restored[transfer.node_id] = (
                store.contents[transfer.backups[0].point.id],
                transfer.replaced_name(DATA),
            )
            assert contents[transfer.node_id, DATA][: len(saved)] == saved, "rule 41: it lacks the backup's data"
        for node, data in before.items():
            assert contents[node, restored[node]][: len(data)] == data, f"rule 41: the data on {node} is lost"

    def _spec(self, role: str) -> ServiceSpec:
        return replace(super()._spec(role), backup=BackupPolicy(schedule="* * * * *") if role == "db" else None)

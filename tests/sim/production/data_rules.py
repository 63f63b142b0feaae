"""The rules for data, and for the operations that stop its tasks. They continue those of `rules.py`.

10. A replica starts on its newest data, or waits. Only a command, or a setting such as `prefer`, gives that data up.
11. A volume never has writers on two nodes, nor two of one stop-first replica.
12. The managers never delete the last copy of the newest data.
13. A backup has the newest data unless that was given up, and a restore brings back the backup that it names.
    Restore tests run one at a time, use only their own volumes, and never fail a good backup.
14. A command is refused, and a transfer fails, only for a reason that the model knows.
15. No node is restarted during an older transfer, and no data is moved to a node that is being drained.
16. Every operation is listed while it runs, waits for no younger backup, and ends (`ending.py`).
18. A replica starts with the hostname under which its data was written, and shares it with no other writer.
"""

from __future__ import annotations

from collections import defaultdict

from swarmpy.manager.store.tables import BACKUPS, NODES, SWARM_IMAGES, TASKS, UPGRADES, VOLUME_TRANSFERS
from swarmpy.model.cluster.upgrade import UpgradeState
from swarmpy.model.states import TaskState
from swarmpy.model.storage.backup_order import position, rival_backups
from swarmpy.model.storage.restore_test import RESTORE_TEST_LABEL
from swarmpy.model.storage.volume_transfer import TransferKind, TransferStep, VolumeTransfer
from tests.sim.production.cluster import SimulatedCluster
from tests.sim.production.disks import is_staging
from tests.sim.production.lineage import Lineage, last_write
from tests.sim.production.model import ADMIN, QUORUM
from tests.sim.production.rules import TaskObserver
from tests.sim.production.sharing import SHARERS
from tests.sim.production.worker import Process, Worker

_NAMES = {"upgrade": "upgrade", "conversion": "conversion", "reboot": "reboots", "drain": "drain"}
_NAMES |= dict.fromkeys(("backup", "trial"), "backup of {0.service}")
"""By the kind of a listed operation, its name in `SimulatedCluster.operations`."""


class DataObserver(TaskObserver):
    """Checks rules 10 to 15 at the moment when a node acts."""

    def attach(self, cluster: SimulatedCluster) -> None:
        super().attach(cluster)
        self.lineage = self._model.lineage = Lineage(cluster)
        self._checked_backups: set[str] = set()
        self._authors: dict[int, str] = {}  # the hostname behind each write to a volume of one replica
        self._ticked_writes: dict[str, int] = {}

    def ticked(self) -> None:
        super().ticked()
        self._follow_transfers()
        self._check_backups()
        self.lineage.count_writes()
        self._model.waiver.expire(self.cluster)
        for process in self._running():
            for volume in process.volumes if process.version.name not in SHARERS else ():
                if not is_staging(volume) and (write := self.lineage.on_disk(process.node, volume)):
                    self._authors.setdefault(write, process.hostname)
        self._ticked_writes = {volume: newest.last_write for volume, newest in self.lineage.newest.items()}

    def started(self, process: Process) -> None:
        self._follow_transfers()
        if process.volumes:
            self._log(f"{process.version.name}.{process.slot} starts on {process.node}")
        if RESTORE_TEST_LABEL in process.version.labels and not all(map(is_staging, filter(None, process.volumes))):
            self._report(f"rule 13: a restore test mounts {process.volumes}")
        for volume in (one for one in process.volumes if not is_staging(one)):
            if not self.lineage.is_newest(process.node, volume):
                self._check_start_without_data(process, volume)
            else:
                self._check_hostname(process, volume)
            self.lineage.continue_from(process.node, volume)
            self._model.data_nodes[volume] = process.node
            contents = self.cluster.disks.contents[process.node, volume]
            process.has_corrupt_data |= not self._model.corrupt_writes.isdisjoint(contents)

    def _running(self) -> list[Process]:
        processes = (process for worker in self.cluster.workers.values() for process in worker.processes.values())
        return [process for process in processes if process.status.state is TaskState.RUNNING]

    def _check_hostname(self, process: Process, volume: str) -> None:
        """An imported archive has only files, and does not say who wrote them."""
        write = self.lineage.on_disk(process.node, volume)
        author = self._authors.get(write, process.hostname)
        beside = [one for one in self._running() if one.node == process.node and volume in one.volumes]
        if sum(other.hostname == process.hostname for other in beside) > 1:
            self._report(f"rule 18: two tasks use {volume} as {process.hostname}")
        elif process.hostname != author and len(beside) == 1 and write not in self._model.archives.values():
            self._report(f"rule 18: {volume} was written as {author}, and is now used as {process.hostname}")

    def _check_start_without_data(self, process: Process, volume: str) -> None:
        model, newest = self._model, self.lineage.newest[volume]
        model.gave_up_data = True
        if newest.is_given_up or self.lineage.on_disk(process.node, volume) in newest.tolerated_writes:
            return
        if volume not in model.unprotected:
            kind = "stale" if self.lineage.on_disk(process.node, volume) else "empty"
            self._report(f"rule 10: {process.version.name} started on {process.node}, where {volume} is {kind}")
        elif self.lineage.is_in_place(volume):
            if volume not in model.excused:
                self._report(f"rule 2: {volume} was left on {newest.node} without notice")
            model.excused.discard(volume)
            model.left_behind.add(process.version.name)
        model.disturb(self.cluster, volume)

    def _follow_transfers(self) -> None:
        for transfer in sorted(self.cluster.store.view().all(VOLUME_TRANSFERS), key=lambda one: one.created_at):
            if transfer.is_committed and transfer.id not in self._followed_transfers:
                self._followed_transfers.add(transfer.id)
                self._check_commit(transfer)

    def _check_commit(self, transfer: VolumeTransfer) -> None:
        model, node = self._model, transfer.node_id
        self._log(f"the {transfer.kind} of {transfer.name} to {node} is committed")
        if transfer.id in model.drained_destinations:
            self._report(f"rule 15: {transfer.name} was moved to {node}, which is drained")
        for number, volume in enumerate(transfer.volumes):
            if transfer.kind is TransferKind.MOVE:
                if volume in self.lineage.newest:
                    newest = self.lineage.newest[volume]  # its next task checks the copy
                    newest.node, newest.since = node, self.cluster.clock.now()
                continue
            if transfer.kind is TransferKind.IMPORT:
                expected = model.archives[transfer.id]
            else:
                expected = last_write(self.cluster.backup_store.contents[transfer.backups[number].point.id])
            # The swarm has forgotten that copy, so it cannot retire it, and rightly reports it as left behind.
            if (newest := self.lineage.newest.get(volume)) and newest.is_forgotten and newest.node != node:
                model.gave_up_data = True
            self.lineage.continue_from(node, volume)
            self.lineage.newest[volume].last_write = expected
            if transfer.id in model.disturbed:
                self.lineage.note_destruction()

    def _check_backups(self) -> None:
        """Check the backups that were saved since the last tick."""
        store = self.cluster.backup_store
        for volume, newest in self.lineage.newest.items():
            for point in (one for one in store.points[volume][-1:] if one.id not in self._checked_backups):
                self._checked_backups.add(point.id)
                if max(store.points[volume], key=position) != point or rival_backups(store.points[volume]):
                    self._report(f"rule 13: a restore of {volume} would not take backup {point.id}, its last")
                expected = (newest.last_write, self._ticked_writes.get(volume), *newest.tolerated_writes)
                if last_write(store.contents[point.id]) not in expected and not newest.is_given_up:
                    self._report(f"rule 13: backup {point.id} lacks the newest data of {volume}")

    def _missing_members(self, process: Process) -> list[int]:
        """A node that returns off the mesh was missing itself."""
        is_exempt = process.reason.endswith("not on the mesh") or self._model.is_restoring_state
        return [] if is_exempt else super()._missing_members(process)

    def pausing(self, process: Process) -> None:
        """Members that have stopped or become ready since the backup began do not count.

        Nor does a paused member that is not yet ready as far as the manager can know.
        """
        view = self.cluster.store.view()
        is_known_ready = (task := view.get(TASKS, process.id)) is not None and task.ready
        missing = self._missing_members(process) if process.version.name == QUORUM and is_known_ready else ()
        for slot in sorted(set(missing) - self._model.waiver.members(self.cluster)) if missing else ():
            tasks = view.find(TASKS, "slot", f"{process.version.service_id}/{slot}")
            times = [one.created_at for one in tasks] + [
                view.get(NODES, one.node_id).updated_at for one in tasks if one.node_id
            ]
            if max((process.status.ready_since, *times)) < view.get(BACKUPS, process.volumes[0]).backup.running_since:
                self._report(f"rule 3: member {process.slot} was paused for a backup while {slot} was missing")

    def rebooting(self, worker: Worker) -> None:
        super().rebooting(worker)
        self.restarting(worker)

    def restarting(self, worker: Worker) -> None:
        """A younger transfer that is still copying gives way, and continues later. A rollback waits for nothing."""
        is_rollback = any(one.state is UpgradeState.ROLLING_BACK for one in self.cluster.store.view().all(UPGRADES))
        for transfer in self.cluster.transfers() if worker.transfer_calls and not is_rollback else ():
            is_involved = worker.name == transfer.node_id or (transfer.kind, worker.name) == (
                TransferKind.MOVE,
                transfer.old_node_id,
            )
            # A transfer can be aborted after it has given way, and the restart's order cannot be taken back then.
            is_aborted_early = bool(transfer.error) and not transfer.stopped and not transfer.is_committed
            gives_way = transfer.step is TransferStep.COPYING or is_aborted_early
            is_first = not gives_way or transfer.id in self._model.older_than_restarts
            if is_involved and is_first:
                self._report(f"rule 15: {worker.name} was restarted during the {transfer.kind} of {transfer.name}")

    def _report(self, violation: str) -> None:
        self._model.violations.append(violation)
        self._log(violation)

    def _log(self, event: str) -> None:
        self._model.log.append(f"   {self.cluster.clock.now():.1f} {event}")

    async def check(self) -> None:
        """Check what needs no particular moment."""
        self._follow_transfers()
        self._check_writers()
        self._check_transfers()
        await self._check_listing()
        for volume in self.lineage.lost():
            newest = self.lineage.newest[volume]
            assert newest.is_destroyed or newest.is_given_up, f"rule 12: the newest data of {volume} was deleted"
        for image in self.cluster.store.view().all(SWARM_IMAGES):
            lacking = [node for node in image.holders if image.id not in self.cluster.installations.images[node]]
            assert not lacking, f"rule 4: {lacking} count as holders of {image.id}, but lack it"
        assert not self._model.violations, self._model.violations[0]

    async def _check_listing(self) -> None:
        listed = (await self.cluster.call(ADMIN, "Operations/ListOperations")).operations
        names = {_NAMES.get(one.kind, "transfer {0.object_id}").format(one) for one in listed}
        assert names >= self.cluster.operations().keys(), f"rule 16: only {names} are listed"
        for one in listed:
            assert one.HasField("cancel") or one.cancel_problem, f"rule 16: {one.id} cannot be canceled, for no reason"

    def _check_writers(self) -> None:
        """A node that is cut off cannot be told to stop a task. Rule 10 decides whether another may start."""
        writers = defaultdict(list)
        for worker in (one for one in self.cluster.workers.values() if one.has_session):
            for process in (one for one in worker.processes.values() if one.status.state is TaskState.RUNNING):
                for volume in set(process.volumes) - self._model.unprotected:
                    writers[volume].append(process)
        for volume, processes in writers.items():
            replicas = [(one.version.name, one.slot) for one in processes if one.version.name not in SHARERS]
            nodes = sorted({one.node for one in processes})
            assert len(nodes) == 1, f"rule 11: {volume} has writers on {nodes}"
            assert len(replicas) == len(set(replicas)), f"rule 11: {volume} has the writers {replicas}"

    def _check_transfers(self) -> None:
        transfers = self.cluster.store.view().all(VOLUME_TRANSFERS)
        tests = [one for one in transfers if one.is_test]
        assert sum(one.step is TransferStep.COPYING for one in tests) <= 1, "rule 13: two restore tests run at once"
        assert not any(one.is_committed or one.stopped for one in tests), "rule 13: a restore test has changed data"
        for status in self.cluster.store.view().all(BACKUPS):
            assert not status.test_error, f"rule 13: a good backup has failed its restore test: {status.test_error}"
        for transfer in (one for one in transfers if not one.is_test):
            has_failed = transfer.error and not transfer.is_committed and not transfer.is_canceled
            assert not has_failed or transfer.id in self._model.disturbed, (
                f"rule 14: the {transfer.kind} of {transfer.name} failed: {transfer.error}"
            )

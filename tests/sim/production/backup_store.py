"""A backup target in memory, and the calls that backups make on the simulated nodes' volumes."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from swarmpy.errors import SwarmError, not_found, precondition
from swarmpy.manager.backups.images import HeldImage
from swarmpy.model.cluster.node import Node
from swarmpy.model.reports.stats import NodeStats, TaskStats, Usage
from swarmpy.model.spec.backup_policy import BackupMode, BackupPolicy
from swarmpy.model.storage.backup import BackupPoint, BackupSource, Omission, SavedBackup
from swarmpy.model.storage.backup_history import OwnerRecord, marked
from swarmpy.model.storage.backup_order import saved_backup
from swarmpy.model.storage.backup_stamp import BackupStamp
from swarmpy.model.storage.backup_target import RepositoryAccess
from swarmpy.model.storage.volume_transfer import staging_name
from swarmpy.model.workload.service import Service
from swarmpy.util.clock import Clock
from tests.sim.production.disks import Disks
from tests.sim.production.worker import Worker

HANG_S = 86400.0
CAPACITY_BYTES = 100 * 1024**3


class BackupStore:
    """Implements `BackupCalls`, and the `Stats` from which restore tests learn what a node has free.

    Attributes:
        points: by volume name, oldest first. The swarm's state has the empty name.
        records: by the target's URL and the volume's name.
        sizes: by volume name, the size of its next backups.
        contents: by the id of a point, what the volume held.
        calls: the name of each call that has begun, and its volume.
        refusals: by call, the error that it raises instead of having an effect.
        keep_s: by volume name, the retention that its last backup was told to apply.
        pinned: by volume name, the backups that its last backup was told to keep.
        sources: by the name of a backup, what the node was last told to save.
        duration_s: how long each call takes.
        hanging: the volumes whose backups hang.
        usage: what each node uses of its `CAPACITY_BYTES` of memory and of disk space.
    """

    def __init__(self, workers: Mapping[str, Worker], disks: Disks, clock: Clock) -> None:
        self._workers, self._disks, self._clock, self._numbers = workers, disks, clock, itertools.count(1)
        self.points: defaultdict[str, list[BackupPoint]] = defaultdict(list)
        self.records: defaultdict[tuple[str, str], list[OwnerRecord]] = defaultdict(list)
        self.sizes: dict[str, int] = {}
        self.contents: dict[str, list[int]] = {}
        self.calls: list[tuple[str, str]] = []
        self.refusals: dict[str, SwarmError] = {}
        self.keep_s: dict[str, float] = {}
        self.pinned: dict[str, list[str]] = {}
        self.sources: dict[str, BackupSource] = {}
        self.duration_s = 1.0
        self.hanging: set[str] = set()
        self.running = self.max_running = 0
        self.usage = Usage(memory_bytes=1, disk_used_bytes=1)

    def nodes(self, chosen: Sequence[Node]) -> list[NodeStats]:
        totals = {"memory_total_bytes": CAPACITY_BYTES, "disk_total_bytes": CAPACITY_BYTES}
        return [NodeStats(node.id, node.name, usage=self.usage, **totals) for node in chosen]

    def tasks(self, service: Service) -> list[TaskStats]:
        return []

    async def open_target(self, state: RepositoryAccess, *, is_read_only: bool) -> None:
        await self._call("open")

    async def list_points(self, repository: RepositoryAccess) -> list[BackupPoint]:
        await self._call("list", repository.volume)
        return self._marked(repository.volume)

    async def list_records(self, repository: RepositoryAccess) -> list[OwnerRecord]:
        return list(self.records[repository.url, repository.volume])

    async def save_record(self, repository: RepositoryAccess, record: OwnerRecord) -> None:
        self.records[repository.url, repository.volume].append(replace(record, created_at=self._clock.now()))

    async def delete_backups(self, repository: RepositoryAccess) -> None:
        await self._call("delete", repository.volume)
        self.points[repository.volume].clear()
        self.records[repository.url, repository.volume].clear()

    async def save_state(self, state: RepositoryAccess, keep_s: float, images: Sequence[HeldImage]) -> SavedBackup:
        started_at = self._clock.now()
        await self._call("save state")
        return self._save("", [], started_at, is_stream=True, run="", stamp=state.stamp)

    async def save_volumes(
        self,
        node_id: str,
        repositories: Sequence[RepositoryAccess],
        policy: BackupPolicy,
        task_id: str,
        hostname: str,
        pinned: Sequence[str],
        sources: Sequence[BackupSource],
    ) -> list[SavedBackup]:
        run, worker = f"run-{next(self._numbers)}", self._workers[node_id]
        volumes = [source.path for source in sources if not source.path.startswith("/")]
        worker.check_reachable()
        if any(source.is_dumped for source in sources) and task_id not in worker.processes:
            raise not_found("the task has stopped")
        for volume in volumes if policy.mode is BackupMode.PAUSE else ():
            worker.pause(volume)
        self.keep_s |= {one.volume: policy.keep_s for one in repositories}
        self.pinned |= {one.volume: list(pinned) for one in repositories}
        self.sources |= {one.volume: source for one, source in zip(repositories, sources, strict=True)}
        before = {volume: worker.volumes[volume] for volume in volumes if volume in worker.volumes}
        self.running += 1
        self.max_running = max(self.max_running, self.running)
        try:
            if repositories[0].volume in self.hanging:
                await self._clock.sleep(HANG_S)
            await self._call("save", repositories[0].volume)
        finally:
            self.running -= 1
        worker.check_reachable()
        if missing := [volume for volume in volumes if volume not in worker.volumes]:
            raise not_found(f"there is no volume {missing[0]}")
        if any(worker.volumes[name].created_at != copy.created_at for name, copy in before.items()):
            raise precondition("the volume was replaced or removed during the backup: try again")

        def save(number: int, one: RepositoryAccess, source: BackupSource) -> SavedBackup:
            if 0 < source.max_bytes < self.sizes.get(one.volume, 0):
                return SavedBackup(point=BackupPoint(id=""), left_out=Omission.TOO_LARGE.value)
            data, at = self._disks.contents[node_id, source.path], self._clock.now() + number
            saved = self._save(
                one.volume, data, at, is_stream=source.is_dumped, run=run, hostname=hostname, stamp=one.stamp
            )
            return replace(saved, pause_s=0.1 if policy.mode is BackupMode.PAUSE else 0.0)

        return list(map(save, itertools.count(), repositories, sources))

    async def verify(
        self, node_id: str, repository: RepositoryAccess, point: BackupPoint, *, prune: bool, part: int
    ) -> None:
        await self._call("verify", repository.volume)

    async def create_empty(self, node_id: str, volume: str, labels: Mapping[str, str]) -> None:
        self._disks.put(node_id, volume, [])

    async def restore_files(self, node_id: str, repository: RepositoryAccess, point: BackupPoint, volume: str) -> None:
        await self._restore_call("restore", node_id, repository)
        self._disks.put(node_id, volume, self.contents[point.id])

    async def restore_directory(
        self, node_id: str, repository: RepositoryAccess, point: BackupPoint, path: str, transfer_id: str
    ) -> None:
        await self._restore_call("restore", node_id, repository)
        self._disks.contents[node_id, staging_name(path, transfer_id)] = list(self.contents.get(point.id, ()))

    async def load_dump(
        self, node_id: str, repository: RepositoryAccess, point: BackupPoint, task_id: str, command: Sequence[str]
    ) -> None:
        await self._restore_call("load", node_id, repository)
        if (process := self._workers[node_id].processes.get(task_id)) is None:
            raise not_found("the task has stopped")
        (volume,) = process.volumes
        self._disks.put(node_id, volume, self.contents[point.id])

    async def check_server(self, node_id: str, task_id: str, command: Sequence[str], staged: Sequence[str]) -> None:
        self._workers[node_id].check_reachable()
        await self._call("check files" if staged else "check server" if command else "check disk")

    async def list_volumes(self, node_id: str) -> dict[str, float]:
        return dict.fromkeys(self._workers[node_id].volumes, -1.0)

    async def is_empty(self, node_id: str, volume: str) -> bool:
        return not self._disks.contents[node_id, volume]

    def _save(
        self,
        volume: str,
        data: Sequence[int],
        at: float,
        *,
        is_stream: bool,
        run: str,
        stamp: BackupStamp | None,
        hostname: str = "",
    ) -> SavedBackup:
        point = BackupPoint(
            id=f"{next(self._numbers):08}", created_at=at, is_stream=is_stream, run=run, hostname=hostname, stamp=stamp
        )
        self.points[volume].append(replace(point, size_bytes=self.sizes.get(volume, 0)))
        self.contents[point.id] = list(data)
        points = self._marked(volume)
        return saved_backup(next(listed for listed in points if listed.id == point.id), points)

    def _marked(self, volume: str) -> list[BackupPoint]:
        records = [one for (_, name), records in self.records.items() if name == volume for one in records]
        return marked(self.points[volume], records, is_volume=True)

    async def _restore_call(self, name: str, node_id: str, repository: RepositoryAccess) -> None:
        if repository.is_for_test:  # no restart waits for it
            await self._call(f"test {name}", repository.volume)
            self._workers[node_id].check_reachable()
            return
        with self._workers[node_id].in_transfer_call(name):
            await self._call(name, repository.volume)
        self._workers[node_id].check_reachable()

    async def _call(self, name: str, volume: str = "") -> None:
        self.calls.append((name, volume))
        await self._clock.sleep(self.duration_s)
        if name in self.refusals:
            raise self.refusals[name]

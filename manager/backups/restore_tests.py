"""The decisions about restore tests: which backups get one, when it runs, and what its outcome is. Pure.

A restore test is a volume transfer that never gets beyond its staging volumes; `restore_test_source.py` is its source.
Its volumes have made-up names, so it holds no task and conflicts with no other transfer. The `backups` loop creates the
transfer, copies its outcome into the backup's status, and deletes it once its node has nothing left of it:

    time    event                                   the status
    Mon     the first backup is read back           a test is due, runs and passes
    Tue     a deploy changes the image              a test is due, but has an obstacle until the deploy has ended
    Tue     the new image rejects Monday's files    the test has failed, which is an alert
    Wed     the new image's first backup is made    a test is due, runs and passes
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.backups.coverage import BackupSubject
from swarmpy.manager.backups.plan import replica_key
from swarmpy.manager.store.tables import BACKUPS, NODES, SERVICES, STACK_DEPLOYS, VOLUME_TRANSFERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, cluster_level
from swarmpy.model import features
from swarmpy.model.cluster.node import is_reachable
from swarmpy.model.cluster.version_order import version_key
from swarmpy.model.placement.required_capabilities import needed_permissions
from swarmpy.model.reports.stats import NodeStats
from swarmpy.model.states import Runtime, UpdateState
from swarmpy.model.storage.backup import BackupStatus, RestoredBackup
from swarmpy.model.storage.engines import find_engine, starts_network_server
from swarmpy.model.storage.mount_records import Origin, database_mounts
from swarmpy.model.storage.restore_test import MIN_FREE_DISK_BYTES, RestoreTest
from swarmpy.model.storage.volume_transfer import TransferKind, TransferStep, VolumeTransfer
from swarmpy.model.workload.service import Service
from swarmpy.util.backoff import exponential_s
from swarmpy.util.units import human_bytes

INTERVAL_S: Final = 7 * 86400.0
MAX_WEEKLY_BYTES: Final = 10 * 1024**3
"""Larger backups are tested only the first time, after a change and on request."""
AFTER_FAILURE_S: Final = 3600.0
"""How long after a failure a newer backup is tested."""
MIN_TIME_LIMIT_S: Final = 3600.0
_MIN_BYTES_PER_S: Final = 256 * 1024
FIRST_RETRY_S: Final = 300.0
CLEANUP_RETRY_S: Final = 10.0
SPARE_MEMORY_BYTES: Final = 192 * 1024**2
"""What a node needs beyond the server's own memory: for restic, and so that the test stays out of the reserve."""
_DUMP_GROWTH: Final = 3
"""An estimate of how much larger a database is than its dump, which has no indexes and no write-ahead log."""
_MAX_NAME_LENGTH: Final = 200


@dataclass(frozen=True, slots=True)
class Replica:
    """A database replica whose backups are tested. The first of its `subjects` has the database, and the status."""

    service: Service
    node_id: str
    subjects: tuple[BackupSubject, ...]


def tested_replicas(view: StoreView, covered: Mapping[str, BackupSubject]) -> dict[str, Replica]:
    """Return the replicas whose backups are tested, by the id of the status that records their tests."""
    if cluster_level(view) < features.RESTORE_TESTS:
        return {}
    groups: dict[object, list[BackupSubject]] = {}
    for subject in covered.values():
        is_directory = subject.claim and not subject.claim.is_local_file
        # The test's task gets its own copy of the project's files.
        if is_directory and subject.record and subject.record.origin is not Origin.PROJECT:
            groups.setdefault(replica_key(subject), []).append(subject)
    found = {}
    for group in groups.values():
        database = next((subject for subject in group if subject.is_dumped), None)
        database = database or next(filter(_has_database_files, group), None)
        if database is None or database.service is None or database.claim is None:
            continue
        if database.policy.is_tested and database.service.spec.task.runtime is Runtime.CONTAINER:
            others = (subject for subject in group if subject is not database)
            found[database.id] = Replica(database.service, database.claim.node_id, (database, *others))
    return found


def _has_database_files(subject: BackupSubject) -> bool:
    """Return whether a backup has the files of a server that the service starts, and that a node can recognize.

    A service with a script or another program as its command is left out, since that may need the network.
    """
    service, record = subject.service, subject.record
    if service is None or record is None or not starts_network_server(service.spec):
        return False
    engine, mounts = find_engine(service.spec), database_mounts(service.mounts.written)
    return bool(engine and engine.marker) and any(mount.source == record.source for mount in mounts)


def reconciled(status: BackupStatus, replica: Replica | None, now: float) -> RestoreTest | None:
    """Return the `test` of a status that agrees with the present settings. It is None if there are no tests."""
    if replica is None:
        return None
    policy = replica.subjects[0].policy
    inputs = (replica.service.spec.task.container.image, policy.mode, policy.dump_command, policy.restore_command)
    setup = sha256(repr(inputs).encode()).hexdigest()[:16]
    if status.test is None or status.latest is None:
        return RestoreTest(served=status.trial.served, setup=setup)
    test, updated_at = status.test, replica.service.update_status.completed_at
    if test.setup != setup:
        return replace(test, setup=setup, changed_at=now, retry_at=0.0)
    # A new image counts from the end of its rollout, since the backup before that is the old image's.
    return replace(test, changed_at=updated_at, retry_at=0.0) if test.tested_at < test.changed_at < updated_at else test


def is_due(status: BackupStatus, size_bytes: int, now: float) -> bool:
    """Return whether to test a replica's latest backups, which have this total size. A read-back comes first."""
    test, latest = status.test, status.latest
    if test is None or latest is None or status.trial.is_requested or not status.trial.ended_at:
        return False
    if status.is_test_requested:
        return True
    is_newer = latest.created_at > test.backup_at
    return now >= test.retry_at and (
        not test.tested_at
        or test.tested_at < test.changed_at
        or test.backup_at < test.changed_at <= latest.created_at
        or (bool(test.error) and is_newer and now >= test.tested_at + AFTER_FAILURE_S)
        or (size_bytes <= MAX_WEEKLY_BYTES and now >= test.tested_at + INTERVAL_S)
    )


def backups_of(view: StoreView, replica: Replica) -> list[RestoredBackup]:
    """Return the latest backup of each of a replica's volumes and directories that has one."""
    found = ((subject, view.get(BACKUPS, subject.id)) for subject in replica.subjects)
    return [
        RestoredBackup(volume=subject.id, target_id=subject.target.id, point=point, service_id=replica.service.id)
        for subject, status in found
        if subject.target and status and (point := status.latest)
    ]


def obstacle(view: StoreView, replica: Replica) -> str:
    """Return why a replica's settings or backups allow no test; empty if they do."""
    for subject in replica.subjects:
        status = view.get(BACKUPS, subject.id)
        if subject.problem or status is None:
            return subject.problem or "the backup settings have changed"
        if not status.left_out and (status.latest is None or status.latest.is_stream != subject.is_dumped):
            return f"{status.label} has no backup with the present settings yet"
    if needed_permissions(replica.service.spec.task.container.isolation):
        return "a copy of the service could reach the node's devices or processes: set `test: false` in its `backup`"
    node = view.get(NODES, replica.node_id)
    if node and version_key(node.description.engine_version) <= version_key(features.LAST_RELEASE):  # COMPAT(0.11.0)
        return f"node {node.name} runs release {node.description.engine_version}: upgrade it"
    return precedence(view, replica.service.id, replica.node_id)


def precedence(view: StoreView, service_id: str, node_id: str) -> str:
    """Return the work that a test gives way to, whether or not it has started; empty if there is none."""
    service, node = view.get(SERVICES, service_id), view.get(NODES, node_id)
    if service is None or service.spec.backup is None or not service.spec.backup.is_tested:
        return "the service was removed, or its tests were turned off"
    if node is None or not node.takes_tasks:
        return "its node is down, or takes no new tasks"
    update, deploys = service.update_status, view.find(STACK_DEPLOYS, "stack", service.stack)
    is_updating = update.state in (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED) and not update.completed_at
    if is_updating or any(deploy.is_active for deploy in deploys):
        return "the service or its stack is being updated"
    if any(not (transfer.is_test or transfer.has_ended) for transfer in view.all(VOLUME_TRANSFERS)):
        return "a volume is being moved, imported or restored"
    return ""


def time_limit_s(backups: Sequence[RestoredBackup]) -> float:
    """Return how long a test may take. A test that hangs keeps all others from running, and backups from expiring."""
    return MIN_TIME_LIMIT_S + sum(backup.point.size_bytes for backup in backups) // _MIN_BYTES_PER_S


def shortage(backups: Sequence[RestoredBackup], node: NodeStats, server_bytes: float) -> str:
    """Return what a node lacks for a test; empty if nothing. `server_bytes` is the memory that the real server uses."""
    disk_bytes, memory_bytes = node.disk_total_bytes, node.memory_total_bytes
    if not (disk_bytes and memory_bytes and node.usage.disk_used_bytes and node.usage.memory_bytes):
        return f"node {node.name} has not reported its free memory and disk space"
    sizes = (backup.point.size_bytes * (_DUMP_GROWTH if backup.point.is_stream else 1) for backup in backups)
    if disk_bytes - node.usage.disk_used_bytes < (needed_bytes := MIN_FREE_DISK_BYTES + sum(sizes)):
        return f"node {node.name} has less than {human_bytes(needed_bytes)} of free disk space"
    if memory_bytes - node.usage.memory_bytes < server_bytes + SPARE_MEMORY_BYTES:
        return f"node {node.name} has too little free memory for a second copy of the server"
    return ""


def start(replica: Replica, transfer_id: str, now: float, tx: Transaction) -> None:
    """Create the transfer of a replica's test, unless the replica has changed since the test was found to be due."""
    status, node = tx.get(BACKUPS, replica.subjects[0].id), tx.get(NODES, replica.node_id)
    if status is None or status.test is None or node is None or obstacle(tx, replica):
        return
    backups = tuple(backups_of(tx, replica))
    transfer = VolumeTransfer(
        id=transfer_id,
        kind=TransferKind.TEST,
        volumes=tuple(f"{backup.volume[:_MAX_NAME_LENGTH]}.test-{number}" for number, backup in enumerate(backups)),
        node_id=node.id,
        node_name=node.name,
        backups=backups,
        created_at=now,
        updated_at=now,
    )
    tx.create(VOLUME_TRANSFERS, transfer)
    tx.update(BACKUPS, replace(status, test=replace(status.test, transfer_id=transfer_id, obstacle="")))


def postpone(status_id: str, cause: str, tx: Transaction) -> None:
    """Record why a test that is due cannot start. That ends a user's wait for it."""
    if (status := tx.get(BACKUPS, status_id)) is not None and status.test is not None:
        test = replace(status.test, obstacle=cause, served=status.trial.served)
        if test != status.test:
            tx.update(BACKUPS, replace(status, test=test))


def conclude(now: float, tx: Transaction, transfer_id: str) -> None:
    """Record the outcome of a test's ended transfer, and delete the transfer.

    A transfer that has left a volume behind is kept instead, and repeats its last step once its node is up again.
    """
    if (transfer := tx.get(VOLUME_TRANSFERS, transfer_id)) is None:
        return
    status = tx.get(BACKUPS, transfer.backups[0].volume)
    if status is not None and status.test is not None and status.test.transfer_id == transfer.id:
        # A current result also serves a request that came while the test ran.
        is_current = status.latest == transfer.backups[0].point and status.test.changed_at <= transfer.created_at
        served = status.trial.requested if is_current and not transfer.error else status.trial.served
        test = _with_outcome(replace(status.test, served=served), transfer, now)
        tx.update(BACKUPS, replace(status, test=test, updated_at=now))
    if not transfer.message or (node := tx.get(NODES, transfer.node_id)) is None:
        tx.delete(VOLUME_TRANSFERS, transfer.id)
    elif is_reachable(node) and now >= transfer.updated_at + CLEANUP_RETRY_S:
        tx.update(VOLUME_TRANSFERS, replace(transfer, step=TransferStep.CLEANING, message=""))


def _with_outcome(test: RestoreTest, transfer: VolumeTransfer, now: float) -> RestoreTest:
    test = replace(test, transfer_id="", obstacle=transfer.error)
    if transfer.error:
        first_s = INTERVAL_S if transfer.is_canceled else FIRST_RETRY_S
        delay_s = exponential_s(test.interruptions, base_s=first_s, cap_s=INTERVAL_S)
        return replace(test, interruptions=test.interruptions + 1, retry_at=now + delay_s)
    return replace(
        test,
        tested_at=transfer.created_at,
        backup_at=transfer.backups[0].point.created_at,
        passed_at=test.passed_at if transfer.defect else transfer.created_at,
        error=transfer.defect,
        interruptions=0,
        retry_at=0.0,
    )

"""Disaster recovery at manager startup: runs a pending restore or forced new cluster before the Raft log is opened."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Final

import msgspec
import structlog

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.membership.member_record import LOG_DIRECTORY, RaftMemberRecord
from swarmpy.manager.membership.member_record import RECORD_FILE as PLACE_FILE
from swarmpy.manager.raft.log import storage
from swarmpy.manager.raft.log.crypt import AesGcmCipher, StorageCipher
from swarmpy.manager.raft.log.disk import Disk, OsDisk
from swarmpy.manager.raft.log.key_file import key_file_path, load_or_create_key
from swarmpy.manager.raft.types import ConfState, LogMetadata, SnapshotMark
from swarmpy.manager.recovery import rebuild
from swarmpy.manager.recovery import report as recovery_report
from swarmpy.manager.recovery.new_cluster import RecoveringManagerInfo, force_new_cluster
from swarmpy.manager.recovery.source import RecoverySource, read_file, read_log
from swarmpy.manager.store.snapshot import Snapshot
from swarmpy.manager.store.tables import NODES
from swarmpy.model.cluster.recovery import ORDER_FILE, STATE_FILE, RecoveryKind, RecoveryOrder, RecoveryReport
from swarmpy.security.identity import Identity
from swarmpy.util.clock import Clock
from swarmpy.util.files import sync_directory, write_atomic
from swarmpy.util.ids import RandomBytes

log = structlog.get_logger()

_FAILURE_PREFIXES: Final = {
    RecoveryKind.FORCE: "a new cluster was not forced, and nothing was changed",
    RecoveryKind.RESTORE: "the snapshot was not restored",
}


def recover(
    directory: Path,
    identity: Identity,
    addr: str,
    clock: Clock,
    random_bytes: RandomBytes,
    *,
    feature_level: int,
    node_key: bytes = b"",
    disk: Disk | None = None,
) -> None:
    """Run a requested restore or forced new cluster, or finish one that was interrupted. Blocks until done.

    This node's worker requests a recovery by writing an order file to `directory`.

    Args:
        directory: the manager's state directory.
        addr: this manager's advertised `host:port`.
        node_key: encrypts the log's key on a locked node; otherwise empty.

    Raises:
        SwarmError: FAILED_PRECONDITION, the order cannot be executed; it is dropped and the log is unchanged.
            INTERNAL, the disk failed during the swap; the next start finishes it or starts from the old log.
    """
    disk = disk or OsDisk()
    rebuild.complete(disk, directory, lambda member_id: _save_member_id(directory, member_id))
    order = _read_order(directory / ORDER_FILE)
    if order is None:
        rebuild.discard(disk, directory)
        return
    done = rebuild.read_report(disk, directory / LOG_DIRECTORY)
    if done is None or done.order_id != order.id:
        founder = RecoveringManagerInfo(identity.node_id, addr, order.hostname, feature_level)
        _execute(
            _RecoveryAttempt(disk, directory, identity.cluster_id, order, founder, clock.now(), random_bytes, node_key)
        )
    _drop_order(directory)


class _RecoveryAttempt:
    """One attempt to execute a recovery order, with its inputs."""

    def __init__(
        self,
        disk: Disk,
        directory: Path,
        cluster_id: str,
        order: RecoveryOrder,
        founder: RecoveringManagerInfo,
        now_s: float,
        random_bytes: RandomBytes,
        node_key: bytes,
    ) -> None:
        self.disk, self.directory, self.order, self._cluster_id = disk, directory, order, cluster_id
        self._founder, self._now_s, self._random_bytes = founder, now_s, random_bytes
        self._node_key = node_key
        self._log = directory / LOG_DIRECTORY
        self.old = rebuild.old_log_path(disk, directory, now_s)

    def build(self) -> RecoveryReport:
        """Write the new log beside the old one."""
        sealer = self._sealer()
        source = self._source(sealer)
        founder = self._founder
        before, revision = source.state.rows(NODES).get(founder.node_id), source.state.revision
        index = source.index + 1
        membership = force_new_cluster(
            source.state,
            index,
            founder,
            now_s=self._now_s,
            is_restore=source.saved is not None,
            is_drill=self.order.is_drill,
        )
        if source.saved is not None:
            lines = recovery_report.restore_report(source, source.saved, revision, membership.given_up, founder.addr)
        else:
            assert before is not None, "an unknown node is rejected unless it has a hostname"
            lines = recovery_report.force_report(source, revision, membership.given_up, before, self.old)
        report = RecoveryReport(order_id=self.order.id, member_id=membership.member_id, kept=lines)
        rebuild.build(
            self.disk,
            self.directory,
            LogMetadata(self._cluster_id, membership.member_id),
            SnapshotMark(index, source.term, ConfState(voters=(membership.member_id,))),
            Snapshot(source.state),
            report,
            salt=int.from_bytes(self._random_bytes(8), "big"),
            sealer=sealer,
        )
        return report

    def _source(self, sealer: StorageCipher) -> RecoverySource:
        if self.order.kind is RecoveryKind.RESTORE:
            return read_file(self.directory / STATE_FILE, self._cluster_id)
        return read_log(self.disk, self._log, sealer, self._cluster_id)

    def _sealer(self) -> StorageCipher:
        path = key_file_path(self._log)
        has_key = storage.exists(self.disk, self._log) and storage.is_encrypted(self.disk, self._log)
        key = load_or_create_key(path, self._random_bytes, must_exist=has_key, node_key=self._node_key)
        return AesGcmCipher((key,), self._random_bytes, path)


def _execute(attempt: _RecoveryAttempt) -> None:
    directory = attempt.directory
    try:
        report = attempt.build()
    except SwarmError as error:
        _drop_order(directory)
        with contextlib.suppress(OSError):  # leftovers are ignored, and removed at the next start
            rebuild.discard(attempt.disk, directory)
        raise precondition(f"{_FAILURE_PREFIXES[attempt.order.kind]}: {error.message}") from error
    rebuild.swap(attempt.disk, directory, attempt.old, lambda member_id: _save_member_id(directory, member_id))
    log.warning("cluster_recovered", kind=attempt.order.kind.value, member=report.member_id, kept=report.kept)


def _save_member_id(directory: Path, member_id: int) -> None:
    write_atomic(directory / PLACE_FILE, msgspec.msgpack.encode(RaftMemberRecord(member_id=member_id)))


def _read_order(path: Path) -> RecoveryOrder | None:
    try:
        return msgspec.msgpack.decode(path.read_bytes(), type=RecoveryOrder)
    except FileNotFoundError:
        return None
    except msgspec.DecodeError as error:
        raise SwarmError(Code.CORRUPT, f"{path} is corrupt ({error}): remove it, and run the command again") from error


def _drop_order(directory: Path) -> None:
    (directory / ORDER_FILE).unlink(missing_ok=True)
    (directory / STATE_FILE).unlink(missing_ok=True)
    sync_directory(directory)

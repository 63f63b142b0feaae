"""Volume transfers, which give volumes new data on one node. `manager/volumes/transfers/plan.py` explains the steps."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from typing import Final

from swarmpy.model.base import Model
from swarmpy.model.storage.backup import RestoredBackup
from swarmpy.model.storage.backup_scope import directory_backup_name, is_copy_of
from swarmpy.util.ids import short_id

TRANSFER_LABEL: Final = "swarmpy.volume.transfer"
"""The volume label with the id of the transfer that filled the volume.

It lets a node recognize that it has already swapped in the new data.
"""


_MAX_PREFIX_LENGTH: Final = 230
"""How much of a volume's name is kept in a derived name, so that the suffix fits in the 255 characters allowed."""


class TransferKind(enum.StrEnum):
    """Where the new data comes from: another node, a user's archive, or a backup.

    TEST is a restore test, which only fills its staging volumes and deletes them. It needs feature level 14.
    """

    MOVE = "move"
    IMPORT = "import"
    RESTORE = "restore"
    TEST = "test"


class TransferStep(enum.StrEnum):
    COPYING = "copying"
    STOPPING = "stopping"
    SYNCING = "syncing"
    SWAPPING = "swapping"
    STARTING = "starting"
    CLEANING = "cleaning"
    ENDED = "ended"


class VolumeTransfer(Model, frozen=True):
    """The stored state of a volume move, import or restore.

    The API creates the record and sets `is_canceled`. The leader's `transfers` loop writes the other fields.

    Attributes:
        volumes: the names of the volumes, or in a restore also the paths of directories. The replicas are stopped only
            once to replace all of them.
        node_id: the node that gets the data.
        old_node_id: the node on which the replicas have their data so far; empty if no replica has used the volumes.
        message: what the current step is waiting for or, once the transfer has ended, what it left on the nodes.
        error: why the transfer has failed; empty if it has not.
        is_committed: the replicas use the new data. After that, an error only means that they did not become ready.
        stopped: the slots whose tasks were stopped, as `Task.slot_key`.
        kept: the volumes that preserve the old data that the transfer replaced on the receiving node.
        backups: for a restore, the backup that each volume gets.
        deploy_id: set if the transfer is part of a stack rollback that restores data. That rollback decides when the
            new data is swapped in.
        is_staged: the transfer waits for such a rollback or has a lead, and its staging volumes are complete.
        defect: what a restore test has found to be wrong with the backup. Its `error` means that it could not run.
        lead_id: in the restore of a cluster, the transfer that loads the dump, which may be this one.
    """

    id: str = ""
    version: int = 0
    kind: TransferKind = TransferKind.MOVE
    volumes: tuple[str, ...] = ()
    node_id: str = ""
    node_name: str = ""
    old_node_id: str = ""
    old_node_name: str = ""
    step: TransferStep = TransferStep.COPYING
    message: str = ""
    error: str = ""
    is_canceled: bool = False
    is_committed: bool = False
    stopped: tuple[str, ...] = ()
    kept: tuple[str, ...] = ()
    created_at: float = 0.0
    updated_at: float = 0.0
    backups: tuple[RestoredBackup, ...] = ()
    deploy_id: str = ""
    is_staged: bool = False
    defect: str = ""
    lead_id: str = ""

    @property
    def name(self) -> str:
        return ", ".join(self.volumes)

    @property
    def directories(self) -> dict[str, str]:
        """The path on the node for each of `volumes` that is a directory, or a volume that mounts one."""
        pairs = zip(self.volumes, self.backups, strict=False)
        return {volume: backup.directory for volume, backup in pairs if backup.directory}

    @property
    def restores_node_data(self) -> bool:
        """Whether it restores a directory or a node's copy of a volume, so other nodes may have data of that name."""
        pairs = zip(self.volumes, self.backups, strict=False)
        return any(backup.directory or is_copy_of(backup.volume, volume) for volume, backup in pairs)

    @property
    def replaces_data(self) -> bool:
        """Whether the volumes are known to have data that is to be replaced. If not, their names should be free."""
        return bool(self.old_node_id) or self.restores_node_data

    @property
    def is_test(self) -> bool:
        return self.kind is TransferKind.TEST

    @property
    def is_follower(self) -> bool:
        """Whether it gives a cluster's member an empty volume, since its lead loads the backup into another."""
        return self.lead_id not in ("", self.id)

    @property
    def has_ended(self) -> bool:
        return self.step is TransferStep.ENDED

    @property
    def holds_tasks(self) -> bool:
        """Whether no task that mounts one of the volumes may be assigned to a node."""
        if self.step is TransferStep.COPYING:
            return self.precedes_deploy
        return self.step in (TransferStep.STOPPING, TransferStep.SYNCING, TransferStep.SWAPPING)

    @property
    def precedes_deploy(self) -> bool:
        """Whether this transfer restores a dump for a service that did not exist yet.

        That service must not start empty.
        """
        return any(backup.point.is_stream and not backup.service_id for backup in self.backups)

    @property
    def is_in_place(self) -> bool:
        """Whether the new data replaces the volumes on the node where they already are, so the replicas do not move."""
        return self.old_node_id in ("", self.node_id)

    @property
    def status_text(self) -> str:
        if not self.has_ended:
            return self.step.value
        return "completed" if not self.error else "canceled" if self.is_canceled else "failed"

    @property
    def details(self) -> str:
        """The error and the message, for lists."""
        return "; ".join(filter(None, (self.error, self.message)))

    def staging_name(self, volume: str) -> str:
        return staging_name(volume, self.id)

    def replaced_name(self, volume: str) -> str:
        return replaced_name(volume, self.id)


class TransferPlan(Model, frozen=True):
    """A proposed volume transfer, not yet stored, and the replicas that it would stop, such as `db.1`.

    `labels` are those with which a service would create the volume. `missing` is set only for a restore, and names the
    volumes whose data their node has lost.
    """

    transfer: VolumeTransfer
    replicas: tuple[str, ...] = ()
    labels: dict[str, str] = {}
    missing: tuple[str, ...] = ()


def staging_name(volume: str, transfer_id: str) -> str:
    """Return the name of the volume in which a transfer collects the new data of `volume`."""
    if volume.startswith("/"):  # a dump for a directory is first loaded into a volume
        volume = directory_backup_name("", volume)
    return f"{volume[:_MAX_PREFIX_LENGTH]}.incoming-{short_id(transfer_id)}"


def replaced_name(volume: str, transfer_id: str) -> str:
    """Return the name under which a transfer keeps the previous data of `volume`."""
    return f"{volume[:_MAX_PREFIX_LENGTH]}.replaced-{short_id(transfer_id)}"


def staging_labels(labels: Mapping[str, str], transfer_id: str) -> dict[str, str]:
    """Return the labels of a staging volume, which collects a transfer's new data: `labels` plus the transfer's id."""
    return {**labels, TRANSFER_LABEL: transfer_id}

"""The backups that a deploy makes before it updates a third-party image, and the rollback that restores them."""

from swarmpy.model.base import Model
from swarmpy.model.storage.backup import RestoredBackup
from swarmpy.model.storage.volume_transfer import TransferStep, VolumeTransfer


class SavedService(Model, frozen=True):
    """The version that a service had when its stack was backed up before an update.

    `after` names the services that this service depends on.
    """

    name: str
    spec_version: int = 0
    image: str = ""
    after: tuple[str, ...] = ()


class RestorePoint(Model, frozen=True):
    """The state of a stack before an update. Every retry of the update inherits it.

    Attributes:
        deploy_number: the number of the first attempt.
        updated: the services that get a new third-party image.
        backups: the backups that were made before the update. Each has the `service_id` of its data's service.
        omitted: the volumes and directories that the `updated` services may use, but that were not backed up.
    """

    deploy_number: int = 0
    updated: tuple[str, ...] = ()
    services: tuple[SavedService, ...] = ()
    backups: tuple[RestoredBackup, ...] = ()
    omitted: tuple[str, ...] = ()


class BackupRequest(Model, frozen=True):
    """A backup that a deploy has requested and waits for.

    The backup has ended once the `served` counter in the volume's `BackupStatus` reaches `number`.

    Attributes:
        has_writers: the backup may miss later writes. It is false only for the dump of an updated database that no
            other service could write to when the backup was requested.
    """

    volume: str
    number: int = 0
    has_writers: bool = False


class DataRestore(Model, frozen=True):
    """The progress of a rollback that also restores backups. See `manager/deploys/restoring.py` for the steps.

    Attributes:
        transfers: the ids of its restores, one for each node.
        held: the ids of the services whose tasks must not run while the data is swapped.
        source: set if it is no rollback, but gives the stack the data of this other stack.
        isolates: that copy isolates the stack before the swap.
        migrated: the services whose before-update commands that copy has requested.
    """

    transfers: tuple[str, ...] = ()
    held: tuple[str, ...] = ()
    step: TransferStep = TransferStep.COPYING
    source: str = ""
    isolates: bool = False
    migrated: tuple[str, ...] = ()


class StackCopyPlan(Model, frozen=True):
    """The preview of a copy of another stack's data: the restores on each node, and sentences on the other effects."""

    transfers: tuple[VolumeTransfer, ...] = ()
    effects: tuple[str, ...] = ()


class StackRestorePlan(Model, frozen=True):
    """The preview of a stack rollback that also restores the volumes from their backups.

    Attributes:
        images: the services that get an earlier version, with its image.
        stopped: all services that are stopped meanwhile.
    """

    point: RestorePoint
    images: dict[str, str] = {}
    stopped: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()

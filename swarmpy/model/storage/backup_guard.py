"""What protects a volume's existing backups from the changes of users who are not admins.

`manager/backups/guard.py` has the rules.
"""

from swarmpy.model.base import Model
from swarmpy.model.spec.backup_policy import BackupPolicy


class BackupHold(Model, frozen=True):
    """Keeps the backups from before a change for as long as the settings from before that change would have.

    Attributes:
        target: the name of the target that has the backups.
        through: the id of the last backup from before the change. While it is empty, no later backup has been made.
        keep_s, interval_s: the earlier retention, which is 0 for forever, and the time between two scheduled backups.
        narrowing: how the change has narrowed the backups, if it has. The last backup from before then stays at any
            age, until an admin accepts the change.
        regular: how many backups were made since that the earlier schedule or an admin has called for, up to three.
    """

    target: str = ""
    through: str = ""
    keep_s: float = 0.0
    interval_s: float = 0.0
    narrowing: str = ""
    regular: int = 0


class BackupGuard(Model, frozen=True):
    """The settings with which a volume was last backed up, and the holds on its backups, oldest first.

    Attributes:
        policy: those settings, with the target's name, and with the `exclude` patterns that apply to this volume.
        is_off: the volume has been in use without backups since, and that change has been handled.
        is_extra: a user who is not an admin has requested the next backup.
    """

    policy: BackupPolicy = BackupPolicy()
    is_off: bool = False
    holds: tuple[BackupHold, ...] = ()
    is_extra: bool = False

    @property
    def narrowings(self) -> list[str]:
        """The changes that wait for an admin's acceptance."""
        return list(dict.fromkeys(hold.narrowing for hold in self.holds if hold.narrowing))

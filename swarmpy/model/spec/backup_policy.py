"""The part of a service spec that says when and how its volumes are backed up."""

import enum
from typing import Final

from swarmpy.model.base import Model
from swarmpy.util import units

_DAY_S: Final = 86400


class BackupMode(enum.StrEnum):
    """How a backup gets a consistent state of data that is in use."""

    PAUSE = "pause"  # the volume's users are frozen while the last changes are saved: like a power failure
    DUMP = "dump"  # a command in the task writes the data to its standard output
    LIVE = "live"  # files are read while they change, without any consistency


class BackupPolicy(Model, frozen=True):
    """The backup settings of a service.

    Attributes:
        schedule: a cron expression, in UTC.
        keep_s: backups that are this much older than the latest one are deleted; 0 keeps all.
        target: the name of a backup target; empty for the oldest one.
        dump_command, restore_command: in dump mode, they write the data to standard output and read it from standard
            input.
        max_pause_s: in pause mode, the backup fails if it needs a longer pause.
        exclude: the mounts and the patterns of files to leave out; see `backup_scope.py`.
        include: the directories on a node that are saved whatever their size.
        is_tested: a database's backups get restore tests.
    """

    schedule: str = "@daily"
    keep_s: float = 30 * 86400.0
    mode: BackupMode = BackupMode.PAUSE
    target: str = ""
    dump_command: tuple[str, ...] = ()
    restore_command: tuple[str, ...] = ()
    max_pause_s: float = 10.0
    exclude: tuple[str, ...] = ()
    include: tuple[str, ...] = ()
    is_tested: bool = True


def format_keep(keep_s: float) -> str:
    """Return a retention as users write it."""
    days, rest_s = divmod(keep_s, _DAY_S)
    return units.format_duration(keep_s) if rest_s else f"{days:.0f}d" if days else "forever"

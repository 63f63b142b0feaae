"""The one function that deletes files which users' programs have written on this node. It blocks.

A reason to delete may lapse while the deletion waits for a lock or a thread, so it is checked at the last moment.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, NamedTuple

import structlog

from swarmpy.util.trees import remove_contents, remove_tree

_log: Final = structlog.get_logger()


class RemovalReason(NamedTuple):
    """Why files may be deleted. `holds` returns whether that is still so, and may block."""

    description: str
    holds: Callable[[], bool]


OWNER_REMOVED: Final = RemovalReason("their volume or task is being removed", lambda: True)
"""The reason that cannot lapse: it is an order, and the caller holds the lock that keeps new users away."""


def remove_user_files(
    reason: RemovalReason, directories: Iterable[Path], select: Callable[[os.DirEntry[str]], bool] | None = None
) -> bool:
    """Delete directories if `reason` holds, and return whether it did. No link is followed, and no mount is entered.

    Entries that cannot be deleted are logged and left.

    Args:
        directories: read only after the check, so a generator may first rename them.
        select: chooses the entries to delete. The directories themselves then stay.
    """
    if not reason.holds():
        _log.info("file_removal_canceled", reason=reason.description)
        return False

    def log_error(path: Path, error: OSError) -> None:
        if error.errno != errno.ENOTEMPTY:  # what is left in it was not selected, or has been logged
            _log.warning("file_removal_failed", path=str(path), reason=reason.description, error=error.strerror)

    for directory in directories:
        if select is None:
            remove_tree(directory, log_error)
        else:
            remove_contents(directory, log_error, select)
    return True

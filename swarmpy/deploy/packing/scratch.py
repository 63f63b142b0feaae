"""Temporary directories for layers, which a later command removes if their process was killed."""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarmpy.util.files import try_lock

_LOCK_FILE: Final = "lock"


@contextlib.contextmanager
def scratch_directory(prefix: str) -> Iterator[Path]:
    """Provide a private temporary directory, after removing this user's abandoned directories with the same prefix."""
    for directory in Path(tempfile.gettempdir()).glob(f"{prefix}*"):
        if _is_abandoned(directory):
            shutil.rmtree(directory, ignore_errors=True)  # another command may be removing it too
    with tempfile.TemporaryDirectory(prefix=prefix) as name, Path(name, f"{_LOCK_FILE}.new").open("w") as lock:
        # The lock file gets its name only once it is locked, so a new directory never looks abandoned.
        with contextlib.suppress(OSError):  # on a file system without locks, the directory is never removed by others
            if try_lock(lock.fileno()):
                Path(lock.name).rename(Path(name, _LOCK_FILE))
        yield Path(name)


def _is_abandoned(directory: Path) -> bool:
    try:
        if directory.lstat().st_uid != os.getuid():
            return False
        with (directory / _LOCK_FILE).open("r+") as lock:
            return try_lock(lock.fileno())
    except OSError:  # it has no lock file, or has just been removed
        return False

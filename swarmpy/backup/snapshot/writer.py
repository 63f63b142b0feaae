"""Atomic writing of snapshot files: write to a temporary name, verify, then rename."""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from swarmpy.backup.snapshot.reader import SnapshotFile, VerifiedSnapshot
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.util.files import sync_directory

SUFFIX: Final = ".tmp"
_DISK_FULL_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})


class SnapshotFileWriter:
    """A context manager that writes a snapshot. Unless `finish` is called, the data is discarded and `path` is
    unchanged.

    Raises:
        SwarmError: RESOURCE_EXHAUSTED, the disk is full; FAILED_PRECONDITION, the path is not writable.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._temp_path = path.with_name(path.name + SUFFIX)
        self._fd = -1

    def __enter__(self) -> Self:
        try:
            # The final rename would destroy a device node, or fail on a directory after all the work.
            if not stat.S_ISREG(self.path.stat().st_mode):
                raise precondition(f"{self.path} exists and is not a regular file: choose another name")
        except FileNotFoundError:
            pass
        except OSError as error:
            raise self._write_error(error) from error
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
        try:
            self._temp_path.unlink(missing_ok=True)
            self._fd = os.open(self._temp_path, flags, 0o600)
        except OSError as error:
            raise self._write_error(error) from error
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._fd >= 0:
            self._close()
            self._temp_path.unlink(missing_ok=True)

    def write(self, data: bytes) -> None:
        """Append data to the file. This may block on disk I/O."""
        view = memoryview(data)
        try:
            while view:
                view = view[os.write(self._fd, view) :]
        except OSError as error:
            raise self._write_error(error) from error

    def finish(self) -> VerifiedSnapshot:
        """Sync and verify the file, then rename it into place. Raises CORRUPT if it is not a valid snapshot."""
        try:
            os.fsync(self._fd)
            with SnapshotFile(self._temp_path) as file:
                verified = file.verify()
            self._temp_path.rename(self.path)
            sync_directory(self.path.parent)
        except OSError as error:
            raise self._write_error(error) from error
        self._close()
        return verified

    def _close(self) -> None:
        fd, self._fd = self._fd, -1
        os.close(fd)

    def _write_error(self, error: OSError) -> SwarmError:
        code = Code.RESOURCE_EXHAUSTED if error.errno in _DISK_FULL_ERRNOS else Code.FAILED_PRECONDITION
        return SwarmError(
            code, f"cannot write {self.path}: {(error.strerror or str(error)).lower()}; nothing was saved"
        )

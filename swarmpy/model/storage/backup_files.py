"""Single files of a backup: how they are named, listed and restored."""

import posixpath
from typing import Final

from swarmpy.errors import invalid
from swarmpy.model.base import Model
from swarmpy.model.storage.backup import BackupPoint
from swarmpy.util.ids import short_id

MAX_PATH_BYTES: Final = 4000
_MAX_PREFIX_LENGTH: Final = 220  # a volume's name has at most 255 characters


class BackupFile(Model, frozen=True):
    """An entry of a backup.

    Attributes:
        path: relative to the volume's root; empty for a dump.
        type: `file`, `dir`, `symlink`, `dump`, or restic's name for a special file.
        permissions: as `ls -l` shows them.
        modified_at: a Unix time.
    """

    path: str = ""
    type: str = ""
    size_bytes: int = 0
    permissions: str = ""
    uid: int = 0
    gid: int = 0
    modified_at: float = 0.0


class BackupPiece(Model, frozen=True):
    """A part of a listing or a download. Only one field is set, and `point` only in the first part."""

    point: BackupPoint | None = None
    files: tuple[BackupFile, ...] = ()
    data: bytes = b""


class PathRestore(Model, frozen=True):
    """A request to restore one file or directory into a volume that may be in use.

    Attributes:
        replace: whether files that differ from the backup are replaced, and set aside.
    """

    volume: str = ""
    path: str = ""
    replace: bool = False


class RestoredFiles(Model, frozen=True):
    """The numbers of files that the restore of a path has found.

    Attributes:
        restored: those that were missing.
        unchanged: those that were the same as in the backup.
        skipped: those that differ, and were left alone. `first_skipped` is the path of one.
    """

    restored: int = 0
    replaced: int = 0
    unchanged: int = 0
    skipped: int = 0
    first_skipped: str = ""


def relative_path(text: str) -> str:
    """Return a user's path relative to the volume's root, which is the empty path. Raises INVALID_ARGUMENT."""
    if ".." in text.split("/") or "\0" in text or len(text.encode()) > MAX_PATH_BYTES:
        raise invalid(
            f"a path in a backup starts at the volume's root, has no `..`, and has at most {MAX_PATH_BYTES} bytes"
        )
    return posixpath.normpath(f"/{text}").lstrip("/")


def aside_name(volume: str, transfer_id: str) -> str:
    """Return the name of the volume that keeps the files which the restore of a path has replaced."""
    return f"{volume[:_MAX_PREFIX_LENGTH]}.replaced-files-{short_id(transfer_id)}"

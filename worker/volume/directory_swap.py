"""The replacement of a node's directory with its restored files. The functions block, and raise SwarmError.

The directory itself stays, since it may be a mount point, and only its entries are renamed. Each step can be repeated:

    /srv/.swarmpy-incoming-ID-db/_data    has the restored files
    /srv/db.replaced-ID.partial           gets the present entries, and then loses its suffix
    /srv/db                               gets the restored entries, after which the first directory is removed

A rename cannot leave its file system, so for a mount point the two other directories are inside it.
"""

from __future__ import annotations

import os
import stat
import subprocess
from pathlib import Path
from typing import Final

from swarmpy.errors import invalid, not_found, precondition
from swarmpy.model.storage.mounts import is_system_path
from swarmpy.util.files import sync_file_system
from swarmpy.util.ids import short_id
from swarmpy.util.trees import remove_tree
from swarmpy.worker.volume.file_copies import DATA, copy_metadata
from swarmpy.worker.volume.mount_syscalls import mount_points

_OWN_PREFIX: Final = ".swarmpy-"
OWN_ENTRIES: Final = f"{_OWN_PREFIX}*"
"""The pattern of what a restore keeps inside a directory, which neither a backup nor a later restore touches."""
FILE_HOLDER_MODE: Final = 0o1700
"""The mode of `_data` in the backup of a single file."""


class DirectorySwap:
    """The restore of a directory, or of a single file, by one transfer."""

    def __init__(self, path: str, transfer_id: str) -> None:
        if not path.startswith("/") or not transfer_id.isalnum():
            raise invalid("the restore of a directory needs an absolute path and the transfer's id")
        self._path, suffix = Path(path).resolve(), short_id(transfer_id)
        self._mounts = [Path(p) for p in mount_points(Path("/proc/self/mountinfo").read_text(errors="surrogateescape"))]
        parent, name = self._path.parent, self._path.name[:200]
        self.incoming = parent / f"{_OWN_PREFIX}incoming-{suffix}-{name}"
        self._replaced = parent / f"{name}.replaced-{suffix}"
        if self._path in self._mounts:
            self.incoming = self._path / f"{_OWN_PREFIX}incoming-{suffix}"
            self._replaced = self._path / f"{_OWN_PREFIX}replaced-{suffix}"

    def check(self, state_dir: Path) -> None:
        """Raise if the directory cannot be replaced."""
        path, state_dir = self._path, state_dir.resolve()
        if is_system_path(str(path)) or path.is_relative_to(state_dir) or state_dir.is_relative_to(path):
            problem = "it belongs to the node's system, or has the node's own state"
        elif inner := next((point for point in self._mounts if path in point.parents), None):
            problem = f"another file system is mounted on {inner}"
        else:
            return
        raise precondition(f"cannot replace {path}, because {problem}: restore it as a volume with --as, and copy that")

    def prepare(self) -> None:
        """Create the empty directory `incoming`, in place of any from an earlier attempt."""
        try:
            self.incoming.parent.mkdir(parents=True, exist_ok=True)
            self.discard()
            self.incoming.mkdir(mode=0o700)
        except OSError as error:
            raise precondition(f"cannot restore into {self._path}: {error}") from error

    def discard(self) -> None:
        try:
            if self.incoming.is_dir():
                remove_tree(self.incoming)
        except OSError as error:
            raise precondition(f"cannot remove {self.incoming}: {error}") from error

    def swap(self, dumped: Path | None) -> str:
        """Put the restored files in place, and return the path of the replaced ones; empty if there were none.

        Args:
            dumped: the data of the staging volume, if a dump was loaded into one.
        """
        try:
            if dumped is not None and not self._replaced.exists() and not (self.incoming / DATA).exists():
                self.prepare()
                _copy_tree(dumped, self.incoming / "partial")
                (self.incoming / "partial").rename(self.incoming / DATA)
            if (self.incoming / DATA).is_dir():
                sync_file_system(self.incoming)
                self._swap(self.incoming / DATA)
                sync_file_system(self.incoming)
            elif not self._replaced.exists():
                raise not_found(f"the restored files for {self._path} have been removed: run the command again")
            self.discard()
            return str(self._replaced) if any(self._replaced.iterdir()) else ""
        except OSError as error:
            raise precondition(f"cannot replace {self._path}: {error}") from error

    def _swap(self, restored: Path) -> None:
        path, info = self._path, restored.lstat()
        is_file = stat.S_IMODE(info.st_mode) == FILE_HOLDER_MODE and not path.is_dir()
        if not self._replaced.exists():
            partial = self._replaced.with_name(f"{self._replaced.name}.partial")
            partial.mkdir(mode=0o700, exist_ok=True)
            for entry in list(path.iterdir()) if path.is_dir() else [path] * path.exists():
                if not entry.name.startswith(_OWN_PREFIX):
                    entry.rename(partial / entry.name)
            partial.rename(self._replaced)
        if not is_file:
            path.mkdir(exist_ok=True)
        for entry in list(restored.iterdir()):
            entry.rename(path if is_file else path / entry.name)
        if not is_file:
            copy_metadata(str(restored), info, str(path))


def _copy_tree(source: Path, target: Path) -> None:
    result = subprocess.run(("cp", "--archive", "--reflink=auto", source, target), capture_output=True, check=False)
    if result.returncode:
        raise OSError(os.fsdecode(result.stderr).partition("\n")[0])

"""The preparation of a volume that stands for a project's directory, such as `./data`. The functions block."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path, PurePosixPath
from typing import Final

from swarmpy.util.trees import is_empty_directory

_FLAGS: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_NEW_MODE: Final = 0o755


def prepare_directory(volume: Path, subpath: str, owner: tuple[int, int] | None, mode: int) -> None:
    """Create `subpath` in a volume, and give each unused directory on the way to `owner`, with `mode`.

    A directory is unused if it is empty and belongs to root. Tasks control the volume's files, so no link is followed.
    A reader passes no owner, which leaves the directory to the first writer.

    Raises:
        OSError: a directory cannot be created or changed.
    """
    names = PurePosixPath(subpath).parts
    if subpath.startswith("/") or ".." in names:
        return  # mounting the subpath reports this
    # A file or a link is also left to the mount, which accepts the first and refuses the second.
    with contextlib.ExitStack() as opened, contextlib.suppress(NotADirectoryError):
        descriptor = os.open(volume, _FLAGS)
        opened.callback(os.close, descriptor)
        _hand_over(descriptor, owner, mode)
        for name in names:
            with contextlib.suppress(FileExistsError):
                os.mkdir(name, _NEW_MODE, dir_fd=descriptor)
            descriptor = os.open(name, _FLAGS, dir_fd=descriptor)
            opened.callback(os.close, descriptor)
            _hand_over(descriptor, owner, mode)


def _hand_over(descriptor: int, owner: tuple[int, int] | None, mode: int) -> None:
    if is_empty_directory(descriptor) and os.fstat(descriptor).st_uid == os.geteuid():
        os.fchmod(descriptor, mode)
        if owner is not None:
            os.fchown(descriptor, *owner)

"""The directory in which downloaded parts and assembled archives are kept.

Several commands may use it at once without a lock: a file's name determines its content, and a file gets its name only
when it is complete. Readers verify what they read, so a damaged file is just replaced.
"""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import IO, Final

import platformdirs

DIRECTORY_VARIABLE: Final = "XDG_CACHE_HOME"
MAX_BYTES: Final = 1 << 30
"""The cache's size limit, which is enough for the downloads of both architectures and about ten archives."""


def default_directory(environ: Mapping[str, str]) -> Path:
    base = environ.get(DIRECTORY_VARIABLE)
    return (Path(base, "swarmpy") if base else platformdirs.user_cache_path("swarmpy", appauthor=False)) / "archives"


class Cache:
    """A flat directory of at most `max_bytes`, which evicts the least recently used files first.

    Its methods raise OSError.
    """

    def __init__(self, directory: Path, max_bytes: int = MAX_BYTES) -> None:
        self.directory, self._max_bytes = directory, max_bytes

    def find(self, name: str) -> Path | None:
        """Return the path of a file, and mark it as used."""
        try:
            os.utime(self.directory / name)
        except FileNotFoundError:
            return None
        return self.directory / name

    @contextlib.contextmanager
    def create(self, name: str) -> Iterator[IO[bytes]]:
        """Yield a temporary file, and rename it to `name` if the block succeeds."""
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor, partial = tempfile.mkstemp(prefix="partial-", dir=self.directory)
        try:
            with os.fdopen(descriptor, "wb") as file:
                yield file
            Path(partial).replace(self.directory / name)
        finally:
            Path(partial).unlink(missing_ok=True)
        self._trim()

    def _trim(self) -> None:
        files = []
        for path in self.directory.iterdir():
            with contextlib.suppress(FileNotFoundError):  # another command has renamed or removed it
                files.append((path.stat(), path))
        total_bytes = 0
        for status, path in sorted(files, key=lambda pair: pair[0].st_mtime_ns, reverse=True):
            total_bytes += status.st_size
            if total_bytes > self._max_bytes:
                path.unlink(missing_ok=True)

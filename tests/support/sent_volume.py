"""The volume of a sent directory on a real file system, with tasks that are only open directories."""

from __future__ import annotations

import contextlib
import itertools
import os
import stat
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from swarmpy.util.archive.file_tree import TreeEntry
from swarmpy.worker.volume.sent.manifest import Access, Archive
from swarmpy.worker.volume.sent.volume import REPLACED_DIR, SentVolume


def tree_entries(files: Mapping[str, str]) -> list[TreeEntry]:
    directories = {"", *(str(parent) for path in files for parent in Path(path).parents[:-1])}
    entries = [TreeEntry(os.fsencode(path), stat.S_IFDIR | 0o755) for path in directories - files.keys()]
    entries += (TreeEntry(os.fsencode(path), stat.S_IFREG | 0o644, text.encode()) for path, text in files.items())
    return sorted(entries, key=lambda entry: entry.path)


def archive(
    files, *, name="site", location="site", service="web", modified_at=1000, writable=True, is_outdated=False
) -> Archive:
    access = Access(os.getuid(), os.getgid(), 0o777 if writable else 0)
    version = repr(sorted(files.items()))
    return Archive(name, version, service, location, modified_at, access, lambda: tree_entries(files), is_outdated)


def read_files(directory: Path) -> dict[str, str]:
    found = (Path(parent, name) for parent, _, names in os.walk(directory) for name in names)
    return {str(path.relative_to(directory)): path.read_text(errors="replace") for path in found if path.is_file()}


class SentNode:
    """A node's volume. Like a bind mount, the path that `start` returns follows its directory when that is renamed."""

    def __init__(self, directory: Path, *, is_flat: bool = False) -> None:
        self.directory, self.live, self._is_flat = directory, dict[str, int](), is_flat
        (directory / "_data").mkdir(parents=True, exist_ok=True)

    def open(self) -> SentVolume:
        return SentVolume(self.directory, is_flat=self._is_flat)

    def start(self, task: str, files: Mapping[str, str], covering=None, **options) -> Path:
        sent = archive(files, **options)
        with self.open() as volume:
            volume.fill_covering_mounts(sent, covering or {}, is_final=task != "hook")
            volume.attach(sent, is_shared=bool(self.live))
            volume.sweep(sent.location, self._inodes())
        subpath = sent.location.partition("/")[2] if self._is_flat else f"files/{sent.location}"
        self.live[task] = os.open(self.directory / "_data" / subpath, os.O_PATH)
        return self.mount(task)

    def mount(self, task: str) -> Path:
        return Path(f"/proc/self/fd/{self.live[task]}")

    def stop(self, task: str, *, is_crash: bool = False) -> None:
        os.close(self.live.pop(task))
        with self.open() as volume:
            if not is_crash and not self._is_flat and volume.is_mounted("site", self._inodes().values()):
                volume.sweep("site", self._inodes())

    def power_off(self) -> None:
        while self.live:
            os.close(self.live.popitem()[1])

    def written(self) -> str:
        with self.open() as volume:
            return volume.find_written()

    def _inodes(self) -> dict[str, int]:
        return {task: os.fstat(descriptor).st_ino for task, descriptor in self.live.items()}

    def rescued(self) -> list[tuple[str, str]]:
        return [
            item for found in sorted(self.directory.glob(f"{REPLACED_DIR}/*")) for item in read_files(found).items()
        ]


class Killed(BaseException):
    """The worker's death, which no handler sees."""


@contextlib.contextmanager
def failing_write(number: int, error: BaseException) -> Iterator[None]:
    """Raise `error` from the file system call with this number, counted from 0, and end the block there."""
    calls = itertools.count()

    def counted(call):
        def run(*args, **options):
            if next(calls) == number:
                raise error
            return call(*args, **options)

        return run

    with pytest.MonkeyPatch.context() as patch, contextlib.suppress(type(error)):
        for name in ("write", "mkdir", "link", "rename", "unlink", "rmdir", "fsync"):
            patch.setattr(os, name, counted(getattr(os, name)))
        yield

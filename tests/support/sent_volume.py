"""The volume of a sent directory on a real file system, with tasks that are only open directories."""

from __future__ import annotations

import os
import stat
from collections.abc import Mapping
from pathlib import Path

from swarmpy.model.storage.written_files import StartPeriod
from swarmpy.util.archive.file_tree import TreeEntry
from swarmpy.worker.volume.sent.manifest import Access, Archive
from swarmpy.worker.volume.sent.volume import REPLACED_DIR, SentVolume

STARTED = StartPeriod(1, 2)


def tree_entries(files: Mapping[str, str]) -> list[TreeEntry]:
    directories = {"", *(str(parent) for path in files for parent in Path(path).parents[:-1])}
    entries = [TreeEntry(os.fsencode(path), stat.S_IFDIR | 0o755) for path in directories - files.keys()]
    entries += (TreeEntry(os.fsencode(path), stat.S_IFREG | 0o644, text.encode()) for path, text in files.items())
    return sorted(entries, key=lambda entry: entry.path)


def archive(files, *, name="site", location="site", service="web", modified_at=1000, writable=True) -> Archive:
    access = Access(os.getuid(), os.getgid(), 0o777 if writable else 0)
    version = repr(sorted(files.items()))
    return Archive(name, version, service, location, modified_at, access, lambda: tree_entries(files))


def read_files(directory: Path) -> dict[str, str]:
    found = (Path(parent, name) for parent, _, names in os.walk(directory) for name in names)
    return {str(path.relative_to(directory)): path.read_text(errors="replace") for path in found if path.is_file()}


class SentNode:
    """A node's volume. Like a bind mount, the path that `start` returns follows its directory when that is renamed."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.live, self.starts = directory, dict[str, int](), dict[str, StartPeriod]()
        (directory / "_data").mkdir(parents=True, exist_ok=True)
        self.load()

    def load(self, boot: str = "first") -> None:
        self.volume = SentVolume(self.directory, boot, lambda task: self.starts.get(task, STARTED))
        self.volume.load()

    def start(self, task: str, files: Mapping[str, str], **options) -> Path:
        subpath = self.volume.attach(task, archive(files, **options), {*self.live, task})
        self.live[task] = os.open(self.directory / "_data" / subpath, os.O_PATH)
        return self.mount(task)

    def mount(self, task: str) -> Path:
        return Path(f"/proc/self/fd/{self.live[task]}")

    def stop(self, task: str, *, is_crash: bool = False) -> None:
        os.close(self.live.pop(task))
        self.volume.detach(task, self.live, will_return=is_crash)

    def power_off(self) -> None:
        while self.live:
            os.close(self.live.popitem()[1])
        self.volume.close()

    def rescued(self) -> list[tuple[str, str]]:
        return [
            item for found in sorted(self.directory.glob(f"{REPLACED_DIR}/*")) for item in read_files(found).items()
        ]

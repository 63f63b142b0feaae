"""Paused backups of a directory with real restic and without a node. The writer is a process, paused by a signal."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
import time
from collections.abc import AsyncIterator, Collection, Sequence
from pathlib import Path
from typing import Final

from scripts.cluster.polling import until
from swarmpy.backup.restic.repository import open_repository
from swarmpy.model.storage.backup import BackupPoint
from swarmpy.model.storage.backup_target import TargetAccess
from swarmpy.security.recovery_key import new_recovery_key, repository_access
from swarmpy.util.aio.processes import spawn
from swarmpy.util.clock import SystemClock
from swarmpy.worker.backup.confine import confined_to
from swarmpy.worker.backup.pause import PausedBackup
from swarmpy.worker.backup.sources import LocalSource
from tests.support.restic_repositories import create_repositories

MAPPED_COUNTER: Final = """
import itertools, mmap, os, time
mapped, plain = (os.open(name, os.O_RDWR | os.O_CREAT) for name in ("mapped", "plain"))
os.ftruncate(mapped, 8)
memory = memoryview(mmap.mmap(mapped, 8)).cast("Q")
for count in itertools.count(1):
    memory[0] = count
    os.pwrite(plain, count.to_bytes(8, "little"), 0)
    if count == 1:
        print(flush=True)
    time.sleep(0.002)
"""
"""Counts in a mapped file and then in an ordinary one, so the first is ahead by 0 or 1."""


def counter_lead(data: Path) -> int:
    mapped, plain = (int.from_bytes((data / name).read_bytes(), "little") for name in ("mapped", "plain"))
    return mapped - plain


class BackedUpDirectory:
    """A volume's directory `data` and its repository, both below `root`. `pauses_s` has the length of each pause."""

    def __init__(self, root: Path, exclude: Sequence[str] = ()) -> None:
        self.root, self.data, key = root, root / "volume/_data", new_recovery_key(os.urandom)
        self.data.mkdir(parents=True)
        create_repositories(root / "target", key, "v")
        self._access = repository_access(TargetAccess(url=str(root / "target"), recovery_key=key), "v")
        self._source, self._pids = LocalSource("v", self.data, self.data.parent, tuple(exclude)), list[int]()
        self.pauses_s: list[float] = []

    @contextlib.asynccontextmanager
    async def writer(self, program: str, python: str = sys.executable) -> AsyncIterator[None]:
        """Run a Python program in the directory. It prints a line once it has written its files."""
        async with await spawn(python, "-c", program, cwd=self.data, stdout=asyncio.subprocess.PIPE) as process:
            assert process.stdout is not None and await process.stdout.readline()
            self._pids = [process.pid]
            yield
            assert process.returncode is None
        self._pids = []

    async def save(self) -> BackupPoint:
        async with open_repository(self._access, self.root, "node") as repository:
            (snapshot_id,) = await PausedBackup({self._source: repository}, self._pause, 10.0, SystemClock()).save()
            await repository.confirm_backup(snapshot_id)
            return (await repository.finish_backup(snapshot_id, 1e-3)).point

    async def restore(self, point: BackupPoint) -> Path:
        (directory := self.root / f"restored-{point.short_id}").mkdir()
        async with open_repository(self._access, self.root, "node") as repository:
            await repository.restore_directory(point, confined_to(directory, writable=True))
        return directory / "_data"

    @contextlib.asynccontextmanager
    async def _pause(self) -> AsyncIterator[Collection[int]]:
        started_s = time.monotonic()
        try:
            for pid in self._pids:
                os.kill(pid, signal.SIGSTOP)
                await until(lambda pid=pid: "State:\tT" in Path(f"/proc/{pid}/status").read_text(), what="it stops")
            async with asyncio.timeout(10.0):
                yield self._pids
        finally:
            for pid in self._pids:
                os.kill(pid, signal.SIGCONT)
            self.pauses_s.append(time.monotonic() - started_s)

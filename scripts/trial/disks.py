"""A simulated host's disk: ext4 on a loop device, which can fill up, stall, turn read-only and lose power."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import fcntl
import os
import struct
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scripts.cluster import blocking_until
from swarmpy.worker.volume.mount_syscalls import unmount

_SIZE_BYTES: Final = 3 << 30
_EXT4_IOC_SHUTDOWN: Final = 0x8004587D
_EXT4_GOING_FLAGS_NOLOGFLUSH: Final = 2
# Freezes a file system for $2 seconds. `read` also returns if the caller dies, so the disk is always thawed. Otherwise
# the host's processes would stay blocked, and could not be killed.
_STALL: Final = 'fsfreeze --freeze "$1" && { read -t "$2"; fsfreeze --unfreeze "$1"; }'
_SNAPSHOT: Final = 'fsfreeze --freeze "$1" && { cp "$2" "$3"; status=$?; fsfreeze --unfreeze "$1"; exit $status; }'


@dataclass(frozen=True)
class Disk:
    """The file system in the file `image`, which is mounted at `directory`."""

    image: Path
    directory: Path

    def create(self, size_bytes: int = _SIZE_BYTES) -> None:
        """Mount a new, empty file system."""
        self.image.unlink(missing_ok=True)
        subprocess.run(["mkfs.ext4", "-q", "-m0", self.image, f"{size_bytes >> 10}k"], check=True, capture_output=True)
        self.mount()
        (self.directory / "lost+found").rmdir()

    def mount(self) -> None:
        self.directory.mkdir()
        subprocess.run(["mount", "-o", "loop,discard", self.image, self.directory], check=True)

    def unmount(self) -> None:
        """Unmount the file system, and wait until the kernel has released it. The host must be off."""
        if problem := unmount(str(self.directory)):
            raise RuntimeError(problem)
        self.directory.rmdir()  # this also detaches the copies of the mount in other hosts' mount namespaces
        devices = ("losetup", "--associated", str(self.image))
        blocking_until(lambda: not subprocess.check_output(devices), what=f"{self.image} is no longer in use")

    def lose_power(self) -> None:
        """Discard all writes that have not reached the device. The file system fails until it is mounted again."""
        with self._open_root() as root:
            fcntl.ioctl(root, _EXT4_IOC_SHUTDOWN, struct.pack("I", _EXT4_GOING_FLAGS_NOLOGFLUSH))

    def snapshot(self, image: Path) -> None:
        """Copy the running file system to `image`, as a provider's snapshot does."""
        with self._open_root() as root:
            subprocess.run(
                ("bash", "-c", _SNAPSHOT, "bash", f"/dev/fd/{root}", self.image, image),
                pass_fds=[root],
                env={"PATH": os.environ["PATH"]},  # as for a stall, so that cleanup does not kill it before it thaws
                start_new_session=True,
                check=True,
            )

    def restore(self, image: Path) -> None:
        """Replace the file system with a snapshot, which is used up. The host must be off."""
        self.unmount()
        image.replace(self.image)
        self.mount()

    def turn_read_only(self) -> None:
        """Refuse all writes, as ext4 does after an error. That lasts until the file system is mounted again."""
        with self._open_root():
            subprocess.run(["mount", "-o", "remount,abort", self.directory], check=True)

    async def stall(self, duration_s: float) -> None:
        """Block all writes for a while."""
        with self._open_root() as root:
            process = await asyncio.create_subprocess_exec(
                *("bash", "-c", _STALL, "bash", f"/dev/fd/{root}", f"{duration_s:.1f}"),
                stdin=subprocess.PIPE,
                pass_fds=[root],
                # Omit the variable that marks the run's processes, so that cleanup does not kill this before it thaws.
                env={"PATH": os.environ["PATH"]},
                start_new_session=True,
            )
        assert process.stdin is not None
        with contextlib.closing(process.stdin):
            if await process.wait():
                raise RuntimeError(f"could not stall {self.directory}")

    @contextlib.contextmanager
    def filled(self) -> Iterator[None]:
        """Take all free space."""
        with self._open_root() as root:
            filler = os.open(".", os.O_TMPFILE | os.O_WRONLY, dir_fd=root)
        try:
            _fill(filler)
            yield
        finally:
            os.close(filler)

    @contextlib.contextmanager
    def _open_root(self) -> Iterator[int]:
        """Open the top directory. Raise if the disk is not mounted, or a fault would hit this machine's disk."""
        root = os.open(self.directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            if os.fstat(root).st_dev == self.directory.parent.stat().st_dev:
                raise RuntimeError(f"{self.directory} is not the host's own file system")
            yield root
        finally:
            os.close(root)


def _fill(descriptor: int) -> None:
    """Grow a file until not even one more page fits."""
    step_bytes = 256 << 20
    while step_bytes >= 4096:
        try:
            os.posix_fallocate(descriptor, os.fstat(descriptor).st_size, step_bytes)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            step_bytes //= 4

"""Finds out whether the node's disk takes writes, by making one. The event loop never waits for the disk here."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.cluster.host_programs import DISK, ProgramFault, ProgramUse, explain_faults
from swarmpy.reasons import Reason
from swarmpy.util.aio.cancellation import race
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.worker.host_faults.silence import Silence

PROBE_FILE: Final = ".disk-probe"
PROBE_INTERVAL_S: Final = 10.0
OBSERVE_INTERVAL_S: Final = 2.5
MAX_FAILED_PROBES: Final = 3
"""How many probes in a row must fail. An I/O error may be transient, unlike a read-only file system."""
OPERATION_WAIT_S: Final = 5.0
"""How long an operation on a task waits for the disk before it reports the delay, and lets the task be withdrawn."""

# File systems pass on the block layer's specific errors, such as ENODATA for a bad sector and ENOLINK for a lost link.
_DEVICE_ERRORS: Final = (
    *(errno.EIO, errno.ENODATA, errno.ENOLINK, errno.EREMOTEIO, errno.ETIMEDOUT),
    *(errno.ENODEV, errno.ENXIO, errno.EILSEQ, errno.EBADE),
)
# A full disk is not among these errors. Tasks can free it, and it has an issue of its own.
_PROBLEMS: Final = {
    errno.EROFS: "is read-only",
    errno.EUCLEAN: "is corrupt",
    errno.EBADMSG: "is corrupt",  # a checksum error of ext4 or XFS
    **dict.fromkeys(_DEVICE_ERRORS, "fails with I/O errors"),
}
_USES: Final = (ProgramUse.DISK.value, ProgramUse.CONTAINERS.value)  # containerd needs the disk too
_WRITES_FIELD: Final = 4
_UNCOUNTED_WAIT_S: Final = 45.0
"""Without a device counter, nothing tells a busy disk from a stalled one, so a probe gets longer."""


def write_probe(path: Path) -> None:
    """Write a byte through to the device. It overwrites the previous one, so that it needs no new block."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        os.write(descriptor, b"\n")
        os.fdatasync(descriptor)
    finally:
        os.close(descriptor)


def count_device_writes(device: int) -> int | None:
    """Return how many writes a file system's block device has completed; None if it has none, as with btrfs or ZFS."""
    try:
        counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text()
    except OSError:
        return None
    return int(counters.split()[_WRITES_FIELD])


class DiskProbe:
    """Watches the file system of one directory.

    A probe can take long on a disk that is merely busy. The disk counts as stalled only if its device completes no
    other write either.

    Attributes:
        fault: what is wrong with the disk; None if it works.
    """

    def __init__(
        self,
        directory: Path,
        clock: Clock,
        write: Callable[[Path], None] = write_probe,
        count_writes: Callable[[int], int | None] = count_device_writes,
    ) -> None:
        self.directory, self._clock, self._write, self._count_writes = directory, clock, write, count_writes
        self._device = directory.stat().st_dev
        self._writer, self._silence = BackgroundWriter(), Silence()
        self._failed_probes = 0
        self.fault: ProgramFault | None = None

    @property
    def is_suspect(self) -> bool:
        """Whether the disk has a fault, has failed the latest probe, or is slow to finish one."""
        return self.fault is not None or self._failed_probes > 0 or self._silence.total_s > 0

    @property
    def is_stalled(self) -> bool:
        return self.fault == stall_fault(self.directory)

    async def run(self) -> None:
        """Probe the disk until cancelled."""
        while True:
            await self.probe()
            await self._clock.sleep(until_tick_s(self._clock, PROBE_INTERVAL_S))

    async def probe(self) -> None:
        """Make one write, however long that takes, and update `fault`."""
        path, number = self.directory / PROBE_FILE, 0
        try:
            await race(self._writer.run(path, lambda: self._write(path)), self._observe_silence())
        except OSError as error:
            number = error.errno or 0
        self._silence.end()
        self._failed_probes = self._failed_probes + 1 if number in _PROBLEMS else 0
        if not self._failed_probes:
            self.fault = None
        elif number == errno.EROFS or self._failed_probes >= MAX_FAILED_PROBES or self.fault is not None:
            self.fault = failure_fault(self.directory, _PROBLEMS[number])

    async def _observe_silence(self) -> None:
        writes = None
        while True:
            before, writes = writes, self._count_writes(self._device)
            self._silence.observe(self._clock.monotonic(), is_working=writes != before)
            if self._silence.is_fault and (writes is not None or self._silence.total_s >= _UNCOUNTED_WAIT_S):
                self.fault = stall_fault(self.directory)
            await self._clock.sleep(OBSERVE_INTERVAL_S)


class NodeDisks:
    """The file systems that the node needs in order to run tasks. Usually there is only one."""

    def __init__(self, probes: Iterable[DiskProbe], journal_writer: BackgroundWriter, clock: Clock) -> None:
        """
        Args:
            probes: the first is for the file system of the task journal.
        """
        self._probes, self._journal_writer, self._clock = tuple(probes), journal_writer, clock

    @property
    def fault(self) -> ProgramFault | None:
        return next(filter(None, (probe.fault for probe in self._probes)), None)

    @property
    def is_suspect(self) -> bool:
        return any(probe.is_suspect for probe in self._probes)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            for probe in self._probes:
                group.create_task(probe.run())

    async def wait_for_write(self) -> SwarmError | None:
        """Wait until the journal is written and the disk has responded to a write. Return the error if it was refused.

        An operation that writes on the event loop calls this first, so that it does not begin during a stall.

        Raises:
            SwarmError: UNAVAILABLE, with the reason PROGRAM_FAULT, if the disk has not responded in time.
        """
        directory = self._probes[0].directory

        async def give_up() -> None:
            await self._clock.sleep(OPERATION_WAIT_S)
            raise _delay_error()

        if any(probe.is_stalled for probe in self._probes):
            raise _delay_error()
        try:
            await race(self._journal_writer.run(directory, lambda: os.utime(directory)), give_up())
        except OSError as error:
            fault = failure_fault(directory, _PROBLEMS[error.errno]) if error.errno in _PROBLEMS else self.fault
        else:
            fault = self.fault
        return None if fault is None else precondition(explain_faults([fault]), Reason.PROGRAM_FAULT)


def _delay_error() -> SwarmError:
    return SwarmError(Code.UNAVAILABLE, "waiting for this node's disk", reason=Reason.PROGRAM_FAULT)


def probes_for(directories: Iterable[Path], clock: Clock) -> list[DiskProbe]:
    """Return a probe for each file system that these directories are on. Those that do not exist are skipped."""
    by_device: dict[int, Path] = {}
    for directory in directories:
        with contextlib.suppress(FileNotFoundError):
            by_device.setdefault(directory.stat().st_dev, directory)
    return [DiskProbe(directory, clock) for directory in by_device.values()]


def stall_fault(directory: Path) -> ProgramFault:
    action = "check `dmesg` and the provider's status page; the node continues by itself when the disk responds"
    return ProgramFault(DISK, f"of {directory} does not respond to writes", _USES, action=action)


def failure_fault(directory: Path, problem: str) -> ProgramFault:
    action = "find the cause in `dmesg`, and reboot to have the file system checked, or replace the disk"
    return ProgramFault(DISK, f"of {directory} {problem}", _USES, action=action)

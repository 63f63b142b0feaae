"""When a node's disk counts as stalled or read-only, and when it is only busy."""

import asyncio
import contextlib
import errno
import itertools
import os
import threading
from pathlib import Path

import pytest

from swarmpy.errors import SwarmError
from swarmpy.reasons import Reason
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.worker.host_faults.disk import MAX_FAILED_PROBES, OPERATION_WAIT_S, DiskProbe, NodeDisks, probes_for
from swarmpy.worker.host_faults.silence import Silence
from tests.support.clock import FakeClock


@contextlib.asynccontextmanager
async def blocked_probe(directory: Path, clock: FakeClock, count_writes):
    thawed = threading.Event()
    probe = DiskProbe(directory, clock, lambda _: thawed.wait(60), count_writes)
    async with asyncio.TaskGroup() as group:
        group.create_task(probe.probe())
        try:
            yield probe
        finally:
            thawed.set()


@pytest.mark.parametrize(
    ("counter", "fault_after_s"),
    [(lambda: itertools.repeat(7), 25), (lambda: itertools.repeat(None), 45), (itertools.count, 300)],
    ids=["idle device", "no counter", "busy device"],
)
async def test_a_probe_gets_longer_the_less_is_known_against_the_disk(tmp_path, counter, fault_after_s):
    clock, writes = FakeClock(), counter()
    async with blocked_probe(tmp_path, clock, lambda _: next(writes)) as probe:
        await clock.advance(fault_after_s - 1)
        assert probe.is_suspect
        assert probe.fault is None
        await clock.advance(1)
        assert probe.fault.problem == f"of {tmp_path} does not respond to writes"
    assert not probe.is_suspect


def test_a_paused_machine_is_no_stall():
    silence = Silence()
    silence.observe(0, is_working=False)
    silence.observe(3600, is_working=False)
    assert not silence.is_fault


@pytest.mark.parametrize(
    ("number", "problem"),
    [
        *((errno.EROFS, "is read-only"), (errno.ENOSPC, ""), (errno.EMFILE, "")),
        *((number, "is corrupt") for number in (errno.EUCLEAN, errno.EBADMSG)),
        *((number, "fails with I/O errors") for number in (errno.EIO, errno.ENODATA, errno.ENOLINK)),
        *((number, "fails with I/O errors") for number in (errno.EREMOTEIO, errno.ETIMEDOUT, errno.ENODEV)),
    ],
)
async def test_a_refused_write_is_a_fault_until_one_succeeds_unless_the_disk_is_full(tmp_path, number, problem):
    errors, clock = [OSError(number, os.strerror(number))] * MAX_FAILED_PROBES, FakeClock()

    def write(_path: Path) -> None:
        if errors:
            raise errors.pop()

    probe = DiskProbe(tmp_path, clock, write)
    disks = NodeDisks([probe], BackgroundWriter(), clock)
    while errors:
        await probe.probe()
    refusal = await disks.wait_for_write()
    if problem:
        assert (refusal.reason, refusal.retryable) == (Reason.PROGRAM_FAULT, False)
        assert f"the disk of {tmp_path} {problem}" in refusal.message
    else:
        assert refusal is None
    await probe.probe()
    assert await disks.wait_for_write() is None


@pytest.mark.parametrize(
    ("numbers", "is_fault"),
    [([errno.EIO], False), ([errno.EIO, errno.EIO, 0, errno.EIO, errno.EIO], False), ([errno.EROFS], True)],
)
async def test_an_io_error_is_a_fault_only_if_it_lasts(tmp_path, numbers, is_fault):
    def write(_path: Path) -> None:
        if number := numbers.pop():
            raise OSError(number, os.strerror(number))

    probe = DiskProbe(tmp_path, FakeClock(), write)
    while numbers:
        await probe.probe()
        assert (probe.fault is not None) is is_fault
    assert probe.is_suspect


async def test_an_operation_does_not_begin_before_the_journal_is_written(tmp_path):
    clock, journal, thawed = FakeClock(), BackgroundWriter(0.0), threading.Event()
    disks = NodeDisks(probes_for([tmp_path, tmp_path / "missing"], clock), journal, clock)
    journal.write("record", lambda: thawed.wait(60))
    waiting = asyncio.ensure_future(disks.wait_for_write())
    await clock.advance(OPERATION_WAIT_S)
    with pytest.raises(SwarmError) as delayed:
        await waiting
    assert (delayed.value.reason, delayed.value.retryable) == (Reason.PROGRAM_FAULT, True)
    thawed.set()
    assert await disks.wait_for_write() is None

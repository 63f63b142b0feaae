"""A task's output while the disk is slow or stalled."""

import asyncio
import os
import threading
from pathlib import Path

from scripts.cluster import until
from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.worker.logs.buffer import MAX_BUFFERED_BYTES, MAX_SHARED_BYTES, LogWriteThread
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.store import LogStore, TaskLog
from tests.support.clock import FakeClock
from tests.unit.worker.logs.test_file import texts

LINES = [f"{number:01000}\n" for number in range(2000)]


def print_lines(log: TaskLog) -> None:
    with os.fdopen(os.open(log.fifo(Stream.STDOUT), os.O_WRONLY), "w") as output:
        output.writelines(LINES)


def open_on_blocked_disk(tmp_path: Path, thread: LogWriteThread) -> tuple[LogStore, TaskLog, threading.Event]:
    (tmp_path / "task").mkdir()
    thawed = threading.Event()
    thread.submit(lambda: thawed.wait(60))
    store = LogStore(tmp_path, FakeClock(), thread=thread)
    return store, store.open("task", LogDriver()), thawed


async def test_a_slow_disk_holds_the_task_back_and_loses_no_line(tmp_path: Path) -> None:
    store, log, thawed = open_on_blocked_disk(tmp_path, LogWriteThread(3600.0))
    async with asyncio.TaskGroup() as group:
        printing = group.create_task(asyncio.to_thread(print_lines, log))
        await until(lambda: log.buffer.must_wait, what="the buffer is full")
        assert not printing.done()
        thawed.set()
    await store.finish("task")
    assert texts(store.directory("task")) == LINES


async def test_a_stalled_disk_lets_the_task_continue_and_loses_no_line_that_fits_in_memory(tmp_path: Path) -> None:
    store, log, thawed = open_on_blocked_disk(tmp_path, thread := LogWriteThread(0.0))
    await asyncio.to_thread(print_lines, log)
    thawed.set()
    await store.finish("task")
    assert texts(store.directory("task")) == LINES
    assert thread.spare_bytes == MAX_SHARED_BYTES


async def test_lines_beyond_the_shared_buffer_are_dropped_and_counted(tmp_path: Path) -> None:
    store, log, thawed = open_on_blocked_disk(tmp_path, LogWriteThread(0.0, MAX_BUFFERED_BYTES))
    await asyncio.to_thread(print_lines, log)
    log.drain()
    thawed.set()
    await store.finish("task")
    *kept, notice = texts(store.directory("task"))
    dropped = len(LINES) - len(kept)
    assert kept == LINES[: len(kept)]
    assert 1.5 * MAX_BUFFERED_BYTES < len("".join(kept)) < 3 * MAX_BUFFERED_BYTES
    assert notice == f"[swarmpy: {dropped} lines were dropped here: the node's disk stalled]\n"
    assert store.totals[1] == dropped

from __future__ import annotations

import asyncio
import os
import random
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.worker.logs.follow import LogRange, read_log
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.sending.drivers import LogDrivers
from swarmpy.worker.logs.sending.source import LogSource
from swarmpy.worker.logs.store import LogStore, TaskLog
from tests.support.clock import FakeClock, settle
from tests.unit.worker.logs.test_file import texts


@pytest.fixture
async def store(tmp_path: Path) -> LogStore:
    (tmp_path / "task").mkdir()
    return LogStore(tmp_path, FakeClock())


@pytest.fixture
async def log(store: LogStore) -> TaskLog:
    return store.open("task", LogDriver())


@pytest.fixture
def writer(log: TaskLog) -> Iterator[int]:
    descriptor = os.open(log.fifo(Stream.STDOUT), os.O_RDWR)  # as the task host opens it
    yield descriptor
    os.close(descriptor)


async def test_task_output_reaches_its_log_file(store: LogStore, writer: int) -> None:
    os.write(writer, b"one\ntw")
    await settle()
    assert texts(store.directory("task")) == ["one\n"]
    os.write(writer, b"o\nunfinished")
    await store.finish("task")
    assert texts(store.directory("task")) == ["one\n", "two\n", "unfinished"]
    assert store.totals == (len(b"one\ntwo\nunfinished"), 0)
    assert not (store.directory("task").parent / "stdout").exists()


async def test_a_closed_store_leaves_the_rest_to_the_next_worker(
    store: LogStore, log: TaskLog, writer: int, tmp_path: Path
) -> None:
    os.write(writer, b"begun ")
    await settle()
    store.close()
    os.write(writer, b"meanwhile\n")
    successor = LogStore(tmp_path, FakeClock())
    successor.open("task", LogDriver())
    await settle()
    assert texts(successor.directory("task")) == ["begun ", "meanwhile\n"]
    assert texts(successor.directory("task"), tail=1) == ["begun ", "meanwhile\n"]
    await successor.finish("task")


async def test_the_last_line_of_standard_error_is_known_at_once(store: LogStore, log: TaskLog) -> None:
    descriptor = os.open(log.fifo(Stream.STDERR), os.O_WRONLY)
    os.write(descriptor, b"warning\nfatal: no such table\n\n")
    assert log.last_error_line() == "fatal: no such table"
    os.write(descriptor, b"panic")
    os.close(descriptor)
    assert log.last_error_line() == "panic"
    await store.finish("task")


async def test_finish_succeeds_on_a_read_only_disk(store: LogStore, log: TaskLog) -> None:
    """Else an ended task would keep its ports and networks for as long."""
    fifo = log.fifo(Stream.STDOUT)
    fifo.unlink()
    fifo.mkdir()  # which cannot be unlinked
    await store.finish("task")
    assert store.get("task") is None


async def test_finish_returns_despite_a_continuous_writer(
    store: LogStore, log: TaskLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads = 0

    def endless(descriptor: int, size: int) -> bytes:
        nonlocal reads
        reads += 1
        return b"again\n"

    monkeypatch.setattr(os, "read", endless)
    await store.finish("task")
    assert 0 < reads < 1000


async def test_open_is_idempotent(store: LogStore, log: TaskLog) -> None:
    assert store.open("task", LogDriver()) is log
    await store.finish("task")
    await store.finish("task")
    assert store.get("task") is None


async def test_lines_go_to_the_local_file_and_outside_a_drill_to_the_log_driver(tmp_path: Path) -> None:
    clock = FakeClock()
    drivers = LogDrivers(clock, random.Random(1), local_syslog=str(tmp_path / "syslog"))
    store = LogStore(tmp_path, clock, drivers=drivers)
    confined = {"task"}
    store.is_confined = confined.__contains__
    (tmp_path / "task").mkdir()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as receiver:
        receiver.bind(str(tmp_path / "syslog"))
        async with asyncio.TaskGroup() as group:
            running = group.create_task(store.run())
            log = store.open("task", LogDriver("syslog", {"tag": "{{.Name}}"}), lambda: LogSource("task", "web"))
            said = os.open(log.fifo(Stream.STDOUT), os.O_WRONLY)
            os.write(said, b"in a drill\n")
            log.drain()
            confined.clear()
            os.write(said, b"last words")
            os.close(said)
            await store.finish("task")
            await settle()
            assert receiver.recv(4096).endswith(b"]: last words\n")
            running.cancel()
    assert texts(store.directory("task")) == ["in a drill\n", "last words"]


@pytest.mark.parametrize("follow", [False, True])
async def test_reading_an_exited_task_waits_for_its_last_line(store: LogStore, writer: int, follow: bool) -> None:
    async def read() -> list[bytes]:
        parts = read_log(store, "task", LogRange(follow), lambda _: False, asyncio.Event())
        return [line.data async for part in parts for line in part]

    os.write(writer, b"no newline")
    async with asyncio.TaskGroup() as group:
        lines = group.create_task(read())
        await settle()
        assert not lines.done()
        await store.finish("task")
    assert lines.result() == [b"no newline"]

"""Tests of a burst of task output sent to a slow receiver."""

from __future__ import annotations

import asyncio
import re
import shutil

import pytest

from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.util.clock import SystemClock
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.sending.line_queue import BASE_BYTES
from swarmpy.worker.logs.store import READ_BYTES, LogStore

LINES = [b"line-%05d %s\n" % (number, b"x" * 100) for number in range(30_000)]


def write_burst(fifo):
    with fifo.open("wb") as pipe:
        pipe.writelines(LINES)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("driver", "options", "ending"),
    [
        ("syslog", {}, "task is removed"),
        ("gelf", {"mode": "non-blocking"}, "task is removed"),
        ("fluentd", {"fluentd-buffer-limit": "16384"}, "worker stops"),
    ],
)
async def test_no_line_of_a_burst_is_lost(tmp_path, driver, options, ending):
    received = asyncio.get_running_loop().create_future()
    may_read = asyncio.Event()

    async def serve(reader, writer):
        await may_read.wait()
        received.set_result(await reader.read())
        writer.close()

    (tmp_path / "task").mkdir()
    store = LogStore(tmp_path, SystemClock())
    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    address = {f"{driver}-address": f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}"}
    async with asyncio.timeout(60), server, asyncio.TaskGroup() as group:
        running = group.create_task(store.run())
        log = store.open("task", LogDriver(driver, address | options))
        writing = group.create_task(asyncio.to_thread(write_burst, log.fifo(Stream.STDOUT)))
        if "mode" in options:
            await writing
        else:
            await queue_is_full(store, log)
            assert store.drivers.totals.queued_bytes < BASE_BYTES + 2 * READ_BYTES
        may_read.set()
        await writing
        await store.finish("task")
        if ending == "task is removed":
            shutil.rmtree(tmp_path / "task")
            await received
        running.cancel()
        await received
    assert re.findall(rb"line-(\d+)", received.result()) == [line[5:10] for line in LINES]
    assert store.drivers.totals.dropped_lines == 0


async def queue_is_full(store, log):
    grown = asyncio.Event()
    log.buffer.listeners.append(grown.set)
    while store.drivers.totals.queued_bytes < BASE_BYTES:
        grown.clear()
        await grown.wait()

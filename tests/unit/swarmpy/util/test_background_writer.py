"""Writes and log lines while the disk stalls."""

import io
import threading

import pytest
from structlog.testing import capture_logs

from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.util.log import MAX_BUFFERED_CHARACTERS, BufferedStream

DEADLINE_S = 60.0


def fail() -> None:
    raise OSError("no space")


def stall(writer: BackgroundWriter) -> threading.Event:
    """Block the writer until the returned event is set."""
    started, thawed = threading.Event(), threading.Event()
    writer.write("stalled", lambda: (started.set(), thawed.wait(DEADLINE_S)))
    assert started.wait(DEADLINE_S)
    return thawed


async def test_a_prompt_write_is_an_ordinary_call() -> None:
    writer, written = BackgroundWriter(DEADLINE_S), []
    writer.write("a", lambda: written.append(1))
    await writer.write_async("a", lambda: written.append(2))
    assert written == [1, 2]
    with pytest.raises(OSError, match="no space"):
        writer.write("a", fail)
    with pytest.raises(OSError, match="no space"):
        await writer.write_async("a", fail)


async def test_only_the_latest_write_of_each_key_waits_for_a_stalled_disk() -> None:
    writer, written = BackgroundWriter(0.0), []
    thawed = stall(writer)
    for number in range(100):
        writer.write(number % 2, lambda number=number: written.append(number))
    assert written == []
    thawed.set()
    await writer.run("end", int)
    assert written == [98, 99]


async def test_a_late_failure_is_logged() -> None:
    writer = BackgroundWriter(0.0)
    with capture_logs() as logs:
        thawed = stall(writer)
        writer.write("record", fail)
        thawed.set()
        await writer.run("end", int)
    assert [(log["event"], log["target"]) for log in logs] == [("late_write_failed", "record")]


async def test_a_blocked_process_log_is_bounded_and_counts_what_it_drops() -> None:
    writer, destination = BackgroundWriter(0.0), io.StringIO()
    stream, line = BufferedStream(destination, writer), "x" * (MAX_BUFFERED_CHARACTERS // 4) + "\n"
    thawed = stall(writer)
    for _ in range(7):
        stream.write(line)
    thawed.set()
    await writer.run("end", int)
    assert destination.getvalue() == 4 * line + "3 log lines were dropped here, because standard error was blocked\n"

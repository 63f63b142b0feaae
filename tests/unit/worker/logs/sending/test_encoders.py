"""Tests of the journald driver against a fake journal socket."""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.logs.long_lines import PART_BYTES
from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.worker.logs.format import LogLine, Stream
from swarmpy.worker.logs.sending.drivers import LogDrivers
from swarmpy.worker.logs.sending.encoders import encode_entry, field_name
from swarmpy.worker.logs.sending.source import LogSource
from tests.support.clock import FakeClock

SOURCE = LogSource("abcdefghijklmnop", "web.1", image_name="web:2", labels={"com.example/team": "blue"})


@pytest.fixture
def journal(tmp_path: Path) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as made:
        made.bind(str(tmp_path / "journal"))
        yield made


async def send(directory: Path, stream: Stream, lines: list[bytes], **options: str) -> int:
    """Send lines, and return how many were dropped."""
    drivers = LogDrivers(FakeClock(), random.Random(1), directory / "journal")
    sender = drivers.open(LogDriver("journald", options), SOURCE, list)
    sender.append(stream, lines)
    sender.close()
    await sender.run()
    return sender.dropped_lines


async def test_each_line_is_an_entry(journal: socket.socket, tmp_path: Path) -> None:
    await send(tmp_path, Stream.STDERR, [b"one\n", b"x" * PART_BYTES, b"end\n"])
    first, second, third = (journal.recv(2 * PART_BYTES).splitlines() for _ in range(3))
    assert first == [
        b"MESSAGE=one",
        b"PRIORITY=3",
        b"SYSLOG_IDENTIFIER=web.1",
        b"CONTAINER_ID=abcdefghijkl",
        b"CONTAINER_ID_FULL=abcdefghijklmnop",
        b"CONTAINER_NAME=web.1",
        b"CONTAINER_TAG=abcdefghijkl",
        b"IMAGE_NAME=web:2",
    ]
    assert second[0] == b"MESSAGE=" + b"x" * PART_BYTES
    assert second[3:5] == [b"CONTAINER_PARTIAL_ORDINAL=1", b"CONTAINER_PARTIAL_LAST=false"]
    assert second[5] == b"CONTAINER_PARTIAL_MESSAGE=true"
    assert third[2:5] == [second[2], b"CONTAINER_PARTIAL_ORDINAL=2", b"CONTAINER_PARTIAL_LAST=true"]


async def test_tag_and_labels_are_sent(journal: socket.socket, tmp_path: Path) -> None:
    await send(tmp_path, Stream.STDOUT, [b"one\n"], tag="{{.Name}}/{{.ImageName}}", labels="com.example/team")
    fields = journal.recv(4096).splitlines()
    assert {b"SYSLOG_IDENTIFIER=web.1/web:2", b"CONTAINER_TAG=web.1/web:2", b"COM_EXAMPLE_TEAM=blue"} <= {*fields}
    assert field_name("_é") == ""


def test_value_with_a_newline_is_length_prefixed() -> None:
    line = LogLine(0.0, Stream.STDOUT, b"a\n")
    assert encode_entry(line, None, {"NAME": "x\ny"}).endswith(b"NAME\n\x03\0\0\0\0\0\0\0x\ny\n")


async def test_a_burst_waits_for_a_full_journal(journal: socket.socket, tmp_path: Path) -> None:
    async with asyncio.timeout(20), asyncio.TaskGroup() as group:
        dropped = group.create_task(send(tmp_path, Stream.STDOUT, [b"%d\n" % number for number in range(2000)]))
        entries = [await asyncio.get_running_loop().sock_recv(journal, 4096) for _ in range(2000)]
    assert dropped.result() == 0
    assert [one.splitlines()[0] for one in entries] == [b"MESSAGE=%d" % number for number in range(2000)]


async def test_missing_journal_raises_an_error(tmp_path: Path) -> None:
    with pytest.raises(SwarmError, match="no journal for the log driver journald"):
        await send(tmp_path / "none", Stream.STDOUT, [])

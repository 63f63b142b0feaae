"""A dump may take any time while it makes progress. One that stalls is stopped, and the error names the cause."""

import asyncio
from types import SimpleNamespace

import pytest

from swarmpy.errors import SwarmError
from swarmpy.worker.backup import commands
from swarmpy.worker.backup.commands import MAX_DUMP_STALL_S, run_dump
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.standalone.sessions import AttachSessionResult
from tests.support.clock import FakeClock


class Dump:
    """A dump command that prints a row after each of its pauses."""

    def __init__(self, monkeypatch, *pauses_s):
        self.clock, self.pauses_s, self.rows, self.has_ended = FakeClock(), pauses_s, [], False
        monkeypatch.setattr(commands, "execute", self._execute)

    async def _execute(self, api, params, stdin, on_started, send):
        try:
            for pause_s in self.pauses_s:
                await self.clock.sleep(pause_s)
                await send(Stream.STDOUT, b"row")
            return AttachSessionResult(0)
        finally:
            self.has_ended = True

    async def write(self, data):
        self.rows.append(data)

    async def run(self, write):
        runner, container = SimpleNamespace(assignments={"task"}), SimpleNamespace(service_id="db")
        api = SimpleNamespace(clock=self.clock, runner=runner, get=lambda _: container)
        await self.clock.run_until_complete(run_dump(api, "task", ("dump",), write))


async def test_a_slow_dump_completes(monkeypatch):
    dump = Dump(monkeypatch, *[MAX_DUMP_STALL_S - 1] * 3)
    await dump.run(dump.write)
    assert dump.rows == [b"row"] * 3


async def test_a_dump_without_further_output_is_stopped(monkeypatch):
    dump = Dump(monkeypatch, 1, MAX_DUMP_STALL_S + 1)
    with pytest.raises(SwarmError, match=r"the dump command was stopped after 1h.* without output"):
        await dump.run(dump.write)
    assert dump.rows == [b"row"] and dump.has_ended


async def test_a_target_that_takes_no_data_is_named_as_the_cause(monkeypatch):
    dump = Dump(monkeypatch, 1)
    with pytest.raises(SwarmError, match="the backup target has accepted no data"):
        await dump.run(lambda _: asyncio.Event().wait())
    assert dump.has_ended


PG_DUMP = b"--\n-- PostgreSQL database dump\n--\n" + b"row\n" * 100


@pytest.mark.parametrize("chunk_bytes", [7, 4096])
@pytest.mark.parametrize(
    ("data", "is_cut_short"),
    [
        (PG_DUMP, True),
        (PG_DUMP + b"-- PostgreSQL database dump complete\n" + b"GRANT ALL;\n" * 100, False),
        (b"row\n" * 100 + PG_DUMP, False),
        (b"PGDMP", False),
    ],
)
async def test_only_a_dump_with_a_header_and_no_trailer_is_cut_short(monkeypatch, chunk_bytes, data, is_cut_short):
    async def execute(api, params, stdin, on_started, send):
        assert b"".join([chunk.data async for chunk in stdin]) == data
        return AttachSessionResult(0)

    monkeypatch.setattr(commands, "execute", execute)
    monkeypatch.setattr(commands, "CHUNK_BYTES", chunk_bytes)
    api = SimpleNamespace(runner=SimpleNamespace(assignments={"task"}), get=lambda _: SimpleNamespace(service_id="db"))
    dump = asyncio.StreamReader()
    dump.feed_data(data)
    dump.feed_eof()
    assert await commands.run_restore(api, "task", ("load",), dump, len(data)) is is_cut_short

"""Tests of the JSON and CRI log file formats."""

from __future__ import annotations

import json
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model.logs.long_lines import PART_BYTES
from swarmpy.worker.logs.format import LogLine, Stream
from swarmpy.worker.logs.layouts import LAYOUTS, LogFileFormat, decode_json, encode_json

AT = 1_785_000_000.25


def test_json_is_what_docker_writes() -> None:
    block = encode_json(AT, Stream.STDERR, [b'say "hi"\n', b"\xff\n"])
    first, second = map(json.loads, block.splitlines())
    assert first == {"log": 'say "hi"\n', "stream": "stderr", "time": "2026-07-25T17:20:00.250000000Z"}
    assert second == first | {"log": "\ufffd\n", "raw": "/wo="}


def test_lines_that_docker_wrote_are_read() -> None:
    line = b'{"log":"a\\n","stream":"stdout","attrs":{"tag":"x"},"time":"2026-07-25T17:20:00.250123456Z"}'
    assert decode_json(line) == LogLine(AT + 0.000123, Stream.STDOUT, b"a\n")


def test_corrupt_rows_decode_to_none() -> None:
    for line in (b"", b"{", b"[]", b'{"log":"a","stream":"stdlog","time":"2026-07-25T17:20:00Z"}', b'{"log":"\xff"}'):
        assert decode_json(line) is None
    assert decode_json(b'{"log":"a","stream":"stdout","time":"yesterday"}') is None


LINES = st.one_of(st.binary(max_size=30), st.text(max_size=30).map(str.encode)).map(lambda b: b.replace(b"\n", b""))


def test_attributes_are_stored_with_each_line() -> None:
    for data in (b"a\n", b"\xff\n"):
        row = json.loads(encode_json(AT, Stream.STDOUT, [data], {"tag": "x"}))
        assert row["attrs"] == {"tag": "x"}
        assert decode_json(json.dumps(row).encode()) == LogLine(AT, Stream.STDOUT, data)


@pytest.mark.parametrize("layout", LAYOUTS, ids=lambda layout: layout.file_name)
@given(lines=st.lists(LINES, min_size=1), unfinished=st.booleans())
def test_rows_round_trip(layout: LogFileFormat, lines: list[bytes], unfinished: bool) -> None:
    pieces = [line + b"\n" for line in lines]
    if unfinished:
        pieces[-1] = lines[-1]
    stored = layout.encode(AT, Stream.STDOUT, pieces, {})
    assert stored.count(b"\n") == len(lines)
    assert [layout.decode(s) for s in stored.split(b"\n")[:-1]] == [LogLine(AT, Stream.STDOUT, p) for p in pieces]


@pytest.mark.parametrize("layout", LAYOUTS, ids=lambda layout: layout.file_name)
def test_row_after_zeroed_rows_is_read(layout: LogFileFormat) -> None:
    row = layout.encode(AT, Stream.STDOUT, [b"a\0b\n"], {})
    assert layout.decode(bytes(100) + row[:-1]) == LogLine(AT, Stream.STDOUT, b"a\0b\n")


def test_fragment_round_trips() -> None:
    piece = b"x" * PART_BYTES
    assert decode_json(encode_json(AT, Stream.STDOUT, [piece])[:-1]) == LogLine(AT, Stream.STDOUT, piece)


@pytest.mark.parametrize("attributes", [{}, {"tag": "web"}])
def test_encoding_leaks_no_memory(attributes):
    tracemalloc.start()
    try:
        for _ in range(2000):
            encode_json(1.0, Stream.STDOUT, [b"line\n"], attributes)
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert kept_bytes < 50_000

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model.logs.long_lines import PART_BYTES
from swarmpy.worker.logs.format import LineSplitter, LogLine, Stream, decode, encode
from tests.support.sampling import min_examples


def test_cri_format_round_trips() -> None:
    piece = b"x" * PART_BYTES
    block = encode(1_785_000_000.25, Stream.STDERR, [b"hello world\n", piece])
    head = b"2026-07-25T17:20:00.250000Z stderr"
    assert block == head + b" F hello world\n" + head + b" P " + piece + b"\n"
    assert decode(block.split(b"\n")[0]) == LogLine(1_785_000_000.25, Stream.STDERR, b"hello world\n")


def test_corrupt_rows_decode_to_none() -> None:
    for line in (b"", b"half", b"x stdout F y", b"2026-07-25T17:20:00.250000Z stdlog F y"):
        assert decode(line) is None


@min_examples(60)
@given(st.lists(st.binary(max_size=40).map(lambda b: b.replace(b"x", b"\n"))))
def test_splitter_preserves_bytes_for_any_chunking(pieces: list[bytes]) -> None:
    splitter = LineSplitter()
    lines = [line for piece in pieces for line in splitter.feed(piece)]
    whole = b"".join(pieces)
    assert all(line.count(b"\n") == 1 and line.endswith(b"\n") for line in lines)
    rest = b"".join(splitter.flush())
    assert b"".join(lines) + rest == whole


@pytest.mark.slow
@min_examples(60)
@given(st.integers(0, 3 * PART_BYTES), st.integers(1, 2 * PART_BYTES))
def test_long_lines_are_split_into_fragments(length: int, step: int) -> None:
    splitter = LineSplitter()
    data = b"y" * length + b"\n"
    pieces = [p for i in range(0, len(data), step) for p in splitter.feed(data[i : i + step])]
    assert b"".join(pieces) == data
    assert all(len(p) <= PART_BYTES for p in pieces[:-1])
    assert [decode(s) for s in encode(0.0, Stream.STDOUT, pieces).split(b"\n")[:-1]] == [
        LogLine(0.0, Stream.STDOUT, p) for p in pieces
    ]

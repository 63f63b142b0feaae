"""Reading of a task's log files: a cursor with tail and time filters, across rotations, and its thread."""

from __future__ import annotations

import itertools
import pickle
from pathlib import Path

from hypothesis import given, settings
from hypothesis import strategies as st

from swarmpy.model.logs.long_lines import PART_BYTES
from swarmpy.worker.logs.file import LogOptions
from swarmpy.worker.logs.format import LogLine, Stream, encode
from swarmpy.worker.logs.layouts import encode_json
from swarmpy.worker.logs.reader import LogCursor
from tests.support.clock import FakeClock
from tests.unit.worker.logs.test_file import DirectLog, texts

PART = b"x" * PART_BYTES


async def fill(directory: Path, count: int, *, size_bytes: int = 500, files: int = 100) -> list[str]:
    """Write lines one second apart; return them."""
    clock = FakeClock(1000.0)
    log = DirectLog(directory, LogOptions(max_size_bytes=size_bytes, max_files=files), clock)
    lines = [f"line {n}\n" for n in range(count)]
    for line in lines:
        log.append(Stream.STDOUT, [line.encode()])
        await clock.advance(1.0)
    log.close()
    return lines


async def test_the_tail_is_counted_across_files(tmp_path: Path) -> None:
    lines = await fill(tmp_path, 60)
    for tail in (0, 1, 7, 30, 59, 60, 1000):
        assert texts(tmp_path, tail=tail) == lines[len(lines) - min(tail, 60) :], tail
    assert texts(tmp_path) == lines


async def test_since_and_until_bound_the_lines(tmp_path: Path) -> None:
    lines = await fill(tmp_path, 60)
    assert texts(tmp_path, since=1050.0) == lines[50:]
    assert texts(tmp_path, until=1003.0) == lines[:4]
    assert texts(tmp_path, since=1010.0, until=1012.0) == lines[10:13]


async def test_pickled_cursor_continues_from_the_same_position(tmp_path: Path) -> None:
    lines = await fill(tmp_path, 60)
    for looks_before in range(12):
        with LogCursor(tmp_path, tail=50, since=1015.0) as cursor:
            seen = [line for _ in range(looks_before) for line in cursor.read() or ()]
            with pickle.loads(pickle.dumps(cursor)) as copy:
                while (found := copy.read()) is not None:
                    seen += found
        assert [line.data.decode() for line in seen] == lines[15:], looks_before


def rotate(directory: Path, data: bytes) -> int:
    """Have the oldest file fall out of a log, and its inode come back as the newest; return how many lines are lost."""
    newest = directory / "json.log"
    names = [newest, *sorted(directory.glob("json.log.*"), key=lambda path: int(path.suffix[1:]))]
    lost = names[-1].read_bytes().count(b"\n")
    aside = names[-1].rename(directory / "aside")
    for older, newer in zip(reversed(names[1:]), reversed(names[:-1]), strict=True):
        newer.rename(older)
    aside.write_bytes(data)
    aside.rename(newest)
    return lost


async def test_pickled_cursor_detects_inode_reuse(tmp_path: Path) -> None:
    lines = await fill(tmp_path, 60)
    with LogCursor(tmp_path) as cursor:
        assert cursor.read()
        copied = pickle.dumps(cursor)
    lost = rotate(tmp_path, encode_json(2000.0, Stream.STDOUT, [b"new\n"] * 20))
    seen: list[str] = []
    with pickle.loads(copied) as copy:
        while (found := copy.read()) is not None:
            seen += [line.data.decode() for line in found]
    assert seen == lines[lost:] + ["new\n"] * 20


def looks(directory: Path, **options: object) -> int:
    """Return how many blocks are looked at until the first line is found."""
    with LogCursor(directory, **options) as cursor:  # type: ignore[arg-type]  # keywords of the tests
        for count in itertools.count(1):
            if cursor.read() != []:
                return count
    raise AssertionError("unreachable")


def test_a_time_is_found_without_reading_what_is_older(tmp_path: Path) -> None:
    """One second a line, 4 MB in 4 files."""
    for number in range(4):
        rows = [
            encode(1e9 + s, Stream.STDOUT, [b"x" * 1000 + b"\n"]) for s in range(number * 1000, number * 1000 + 1000)
        ]
        (tmp_path / f"task.log{f'.{3 - number}' if number < 3 else ''}").write_bytes(b"".join(rows))
    for second in (0, 1, 999, 1000, 2345, 3998, 3999):
        assert len(texts(tmp_path, since=1e9 + second)) == 4000 - second
        assert looks(tmp_path, since=1e9 + second) <= 6
    assert looks(tmp_path, since=1e9 + 4000) <= 6
    assert looks(tmp_path, until=1e9 - 1) <= 2
    assert looks(tmp_path, tail=3, until=1e9 + 500) <= 8
    assert texts(tmp_path, tail=3, until=1e9 + 500) == texts(tmp_path, since=1e9 + 498, until=1e9 + 500)


def test_missing_log_is_empty(tmp_path: Path) -> None:
    assert texts(tmp_path / "none", tail=3) == []
    assert texts(tmp_path / "none") == []


@settings(max_examples=40, deadline=None)
@given(st.lists(st.integers(0, 6), max_size=30), st.integers(150, 600), st.integers(2, 5))
def test_following_neither_loses_nor_repeats_across_rotations(
    tmp_path_factory: object, bursts: list[int], size_bytes: int, files: int
) -> None:
    """Read after every burst; a burst that rotates everything away between two reads may lose, never repeat."""
    directory = tmp_path_factory.mktemp("log")  # type: ignore[attr-defined]  # pytest's factory
    log = DirectLog(directory, LogOptions(max_size_bytes=size_bytes, max_files=files), FakeClock())
    written: list[str] = []
    read: list[str] = []
    with LogCursor(directory) as cursor:
        for burst in bursts:
            for _ in range(burst):
                written.append(f"{len(written)}\n")
                log.append(Stream.STDOUT, [written[-1].encode()])
            while (lines := cursor.read()) is not None:
                read += [line.data.decode() for line in lines]
    log.close()
    assert sorted(set(read), key=int) == read
    if max(bursts, default=0) <= size_bytes // 80 * (files - 1):  # no row is longer
        assert read == written


def test_lagging_reader_continues_with_the_oldest_file(tmp_path: Path) -> None:
    log = DirectLog(tmp_path, LogOptions(max_size_bytes=100, max_files=2), FakeClock())
    log.append(Stream.STDOUT, [b"0\n"])
    with LogCursor(tmp_path) as cursor:
        assert [line.data for line in cursor.read() or ()] == [b"0\n"]
        for number in range(1, 50):
            log.append(Stream.STDOUT, [f"{number}\n".encode()])
        read = []
        while (lines := cursor.read()) is not None:
            read += [int(line.data) for line in lines]
    log.close()
    assert read == sorted(set(read))
    assert read[-1] == 49


def lines_of(rows: list[tuple[Stream, bytes]]) -> list[list[int]]:
    """Return the numbers of the rows of each line, in the order in which the lines end."""
    lines: list[list[int]] = []
    begun: dict[Stream, list[int]] = {}
    for number, (stream, data) in enumerate(rows):
        begun.setdefault(stream, []).append(number)
        if data.endswith(b"\n"):
            lines.append(begun.pop(stream))
    return sorted([*lines, *begun.values()], key=lambda line: line[-1])


@settings(max_examples=100, deadline=None)
@given(
    st.lists(st.tuples(st.sampled_from(Stream), st.sampled_from([b"a\n", b"\n", b"b\n", PART])), max_size=12),
    st.integers(0, 12),
    st.integers(0, 12),
)
def test_tail_returns_exactly_the_last_complete_lines(
    tmp_path_factory: object, rows: list[tuple[Stream, bytes]], tail: int, rotated_at: int
) -> None:
    directory: Path = tmp_path_factory.mktemp("log")  # type: ignore[attr-defined]  # pytest's factory
    stored = [encode(float(number), stream, [data]) for number, (stream, data) in enumerate(rows)]
    (directory / "task.log.1").write_bytes(b"".join(stored[:rotated_at]))
    (directory / "task.log").write_bytes(b"".join(stored[rotated_at:]))
    read: list[LogLine] = []
    with LogCursor(directory, tail=tail) as cursor:
        while (lines := cursor.read()) is not None:
            read += lines
    wanted = sorted(number for line in lines_of(rows)[-tail:] for number in line) if tail else []
    assert [(line.at, line.stream, line.data) for line in read] == [(float(n), *rows[n]) for n in wanted]

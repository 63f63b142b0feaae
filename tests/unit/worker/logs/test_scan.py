"""Searches of log files, compared with filtering and sorting all lines in memory."""

from __future__ import annotations

import tempfile
from pathlib import Path

import pytest
import re2
from hypothesis import given, settings
from hypothesis import strategies as st

from swarmpy.model.logs.search import LogContext, LoggedTask, LogQuery, LogSelector
from swarmpy.worker.logs.context import MAX_HELD_BYTES
from swarmpy.worker.logs.format import LineSplitter, Stream
from swarmpy.worker.logs.layouts import JSON, LAYOUTS
from swarmpy.worker.logs.matching import LineFilter
from swarmpy.worker.logs.scan import MAX_WHOLE_LINE_BYTES, LogScanner, ScanJob, SearchedLog


def write_log(root, task_id, writes, *, layout=JSON, is_removed=False):
    """Store (time, output) pairs as a task's log, the older half in a rotated file."""
    directory, splitter = root / task_id, LineSplitter()
    directory.mkdir()
    blocks = [layout.encode(at, Stream.STDOUT, splitter.feed(data), {}) for at, data in writes]
    half = len(blocks) // 2
    (directory / f"{layout.file_name}.1").write_bytes(b"".join(blocks[:half]))
    (directory / layout.file_name).write_bytes(b"".join(blocks[half:]))
    times = {"first_at": writes[0][0], "last_at": writes[-1][0]} if is_removed else {}
    return SearchedLog(LoggedTask(task_id, service="web"), (str(directory),), is_removed=is_removed, **times)


def search(logs, **query):
    return [line.data for line in LogScanner(ScanJob(LogQuery(LogSelector(), **query), tuple(logs))).lines()]


ATOMS = (
    *("a", "é", '"', r"\\", r"\t", ".", r"\s", r"\S", r"\W", r"\d", r"\x01", r"\001", r"\pL", r"\C", "[^a]", r'["\]]'),
    *("[[:space:]]", "^", "$", r"\b", r"\B", r'\Q"\\E', "(?i:A)", "(?P<n>t|u)", "|", "stdout"),
)
PATTERNS = st.lists(
    st.tuples(st.sampled_from(ATOMS), st.sampled_from(("", "", "+", "?", "{2}"))), min_size=1, max_size=3
)
LINES = st.lists(
    st.sampled_from((b"a", b"t", b"1", b" ", b'"', b"\\", b"\t", b"\x01", "é".encode(), b"\xff")), max_size=4
)


@settings(max_examples=150)
@given(PATTERNS, st.lists(LINES, min_size=8, max_size=8), st.sampled_from(LAYOUTS), st.sampled_from((b"", b"\x1b[1m")))
def test_searching_stored_rows_finds_what_searching_their_text_finds(atoms, lines, layout, color):
    pattern = "".join(atom + ("" if atom == "|" else repeat) for atom, repeat in atoms)
    block = layout.encode(1.0, Stream.STDOUT, [color.join(line) + b"\n" for line in lines], {})
    expected = [color.join(line) + b"\n" for line in lines if re2.search(pattern.encode(), b"".join(line))]
    assert [line.data for line in LineFilter(pattern).in_block(block, layout.decode)] == expected


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("pattern", ["^ERROR: db down$", "(?i)error: DB", r"\QR: \Ed{1,2}b \w+$", r"[O]\pL\:.\x64"])
def test_pattern_sees_neither_colors_nor_the_carriage_return_of_a_terminal(layout, pattern):
    lines = [b"\x1b[1;31mERROR\x1b[0m\x1b[K: db \x1b[4mdown\x1b[m\r\n", b"ERROR: db down\r\n", b"\x1b[32mINFO\x1b[0m\n"]
    block = layout.encode(1.0, Stream.STDOUT, lines, {})
    assert [line.data for line in LineFilter(pattern).in_block(block, layout.decode)] == lines[:2]


@settings(max_examples=40)
@given(
    st.lists(st.lists(st.integers(1, 9), min_size=1, max_size=8).map(sorted), min_size=1, max_size=4),
    st.integers(0, 9),
    st.integers(0, 9),
    st.none() | st.integers(1, 12),
    st.sampled_from(("", "^[02468] ")),
)
def test_result_is_the_sorted_and_filtered_lines(times, since, until, last, grep):
    everything = sorted(
        (at, str(task), number, b"%d of %d %s\n" % (number, task, b"x" * 15_000))
        for task, own in enumerate(times)
        for number, at in enumerate(own)
    )
    with tempfile.TemporaryDirectory() as root:
        logs = [
            write_log(Path(root), task, [(one[0], one[3]) for one in everything if one[1] == task], is_removed=True)
            for task in map(str, range(len(times)))
        ]
        found = search(logs, since=since, until=until, last=last, grep=grep)
    expected = [data for at, _, n, data in everything if since <= at <= (until or 9) and not (grep and n % 2)]
    assert found == expected[-last if last else 0 :]


def with_context(lines, matches, before, after):
    """Return what grep prints if the lines with the indexes `matches` match, with a separator before each group."""
    shown = {n for match in matches for n in range(max(match - before, 0), min(match + after + 1, len(lines)))}
    return [part for n in sorted(shown) for part in ((lines[n],) if n - 1 in shown else (b"--", lines[n]))]


def search_with_context(logs, before, after, *, first_since=0, **query):
    query = LogQuery(LogSelector(), grep="^M", context=LogContext(before, after, first_since), **query)
    lines = LogScanner(ScanJob(query, tuple(logs))).lines()
    return [part for line in lines for part in ((b"--", line.data) if line.starts_group else (line.data,))]


@settings(max_examples=60, deadline=None)
@given(
    st.lists(st.integers(1, 9), min_size=120, max_size=120).map(sorted),
    st.sets(st.integers(0, 119), max_size=5),
    st.tuples(*[st.sampled_from((0, 1, 3, 40))] * 2),
    st.integers(0, 4),
    st.none() | st.integers(1, 3),
    st.integers(0, 9),
)
def test_context_is_that_of_grep_even_if_the_search_is_interrupted(times, matches, counts, since, tail, stop):
    texts = [b"%s %d %s\n" % (b"M" if n in matches else b"-", n, b"x" * 15_000) for n in range(len(times))]
    skipped = sum(at < since for at in times)
    counted = sorted(n - skipped for n in matches if n >= skipped)[-(tail or 0) :]
    with tempfile.TemporaryDirectory() as root:
        logs = [write_log(Path(root), "a", list(zip(times, texts, strict=True)))]
        whole = search_with_context(logs, *counts, first_since=since, since=since, tail=tail)
        first = search_with_context(logs, *counts, first_since=since, since=since, until=stop + 0.5)
        rest = search_with_context(logs, *counts, first_since=since, since=max(since, stop + 0.5))
    assert whole == with_context(texts[skipped:], counted, *counts)
    assert tail or first + rest == whole


def test_context_comes_from_the_task_of_the_match(tmp_path):
    quiet = write_log(tmp_path, "a", [(1, b"a1\n"), (3, b"M\n"), (5, b"a2\na3\n")])
    busy = write_log(tmp_path, "b", [(2, b"b1\n"), (4, b"b2\n")])
    assert search_with_context([quiet, busy], 1, 1) == [b"--", b"a1\n", b"M\n", b"a2\n"]


def test_context_before_a_match_is_limited_in_bytes(tmp_path):
    line = b"x" * 9_999 + b"\n"
    found = search_with_context([write_log(tmp_path, "a", [(1, line * 200 + b"M\n")])], 200, 0)
    assert found == [b"--", *[line] * (MAX_HELD_BYTES // len(line)), b"M\n"]


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize(("pattern", "expected"), [("", [b"a\n", b"b\n"]), ("b", [b"b\n"])])
def test_search_of_standard_error(layout, pattern, expected):
    block = layout.encode(1.0, Stream.STDOUT, [b"b stderr\n"], {})
    block += layout.encode(1.0, Stream.STDERR, [b"a\n", b"b\n"], {})
    assert [line.data for line in LineFilter(pattern, stderr_only=True).in_block(block, layout.decode)] == expected


def test_tail_counts_each_task_but_removed_tasks_together(tmp_path):
    logs = [
        write_log(tmp_path, name, [(at, f"{name}1\n{name}2\n".encode())], is_removed=name in "ab")
        for at, name in enumerate("abcd", 1)
    ]
    assert search(logs, tail=1) == [b"b2\n", b"c2\n", b"d2\n"]


def test_match_across_the_fragments_of_a_long_line_shows_the_whole_line(tmp_path):
    line = b"x" * (16 * 1024 - 3) + b"needle" + b"y" * 100_000 + b"\n"
    log = write_log(tmp_path, "a", [(1, b"short\n" * 3000 + line + b"short\n")])
    assert search([log], grep="needle") == [line]


def test_huge_line_comes_in_bounded_pieces(tmp_path):
    line = b"x" * 2_000_000 + b"needle" + b"x" * 1_000_000 + b"\n"
    log = write_log(tmp_path, "a", [(1, b"before\n" + line)])
    pieces = search([log], tail=1)
    assert b"".join(pieces) == line
    assert max(map(len, pieces)) <= 2 * MAX_WHOLE_LINE_BYTES
    (piece,) = search([log], grep="needle")
    assert piece.endswith(b"x\n")


@pytest.mark.parametrize("layout", LAYOUTS, ids=lambda layout: layout.file_name)
def test_binary_output_survives_and_damaged_rows_are_skipped(tmp_path, layout):
    log = write_log(tmp_path, "a", [(1, b"\xff\x00 error\n"), (2, b"error 2\n"), (3, b"error 3\n")], layout=layout)
    path = tmp_path / "a" / layout.file_name
    path.write_bytes(bytes(600_000) + b"\n" + path.read_bytes()[:-5])
    assert search([log], grep="error") == search([log]) == [b"\xff\x00 error\n", b"error 2\n"]


def test_log_is_found_after_it_was_moved(tmp_path):
    moved = write_log(tmp_path, "a", [(1, b"line\n")])
    assert search([SearchedLog(moved.task, (str(tmp_path / "gone"), *moved.directories))]) == [b"line\n"]


def test_unreadable_log_is_reported_and_the_others_are_searched(tmp_path):
    logs = [write_log(tmp_path, name, [(1, b"line\n")]) for name in "ab"]
    (tmp_path / "a" / "json.log.2").symlink_to("json.log.2")
    scanner = LogScanner(ScanJob(LogQuery(LogSelector()), tuple(logs)))
    assert ([line.task_id for line in scanner.lines()], list(scanner.unreadable)) == (["b"], ["a"])

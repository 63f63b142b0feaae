"""Removal of the log lines that a resumed stream repeats. It is apart from `streams`, which imports all objects."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby
from operator import attrgetter

from swarmpy.client.log_lines import LogLine
from swarmpy.model.logs.position import LogCursor


def skip_duplicates(lines: Iterable[LogLine], cursors: Mapping[str, LogCursor]) -> Iterator[LogLine]:
    """Yield the lines that were not received before, and advance each task's cursor."""
    for task_id, together in groupby(lines, attrgetter("task_id")):
        same = list(together)
        times = [line.at for line in same]
        known = cursors[task_id].count_duplicates(times)
        if times[known:]:
            cursors[task_id].advance(times[known:])
            yield from same[known:]

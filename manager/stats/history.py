"""An hour of usage history in bounded memory. Pure: the time is an argument."""

from __future__ import annotations

import math
from array import array
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from swarmpy.model.reports.stats import HISTORY_S, StatsPoint, Usage

_FIELDS: Final = Usage.__struct_fields__
_WIDTH: Final = len(_FIELDS) + 1  # the last column is `partial`
_VALUE_BYTES: Final = 4
_INDEX_ENTRY_BYTES: Final = 64


@dataclass(frozen=True, slots=True)
class _UsageHistoryPoint:
    """The values of every time series at one point in time.

    Consecutive points share `offsets` while the set of series stays the same.
    """

    monotonic_s: float
    offsets: Mapping[str, int]
    values: array[float]  # NaN is unknown


class UsageHistory:
    """The usage of many services or nodes, by id, in about `max_bytes`.

    If an hour of all samples would not fit, consecutive samples are averaged into fewer points.
    """

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._frames: deque[_UsageHistoryPoint] = deque()
        self._pending: dict[str, list[tuple[float | None, ...]]] = {}
        self._next_frame_s = -math.inf

    def add(self, now_s: float, samples: Mapping[str, tuple[Usage, bool]]) -> None:
        """Record a sample for each service or node id, at monotonic time `now_s`.

        A sample is the usage, and a flag that is true if some tasks were not measured.
        """
        for key, (usage, is_partial) in samples.items():
            self._pending.setdefault(key, []).append((*msgspec.structs.astuple(usage), is_partial))
        while self._frames and self._frames[0].monotonic_s <= now_s - HISTORY_S:
            self._frames.popleft()
        if now_s >= self._next_frame_s:
            size_bytes = self._append_frame(now_s)
            self._next_frame_s = now_s + HISTORY_S * size_bytes / self._max_bytes

    def _append_frame(self, now_s: float) -> int:
        """Turn the pending samples into one history point, and return the memory that it adds."""
        pending, self._pending = self._pending, {}
        size_bytes = len(pending) * _WIDTH * _VALUE_BYTES
        offsets = self._frames[-1].offsets if self._frames else {}
        if offsets.keys() != pending.keys():
            offsets = {key: number * _WIDTH for number, key in enumerate(pending)}
            size_bytes += len(pending) * _INDEX_ENTRY_BYTES
        values = array("f", [_mean(column) for key in offsets for column in zip(*pending[key], strict=True)])
        self._frames.append(_UsageHistoryPoint(now_s, offsets, values))
        return size_bytes

    def points(self, key: str, *, after_s: float, unix_offset_s: float) -> list[StatsPoint]:
        """Return a series' points after monotonic time `after_s`. Adding `unix_offset_s` gives their Unix times."""
        points = []
        for frame in self._frames:
            offset = frame.offsets.get(key)
            if offset is not None and frame.monotonic_s > after_s:
                *values, partial = frame.values[offset : offset + _WIDTH]
                known = {name: value for name, value in zip(_FIELDS, values, strict=True) if not math.isnan(value)}
                at = frame.monotonic_s + unix_offset_s
                points.append(StatsPoint(at=at, usage=Usage(**known), partial=partial > 0))
        return points


def _mean(values: Sequence[float | None]) -> float:
    known = [value for value in values if value is not None]
    return sum(known) / len(known) if known else math.nan

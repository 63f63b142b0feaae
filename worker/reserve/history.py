"""Measures the recent growth of a task's resource usage, from a fixed-size history. No I/O.

A database that warmed up an hour ago may have grown by more than a slow leak ever will, so the amount within a window
cannot tell them apart. The shape can: a leak rises in every part of some window, and a warm-up in only a few.

The history keeps the peak use of the last 16 periods of 15 seconds, of 30 seconds, of a minute, and so on up to 34
hours. Growth counts if the peak has risen in each of the last 8 or more periods of one length. For example:

    peaks, oldest first                     growth
    100 103 106 109 112 115 118 121 124     24      a slow leak
     40 400 400 400 400 400 400 400 400     none    a warm-up
     40 400 401 402 403 404 405 406 407     16      growth counts up to twice what its slowest period would give

Whatever a task has gained in the last minute counts too, which covers a sudden leak and a task that has just started.
Its gain in the last half hour is reported as well, but not as ongoing: that may be a job, the first steps of a leak, or
a warm-up that has ended.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

SAMPLE_INTERVAL_S: Final = 15.0
LAST_MINUTE_S: Final = 60.0
_LAST_MINUTE_SAMPLES: Final = int(LAST_MINUTE_S / SAMPLE_INTERVAL_S)
_MIN_PERIODS: Final = 8
_MAX_PERIODS: Final = 2 * _MIN_PERIODS
_PERIOD_LENGTHS: Final = 14
_HALF_HOUR_LEVEL: Final = 3
_HALF_HOUR_SAMPLES: Final = _MAX_PERIODS << _HALF_HOUR_LEVEL


@dataclass(frozen=True, slots=True)
class Growth:
    """The growth of a task's resource usage over a time window that ends now.

    Attributes:
        regained: the part of `amount` that only brings the task back to a peak from before the window.
        is_ongoing: whether the growth is known to continue.
    """

    duration_s: float
    amount: int
    regained: int = 0
    is_ongoing: bool = True


class UsageHistory:
    """The use of one resource by one task, sampled every `SAMPLE_INTERVAL_S`. It covers up to three weeks."""

    def __init__(self, *, is_new: bool) -> None:
        """
        Args:
            is_new: whether the task has just started, with zero usage. If not, its first sample does not count as
                growth.
        """
        self._peaks: list[list[int]] = [[0] if is_new else []]  # oldest first; each row's periods are twice as long
        self._samples = int(is_new)
        self._first_use = 0

    def record(self, used: int) -> None:
        if not self._samples:
            self._first_use = used
        self._samples += 1
        peak = used
        for level in range(_PERIOD_LENGTHS):
            if level == len(self._peaks):
                self._peaks.append([])
            row = self._peaks[level]
            row[:] = *row[-_MAX_PERIODS:], peak
            if self._samples % (2 << level):
                return
            peak = max(row[-2:])

    def growth(self, used: int) -> Iterator[Growth]:
        """Return the growth up to the current usage `used`, for each time window in which the usage has grown."""
        return (growth for growth in self._changes(used) if growth.amount > 0)

    def _changes(self, used: int) -> Iterator[Growth]:
        if not self._samples:
            return
        if self._samples <= _HALF_HOUR_SAMPLES:
            yield replace(_growth(_HALF_HOUR_SAMPLES, self._first_use, used, 0), is_ongoing=False)
        earlier_peak = 0  # the highest usage before the time windows of the current row
        for level, row in reversed(list(enumerate(self._peaks))):
            if level == _HALF_HOUR_LEVEL and self._samples > _HALF_HOUR_SAMPLES:
                yield replace(_growth(_HALF_HOUR_SAMPLES, row[0], used, earlier_peak), is_ongoing=False)
            if level == 0:
                peak = max([earlier_peak, *row[:-_LAST_MINUTE_SAMPLES]])
                yield _growth(_LAST_MINUTE_SAMPLES, min(row[-_LAST_MINUTE_SAMPLES:]), used, peak)
            for periods, max_amount in _sustained_rises(row):
                *before, start = row[:-periods]
                yield _growth(periods << level, max(start, used - max_amount), used, max([earlier_peak, *before]))
            earlier_peak = max([earlier_peak, *row[:-_MIN_PERIODS]])


def _sustained_rises(peaks: list[int]) -> Iterator[tuple[int, int]]:
    """Yield `(periods, max_growth)` for each long enough run of rising peaks that ends at the latest period.

    `max_growth` is the most growth that the run may count for: twice its smallest rise, times its number of periods.
    """
    smallest_rise = max(peaks, default=0)
    for periods in range(1, len(peaks)):
        smallest_rise = min(smallest_rise, peaks[-periods] - peaks[-periods - 1])
        if smallest_rise <= 0:
            return
        if periods >= _MIN_PERIODS:
            yield periods, 2 * periods * smallest_rise


def _growth(samples: int, start: int, used: int, earlier_peak: int) -> Growth:
    return Growth(samples * SAMPLE_INTERVAL_S, used - start, regained=max(min(earlier_peak, used) - start, 0))

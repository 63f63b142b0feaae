"""Conversion of usage history to SVG path data. Pure."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Final

from swarmpy.dashboard import formatting
from swarmpy.model.reports.stats import StatsPoint

WIDTH: Final = 600
HEIGHT: Final = 100
COLUMNS: Final = 60
"""The maximum number of points in a chart; longer histories are averaged."""
MIN_SPAN_S: Final = 60.0


@dataclass(frozen=True)
class Metric:
    """A field of `Usage` to chart. The y axis reaches at least `floor`, so that noise is not magnified."""

    field: str
    title: str
    format: Callable[[float | None], str]
    floor: float


CPU: Final = Metric("cpu_cores", "CPU", formatting.cpu, 0.05)
MEMORY: Final = Metric("memory_bytes", "Memory", formatting.size, 2**20)
OPTIONAL_METRICS: Final = (
    Metric("requests_per_s", "Requests", formatting.rate, 1),
    Metric("errors_per_s", "Errors", formatting.rate, 1),
    Metric("connections", "Open connections", formatting.number, 1),
    Metric("received_bytes_per_s", "Network in", formatting.throughput, 1024),
    Metric("sent_bytes_per_s", "Network out", formatting.throughput, 1024),
    Metric("read_bytes_per_s", "Disk reads", formatting.throughput, 1024),
    Metric("written_bytes_per_s", "Disk writes", formatting.throughput, 1024),
    Metric("disk_used_bytes", "Disk used", formatting.size, 2**20),
)
"""The metrics that get a chart only if they were above zero at some time."""


@dataclass(frozen=True)
class Chart:
    """A chart in a `WIDTH` by `HEIGHT` box. `columns` are the hover areas: left edge, width and text."""

    metric: Metric
    latest: str
    maximum: str
    span: str
    line: str
    area: str
    columns: Sequence[tuple[float, float, str]]


def usage_charts(history: Sequence[StatsPoint]) -> list[Chart]:
    """Return the charts for a history; none if it is too short to draw a line."""
    if len(history) < 2:
        return []
    measured = [metric for metric in OPTIONAL_METRICS if any(getattr(point.usage, metric.field) for point in history)]
    return [draw_chart(metric, history) for metric in (CPU, MEMORY, *measured)]


def draw_chart(metric: Metric, history: Sequence[StatsPoint]) -> Chart:
    """Draw one metric. Unknown values leave a gap in the line."""
    points = _downsample([(point.at, getattr(point.usage, metric.field)) for point in history])
    end, span_s = points[-1][0], max(MIN_SPAN_S, points[-1][0] - points[0][0])
    top = _round_up(max((value or 0.0 for _, value in points), default=0.0), metric)

    def x(at: float) -> float:
        return round(WIDTH * (1 - (end - at) / span_s), 1)

    line = area = ""
    for is_known, group in groupby(points, key=lambda point: point[1] is not None):
        if is_known:
            run = [(x(at), round(HEIGHT * (1 - (value or 0.0) / top), 1)) for at, value in group]
            path = "L".join(f"{left},{height}" for left, height in run)
            line += f"M{path}h0"  # `h0` makes a single point visible
            area += f"M{run[0][0]},{HEIGHT}L{path}V{HEIGHT}Z"
    width = round((WIDTH - x(points[0][0])) / max(1, len(points) - 1), 1)
    columns = [
        (round(x(at) - width / 2, 1), width, f"{formatting.local_time(at, '%H:%M:%S %Z')}  {metric.format(value)}")
        for at, value in points
    ]
    latest = metric.format(getattr(history[-1].usage, metric.field))
    return Chart(metric, latest, metric.format(top), formatting.age(span_s), line, area, columns)


def _downsample(points: Sequence[tuple[float, float | None]]) -> list[tuple[float, float | None]]:
    step = math.ceil(len(points) / COLUMNS)
    averaged: list[tuple[float, float | None]] = []
    for start in range(0, len(points), step):
        chunk = points[start : start + step]
        known = [value for _, value in chunk if value is not None]
        averaged.append((chunk[-1][0], sum(known) / len(known) if known else None))
    return averaged


def _round_up(value: float, metric: Metric) -> float:
    """Return a round maximum for the y axis: a power of two for bytes, otherwise 1, 2 or 5 times a power of ten."""
    needed = max(metric.floor, 1.02 * value)
    if "bytes" in metric.field:
        return 2.0 ** math.ceil(math.log2(needed))
    scale = 10.0 ** math.floor(math.log10(needed))
    return next(step * scale for step in (1, 2, 5, 10) if step * scale >= needed)

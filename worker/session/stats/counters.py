"""Cumulative resource counters, and the rates between two readings of them. Pure."""

from __future__ import annotations

from typing import Final, NamedTuple

from swarmpy.model.reports.stats_report import ResourceSample


class ResourceCounters(NamedTuple):
    """One reading of a task or a machine.

    All fields except `memory_bytes` are cumulative. A field is None if it could not be read.
    """

    cpu_s: float | None = None
    memory_bytes: int | None = None
    received_bytes: int | None = None
    sent_bytes: int | None = None
    read_bytes: int | None = None
    written_bytes: int | None = None


UNKNOWN: Final = ResourceCounters()
AT_START: Final = ResourceCounters(0.0, 0, 0, 0, 0, 0)
"""The counters of a task before it has run."""


def compute_rates(before: ResourceCounters, now: ResourceCounters, elapsed_s: float) -> ResourceSample:
    """Return the usage between two readings. A counter that went backwards was reset, so its rate is unknown."""

    def rate(old: float | None, new: float | None) -> float | None:
        return None if old is None or new is None or new < old or elapsed_s <= 0 else (new - old) / elapsed_s

    return ResourceSample(
        cpu_cores=rate(before.cpu_s, now.cpu_s),
        memory_bytes=now.memory_bytes,
        received_bytes_per_s=rate(before.received_bytes, now.received_bytes),
        sent_bytes_per_s=rate(before.sent_bytes, now.sent_bytes),
        read_bytes_per_s=rate(before.read_bytes, now.read_bytes),
        written_bytes_per_s=rate(before.written_bytes, now.written_bytes),
    )

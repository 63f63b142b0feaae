"""The container stats document of `GET /containers/{id}/stats`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from swarmpy.docker_json.fragments import Document
from swarmpy.docker_json.timestamps import format_timestamp_or_zero

if TYPE_CHECKING:
    from swarmpy.model.reports.usage import ContainerFigures


_UNAVAILABLE_BLKIO_STATS: Final = (
    "io_serviced_recursive",
    "io_queue_recursive",
    "io_service_time_recursive",
    "io_wait_time_recursive",
    "io_merged_recursive",
    "io_time_recursive",
    "sectors_recursive",
)
"""Block I/O stats that cgroup v2 does not provide. They are sent as null because some clients require the keys."""

_USAGE: Final = {"total_usage": "cpu_ns", "usage_in_kernelmode": "cpu_kernel_ns", "usage_in_usermode": "cpu_user_ns"}
_THROTTLING: Final = {
    "periods": "cpu_periods",
    "throttled_periods": "throttled_periods",
    "throttled_time": "throttled_ns",
}


class StatsSample(NamedTuple):
    """One stats sample, with its Unix time and the machine's cumulative CPU time in nanoseconds."""

    figures: ContainerFigures
    at: float
    machine_ns: int


def stats_document(name: str, now: StatsSample | None, before: StatsSample | None, cpus: int) -> Document:
    """Return the stats document for two consecutive samples; clients compute CPU usage from the difference.

    Args:
        now: the current sample, or None for a container that is not running.
    """
    disks = dict.fromkeys(("io_service_bytes_recursive", *_UNAVAILABLE_BLKIO_STATS))
    document: Document = {
        "name": f"/{name}",
        "id": "",
        "read": format_timestamp_or_zero(now.at if now is not None else 0.0),
        "preread": format_timestamp_or_zero(before.at if before is not None else 0.0),
        "num_procs": 0,
        "storage_stats": {},
        "pids_stats": {},
        "cpu_stats": _cpu_stats(now, cpus),
        "precpu_stats": _cpu_stats(before, cpus),
        "memory_stats": {},
        "blkio_stats": disks,
    }
    return document if now is None else {**document, **_usage_stats(now.figures, disks)}


def _usage_stats(stats: ContainerFigures, disks: Document) -> Document:
    document: Document = {
        "id": stats.id,
        "pids_stats": {"current": stats.pids, **({"limit": stats.pids_limit} if stats.pids_limit else {})},
        "blkio_stats": {
            **disks,
            "io_service_bytes_recursive": [
                {"major": 0, "minor": 0, "op": "read", "value": stats.read_bytes},
                {"major": 0, "minor": 0, "op": "write", "value": stats.written_bytes},
            ],
        },
        "networks": {"eth0": _network_stats(stats)},
    }
    if stats.running:
        document["memory_stats"] = {
            "usage": stats.memory_bytes + stats.memory_cache_bytes,
            "limit": stats.memory_limit_bytes,
            # Clients subtract one of these two values from `usage` to exclude the page cache.
            "stats": dict.fromkeys(("inactive_file", "cache"), stats.memory_cache_bytes),
        }
    return document


def _cpu_stats(sample: StatsSample | None, cpus: int) -> Document:
    if sample is None:
        return {"cpu_usage": dict.fromkeys(_USAGE, 0), "throttling_data": dict.fromkeys(_THROTTLING, 0)}
    return {
        "cpu_usage": {key: getattr(sample.figures, name) for key, name in _USAGE.items()},
        "throttling_data": {key: getattr(sample.figures, name) for key, name in _THROTTLING.items()},
        "system_cpu_usage": sample.machine_ns,
        "online_cpus": cpus,
    }


def _network_stats(stats: ContainerFigures) -> Document:
    directions = {"rx": "received", "tx": "sent"}
    counters = ("bytes", "packets", "errors", "dropped")
    return {
        f"{direction}_{what}": getattr(stats, f"{name}_{what}")
        for direction, name in directions.items()
        for what in counters
    }

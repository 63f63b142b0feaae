"""The container stats document of `GET /containers/{id}/stats`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from swarmpy.docker.parts import Document
from swarmpy.docker.text import moment

if TYPE_CHECKING:
    from swarmpy.model.usage import ContainerFigures


_NOT_COUNTED: Final = (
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


def figures_document(name: str, now: StatsSample | None, before: StatsSample | None, cpus: int) -> Document:
    """Return the stats document for two consecutive samples; clients compute CPU usage from the difference.

    Args:
        now: the current sample, or None for a container that is not running.
    """
    disks = dict.fromkeys(("io_service_bytes_recursive", *_NOT_COUNTED))
    document: Document = {
        "name": f"/{name}",
        "id": "",
        "read": moment(now.at if now is not None else 0.0),
        "preread": moment(before.at if before is not None else 0.0),
        "num_procs": 0,
        "storage_stats": {},
        "pids_stats": {},
        "cpu_stats": _cpu(now, cpus),
        "precpu_stats": _cpu(before, cpus),
        "memory_stats": {},
        "blkio_stats": disks,
    }
    return document if now is None else {**document, **_used(now.figures, disks)}


def _used(figures: ContainerFigures, disks: Document) -> Document:
    document: Document = {
        "id": figures.id,
        "pids_stats": {"current": figures.pids, **({"limit": figures.pids_limit} if figures.pids_limit else {})},
        "blkio_stats": {
            **disks,
            "io_service_bytes_recursive": [
                {"major": 0, "minor": 0, "op": "read", "value": figures.read_bytes},
                {"major": 0, "minor": 0, "op": "write", "value": figures.written_bytes},
            ],
        },
        "networks": {"eth0": _traffic(figures)},
    }
    if figures.running:
        document["memory_stats"] = {
            "usage": figures.memory_bytes + figures.memory_cache_bytes,
            "limit": figures.memory_limit_bytes,
            # clients subtract one of these
            "stats": dict.fromkeys(("inactive_file", "cache"), figures.memory_cache_bytes),
        }
    return document


def _cpu(look: StatsSample | None, cpus: int) -> Document:
    if look is None:
        return {"cpu_usage": dict.fromkeys(_USAGE, 0), "throttling_data": dict.fromkeys(_THROTTLING, 0)}
    return {
        "cpu_usage": {key: getattr(look.figures, name) for key, name in _USAGE.items()},
        "throttling_data": {key: getattr(look.figures, name) for key, name in _THROTTLING.items()},
        "system_cpu_usage": look.machine_ns,
        "online_cpus": cpus,
    }


def _traffic(figures: ContainerFigures) -> Document:
    ways = {"rx": "received", "tx": "sent"}
    counted = ("bytes", "packets", "errors", "dropped")
    return {f"{way}_{what}": getattr(figures, f"{name}_{what}") for way, name in ways.items() for what in counted}

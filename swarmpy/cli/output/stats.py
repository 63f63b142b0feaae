"""Table rows for cluster stats. A value that is not known prints as `-`, and is null in JSON."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec

from swarmpy.cli.output.formats import Row
from swarmpy.util import units
from swarmpy.util.ids import short_id

if TYPE_CHECKING:
    from swarmpy.model.reports.stats import NodeStats, ServiceStats, TaskStats, Usage

UNKNOWN: Final = "-"
_IO: Final = {"NET IN / OUT": "NetIO", "DISK READ / WRITE": "BlockIO"}
_TRAFFIC: Final = {"CONNS": "Connections", "REQ/S": "Requests", "ERR/S": "Errors"}
SERVICE_COLUMNS: Final = {
    "SERVICE": "Name",
    "TASKS": "Tasks",
    "CPU %": "CPUPerc",
    "MEMORY": "MemUsage",
    **_IO,
    **_TRAFFIC,
}
TASK_COLUMNS: Final = {
    "ID": "ID",
    "NAME": "Name",
    "NODE": "Node",
    "CPU %": "CPUPerc",
    "MEMORY": "MemUsage",
    **_IO,
    **_TRAFFIC,
}
NODE_COLUMNS: Final = {
    "NODE": "Name",
    "TASKS": "Tasks",
    "CPU %": "CPUPerc",
    "MEMORY": "MemUsage",
    "DISK": "DiskPerc",
    **_IO,
    **_TRAFFIC,
}


def service_row(stats: ServiceStats) -> Row:
    is_whole = stats.measured_tasks == stats.running_tasks
    tasks = str(stats.running_tasks) if is_whole else f"{stats.running_tasks} ({stats.measured_tasks} measured)"
    return {**_common_fields(stats), "Tasks": tasks, "Totals": msgspec.structs.asdict(stats.totals)}


def task_row(stats: TaskStats) -> Row:
    return {
        **_common_fields(stats),
        "Node": stats.node_name,
        "MemUsage": _memory(stats.usage, stats.memory_limit_bytes),
        "Totals": msgspec.structs.asdict(stats.totals),
    }


def node_row(stats: NodeStats) -> Row:
    """Return a node's row. Its CPU percentage is that of the whole machine, not of one core."""
    cores = stats.usage.cpu_cores
    return {
        **_common_fields(stats),
        "Tasks": str(stats.running_tasks),
        "CPUPerc": _percent(cores / stats.cpu_count if cores is not None and stats.cpu_count else None),
        "MemUsage": _memory(stats.usage, stats.memory_total_bytes),
        "DiskPerc": _percent(stats.disk_ratio),
        "UnknownReason": stats.unknown_reason,
    }


def unknown_node_notes(nodes: Sequence[NodeStats]) -> list[str]:
    """Return one line for each reason why nodes have no sample."""
    names: dict[str, list[str]] = {}
    for node in nodes:
        if node.unknown_reason:
            names.setdefault(node.unknown_reason, []).append(node.name)
    return [f"{_summarize(some)}: {reason}" for reason, some in names.items()]


def _summarize(names: Sequence[str], shown: int = 3) -> str:
    return ", ".join(names[:shown]) + (f" and {len(names) - shown} more" if len(names) > shown else "")


def _common_fields(stats: ServiceStats | TaskStats | NodeStats) -> dict[str, Any]:
    usage = stats.usage
    return {
        "ID": short_id(stats.id),
        "Name": stats.name,
        "CPUPerc": _percent(usage.cpu_cores),
        "MemUsage": _memory(usage, None),
        "NetIO": _rates(usage.received_bytes_per_s, usage.sent_bytes_per_s),
        "BlockIO": _rates(usage.read_bytes_per_s, usage.written_bytes_per_s),
        "Connections": _known(usage.connections, "{:.0f}".format),
        "Requests": _known(usage.requests_per_s, _per_second),
        "Errors": _known(usage.errors_per_s, _per_second),
        "Usage": msgspec.structs.asdict(usage),
    }


def _known(value: float | None, format_value: Callable[[float], str]) -> str:
    return UNKNOWN if value is None else format_value(value)


def _percent(ratio: float | None) -> str:
    return _known(ratio, "{:.1%}".format)


def _per_second(rate: float) -> str:
    return f"{rate:.3g}" if rate < 100 else f"{rate:.0f}"


def _size(size_bytes: float) -> str:
    return units.human_bytes(round(size_bytes))


def _memory(usage: Usage, limit_bytes: int | None) -> str:
    used = _known(usage.memory_bytes, _size)
    return f"{used} / {_size(limit_bytes)}" if limit_bytes else used


def _rates(first: float | None, second: float | None) -> str:
    return UNKNOWN if first is None or second is None else f"{_size(first)}/s / {_size(second)}/s"

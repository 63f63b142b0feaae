"""The filters and functions that templates use. They return plain text, which the templates escape."""

from __future__ import annotations

import shlex
from typing import Any, Final
from urllib.parse import quote, urlencode

from swarmpy.cli.access.grants import format_expiry, format_grants
from swarmpy.cli.output import summaries
from swarmpy.dashboard import status
from swarmpy.dashboard.time_zones import in_browser_zone
from swarmpy.model.access.users import Role
from swarmpy.model.spec.secret_variables import secret_variables
from swarmpy.model.states import enum_name
from swarmpy.model.workload.rollout_progress import is_canary
from swarmpy.parsing import autoscaling, backup, rollout
from swarmpy.registry.names import without_digest
from swarmpy.util.ids import short_id
from swarmpy.util.units import format_duration, human_bytes

UNKNOWN: Final = "–"
_AGE_UNITS: Final = ((86400, "d"), (3600, "h"), (60, "min"), (1, "s"))


def link(section: str, name: str) -> str:
    """Return the URL of an object's page."""
    return f"/{section}/{quote(name, safe='', errors='replace')}"


def logs_link(**parameters: str | int) -> str:
    """Return the URL of the log page, without the empty parameters."""
    return f"/logs?{urlencode({name: value for name, value in parameters.items() if value}, errors='replace')}"


def number(value: float | None) -> str:
    """Format a measurement with about three significant digits."""
    if value is None:
        return UNKNOWN
    if abs(value) >= 100:
        return f"{value:,.0f}"
    return f"{value:.{1 if abs(value) >= 10 else 2}f}".rstrip("0").rstrip(".")


def size(size_bytes: float | None) -> str:
    return UNKNOWN if size_bytes is None else human_bytes(round(size_bytes), " ")


def cpu(cores: float | None) -> str:
    """Format CPU usage as `top` does: 100% is one core."""
    return UNKNOWN if cores is None else f"{number(round(cores * 100, 1))}%"


def rate(per_s: float | None) -> str:
    return UNKNOWN if per_s is None else f"{number(per_s)}/s"


def latency(duration_s: float | None) -> str:
    return UNKNOWN if duration_s is None else f"{number(duration_s * 1000)} ms"


def throughput(bytes_per_s: float | None) -> str:
    return UNKNOWN if bytes_per_s is None else f"{size(bytes_per_s)}/s"


def percent(part: float | None, whole: float | None) -> float:
    """Return `part` as a percentage of `whole`, limited to 100, for the width of a bar."""
    return round(min(100.0, 100 * part / whole), 1) if part and whole else 0.0


def age(seconds: float) -> str:
    """Format a duration in its largest unit: `5 min`."""
    return next((f"{int(seconds // unit_s)} {unit}" for unit_s, unit in _AGE_UNITS if seconds >= unit_s), "0 s")


def local_time(at: float, pattern: str = "%Y-%m-%d %H:%M:%S %Z") -> str:
    return in_browser_zone(at).strftime(pattern)


def time_zone(at: float) -> str:
    """Return the name of the zone that `local_time` uses, such as `Europe/Berlin`."""
    return str(in_browser_zone(at).tzinfo)


def plural(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


FILTERS: Final[dict[str, Any]] = {
    "age": age,
    "autoscaling_settings": autoscaling.format_settings,
    "backup_settings": backup.format_settings,
    "cpu": cpu,
    "duration": format_duration,
    "enum": enum_name,
    "expiry": format_expiry,
    "grants": format_grants,
    "image_or_command": summaries.image_or_command,
    "latency": latency,
    "local_time": local_time,
    "number": number,
    "plural": plural,
    "ports": summaries.format_published_ports,
    "rate": rate,
    "reason": summaries.task_status_reason,
    "rollout_settings": rollout.format_settings,
    "role": status.node_role,
    "secret_variables": secret_variables,
    "shell": shlex.quote,
    "short_id": short_id,
    "size": size,
    "time_zone": time_zone,
    "without_digest": without_digest,
}
GLOBALS: Final[dict[str, Any]] = {
    "is_canary": is_canary,
    "link": link,
    "logs_link": logs_link,
    "percent": percent,
    "roles": tuple(Role),
    "node_badge": status.node_badge,
    "run_badge": status.run_badge,
    "task_badge": status.task_badge,
    "task_waits": status.task_waits,
    "version_badge": status.version_badge,
}

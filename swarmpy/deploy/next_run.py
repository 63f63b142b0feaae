"""The messages about a scheduled job: when it runs next, and that `TZ` does not affect its schedule. No I/O."""

from __future__ import annotations

from datetime import datetime
from typing import Final

from swarmpy.errors import SwarmError
from swarmpy.model.spec.schedule import load_timezone
from swarmpy.model.spec.service_spec import Schedule, ServiceSpec

_UTC_NAMES: Final = ("", "UTC", "UTC0", "GMT", "GMT0", "Universal")


def describe_next_run(schedule: Schedule, at: float) -> str:
    """Return a line such as `next run at 2026-03-01 09:00 America/Chicago`."""
    try:
        zone, name = load_timezone(schedule.timezone), schedule.timezone or "UTC"
    except SwarmError:  # the managers know a zone that this machine does not
        zone, name = load_timezone(""), "UTC"
    return f"next run at {datetime.fromtimestamp(at, zone):%Y-%m-%d %H:%M} {name}"


def timezone_note(spec: ServiceSpec, *, is_from_file: bool) -> str:
    """Return a note if a job sets `TZ` but leaves its schedule in UTC; otherwise an empty string."""
    variables = dict(entry.partition("=")[::2] for entry in spec.task.container.env)
    zone, schedule = variables.get("TZ", "").removeprefix(":"), spec.mode.schedule
    if schedule is None or schedule.timezone or zone.removeprefix("Etc/") in _UTC_NAMES:
        return ""
    try:
        load_timezone(zone)
    except SwarmError:  # TZ is not a zone name, but for example a file or a POSIX rule
        zone = "ZONE"
    in_file = f'write `schedule: {{cron: "{schedule.cron}", timezone: {zone}}}`'
    fix = in_file if is_from_file else f"run `swarmpy service update --schedule-timezone {zone} {spec.name}`"
    return f"Note: the schedule of {spec.name} is in UTC, since TZ does not affect it: {fix}"

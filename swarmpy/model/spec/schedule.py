"""Evaluation of cron schedules. The current time is always an argument."""

from __future__ import annotations

from datetime import UTC, datetime, tzinfo
from functools import lru_cache
from itertools import islice, takewhile
from typing import Final, NamedTuple

from swarmpy.errors import invalid
from swarmpy.model.spec.service_spec import Schedule

MAX_COUNTED: Final = 100
"""The maximum number of elapsed run times that are counted."""

_MACROS: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_SYNTAX_HINT: Final = (
    "write minute, hour, day of the month, month and day of the week, such as '*/5 * * * *' or '0 2 * * MON'"
)


class DueTimes(NamedTuple):
    """Elapsed run times of a schedule: the latest, their count (at most `MAX_COUNTED`), and the next future one."""

    last_at: float
    passed: int
    next_at: float


def next_run_after(schedule: Schedule, now_s: float) -> float:
    """Return the first run time of a schedule after `now_s`. Both are Unix timestamps.

    Raises:
        SwarmError: INVALID_ARGUMENT if the cron expression or time zone is invalid, or the schedule never fires.
    """
    from cronsim import CronSim, CronSimError  # only needed for scheduled jobs

    text = _MACROS.get(schedule.cron, schedule.cron)
    if len(text.split()) != 5:
        raise invalid(f"{schedule.cron!r} is not a valid schedule: {_SYNTAX_HINT}")
    start = datetime.fromtimestamp(now_s, load_timezone(schedule.timezone))
    try:
        # In the hour that repeats when daylight saving time ends, CronSim also yields times of its first pass.
        return next(at.timestamp() for at in CronSim(text, start) if at.timestamp() > now_s)
    except StopIteration:
        raise invalid(f"the schedule {schedule.cron!r} never runs: that date does not exist") from None
    except CronSimError as error:
        if _has_valid_fields(text):
            raise invalid(f"the schedule {schedule.cron!r} never runs: that date does not exist") from None
        raise invalid(f"{schedule.cron!r} is not a valid schedule ({str(error).lower()}): {_SYNTAX_HINT}") from error


def find_due_runs(schedule: Schedule, next_at: float, now_s: float) -> DueTimes | None:
    """Return the run times that have elapsed from `next_at` on, or None if `next_at` is still in the future."""
    from cronsim import CronSim

    if now_s < next_at:
        return None
    text, here = _MACROS.get(schedule.cron, schedule.cron), load_timezone(schedule.timezone)
    # CronSim excludes its start time in both directions.
    later = (at.timestamp() for at in CronSim(text, datetime.fromtimestamp(next_at, here)))
    count = 1 + sum(1 for _ in islice(takewhile(lambda at: at <= now_s, later), MAX_COUNTED - 1))
    last = next(CronSim(text, datetime.fromtimestamp(now_s + 1, here), reverse=True)).timestamp()
    return DueTimes(max(last, next_at), count, next_run_after(schedule, now_s))


def is_too_far_ahead(schedule: Schedule, next_at: float, now_s: float) -> bool:
    """Return whether `next_at` is beyond the next two run times, which means that a wrong clock computed it.

    Managers' clocks differ slightly, so the previous leader may legitimately have stored the second run time.
    """
    return next_at > next_run_after(schedule, next_run_after(schedule, now_s))


@lru_cache(256)
def load_timezone(name: str) -> tzinfo:
    """Return the named time zone, or UTC for an empty name.

    Raises:
        SwarmError: INVALID_ARGUMENT if the name is unknown.
    """
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

    try:
        return ZoneInfo(name) if name else UTC
    except (ZoneInfoNotFoundError, ValueError, OSError):
        raise invalid(f"unknown time zone {name!r}: use a name such as Europe/Berlin, or UTC") from None


def _has_valid_fields(text: str) -> bool:
    """Return whether each cron field is valid by itself.

    If so, a rejected schedule must name an impossible date, such as 30 February.
    """
    from cronsim import CronSim, CronSimError

    minute, hour, day, _, weekday = text.split()
    try:
        CronSim(f"{minute} {hour} {day} * {weekday}", datetime.fromtimestamp(0, UTC))
        CronSim(f"{minute} {hour} * {text.split()[3]} {weekday}", datetime.fromtimestamp(0, UTC))
    except CronSimError:
        return False
    return True

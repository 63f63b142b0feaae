"""The comparison of a new version's response to its smoke test with that of the previous version. Pure.

A status is an HTTP status, `NO_RESPONSE`, or 0 if it is unknown or the response was not HTTP.
"""

from __future__ import annotations

import enum
from typing import Final

NO_RESPONSE: Final = -1
"""The status of a request that timed out, or whose connection was refused or closed."""

SLOW_START_STATUSES: Final = (NO_RESPONSE, 503)
"""Statuses that a task may also have while it is still loading. They delay readiness, but do not prove a failure."""

_WORKING: Final = frozenset((*range(100, 400), 401, 403, 429))
_NOT_IMPLEMENTED: Final = 501
"""The status of a server that does not take GET, such as the receiver of a webhook. It counts as a 4xx."""


class SmokeTestResult(enum.Enum):
    PASS = enum.auto()
    WARN = enum.auto()
    FAIL = enum.auto()


def compare_statuses(previous: int, status: int, *, has_check: bool, must_respond: bool = False) -> SmokeTestResult:
    """Return whether a new version's status is worse than the previous one, which is 0 for a first version.

    Args:
        has_check: whether the task passes a health or readiness check.
        must_respond: whether a first version without a check fails if it does not respond.
    """
    if not status or status in _WORKING:
        return SmokeTestResult.PASS
    if is_server_error(status):  # if both fail, the cause may be a dependency, and a rollback would not help
        return SmokeTestResult.WARN if is_server_error(previous) else SmokeTestResult.FAIL
    had_responded = has_responded(previous)
    if status == NO_RESPONSE:
        if not previous:
            return SmokeTestResult.FAIL if must_respond and not has_check else SmokeTestResult.WARN
        return SmokeTestResult.FAIL if had_responded else SmokeTestResult.PASS
    # A 4xx is a regression only if the previous version worked, since many APIs return 404 at their root. A new 400 is
    # always suspicious, because frameworks use it to reject a host name.
    if previous in _WORKING or (had_responded and status == 400 != previous):
        return SmokeTestResult.WARN if has_check else SmokeTestResult.FAIL
    return SmokeTestResult.WARN if status == 400 != previous else SmokeTestResult.PASS


def is_working(status: int) -> bool:
    """Return whether a status shows that the application works, although it may refuse an anonymous client."""
    return status in _WORKING


def has_responded(status: int) -> bool:
    """Return whether a status is an HTTP response other than a server error."""
    return status > 0 and not is_server_error(status)


def describe_previous(previous: int, status: int) -> str:
    """Return the part of a message that compares a bad HTTP status with the previous version's; empty if unknown."""
    if previous <= 0:
        return ""
    return (
        ", as in the previous version" if previous == status else f", but the previous version responds with {previous}"
    )


def is_server_error(status: int) -> bool:
    return status >= 500 and status != _NOT_IMPLEMENTED

"""Restart policy and backoff for standalone containers. Pure."""

from __future__ import annotations

from typing import Final

from swarmpy.backoff import exponential_s
from swarmpy.model.container import RestartKind, RestartRule

STABLE_RUN_S: Final = 10.0
"""A run that lasts this long resets the count of consecutive restarts."""
_MIN_DELAY_S: Final = 1.0
_MAX_DELAY_S: Final = 30.0


def should_restart(rule: RestartRule, *, exit_code: int, by_hand: bool, in_a_row: int) -> bool:
    """Return whether the restart policy restarts a container that has exited.

    Args:
        by_hand: whether the user stopped it.
        in_a_row: restarts since the last run of at least `STABLE_RUN_S`.
    """
    if by_hand:
        return False
    match rule.kind:
        case RestartKind.NO:
            return False
        case RestartKind.ON_FAILURE:
            return exit_code != 0 and (not rule.most or in_a_row < rule.most)
        case RestartKind.ALWAYS | RestartKind.UNLESS_STOPPED:
            return True


def should_start_with_node(rule: RestartRule, *, exit_code: int, by_hand: bool, in_a_row: int) -> bool:
    """Return whether a stopped container is started when the node restarts.

    With ALWAYS it is started even if the user stopped it; that is the difference from UNLESS_STOPPED.
    """
    if rule.kind is RestartKind.ALWAYS:
        return True
    return should_restart(rule, exit_code=exit_code, by_hand=by_hand, in_a_row=in_a_row)


def time_until_restart_s(next_run_at: float, now: float) -> float:
    """Return the seconds until the Unix time `next_run_at`, capped in case the clock was set back."""
    return min(_MAX_DELAY_S, max(0.0, next_run_at - now))


def retry_delay_s(overdue_s: float) -> float:
    """Return the delay before retrying a restart that could not begin: the time it is overdue, within 1 to 30 s."""
    return min(_MAX_DELAY_S, max(_MIN_DELAY_S, overdue_s))


def backoff_s(consecutive_restarts: int) -> float:
    """Return the backoff in seconds after `consecutive_restarts` consecutive restarts: 0, 1, 2, 4, ... up to 30."""
    return (
        exponential_s(consecutive_restarts - 1, base_s=_MIN_DELAY_S, cap_s=_MAX_DELAY_S)
        if consecutive_restarts
        else 0.0
    )

"""Restart policy and backoff for standalone containers. Pure."""

from __future__ import annotations

from typing import Final

from swarmpy.model.container import RestartKind, RestartRule

LASTED_S: Final = 10.0
"""A run that lasts this long resets the count of consecutive restarts."""
_FIRST_S: Final = 1.0
_LONGEST_S: Final = 30.0


def runs_again(rule: RestartRule, *, exit_code: int, by_hand: bool, in_a_row: int) -> bool:
    """Return whether the restart policy restarts a container that has exited.

    Args:
        by_hand: whether the user stopped it.
        in_a_row: restarts since the last run of at least `LASTED_S`.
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


def comes_back(rule: RestartRule, *, exit_code: int, by_hand: bool, in_a_row: int) -> bool:
    """Return whether a stopped container is started when the node restarts.

    With ALWAYS it is started even if the user stopped it; that is the difference from UNLESS_STOPPED.
    """
    if rule.kind is RestartKind.ALWAYS:
        return True
    return runs_again(rule, exit_code=exit_code, by_hand=by_hand, in_a_row=in_a_row)


def due_in_s(next_run_at: float, now: float) -> float:
    """Return the seconds until the Unix time `next_run_at`, capped in case the clock was set back."""
    return min(_LONGEST_S, max(0.0, next_run_at - now))


def retry_delay_s(overdue_s: float) -> float:
    """Return the delay before retrying a restart that could not begin: the time it is overdue, within 1 to 30 s."""
    return min(_LONGEST_S, max(_FIRST_S, overdue_s))


def delay_s(in_a_row: int) -> float:
    """Return the backoff in seconds after `in_a_row` consecutive restarts: 0, 1, 2, 4, ... up to 30."""
    return min(_LONGEST_S, _FIRST_S * float(2 ** min(in_a_row - 1, 16))) if in_a_row else 0.0

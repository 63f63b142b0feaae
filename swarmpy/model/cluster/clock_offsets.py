"""Wrong clocks: limits on skew, its description in messages, and waits across a jump."""

from typing import Final

from swarmpy.util.units import human_duration

MAX_NODE_OFFSET_S: Final = 60.0
MAX_CLIENT_OFFSET_S: Final = 300.0
"""The tolerated offset between a client's clock and the swarm's.

It is generous, because a client reads its clock before a login that may wait for a password.
"""
CLOCK_FIX: Final = "check both with `timedatectl`, and run `timedatectl set-ntp true` where the time is wrong"


def describe_offset(offset_s: float) -> str:
    """Return a text such as `2 hours ahead of`, to stand between the names of two clocks."""
    return f"{human_duration(abs(offset_s)).lower()} {'ahead of' if offset_s > 0 else 'behind'}"


def wait_start(started_at: float, jumped_at: float, now: float) -> float:
    """Return when a wait began: at the stored time `started_at`, or at the clock's last jump if that came later.

    `jumped_at` is 0 if the clock has not jumped. After a jump back, `started_at` may be in the future.
    """
    return jumped_at if jumped_at and not jumped_at <= started_at <= now else started_at

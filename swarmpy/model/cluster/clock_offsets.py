"""Limits on clock skew, and its description in messages."""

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

"""Delays for exponential backoff, for loops that do their own waiting. To retry one call, use `swarmpy.util.retry`."""

from __future__ import annotations

import random
from typing import Final

_MAX_EXPONENT: Final = 32


def exponential_s(doublings: int, *, base_s: float, cap_s: float) -> float:
    """Return `min(cap_s, base_s * 2**doublings)`, however large the count is."""
    return min(cap_s, base_s * 2.0 ** min(doublings, _MAX_EXPONENT))


def full_jitter_s(failures: int, rng: random.Random, *, base_s: float, cap_s: float) -> float:
    """Return a random delay in seconds, uniform between 0 and `exponential_s`."""
    return rng.uniform(0.0, exponential_s(failures, base_s=base_s, cap_s=cap_s))

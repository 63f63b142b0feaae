"""Weighted round-robin between a service's stable backends and its canaries, for each kind of load balancer."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Final, TypeVar

T = TypeVar("T")

MAX_WEIGHT: Final = 256
"""The highest server weight that HAProxy accepts."""
MAX_EXTRA_TURNS: Final = 1024
"""The maximum number of entries that weighting adds to a round-robin cycle.

For a published port, each entry costs an nftables rule.
"""
_TOLERANCE: Final = 0.02


@lru_cache(maxsize=256)
def task_weights(stable_count: int, canary_count: int, share: float) -> tuple[int, int]:
    """Return the smallest weights of a stable task and of a canary that give all canaries `share` of the traffic."""
    ratio = share * stable_count / ((1 - share) * canary_count)
    factor = min(MAX_WEIGHT, max(ratio, 1 / ratio))
    small = next(n for n in itertools.count(1) if abs(round(n * factor) / (n * factor) - 1) <= _TOLERANCE)
    large = round(small * factor)
    return (small, large) if ratio >= 1 else (large, small)


def weighted_cycle(backends: Iterable[tuple[T, float]]) -> list[T]:
    """Return one cycle of weighted round-robin: a list in which backends repeat according to their weight.

    Args:
        backends: each backend with its `Backend.canary_weight`. If all backends have a weight, or none has, each
            backend appears once.
    """
    pairs = list(backends)
    stable = [backend for backend, share in pairs if not share]
    if len(stable) in (0, len(pairs)):
        return [backend for backend, _ in pairs]
    canaries = [backend for backend, share in pairs if share]
    share = max(share for _, share in pairs)
    stable_weight, canary_weight = task_weights(len(stable), len(canaries), share)
    length, canary_turns = stable_weight * len(stable) + canary_weight * len(canaries), canary_weight * len(canaries)
    if length > len(pairs) + MAX_EXTRA_TURNS or MAX_WEIGHT in (stable_weight, canary_weight):
        # Cap the cycle's length. The canaries keep their share of the traffic, but the load becomes uneven among the
        # canaries and among the stable backends.
        length = len(pairs) + MAX_EXTRA_TURNS
        canary_turns = min(length - 1, max(1, round(length * share)))
    return _interleave(stable, canaries, length, canary_turns)


def _interleave(stable: Sequence[T], canaries: Sequence[T], length: int, canary_turns: int) -> list[T]:
    """Return a round-robin order of `length` backends, of which `canary_turns` are canaries, evenly spaced."""
    groups = (itertools.cycle(stable), itertools.cycle(canaries))
    return [next(groups[(turn + 1) * canary_turns // length - turn * canary_turns // length]) for turn in range(length)]

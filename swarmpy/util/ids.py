"""Object IDs: 25 base-36 characters as in Docker Swarm, generated from an injected random source."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Final

ALPHABET: Final = "0123456789abcdefghijklmnopqrstuvwxyz"
ID_LENGTH: Final = 25
SHORT_ID_LENGTH: Final = 12
"""The length to which Docker abbreviates IDs, in output and in container hostnames."""

RandomBytes = Callable[[int], bytes]


def base36(number: int, width: int) -> str:
    """Return `number` (>= 0) in base 36, padded with zeros to at least `width` digits."""
    pairs, text = _digit_pairs(), ""
    while number:
        number, last = divmod(number, 36 * 36)
        text = pairs[last] + text
    return text.lstrip("0").rjust(width, "0")


@cache
def _digit_pairs() -> tuple[str, ...]:
    return tuple(first + second for first in ALPHABET for second in ALPHABET)


def short_id(full: str, *, no_trunc: bool = False) -> str:
    """Return the abbreviated form of an ID or digest, or the full value with `no_trunc`."""
    return full if no_trunc else full.removeprefix("sha256:")[:SHORT_ID_LENGTH]


def new_id(random_bytes: RandomBytes) -> str:
    """Return a new id: 128 random bits, 25 characters.

    Args:
        random_bytes: returns that many random bytes (`os.urandom` in a process, seeded in a test).
    """
    return base36(int.from_bytes(random_bytes(16), "big"), ID_LENGTH)

"""Syntax of ulimits: `nofile=1024:2048`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from swarmpy.errors import invalid
from swarmpy.model.spec.kernel import ULIMITS
from swarmpy.model.spec.service_spec import Ulimit

ULIMIT_NAMES: Final = ULIMITS


def parse_ulimit(text: str) -> Ulimit:
    """Parse `name=soft[:hard]`. -1 means unlimited, and the hard limit defaults to the soft one."""
    name, equals, amounts = text.partition("=")
    soft, colon, hard = amounts.partition(":")
    if not equals:
        raise invalid(f'invalid ulimit "{text}": use NAME=SOFT[:HARD]')
    return build_ulimit(name, soft, hard if colon else soft)


def build_ulimit(name: str, soft: str, hard: str) -> Ulimit:
    """Build a validated `Ulimit` from strings.

    Raises:
        SwarmError: INVALID_ARGUMENT for an unknown name, an invalid number, or a soft limit above the hard one.
    """
    name = name.lower()
    if name not in ULIMIT_NAMES:
        raise invalid(f'unknown ulimit "{name}": use one of {", ".join(ULIMIT_NAMES)}')
    limit = Ulimit(name=name, soft=_parse_limit(name, soft), hard=_parse_limit(name, hard))
    if limit.hard != -1 and not -1 < limit.soft <= limit.hard:
        raise invalid(f"ulimit {name}: the soft limit {limit.soft} is above the hard limit {limit.hard}")
    return limit


def merge_ulimits(
    current: Iterable[Ulimit], added: Iterable[Ulimit], removed: Iterable[str] = ()
) -> tuple[Ulimit, ...]:
    """Return `current` without the `removed` names and with `added`, which replace limits of the same name."""
    removed_names = {name.lower() for name in removed}
    limits = {limit.name: limit for limit in current if limit.name not in removed_names}
    limits.update({limit.name: limit for limit in added})
    return tuple(limits.values())


def _parse_limit(name: str, text: str) -> int:
    try:
        amount = int(text)
    except ValueError:
        amount = -2
    if amount < -1:
        raise invalid(f'ulimit {name}: invalid value "{text}": use a non-negative integer, or -1 for unlimited')
    if amount >= 2**63:
        raise invalid(f"ulimit {name}: {text} is too large: use -1 for unlimited")
    return amount

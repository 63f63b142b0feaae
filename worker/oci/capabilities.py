"""Linux capabilities of a container: Docker's default set, adjusted by `cap_add` and `cap_drop`."""

from __future__ import annotations

from collections.abc import Iterable

from swarmpy.errors import invalid, precondition
from swarmpy.model.spec.kernel import ALL, CAPABILITIES, DEFAULT_CAPABILITIES, capability_name


def capabilities_from_mask(bits: int) -> frozenset[str]:
    """Return the capability names in a bit mask such as `CapBnd`, ignoring unknown bits."""
    return frozenset(name for bit, name in enumerate(CAPABILITIES) if bits >> bit & 1)


def normalize_capability(text: str) -> str:
    """Return `CAP_NET_ADMIN` for `net_admin` or `CAP_NET_ADMIN`, `CAP_ALL` for `ALL`.

    Raises:
        SwarmError: INVALID_ARGUMENT, there is no such capability.
    """
    name = capability_name(text)
    if not name:
        raise invalid(f"unknown capability {text!r}; use a name such as NET_ADMIN, or ALL")
    return name


def effective_capabilities(add: Iterable[str], drop: Iterable[str], available: frozenset[str]) -> tuple[str, ...]:
    """Return a container's capabilities in the kernel's order, following Docker's rules.

    Drops apply to the default set first, then additions. So `drop ALL` with `add KILL` leaves only KILL, and `add ALL`
    with `drop KILL` leaves everything except KILL.

    Args:
        available: the capabilities that this node can grant.

    Raises:
        SwarmError: INVALID_ARGUMENT for an unknown name; FAILED_PRECONDITION for one that this node cannot grant.
    """
    added = {normalize_capability(text) for text in add}
    dropped = {normalize_capability(text) for text in drop}
    missing = sorted(added - {ALL} - available)
    if missing:
        raise precondition(f"this node cannot grant the capability {missing[0]}: swarmpyd itself does not have it")
    base = available if ALL in added else DEFAULT_CAPABILITIES & available
    remaining = frozenset[str]() if ALL in dropped else base - dropped
    return sort_capabilities(remaining | (added - {ALL}))


def sort_capabilities(names: Iterable[str]) -> tuple[str, ...]:
    """Return capabilities in the kernel's order."""
    present = frozenset(names)
    return tuple(name for name in CAPABILITIES if name in present)

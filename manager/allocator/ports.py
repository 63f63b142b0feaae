"""Allocation of published port numbers, per bind address. Pure."""

from __future__ import annotations

from collections import Counter

from swarmpy.manager.allocator.pools import Pool
from swarmpy.model.endpoints import addresses_meet


class PortNumbers:
    """The published ports of one transport protocol. A port may be allocated once per address.

    Host-mode ports belong to nodes rather than the cluster, so any number of services may share one. They are only
    excluded from dynamic allocation.
    """

    def __init__(self, first: int, last: int) -> None:
        self._pool = Pool(first, last)
        self._held: dict[int, set[str]] = {}
        self._on_hosts: Counter[int] = Counter()

    def take(self, address: str = "") -> int | None:
        """Allocate, on `address`, a port that is unused on every address; return None if there is none."""
        number = self._pool.take()
        if number is not None:
            self._held[number] = {address}
        return number

    def hold(self, number: int, address: str = "") -> bool:
        """Allocate a specific port on an address; return False if it is in use on an address that may overlap."""
        held = self._held.get(number, set())
        if any(addresses_meet(address, other) for other in held):
            return False
        self._held[number] = held | {address}
        self._pool.hold(number)
        return True

    def release(self, number: int, address: str = "") -> None:
        """Release a port. Does nothing if it is not allocated."""
        self._held.get(number, set()).discard(address)
        self._tidy(number)

    def hold_on_hosts(self, number: int) -> None:
        """Exclude a host-mode port from dynamic allocation."""
        self._on_hosts[number] += 1
        self._pool.hold(number)

    def release_on_hosts(self, number: int) -> None:
        """Undo one `hold_on_hosts`."""
        if self._on_hosts[number]:
            self._on_hosts[number] -= 1
        self._tidy(number)

    def _tidy(self, number: int) -> None:
        if not self._held.get(number) and not self._on_hosts[number]:
            self._held.pop(number, None)
            del self._on_hosts[number]
            self._pool.release(number)

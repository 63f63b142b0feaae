"""Pools of numbers, and of published ports by bind address. Both reuse a released number last. Pure."""

from __future__ import annotations

from collections import Counter

from swarmpy.model.networking.endpoints import addresses_conflict


class IntegerPool:
    """A pool of the integers `first`..`last`. Released numbers are reused last.

    A removed service's DNS names and listeners stay cached for a few seconds, so its number should not be reused soon.
    """

    def __init__(self, first: int, last: int) -> None:
        self._next = first
        self._first = first
        self._last = last
        self._allocated: set[int] = set()
        self._released: dict[int, None] = {}

    def allocate(self) -> int | None:
        """Allocate and return a free number; None if there is none."""
        while self._next <= self._last:
            number = self._next
            self._next += 1
            if number not in self._allocated and number not in self._released:
                self._allocated.add(number)
                return number
        for number in self._released:
            self.reserve(number)
            return number
        return None

    def reserve(self, number: int) -> bool:
        """Allocate a specific number, which may be outside the range; return False if it is already allocated."""
        if number in self._allocated:
            return False
        self._allocated.add(number)
        self._released.pop(number, None)
        return True

    def release(self, number: int) -> None:
        """Release a number. Does nothing if it is not allocated."""
        if number not in self._allocated:
            return
        self._allocated.remove(number)
        if self._first <= number <= self._last:
            self._released[number] = None


class PortPool:
    """The published ports of one transport protocol. A port may be allocated once per address.

    Host-mode ports belong to nodes rather than the cluster, so any number of services may share one. They are only
    excluded from dynamic allocation.
    """

    def __init__(self, first: int, last: int) -> None:
        self._pool = IntegerPool(first, last)
        self._addresses_by_port: dict[int, set[str]] = {}
        self._host_port_counts: Counter[int] = Counter()

    def allocate(self, address: str = "") -> int | None:
        """Allocate, on `address`, a port that is unused on every address; return None if there is none."""
        number = self._pool.allocate()
        if number is not None:
            self._addresses_by_port[number] = {address}
        return number

    def reserve(self, number: int, address: str = "") -> bool:
        """Allocate a specific port on an address; return False if it is in use on an address that may overlap."""
        addresses = self._addresses_by_port.get(number, set())
        if any(addresses_conflict(address, other) for other in addresses):
            return False
        self._addresses_by_port[number] = addresses | {address}
        self._pool.reserve(number)
        return True

    def release(self, number: int, address: str = "") -> None:
        """Release a port. Does nothing if it is not allocated."""
        self._addresses_by_port.get(number, set()).discard(address)
        self._release_if_unused(number)

    def reserve_host_port(self, number: int) -> None:
        """Exclude a host-mode port from dynamic allocation."""
        self._host_port_counts[number] += 1
        self._pool.reserve(number)

    def release_host_port(self, number: int) -> None:
        """Undo one `reserve_host_port`."""
        if self._host_port_counts[number]:
            self._host_port_counts[number] -= 1
        self._release_if_unused(number)

    def _release_if_unused(self, number: int) -> None:
        if not self._addresses_by_port.get(number) and not self._host_port_counts[number]:
            self._addresses_by_port.pop(number, None)
            del self._host_port_counts[number]
            self._pool.release(number)

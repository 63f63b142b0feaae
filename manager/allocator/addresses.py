"""IP address allocation within one network, with a delay before released addresses are reused. Pure."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network
from typing import Final

from swarmpy.model.networking.network import Network

COOLDOWN_S: Final = 30.0
"""Cooldown before a released address is reused, since other nodes may still associate it with its last owner."""


class AddressPool:
    """The address pool of a network. The network, broadcast, gateway and auxiliary addresses are reserved.

    Allocation follows a stored cursor that only moves forward. Until it wraps around, the addresses ahead of it have
    never been allocated. A new leader, which does not know which addresses were freed recently, can therefore allocate
    without waiting.
    """

    def __init__(self, network: Network, known_since_s: float) -> None:
        """
        Args:
            known_since_s: monotonic time since which this leader has seen every freed address; `-inf` for a new
                network.
        """
        subnet = IPv4Network(network.subnet)
        ip_range = IPv4Network(network.spec.ip_range or subnet)
        others = map(IPv4Address, (network.gateway, *network.spec.aux_addresses.values()))
        reserved = (subnet.network_address, subnet.broadcast_address, *others)
        self.subnet = subnet
        self.cursor = network.cursor
        self._first = int(ip_range.network_address)
        self._size = ip_range.num_addresses
        self._reserved = {int(address) - self._first for address in reserved if address in ip_range}
        self._allocated: set[int] = set()
        self._out_of_range: set[int] = set()  # explicitly requested addresses outside the allocatable range
        self._cooldowns: dict[int, float] = {}
        self._initial_cooldown_end_s = known_since_s + COOLDOWN_S

    @property
    def size(self) -> int:
        """The number of allocatable addresses."""
        return self._size - len(self._reserved)

    @property
    def unallocated_count(self) -> int:
        return self.size - len(self._allocated)

    @property
    def allocated(self) -> frozenset[str]:
        """The addresses currently allocated."""
        return frozenset(str(IPv4Address(self._first + offset)) for offset in (*self._allocated, *self._out_of_range))

    def allocate(self, now_s: float) -> str | None:
        """Allocate and return a free address; None if none is available now."""
        if not self.free_count(now_s):
            return None
        for _ in range(self._size):
            if self.is_in_initial_cooldown(now_s):
                break
            offset = self.cursor % self._size
            self.cursor += 1
            if offset not in self._allocated and offset not in self._cooldowns and offset not in self._reserved:
                self._allocated.add(offset)
                return str(IPv4Address(self._first + offset))
        return None

    def reserve(self, address: str) -> bool:
        """Allocate a specific address, even during its cooldown; return False if it is already allocated."""
        offset = self._offset(address)
        allocated = self._allocated if 0 <= offset < self._size and offset not in self._reserved else self._out_of_range
        if offset in allocated:
            return False
        self._cooldowns.pop(offset, None)
        allocated.add(offset)
        return True

    def release(self, address: str, now_s: float) -> None:
        """Release an address and start its cooldown. Does nothing if it is not allocated."""
        offset = self._offset(address)
        self._out_of_range.discard(offset)
        if offset in self._allocated:
            self._allocated.remove(offset)
            self._cooldowns[offset] = now_s + COOLDOWN_S

    def release_unused(self, address: str) -> None:
        """Release an address that was never used, without a cooldown."""
        self._allocated.discard(self._offset(address))
        self._out_of_range.discard(self._offset(address))

    def free_count(self, now_s: float) -> int:
        """Return an upper bound on the number of addresses available now."""
        while self._cooldowns:
            offset, cooldown_end_s = next(iter(self._cooldowns.items()))
            if cooldown_end_s > now_s:
                break
            del self._cooldowns[offset]
        return 0 if self.is_in_initial_cooldown(now_s) else self.unallocated_count - len(self._cooldowns)

    def next_free_s(self, now_s: float) -> float | None:
        """Return when the next cooldown ends; None if there is none."""
        if self.is_in_initial_cooldown(now_s):
            return self._initial_cooldown_end_s
        return next(iter(self._cooldowns.values()), None)

    def is_in_initial_cooldown(self, now_s: float) -> bool:
        """Return whether allocation must still wait after a leader change.

        A new leader does not know which addresses its predecessor had just released. Addresses are allocated in order,
        so such an address can come up only after `cursor` has gone through the whole range once.
        """
        return self.cursor >= self._size and now_s < self._initial_cooldown_end_s

    def _offset(self, address: str) -> int:
        return int(IPv4Address(address)) - self._first

"""IP address allocation within one network, with a delay before released addresses are reused. Pure."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network
from typing import Final

from swarmpy.model.network import Network

REUSE_AFTER_S: Final = 30.0
"""Cooldown before a released address is reused, since other nodes may still associate it with its last owner."""


class AddressPool:
    """The address pool of a network. The network, broadcast, gateway and auxiliary addresses are reserved.

    Allocation follows a stored cursor that only moves forward. Until it wraps around, the addresses ahead of it have
    never been allocated. A new leader, which does not know about recent releases, can therefore allocate without
    waiting.
    """

    def __init__(self, network: Network, known_since_s: float) -> None:
        """
        Args:
            known_since_s: monotonic time since which all releases are known; `-inf` for a new network.
        """
        subnet = IPv4Network(network.subnet)
        given_from = IPv4Network(network.spec.ip_range or subnet)
        others = map(IPv4Address, (network.gateway, *network.spec.aux_addresses.values()))
        reserved = (subnet.network_address, subnet.broadcast_address, *others)
        self.subnet = subnet
        self.cursor = network.cursor
        self._first = int(given_from.network_address)
        self._size = given_from.num_addresses
        self._reserved = {int(address) - self._first for address in reserved if address in given_from}
        self._held: set[int] = set()
        self._beside: set[int] = set()  # explicitly requested addresses outside the allocatable range
        self._resting: dict[int, float] = {}
        self._all_rested_s = known_since_s + REUSE_AFTER_S

    @property
    def size(self) -> int:
        """The number of allocatable addresses."""
        return self._size - len(self._reserved)

    @property
    def held(self) -> frozenset[str]:
        """The addresses currently allocated."""
        return frozenset(str(IPv4Address(self._first + offset)) for offset in (*self._held, *self._beside))

    def take(self, now_s: float) -> str | None:
        """Allocate and return a free address; None if none is available now."""
        if not self.free(now_s):
            return None
        for _ in range(self._size):
            if self._in_doubt(now_s):
                break
            offset = self.cursor % self._size
            self.cursor += 1
            if offset not in self._held and offset not in self._resting and offset not in self._reserved:
                self._held.add(offset)
                return str(IPv4Address(self._first + offset))
        return None

    def hold(self, address: str) -> bool:
        """Allocate a specific address, even during its cooldown; return False if it is already allocated."""
        offset = self._offset(address)
        held = self._held if 0 <= offset < self._size and offset not in self._reserved else self._beside
        if offset in held:
            return False
        self._resting.pop(offset, None)
        held.add(offset)
        return True

    def release(self, address: str, now_s: float) -> None:
        """Release an address and start its cooldown. Does nothing if it is not allocated."""
        offset = self._offset(address)
        self._beside.discard(offset)
        if offset in self._held:
            self._held.remove(offset)
            self._resting[offset] = now_s + REUSE_AFTER_S

    def give_back(self, address: str) -> None:
        """Release an address that was never used, without a cooldown."""
        self._held.discard(self._offset(address))
        self._beside.discard(self._offset(address))

    def free(self, now_s: float) -> int:
        """Return an upper bound on the number of addresses available now."""
        while self._resting:
            offset, rested_s = next(iter(self._resting.items()))
            if rested_s > now_s:
                break
            del self._resting[offset]
        return 0 if self._in_doubt(now_s) else self.size - len(self._held) - len(self._resting)

    def next_free_s(self, now_s: float) -> float | None:
        """Return when the next cooldown ends; None if there is none."""
        if self._in_doubt(now_s):
            return self._all_rested_s
        return next(iter(self._resting.values()), None)

    def _in_doubt(self, now_s: float) -> bool:
        """Return whether the cursor has wrapped and may reach addresses just released under an earlier leader."""
        return self.cursor >= self._size and now_s < self._all_rested_s

    def _offset(self, address: str) -> int:
        return int(IPv4Address(address)) - self._first

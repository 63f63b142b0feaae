"""Fair sharing of one network's addresses between stacks, with spare addresses for replacement tasks. Pure.

A replacement needs a second address while its predecessor runs or its address cools down, so growth must not take a
network's last addresses. Take a /24 (253 addresses) outside any stack, on which `data` runs a database, and `app` then
asks for 300 tasks:

- Each stack has 7 spare addresses (253 // 32), which only its replacements may use. That leaves 237 for growth, after
  the database's task and VIP.
- A stack may grow only while it has less than `SHARE_RATIO` times what it leaves to others. `app` stops at 217
  addresses, so a third stack can still start.

Services outside any stack count as one stack. A network that only its own stack uses has just that stack's spares.
"""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from swarmpy.manager.allocator.addresses import COOLDOWN_S

SHARE_RATIO: Final = 8
_ADDRESSES_PER_SPARE: Final = 32
_ADDRESSES_PER_POOLED_SPARE: Final = 8
"""The spare addresses of all stacks together take at most an eighth of a network, however many stacks use it."""


class AddressUser(NamedTuple):
    """The owner of an IP address. `slot` is a key that identifies a replica, a VIP or a standalone container."""

    stack: str
    service: str
    slot: str


@dataclass(slots=True)
class _StackUsage:
    """A stack's addresses that are allocated or cooling down: in all, and by slot."""

    total: int = 0
    slots: Counter[str] = field(default_factory=Counter)

    @property
    def spares_in_use(self) -> int:
        return self.total - len(self.slots)


class NetworkShares:
    """Counts the addresses that each stack holds on one network, so that no stack can take them all.

    A released address still counts for its last user until it may be reused, which is after `COOLDOWN_S`.
    """

    def __init__(self, size: int, own_stack: str) -> None:
        self._own_stack = own_stack
        self._own_spares = size // _ADDRESSES_PER_SPARE
        self._spares = max(self._own_spares, 1)
        self._max_spares = max(size // _ADDRESSES_PER_POOLED_SPARE, 2)
        self._users: dict[str, AddressUser] = {}
        self._cooling: deque[tuple[float, AddressUser]] = deque()
        self._stacks: dict[str, _StackUsage] = {}
        self._services: Counter[str] = Counter()

    @property
    def largest_service(self) -> str:
        """The name of the service with the most addresses; empty if no service has more than one."""
        return next((name for name, count in self._services.most_common(1) if count > 1), "")

    def add(self, address: str, user: AddressUser) -> None:
        if address in self._users:
            return
        self._users[address] = user
        usage = self._stacks.setdefault(user.stack, _StackUsage())
        usage.total += 1
        usage.slots[user.slot] += 1
        if user.service:
            self._services[user.service] += 1

    def release(self, address: str, now_s: float) -> None:
        self._expire(now_s)
        if (user := self._users.pop(address, None)) is not None:
            self._cooling.append((now_s + COOLDOWN_S, user))

    def release_unused(self, address: str) -> None:
        if (user := self._users.pop(address, None)) is not None:
            self._forget(user)

    def permits(self, user: AddressUser, free: int, now_s: float, *, is_replacement: bool) -> bool:
        """Return whether `user` may have one of the network's `free` addresses."""
        if free <= 0:
            return False
        self._expire(now_s)
        own = self._stacks.get(user.stack) or _StackUsage()
        others = [usage for stack, usage in self._stacks.items() if stack != user.stack]
        if not others and user.stack == self._own_stack:
            return is_replacement or free > self._own_spares
        reserved = min(sum(max(self._spares - usage.spares_in_use, 0) for usage in others), self._max_spares)
        available = free - reserved
        if is_replacement and (user.slot not in own.slots or own.spares_in_use < self._spares):
            is_largest = all(usage.total < own.total for usage in others)
            return available > 0 or not is_largest
        return available > self._own_spares and own.total < SHARE_RATIO * available

    def _expire(self, now_s: float) -> None:
        while self._cooling and self._cooling[0][0] <= now_s:
            self._forget(self._cooling.popleft()[1])

    def _forget(self, user: AddressUser) -> None:
        usage = self._stacks[user.stack]
        usage.total -= 1
        _decrement(usage.slots, user.slot)
        if not usage.total:
            del self._stacks[user.stack]
        if user.service:
            _decrement(self._services, user.service)


def _decrement(counts: Counter[str], key: str) -> None:
    counts[key] -= 1
    if not counts[key]:
        del counts[key]

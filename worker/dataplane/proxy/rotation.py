"""Strict round-robin selection of backends, with a short cooldown for those that failed."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Hashable, Iterable, Sequence
from typing import Generic, TypeVar

T = TypeVar("T", bound=Hashable)


class RoundRobin(Generic[T]):
    """A round-robin ring. While its n members are unchanged and none is in cooldown, n picks return each one once.

    A member that is in the ring several times has that weight.
    """

    __slots__ = ("_cooldowns", "_ring")

    def __init__(self) -> None:
        self._ring: deque[T] = deque()
        self._cooldowns: dict[T, float] = {}

    def __len__(self) -> int:
        return len(self._ring)

    def replace(self, members: Iterable[T]) -> None:
        """Set the backends in the rotation. Existing ones keep their position, and new ones are appended in the given
        order.
        """
        wanted = dict.fromkeys(members)
        kept = [member for member in dict.fromkeys(self._ring) if member in wanted]
        known = set(kept)
        self._ring = deque(kept + [member for member in wanted if member not in known])
        self._cooldowns = {member: until_s for member, until_s in self._cooldowns.items() if member in wanted}

    def replace_cycle(self, cycle: Sequence[T]) -> None:
        """Set the exact order of a rotation in which members may repeat."""
        self.replace(cycle)
        self._ring = deque(cycle)

    def cool_down(self, member: T, until_s: float) -> None:
        """Skip `member` until monotonic time `until_s`, unless there is no alternative."""
        if member in self._ring:
            self._cooldowns[member] = until_s

    def next(self) -> T | None:
        """Return the next backend without advancing the rotation, even if it is in cooldown."""
        return self._ring[0] if self._ring else None

    def skip(self) -> None:
        """Advance the rotation by one, because another load balancer process has used the next backend."""
        self._ring.rotate(-1)

    def advance_to(self, member: T) -> None:
        """Advance the rotation to `member`, because other load balancer processes have used the backends before it."""
        self._ring.rotate(-self._ring.index(member))

    def pick(self, now_s: float, tried: Collection[T] = ()) -> T | None:
        """Return the next backend that is not in `tried` and advance the rotation, or return None if there is none."""
        ring = self._ring
        if not ring:
            return None
        if not tried and not self._cooldowns:
            ring.rotate(-1)
            return ring[-1]
        self._cooldowns = {member: until_s for member, until_s in self._cooldowns.items() if until_s > now_s}
        candidates = [member for member in ring if member not in tried]
        available = [member for member in candidates if member not in self._cooldowns]
        chosen = next(iter(available or candidates), None)
        if chosen is not None:
            # Skipped members stay at the front, so they are picked as soon as they recover.
            ring.remove(chosen)
            ring.append(chosen)
        return chosen

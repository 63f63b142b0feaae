"""A simulated network that drops, delays, duplicates and reorders messages, per direction."""

from __future__ import annotations

import functools
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from swarmpy.manager.raft.types import Message
from tests.sim.raft.loop import Timeline


@dataclass(frozen=True, slots=True)
class Weather:
    """Network conditions. Delays are in microseconds.

    Args:
        loss, doubled: the fractions of messages that are dropped and duplicated.
        late: the fraction of duplicates that arrive seconds later.
        ordered: whether each link preserves message order, like a stream.
    """

    least_us: int = 200
    most_us: int = 3_000
    loss: float = 0.0
    doubled: float = 0.0
    late: float = 0.0
    ordered: bool = True


LATE_US: Final = 4_000_000
FAIR: Final = Weather()


class Network:
    """Delivers messages to `arrive`, whether or not their receiver is running.

    Attributes:
        blocked: the directed links that drop everything.
        restored_us: when each member was last restored. No connection to it survives that.
    """

    def __init__(self, timeline: Timeline, rng: random.Random, arrive: Callable[[Message], None]) -> None:
        self._timeline, self._rng, self._arrive = timeline, rng, arrive
        self.weather = FAIR
        self.blocked: set[tuple[int, int]] = set()
        self.restored_us: dict[int, int] = {}
        self._last_us: dict[tuple[int, int], int] = {}
        self.sent = self.lost = self.doubles = 0

    def send(self, messages: Sequence[Message]) -> None:
        for message in messages:
            self.sent += 1
            link = (message.sender, message.to)
            if link in self.blocked or self._rng.random() < self.weather.loss:
                self.lost += 1
                continue
            land = functools.partial(self._land, message, self._timeline.now_us)
            self._timeline.after(self._delay_us(link), land)
            if self._rng.random() < self.weather.doubled:
                self.doubles += 1
                late = self._rng.random() < self.weather.late
                extra_us = self._rng.randrange(LATE_US) if late else self._rng.randrange(self.weather.most_us + 1)
                self._timeline.after(extra_us, land)

    def passes(self, sender: int, to: int) -> bool:
        """Return whether the next chunk of a stream gets through."""
        return (sender, to) not in self.blocked and self._rng.random() >= self.weather.loss / 4

    def delay_us(self) -> int:
        return self._rng.randint(self.weather.least_us, self.weather.most_us)

    def _delay_us(self, link: tuple[int, int]) -> int:
        delay_us = self.delay_us()
        if not self.weather.ordered:
            return delay_us
        now_us = self._timeline.now_us
        at_us = max(now_us + delay_us, self._last_us.get(link, 0))
        self._last_us[link] = at_us
        return at_us - now_us

    def _land(self, message: Message, sent_us: int) -> None:
        """Deliver a message, unless its link was blocked while it was in flight."""
        if (message.sender, message.to) in self.blocked or sent_us <= self.restored_us.get(message.to, -1):
            self.lost += 1
        else:
            self._arrive(message)

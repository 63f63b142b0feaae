"""What the data plane and a child tell each other. After an upgrade the child may be the newer one: only add fields."""

from __future__ import annotations

import enum
from typing import Final

from swarmpy.model.endpoints import Backend
from swarmpy.worker.dataplane.protocol import Message
from swarmpy.worker.dataplane.proxy.api import Arrival, CounterRow

COUNT_EVERY_S: Final = 5.0

# ---- to a child


class Backends(Message, frozen=True):
    """The ready backends of a service; None: it was removed."""

    service_id: str
    ready: tuple[Backend, ...] | None


class Client(Message, frozen=True):
    """A connection to carry, whose descriptor comes with the frame."""

    arrival: Arrival
    family: int


class Phase(enum.Enum):
    """The parts of an orderly stop. All processes begin each at the same time: new clients come to one, for all."""

    FAREWELL = "farewell"
    FINISH = "finish"
    CLOSE = "close"


class Stop(Message, frozen=True):
    """Is answered by `Stopped`."""

    phase: Phase


# ---- from a child


class Busy(Message, frozen=True):
    """The withdrawn tasks that have connections there, after so many `Backends`."""

    after: int
    task_ids: frozenset[str]


class Counts(Message, frozen=True):
    """The counters since its start. It sends them when it is ready, then every `COUNT_EVERY_S` as a sign of life."""

    rows: tuple[CounterRow, ...]


class Stopped(Message, frozen=True):
    """A phase is over."""

    phase: Phase


ToChild = Backends | Client | Stop
FromChild = Busy | Counts | Stopped

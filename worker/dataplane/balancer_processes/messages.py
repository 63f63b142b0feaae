"""Messages between the data plane and its load balancer child processes.

After an upgrade a child may be newer than its parent, so only ever add fields.
"""

from __future__ import annotations

import enum
from typing import Final

from swarmpy.model.networking.endpoints import Backend, ServiceEndpoint
from swarmpy.model.reports.stats_report import Traffic
from swarmpy.model.reports.version_counts import VersionCounts
from swarmpy.worker.dataplane.protocol import Message
from swarmpy.worker.dataplane.proxy.api import ConnectionRoute, TrafficCounterRow

HEARTBEAT_INTERVAL_S: Final = 5.0

# ---- to a child


class Backends(Message, frozen=True):
    """The ready backends of a service, and its definition. `ready` is None if the service was removed."""

    service_id: str
    ready: tuple[Backend, ...] | None
    endpoint: ServiceEndpoint | None = None


class ResendRequests(Message, frozen=True):
    """Tells a child to send elsewhere the requests that wait for these removed, unreachable backends."""

    task_ids: frozenset[str]


class Client(Message, frozen=True):
    """A client connection to proxy. Its file descriptor is attached to the frame."""

    arrival: ConnectionRoute
    family: int


class ShutdownPhase(enum.Enum):
    """The phases of a graceful shutdown.

    All processes start each phase together, because one process accepts new clients for all of them.
    """

    ANNOUNCE = "farewell"
    FINISH = "finish"
    CLOSE = "close"


class Stop(Message, frozen=True):
    """Tells a child to run a shutdown phase. The child replies with `Stopped`."""

    phase: ShutdownPhase


# ---- from a child


class Busy(Message, frozen=True):
    """Reports the removed backends (task IDs) that still have connections in a child process.

    `after` is the number of `Backends` messages that the child had applied by then.
    """

    after: int
    task_ids: frozenset[str]


class Counts(Message, frozen=True):
    """A child's cumulative counters. Sent once it is ready, then every `HEARTBEAT_INTERVAL_S` as a heartbeat.

    `traffic` has the increments since the previous message.
    """

    rows: tuple[TrafficCounterRow, ...]
    traffic: tuple[Traffic, ...] = ()


class Versions(Message, frozen=True):
    """A child's request counts by service version, since its previous `Versions` message.

    It is sent only while a rollout's error and latency limits are being checked.
    """

    rows: tuple[VersionCounts, ...]


class Stopped(Message, frozen=True):
    """Reports that a child has completed a shutdown phase."""

    phase: ShutdownPhase


ToChild = Backends | ResendRequests | Client | Stop
FromChild = Busy | Counts | Versions | Stopped

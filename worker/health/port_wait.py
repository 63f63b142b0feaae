"""Readiness inferred from a task's ports: when to probe them, and how long to wait for a listener. Pure."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable
from typing import Final

from swarmpy.model.networking.endpoints import EPHEMERAL_PORTS, LISTEN_TIMEOUT_S, PortHistory, TargetPort, Transport

DEFAULT_WAIT_S: Final = 30.0
SHORT_WAIT_S: Final = 5.0
"""Timeout for a port that is probably unused, such as 443 on a server that has no certificate yet."""

SERVED_SHORT_WAIT_S: Final = 120.0
"""Timeout for a port on which the task's predecessor listened, once the task listens on another port."""

FIRST_INTERVAL_S: Final = 0.010
STARTING_INTERVAL_S: Final = 0.250
READY_INTERVAL_S: Final = 1.0
_PORTS_PER_INTERVAL: Final = 32

FIRST_EXPLANATION_S: Final = 1.0
_MAX_EXPLANATION_INTERVAL_S: Final = 60.0


class ListeningPortTracker:
    """Tracks which target ports of one task have had no listener yet. Times are monotonic seconds.

    The task becomes ready once every port has a listener or has timed out, and the task has then kept running for any
    required minimum time. It stays ready from then on. Closed ports are probed for as long as the task runs. An open
    port is never probed again, because that would fill the task's log with empty connections.
    """

    def __init__(self, ports: Iterable[TargetPort], closed: Iterable[TargetPort], now_s: float, *, ready: bool) -> None:
        """
        Args:
            closed: the subset of `ports` that still has to be probed.
            ready: whether the task was ready when this worker reattached to it.
        """
        self._tcp_ports = frozenset(port for port in ports if port.transport is Transport.TCP)
        self._started_s = now_s
        self._serving_since_s = math.inf
        self._interval_s = FIRST_INTERVAL_S
        self._explain_at_s = now_s + FIRST_EXPLANATION_S
        self.closed = tuple(closed)
        self.ready = ready

    def record(self, listening: Collection[TargetPort], history: PortHistory | None, now_s: float) -> None:
        """Record the ports on which a probe found a listener.

        Args:
            history: the ports on which the task's predecessor listened; None if its assignment has no history.
        """
        self.closed = tuple(port for port in self.closed if port not in listening)
        if not self._tcp_ports or self._tcp_ports.difference(self.closed):
            self._serving_since_s = min(self._serving_since_s, now_s)
        is_serving = self._serving_since_s <= now_s
        in_probation = is_serving and history is not None and now_s < self._serving_since_s + history.probation_s
        self.ready = self.ready or (now_s >= self._deadline_s(history) and not in_probation)

    def take_explanation_turn(self, now_s: float) -> bool:
        """Return whether the next probe should also list the program's listening sockets.

        Such a probe is more expensive, so this returns True only at growing intervals.
        """
        if now_s < self._explain_at_s:
            return False
        self._explain_at_s = now_s + min((now_s - self._started_s) / 4, _MAX_EXPLANATION_INTERVAL_S)
        return True

    def next_delay_s(self) -> float:
        """Return the pause before the next probe. It grows with time, and with the size of a port range."""
        limit_s = READY_INTERVAL_S if self.ready else STARTING_INTERVAL_S
        delay_s = min(self._interval_s, limit_s * max(1.0, len(self.closed) / _PORTS_PER_INTERVAL))
        self._interval_s = 2 * delay_s
        return delay_s

    def _deadline_s(self, history: PortHistory | None) -> float:
        """Return when to stop waiting for the ports that have no listener yet.

        Once the task listens on any of its TCP ports, shorter timeouts apply to the remaining ports.
        """
        closed = frozenset(self.closed)
        if not closed:
            return -math.inf
        if history is None:  # unknown history: earlier tasks may have listened on any of the ports
            return self._serving_since_s + SHORT_WAIT_S
        if not closed.isdisjoint(history.served):
            return min(self._started_s + LISTEN_TIMEOUT_S, self._serving_since_s + SERVED_SHORT_WAIT_S)
        if closed.issubset(history.unused):
            return self._started_s + SHORT_WAIT_S
        return min(self._started_s + DEFAULT_WAIT_S, self._serving_since_s + SHORT_WAIT_S)


class ExpectedPortTracker:
    """Tracks whether a container listens where the leader expects it to, by a `PortHistory`. Times are monotonic."""

    def __init__(self, target_ports: Iterable[int], started_s: float) -> None:
        self._target_ports, self._started_s = frozenset(target_ports), started_s
        self._listening_since_s = math.inf

    def find_problem(self, history: PortHistory | None, listening: Collection[int], now_s: float) -> str:
        """Return what the task still has to do, given its non-loopback ports; empty once the wait is over."""
        if history is None or now_s >= self._started_s + history.listen_timeout_s:
            return ""
        if history.awaits_any_port:
            return "" if listening else "the database does not listen on a port yet"
        lasting = {port for port in listening if port not in EPHEMERAL_PORTS}
        if lasting:
            self._listening_since_s = min(self._listening_since_s, now_s)
        # A port that the earlier tasks did not have is probably the new number of the missing port.
        has_moved = not lasting <= {*history.expected, *self._target_ports}
        missing = ", ".join(str(port) for port in history.expected if port not in lasting)
        if not missing or now_s >= self._listening_since_s + (DEFAULT_WAIT_S if has_moved else SERVED_SHORT_WAIT_S):
            return ""
        return f"it does not listen on port {missing} yet, as earlier tasks did"

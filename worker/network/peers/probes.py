"""TCP probes that a peer's kernel answers: a SYN to a closed port, which gets a reset.

They need no root and no process on the peer, use ports that the firewall between nodes allows, and unlike ICMP errors,
resets are not rate limited. A reset also deletes the conntrack entries on both sides at once. An unanswered SYN keeps
its entry for two minutes, so the regular probes all come from one source port: a silent peer takes two entries, not
one for each probe. Retries use other source ports, and so other paths through load-balanced links.
"""

from __future__ import annotations

import errno
import select
import socket
from dataclasses import dataclass, field

from swarmpy.util.addresses import PROBE_PORTS
from swarmpy.worker.machine.tcp_probes import open_probe_socket, send_probe, was_answered


@dataclass(slots=True)
class _Target:
    """A peer's probe sockets, by attempt.

    The socket of attempt 0 is reused if the peer answered with a reset, which halves the cost of a probe.
    While probes go unanswered, `port` alternates between the two probe ports, in case the peer forwards one of them to
    a task that is gone.
    """

    address: str
    sockets: dict[int, socket.socket] = field(default_factory=dict)
    is_awaited: bool = False
    port: int = PROBE_PORTS[0]


class PeerProber:
    """Sends the detector's probes. Nothing wakes the event loop: the answers wait in the kernel until `collect`."""

    def __init__(self, source: str) -> None:
        self._source = source
        self._source_port_holder: socket.socket | None = None
        self._targets: dict[str, _Target] = {}
        self._poller = select.epoll()
        self._outstanding: dict[int, tuple[str, int]] = {}  # node ID and attempt, by file descriptor

    def add(self, node_id: str, address: str) -> None:
        self._targets[node_id] = _Target(address)

    def remove(self, node_id: str) -> None:
        target = self._targets.pop(node_id)
        self._close(target, *target.sockets)

    def send(self, node_id: str, attempt: int) -> None:
        """Send a probe to a node. `attempt` is 0 for the first probe of a round, and higher for retries.

        Raises OSError if the probe cannot be sent.
        """
        target = self._targets[node_id]
        if target.is_awaited:
            target.port = PROBE_PORTS[target.port == PROBE_PORTS[0]]
            self._close(target, *((attempt,) if attempt else target.sockets))
        target.is_awaited = True
        sock = target.sockets.get(attempt) or self._open(target, attempt)
        if send_probe(sock, target.address, target.port):
            self._outstanding[sock.fileno()] = node_id, attempt

    def collect(self) -> dict[str, int]:
        """Return the earliest answered attempt of each peer that has answered since the last call."""
        if not self._outstanding:
            return {}
        answers: dict[str, int] = {}
        for descriptor, _ in self._poller.poll(0, max(1, 2 * len(self._outstanding) + len(self._targets))):
            if (probe := self._outstanding.pop(descriptor, None)) is None:
                continue
            node_id, attempt = probe
            target = self._targets[node_id]
            sock = target.sockets[attempt]
            if was_answered(sock):
                answers[node_id] = min(attempt, answers.get(node_id, attempt))
            # Reuse the socket of attempt 0 if possible. Calling connect again returns the result of the probe, and if
            # that was a reset, the call also makes the socket reusable.
            if attempt or sock.connect_ex((target.address, target.port)) != errno.ECONNREFUSED:
                self._close(target, attempt)
        for node_id in answers:
            target = self._targets[node_id]
            target.is_awaited = False
            if answers[node_id] or len(target.sockets) > 1:
                self._close(target, *target.sockets)
        return answers

    def close(self) -> None:
        for node_id in list(self._targets):
            self.remove(node_id)
        self._poller.close()
        if self._source_port_holder is not None:
            self._source_port_holder.close()

    def _open(self, target: _Target, attempt: int) -> socket.socket:
        if self._source_port_holder is None:
            self._source_port_holder = open_probe_socket(self._source)
        sock = open_probe_socket(self._source, 0 if attempt else self._source_port_holder.getsockname()[1])
        try:
            self._poller.register(sock, select.EPOLLOUT | select.EPOLLET)  # an unconnected socket is always ready
        except OSError:
            sock.close()
            raise
        target.sockets[attempt] = sock
        return sock

    def _close(self, target: _Target, *attempts: int) -> None:
        for attempt in attempts:
            if (sock := target.sockets.pop(attempt, None)) is not None:
                self._outstanding.pop(sock.fileno(), None)
                # Unregister explicitly: closing is not enough while a starting child has a copy of the fd.
                self._poller.unregister(sock)
                sock.close()

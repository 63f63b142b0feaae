"""A child process has copies of the worker's sockets between its fork and its exec."""

from __future__ import annotations

import socket
from contextlib import ExitStack, closing

from swarmpy.util.clock import SystemClock
from swarmpy.worker.network.peers.ping import PROBES, _RoundTrips


async def test_a_closed_probe_is_collected_once_although_its_socket_has_a_copy() -> None:
    with ExitStack() as copies:

        class Copying(_RoundTrips):
            def _send(self, address: str) -> None:
                super()._send(address)
                for descriptor in self._outstanding:
                    copies.enter_context(socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM))

        with closing(Copying("127.0.0.1", SystemClock())) as round_trips:
            assert len((await round_trips.measure(["127.0.0.1"]))["127.0.0.1"]) == PROBES

"""A switch that delays every frame, for kernels without netem. Unlike with a proxy, TCP sees the delay end to end."""

from __future__ import annotations

import collections
import contextlib
import multiprocessing
import select
import socket
import time
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from scripts.cluster.network import Namespaces
from swarmpy.worker.machine.namespace import open_in

_ETH_P_ALL: Final = 3
_SOL_PACKET: Final = 263
_PACKET_VNET_HDR: Final = 15
"""A socket option that prefixes each frame with its offload state, so 64 kB frames pass unsplit and unchecksummed."""
_SO_RCVBUFFORCE: Final = 33
_DESTINATION: Final = slice(10, 16)
_MAX_FRAME_BYTES: Final = 1 << 17
_BUFFER_BYTES: Final = 64 << 20


@contextlib.contextmanager
def delayed(hosts: Namespaces, numbers: Sequence[int], round_trip_s: float) -> Iterator[None]:
    """Connect some nodes only to each other, with this round-trip time between any two."""
    with contextlib.ExitStack() as undo:
        ports = {}
        for number in numbers:
            mac = bytes.fromhex(hosts.mac(number).replace(":", ""))
            ports[mac] = undo.enter_context(open_in(hosts.switch, partial(_open_port, f"node{number}")))
            hosts.unplug(number)
            undo.callback(hosts.plug_in, number)
        switch = multiprocessing.get_context("spawn").Process(target=_forward, args=(ports, round_trip_s / 2))
        switch.start()
        undo.callback(switch.join)
        undo.callback(switch.kill)
        yield


def _open_port(device: str) -> socket.socket:
    port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    port.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
    port.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
    port.bind((device, _ETH_P_ALL))
    return port


def _forward(ports: Mapping[bytes, socket.socket], delay_s: float) -> None:
    in_flight = collections.deque[tuple[float, socket.socket, bytes]]()
    while True:
        wait_s = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else None
        for source in select.select(ports.values(), (), (), wait_s)[0]:
            frame = source.recv(_MAX_FRAME_BYTES)
            known = ports.get(frame[_DESTINATION])
            for target in (known,) if known else set(ports.values()) - {source}:
                in_flight.append((time.monotonic() + delay_s, target, frame))
        while in_flight and in_flight[0][0] <= time.monotonic():
            _, target, frame = in_flight.popleft()
            target.send(frame)

"""A UDP echo service, and clients that detect every lost response."""

from __future__ import annotations

import socket
import sys
import threading
import time
from collections.abc import Collection
from typing import Final, Self

import msgspec

from scripts.cluster import Node
from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.spec.service_spec import PortSpec, ServiceSpec, UpdateConfig
from tests.support.swarm import TARGET, Swarm, process_spec, with_env

RESPONSE_TIMEOUT_S: Final = 10.0
"""Long enough for a busy machine, so that a timeout means a lost datagram."""
ECHO: Final = """
import os, select, signal, socket
sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
sock.bind((os.environ["HOST"], int(os.environ["PORT"])))
told, tell = socket.socketpair()
tell.setblocking(False)
signal.set_wakeup_fd(tell.fileno())
signal.signal(signal.SIGTERM, lambda *_: None)
who = (os.environ["SWARMPY_TASK_SLOT"] + "/" + os.environ.get("VERSION", "v1")).encode()
while sock in select.select([sock, told], [], [])[0]:
    data, client = sock.recvfrom(65536)
    sock.sendto(who + b" " + data, client)
"""
"""On SIGTERM, the server responds to all queued datagrams before it exits."""


def udp_echo_spec(name: str, replicas: int, port: int, **fields: object) -> ServiceSpec:
    """Return the spec of a UDP server that responds with its slot, its version and the request."""
    published = PortSpec(target=TARGET, published=port, transport=Transport.UDP, **fields)  # type: ignore[arg-type]  # untyped
    spec = process_spec(name, sys.executable, "-c", ECHO, replicas=replicas, ports=(published,))
    return msgspec.structs.replace(spec, update=UpdateConfig(monitor_s=0.2))


def udp_request(sock: socket.socket, address: str, port: int, text: str) -> str:
    """Send a datagram and return the response, which must come from the destination address."""
    sock.sendto(text.encode(), (address, port))
    data, source = sock.recvfrom(65536)
    assert source == (address, port), f"{data!r} was answered by {source}, and not by {address}:{port}"
    return data.decode()


def udp_socket() -> socket.socket:
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sock.settimeout(RESPONSE_TIMEOUT_S)
    return sock


class UdpLoad:
    """Sends datagrams to a port on each node until the context exits, from both a fixed and a new source port."""

    def __init__(self, nodes: Collection[Node], port: int) -> None:
        self._nodes = nodes
        self._port = port
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self.sent = 0
        self.lost: list[str] = []

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def _run(self) -> None:
        with udp_socket() as kept:
            while not self._stop.is_set():
                for node in self._nodes:
                    with udp_socket() as fresh:
                        for kind, sock in (("kept", kept), ("fresh", fresh)):
                            self.sent += 1
                            self._send_one(sock, node, f"{kind} {self.sent}")
                time.sleep(0.002)

    def _send_one(self, sock: socket.socket, node: Node, text: str) -> None:
        try:
            response = udp_request(sock, node.address, self._port, text)
        except TimeoutError:
            self.lost.append(f"{text} at {node.name}, asked {RESPONSE_TIMEOUT_S:g} s before {time.time():.3f}")
        else:
            if not response.endswith(f" {text}"):
                self.lost.append(f"{text} at {node.name} was answered {response}")


async def assert_no_udp_loss(swarm: Swarm, port: int) -> None:
    """Update and scale the service `datagrams` under load, and fail if any datagram gets no response."""
    with UdpLoad(swarm.nodes, port) as questions:
        service = (await swarm.client.services.get("datagrams")).service
        await swarm.client.services.update(service, with_env(service.spec, "VERSION=v2"))
        await swarm.wait_for_update("datagrams")
        for replicas in (5, 2, 3):
            await swarm.client.services.scale("datagrams", replicas)
            await swarm.running("datagrams", replicas)
    assert not questions.lost, questions.lost
    assert questions.sent > 100

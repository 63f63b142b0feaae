"""Simulated hosts for link tests: network namespaces on one bridge, and helpers that send traffic between them."""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import select
import socket
import subprocess
import time
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path
from typing import Concatenate, Final, ParamSpec, TypeVar

from scripts.cluster import blocking_until, sandbox
from swarmpy.worker.machine.namespace import open_in
from swarmpy.worker.network.link.links import NetworkLinkManager
from swarmpy.worker.network.link.paths import NodeNetworkConfig

P = ParamSpec("P")
T = TypeVar("T")

TIMEOUT_S: Final = 60.0


@dataclass(frozen=True)
class Host:
    """A namespace that simulates a machine, and the `NetworkLinkManager` of its node."""

    namespace: Path
    place: NodeNetworkConfig
    links: NetworkLinkManager

    def run(self, work: Callable[[], T]) -> T:
        """Run `work` in this host's network namespace."""
        return open_in(self.namespace, work)

    def call(self, method: Callable[Concatenate[NetworkLinkManager, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call a `NetworkLinkManager` method in this host's namespace: `host.call(NetworkLinkManager.gateway)`."""
        return self.run(functools.partial(method, self.links, *args, **kwargs))

    def restarted(self) -> Host:
        """Return the host as a restarted worker sees it."""
        self.links.close()
        return Host(self.namespace, self.place, self.run(lambda: NetworkLinkManager(self.place, clock=time.monotonic)))

    def count(self) -> tuple[int, int, int]:
        """Return the number of the host's links, and of the node's namespace files and mounts."""
        shown = self.run(lambda: len(Path("/proc/thread-self/net/dev").read_text().splitlines()) - 2)
        pins = len(list(self.place.netns_directory.iterdir())) if self.place.netns_directory.exists() else 0
        mounts = Path("/proc/self/mountinfo").read_text().count(f" {self.place.netns_directory}/")
        return shown, pins, mounts


class Hosts:
    """Creates hosts connected by `eth0` to one bridge. Leaving the context removes them."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._name = f"{sandbox.namespace_prefix()}-{uuid.uuid4().hex[:8]}"
        self._hub = f"{self._name}-hub"
        self._numbers = itertools.count(1)
        self._stack = contextlib.ExitStack()

    def __enter__(self) -> Hosts:
        self._namespace(self._hub)
        ip(self._hub, "link add wire type bridge mcast_snooping 0", "link set wire up")
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def add(self, *, mtu: int = 1500) -> Host:
        """Return a new host with the address 10.83.0.<its number>."""
        number = next(self._numbers)
        name = f"{self._name}-{number}"
        namespace = self._namespace(name)
        port = f"node{number}"
        ip(
            self._hub,
            f"link add {port} mtu {mtu} type veth peer name eth0 mtu {mtu} netns {name}",
            f"link set {port} master wire up",
        )
        address = IPv4Address(f"10.83.0.{number}")
        ip(name, f"address add {address}/24 dev eth0", "link set eth0 up")
        return self.node(namespace, address)

    def node(self, namespace: Path, address: IPv4Address) -> Host:
        """Return a node in an existing namespace."""
        key = uuid.uuid4().hex[:12]
        place = NodeNetworkConfig(self._directory / key, key, address)
        links = open_in(namespace, lambda: NetworkLinkManager(place, clock=time.monotonic))
        self._stack.callback(open_in, namespace, lambda: _clear(place))
        self._stack.callback(links.close)
        return Host(namespace, place, links)

    def set_link(self, number: int, *, into: bool) -> None:
        """Bring a host's bridge port up or down."""
        ip(self._hub, f"link set node{number} {'up' if into else 'down'}")

    def _namespace(self, name: str) -> Path:
        subprocess.run(["ip", "netns", "add", name], check=True)
        self._stack.callback(subprocess.run, ["ip", "netns", "delete", name], check=True)
        ip(name, "link set lo up")
        namespace = Path("/run/netns", name)
        open_in(namespace, _enable_forwarding)
        return namespace


def _enable_forwarding() -> None:
    """Enable IP forwarding on all interfaces. A new namespace inherits the host's settings, which may be mixed."""
    for value in ("0", "1"):  # only a change of value propagates to all interfaces
        Path("/proc/sys/net/ipv4/ip_forward").write_text(value)


def _clear(place: NodeNetworkConfig) -> None:
    with NetworkLinkManager(place, clock=time.monotonic) as links:
        links.clear()


def ip(namespace: str, *commands: str) -> None:
    batch = "".join(f"{command}\n" for command in commands)
    subprocess.run(["ip", "-n", namespace, "-batch", "-"], input=batch, text=True, check=True)


def _family(address: object) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in str(address) else socket.AF_INET


@contextlib.contextmanager
def listening(namespace: Path, address: object, port: int = 80) -> Iterator[socket.socket]:
    """Yield a listening TCP socket in a namespace."""

    def make() -> socket.socket:
        return socket.create_server((str(address), port), family=_family(address))

    with open_in(namespace, make) as server:
        server.settimeout(TIMEOUT_S)
        yield server


def connect(namespace: Path, address: object, port: int = 80, *, timeout_s: float = TIMEOUT_S) -> socket.socket:
    """Open a TCP connection from a namespace."""
    sock = open_in(namespace, lambda: socket.socket(_family(address), socket.SOCK_STREAM))
    try:
        sock.settimeout(timeout_s)
        sock.connect((str(address), port))
    except BaseException:
        sock.close()
        raise
    return sock


def can_reach(namespace: Path, other: Path, address: object, port: int = 80, *, timeout_s: float = TIMEOUT_S) -> bool:
    """Return whether a TCP round trip between two namespaces succeeds."""
    with listening(other, address, port) as server:
        try:
            client = connect(namespace, address, port, timeout_s=timeout_s)
        except OSError:
            return False
        with client:
            accepted, _ = server.accept()
            with accepted:
                accepted.settimeout(TIMEOUT_S)
                client.sendall(b"?")
                assert accepted.recv(1) == b"?"
                accepted.sendall(b"!")
                return client.recv(1) == b"!"


def send_datagram(sender: Path, receiver: Path, address: object, size: int) -> bytes:
    """Send an unfragmentable UDP datagram of `size` bytes until one arrives, and return it.

    Raises:
        OSError: EMSGSIZE, if it exceeds the MTU.
    """
    with (
        open_in(receiver, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as there,
        open_in(sender, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as here,
    ):
        there.bind((str(address), 5000))
        here.setsockopt(socket.IPPROTO_IP, 10, 2)  # IP_MTU_DISCOVER, IP_PMTUDISC_DO

        def sent() -> bool:
            # A link that has just come up may drop the first packet.
            here.sendto(os.urandom(size), (str(address), 5000))
            return is_readable(there, 0.2)

        blocking_until(sent, what=f"no packet of {size} bytes arrives")
        return there.recv(1 << 16)


def is_readable(sock: socket.socket, timeout_s: float) -> bool:
    """Return whether the socket becomes readable within the timeout."""
    return bool(select.select([sock], [], [], timeout_s)[0])

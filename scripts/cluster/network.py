"""Networks for local clusters: loopback addresses, or network namespaces whose links can be cut."""

from __future__ import annotations

import random
import socket
import subprocess
import uuid
from collections.abc import Iterable
from pathlib import Path
from typing import Final, Protocol

from scripts.cluster import sandbox
from scripts.cluster.node import NodeLocation

_CLAIM_PORT: Final = 40001
# No interface has this MAC address, so frames sent to it are silently dropped.
_BLACKHOLE_MAC: Final = "02:00:00:00:00:00"


class Network(Protocol):
    """Assigns a network location to each node. Nodes are numbered from 1."""

    def locate(self, number: int) -> NodeLocation: ...

    def close(self) -> None:
        """Release the network's host resources."""


class LoopbackBlock:
    """Loopback addresses `127.a.b.1` to `.250`, reserved for one cluster on this machine.

    Addresses from 127.64 on are used for service VIPs.
    """

    def __init__(self) -> None:
        # The bound socket reserves the block; randomness only reduces collisions between parallel runs.
        rng = random.SystemRandom()
        while True:
            self.prefix = f"127.{rng.randint(2, 63)}.{rng.randint(1, 254)}"
            self._claim = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            try:
                self._claim.bind((f"{self.prefix}.254", _CLAIM_PORT))
            except OSError:
                self._claim.close()
            else:
                return

    def locate(self, number: int) -> NodeLocation:
        return NodeLocation(self.address(number))

    def address(self, number: int) -> str:
        return f"{self.prefix}.{number}"

    def close(self) -> None:
        self._claim.close()


class Localhost:
    """The familiar addresses `127.0.0.1`, `127.0.0.2` and so on, which are shared with other programs."""

    @staticmethod
    def address(number: int) -> str:
        return f"127.0.0.{number}"

    def locate(self, number: int) -> NodeLocation:
        return NodeLocation(self.address(number), shared=True)

    def close(self) -> None:
        """Do nothing; there is nothing to release."""


class Namespaces:
    """A network namespace per node, connected by a bridge in another namespace. Needs root and iproute2.

    The host's network is not modified and cannot reach the nodes. To reach them, prefix a command with
    `NodeLocation.nsenter`. The nodes' UNIX sockets are files, so they are reachable from any namespace.
    """

    def __init__(self) -> None:
        self._name = f"{sandbox.namespace_prefix()}-{uuid.uuid4().hex[:8]}"
        self._hub = f"{self._name}-hub"
        self._created: list[str] = []
        self._numbers: set[int] = set()
        self._cut: set[tuple[int, int]] = set()
        try:
            self._create_namespace(self._hub)
            _ip(self._hub, "link add bridge type bridge", "link set bridge up")
        except BaseException:
            self.close()
            raise

    def locate(self, number: int) -> NodeLocation:
        """Return a node's location, creating its namespace on first use."""
        if number not in self._numbers:
            self._connect(number)
            self._numbers.add(number)
        return NodeLocation(self.address(number), Path("/run/netns", self._namespace(number)))

    def address(self, number: int) -> str:
        return f"10.83.0.{number}"

    def cut(self, one: int, other: int, *, both_ways: bool = True) -> None:
        """Drop all traffic from node `one` to `other`, and by default in the reverse direction too."""
        self._cut |= {(one, other), (other, one)} if both_ways else {(one, other)}
        self._apply((one, other))

    def isolate(self, number: int) -> None:
        """Cut a node off from all others."""
        for other in self._numbers - {number}:
            self.cut(number, other)

    def split(self, group: Iterable[int]) -> None:
        """Partition the network into `group` and all other nodes."""
        inside = set(group)
        for one in inside:
            for other in self._numbers - inside:
                self.cut(one, other)

    def restore(self, one: int, other: int) -> None:
        """Restore the link between two nodes."""
        self._cut -= {(one, other), (other, one)}
        self._apply((one, other))

    def restore_all(self) -> None:
        for one, other in sorted(self._cut):
            self.restore(one, other)

    def unplug(self, number: int) -> None:
        """Drop all of a node's traffic at the switch. Its own link stays up."""
        _ip(self._hub, f"link set node{number} nomaster")

    def plug_in(self, number: int) -> None:
        _ip(self._hub, f"link set node{number} master bridge")

    def reset(self, number: int) -> None:
        """Give a stopped node a new, connected namespace, as a reboot does."""
        _ip(self._hub, f"link delete node{number}")
        subprocess.run(["ip", "netns", "delete", self._namespace(number)], check=True)
        self._created.remove(self._namespace(number))
        self._connect(number)

    def close(self) -> None:
        """Delete the namespaces and their interfaces."""
        while self._created:
            subprocess.run(["ip", "netns", "delete", self._created.pop()], check=True)

    def _create_namespace(self, namespace: str) -> None:
        subprocess.run(["ip", "netns", "add", namespace], check=True)
        self._created.append(namespace)
        _ip(namespace, "link set lo up")

    def _connect(self, number: int) -> None:
        namespace = self._namespace(number)
        self._create_namespace(namespace)
        port = f"node{number}"
        _ip(
            self._hub,
            # A fixed MAC address, so that the peers' ARP entries stay valid after `reset`.
            f"link add {port} type veth peer name eth0 address 02:83:00:00:00:{number:02x} netns {namespace}",
            f"link set {port} master bridge up",
        )
        _ip(namespace, f"address add {self.address(number)}/24 dev eth0", "link set eth0 up")

    def _apply(self, pair: tuple[int, int]) -> None:
        for sender, receiver in (pair, pair[::-1]):
            neighbour = f"{self.address(receiver)} dev eth0"
            if (sender, receiver) in self._cut:
                _ip(self._namespace(sender), f"neighbour replace {neighbour} lladdr {_BLACKHOLE_MAC} nud permanent")
            else:
                # Create the entry first, because deleting a missing entry is an error.
                _ip(
                    self._namespace(sender),
                    f"neighbour replace {neighbour} lladdr {_BLACKHOLE_MAC} nud permanent",
                    f"neighbour delete {neighbour}",
                )

    def _namespace(self, number: int) -> str:
        return f"{self._name}-{number}"


def _ip(namespace: str, *commands: str) -> None:
    """Run ip(8) commands in a namespace. Raises `CalledProcessError` on failure; the reason goes to standard error."""
    batch = "".join(f"{command}\n" for command in commands)
    subprocess.run(["ip", "-n", namespace, "-batch", "-"], input=batch, text=True, check=True)


def can_make_namespaces() -> bool:
    """Return whether the current user can create and enter network namespaces."""
    name = f"{sandbox.namespace_prefix()}-{uuid.uuid4().hex[:8]}"
    try:
        made = subprocess.run(["ip", "netns", "add", name], capture_output=True, check=False).returncode == 0
    except FileNotFoundError:
        return False
    if made:
        subprocess.run(["ip", "netns", "delete", name], check=True)
    return made and any(Path(d, "nsenter").exists() for d in ("/usr/bin", "/bin"))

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
_HUB: Final = "hub"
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


class NamespaceGroup:
    """The network namespaces of one test network, by names that need to be unique only within it."""

    def __init__(self) -> None:
        self._prefix = f"{sandbox.namespace_prefix()}-{uuid.uuid4().hex[:8]}"
        self._created: list[str] = []

    def __contains__(self, name: str) -> bool:
        return name in self._created

    def path(self, name: str) -> Path:
        return Path("/run/netns", f"{self._prefix}-{name}")

    def create(self, name: str) -> None:
        subprocess.run(["ip", "netns", "add", self.path(name).name], check=True)
        self._created.append(name)
        self.ip(name, "link set lo up")

    def delete(self, name: str) -> None:
        self._created.remove(name)
        subprocess.run(["ip", "netns", "delete", self.path(name).name], check=True)

    def ip(self, name: str, *commands: str) -> None:
        """Run ip(8) commands in a namespace. Raises `CalledProcessError`; the reason goes to standard error."""
        batch = "".join(f"{command}\n" for command in commands)
        subprocess.run(["ip", "-n", self.path(name).name, "-batch", "-"], input=batch, text=True, check=True)

    def close(self) -> None:
        while self._created:
            self.delete(self._created[-1])


class Namespaces:
    """A network namespace per node, connected by a bridge in another namespace. Needs root and iproute2.

    The host's network is not modified and cannot reach the nodes. To reach them, prefix a command with
    `NodeLocation.nsenter`. The nodes' UNIX sockets are files, so they are reachable from any namespace.
    """

    def __init__(self) -> None:
        self._spaces = NamespaceGroup()
        self._numbers: set[int] = set()
        self._cut: set[tuple[int, int]] = set()
        try:
            self._spaces.create(_HUB)
            self._spaces.ip(_HUB, "link add bridge type bridge", "link set bridge up")
        except BaseException:
            self.close()
            raise

    def locate(self, number: int) -> NodeLocation:
        """Return a node's location, creating its namespace on first use."""
        if number not in self._numbers:
            self._connect(number)
            self._numbers.add(number)
        return NodeLocation(self.address(number), self._spaces.path(str(number)))

    def address(self, number: int) -> str:
        return f"10.83.0.{number}"

    def mac(self, number: int) -> str:
        return f"02:83:00:00:00:{number:02x}"

    @property
    def switch(self) -> Path:
        """The network namespace with the device `bridge`, which all traffic crosses."""
        return self._spaces.path(_HUB)

    def cut(self, number: int, other: int, *, both_ways: bool = True) -> None:
        """Drop all traffic from node `number` to `other`, and by default in the reverse direction too."""
        self._cut |= {(number, other), (other, number)} if both_ways else {(number, other)}
        self._apply((number, other))

    def isolate(self, number: int) -> None:
        """Cut a node off from all others."""
        for other in self._numbers - {number}:
            self.cut(number, other)

    def split(self, group: Iterable[int]) -> None:
        """Partition the network into `group` and all other nodes."""
        inside = set(group)
        for number in inside:
            for other in self._numbers - inside:
                self.cut(number, other)

    def restore(self, number: int, other: int) -> None:
        """Restore the link between two nodes."""
        self._cut -= {(number, other), (other, number)}
        self._apply((number, other))

    def restore_all(self) -> None:
        for number, other in sorted(self._cut):
            self.restore(number, other)

    def unplug(self, number: int) -> None:
        """Drop all of a node's traffic at the switch. Its own link stays up."""
        self._spaces.ip(_HUB, f"link set node{number} nomaster")

    def plug_in(self, number: int) -> None:
        self._spaces.ip(_HUB, f"link set node{number} master bridge")

    def reset(self, number: int) -> None:
        """Give a stopped node a new, connected namespace, as a reboot does."""
        self._spaces.ip(_HUB, f"link delete node{number}")
        self._spaces.delete(str(number))
        self._connect(number)

    def close(self) -> None:
        """Delete the namespaces and their interfaces."""
        self._spaces.close()

    def _connect(self, number: int) -> None:
        self._spaces.create(str(number))
        namespace = self._spaces.path(str(number)).name
        port = f"node{number}"
        self._spaces.ip(
            _HUB,
            # A fixed MAC address, so that the peers' ARP entries stay valid after `reset`.
            f"link add {port} type veth peer name eth0 address {self.mac(number)} netns {namespace}",
            f"link set {port} master bridge up",
        )
        self._spaces.ip(str(number), f"address add {self.address(number)}/24 dev eth0", "link set eth0 up")

    def _apply(self, pair: tuple[int, int]) -> None:
        for sender, receiver in (pair, pair[::-1]):
            neighbour = f"{self.address(receiver)} dev eth0"
            if (sender, receiver) in self._cut:
                self._spaces.ip(str(sender), f"neighbour replace {neighbour} lladdr {_BLACKHOLE_MAC} nud permanent")
            else:
                # Create the entry first, because deleting a missing entry is an error.
                self._spaces.ip(
                    str(sender),
                    f"neighbour replace {neighbour} lladdr {_BLACKHOLE_MAC} nud permanent",
                    f"neighbour delete {neighbour}",
                )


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

"""The WireGuard mesh: its settings, what a node reports and is assigned, and what nodes are sent.

`manager/mesh/admission.py` explains the order of events.
"""

import enum
from typing import Final

from swarmpy.model.base import Model

DEFAULT_MESH_PORT: Final = 4788
"""WireGuard's UDP port.

It is outside the ranges of ephemeral, task and published ports. It is not the usual 51820, which the user's own tunnels
may need.
"""
WIREGUARD_OVERHEAD_BYTES: Final = 80
"""The headers that WireGuard adds to a packet over IPv6. Over IPv4 they take 20 bytes less."""
MIN_UNDERLAY_MTU: Final = 1280
MAX_UNDERLAY_MTU: Final = 1500
"""Jumbo frames are not used: a link's MTU says nothing about the path to another site."""
MAX_ENDPOINTS: Final = 8
"""How many endpoint candidates a node may report."""
OPT_OUT: Final = "; or, for unencrypted traffic between nodes, create the swarm with --mesh=false"
"""The end of each message about a first node that cannot run the mesh."""


class MeshSpec(Model, frozen=True):
    """The mesh's settings, which cannot change once the first node has switched to the mesh.

    `address_range` (CIDR) holds the nodes' mesh addresses. In a request it may be empty, which selects a free range.
    `port` is WireGuard's UDP port on every node.
    """

    address_range: str = ""
    port: int = DEFAULT_MESH_PORT


class MeshPhase(enum.StrEnum):
    """The phase of a swarm's conversion to the WireGuard mesh. A swarm that is created with a mesh starts as ACTIVE.

    PREPARING: nodes bring up their devices, and all pairs are tested. No task uses the mesh yet.
    SWITCHING: one node at a time takes its mesh address as its data address.
    ACTIVE: only nodes on the mesh get tasks and endpoints.
    """

    PREPARING = "preparing"
    SWITCHING = "switching"
    ACTIVE = "active"


class MeshStatus(Model, frozen=True):
    """The state of a cluster's mesh. The API starts a conversion or declines one; the mesh loops write the rest.

    Attributes:
        problems: what keeps the conversion in PREPARING, each with its fix.
        last_address: the address that was assigned last. The next node gets a later one.
        is_forced: the conversion stops a replica with its own data even while other replicas of its service are down.
        started_at: the Unix time at which it was requested, began to switch nodes, or was resumed.
        is_canceled: no more nodes switch until it is resumed. If none has switched, the mesh is removed.
        is_declined: an admin has chosen to do without the mesh.
        retired_key: the public key of the swarm's only node when the mesh was turned off. That node leaves the mesh.
        is_on_private_network: the swarm was created with a private advertised address, so a manager that is restored
            behind NAT does not advertise its public one.
    """

    phase: MeshPhase = MeshPhase.ACTIVE
    problems: tuple[str, ...] = ()
    last_address: str = ""
    is_forced: bool = False
    started_at: float = 0.0
    is_canceled: bool = False
    is_declined: bool = False
    retired_key: str = ""
    is_on_private_network: bool = False


class MeshDriver(enum.StrEnum):
    NONE = ""
    KERNEL = "kernel"
    USERSPACE = "wireguard-go"


class MeshReport(Model, frozen=True):
    """The mesh's part of a node's description.

    Attributes:
        public_key: in base64, as `wg` prints it; empty until the node has learned that its swarm has a mesh.
        endpoints: the IPv4 and IPv6 addresses at which other nodes may reach this one, best first.
        underlay_mtu: the smallest MTU of the links that have those addresses.
        address: the mesh address for which the node has set up its WireGuard device, its firewall rules and its peers;
            empty until it has done so.
        problem: why the node cannot take part, with the fix.
    """

    public_key: str = ""
    endpoints: tuple[str, ...] = ()
    underlay_mtu: int = 0
    driver: MeshDriver = MeshDriver.NONE
    address: str = ""
    problem: str = ""


class MeshPeer(Model, frozen=True):
    """A member of the mesh, in the form that is sent to all nodes.

    The fields come from the node's `NodeMesh` and `MeshReport`.

    `observed_endpoint` is set only for a node behind NAT, which is seen at an address that it does not have itself. It
    is the source address of the node's connection to the leader, or else a manager's advertised address.
    """

    address: str
    public_key: str
    endpoints: tuple[str, ...] = ()
    observed_endpoint: str = ""
    is_active: bool = False
    former_address: str = ""


class MeshConfig(Model, frozen=True):
    """The mesh's settings, in the form that is sent to all nodes.

    Attributes:
        mtu: the MTU of every node's device.
        is_converting: some nodes still use their former data addresses.
        refused: by node id, why the managers refuse a node.
    """

    address_range: str
    port: int
    mtu: int
    is_converting: bool = False
    refused: dict[str, str] = {}


class MeshNodeImpact(Model, frozen=True):
    """What a node's switch to the mesh affects: its task count by service, and its containers on cluster networks."""

    name: str = ""
    tasks: dict[str, int] = {}
    containers: tuple[str, ...] = ()


class MeshImpact(Model, frozen=True):
    """The preview of a conversion to the mesh: the final settings, the nodes to switch, and the interruptions."""

    spec: MeshSpec = MeshSpec()
    nodes: tuple[MeshNodeImpact, ...] = ()
    warnings: tuple[str, ...] = ()

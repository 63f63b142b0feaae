"""The layout of the host's nftables table, and the encoding of published ports as set elements. Pure.

Each task has its own veth pair, whose host end starts with the node's prefix, and an address from the node's subnet.

    raw          drops task packets to or from the host's loopback range, and VXLAN packets from tasks and from
                 outside the cluster
    entrance     drops new connections from internal-only tasks, except to the host as their gateway, from tasks to
                 the private ports of any node, and from outside the cluster to this node's private ports
    prerouting   DNAT of published ports for incoming packets, unless `admission` drops them
    output       DNAT of published ports for locally generated packets
    forward      accepts published ports and blocks all other traffic to and between tasks, except between
                 standalone containers on the default bridge
    postrouting  masquerades egress traffic, and connections whose replies would otherwise bypass the host; gives the
                 public clients that nodes relay a source address that is not private
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache
from ipaddress import AddressValueError, IPv4Address, IPv4Network
from typing import Final, Literal

from swarmpy.util.addresses import PUBLIC_CLIENT_ADDRESS, PUBLIC_CLIENT_TOS, VXLAN_PORT
from swarmpy.worker.machine.netfilter.batch import (
    DESTINATION_KEY,
    ENDPOINT,
    PORT_KEY,
    NetfilterHook,
    NftBaseChain,
    NftSet,
    NftSetField,
)
from swarmpy.worker.machine.netfilter.expressions import (
    ACCEPT,
    CT_ESTABLISHED,
    CT_RELATED,
    DROP,
    FIRST_REGISTER,
    FIRST_WORD,
    CompareRegister,
    DestinationNat,
    LoadConstant,
    LoadPacketBytes,
    LoadPacketMetadata,
    MaskRegister,
    Masquerade,
    NftSetLookup,
    NftVerdict,
    NftVerdictCode,
    PacketHeaderLayer,
    PacketMetadataKey,
    SourceNat,
)
from swarmpy.worker.machine.netfilter.matches import (
    LOAD_DESTINATION,
    LOAD_PORT,
    PROTOCOLS,
    UDP,
    Expressions,
    destination,
    destination_key,
    destination_local,
    destination_port,
    destination_translated,
    destination_untranslated,
    endpoint,
    from_loopback,
    in_interface,
    in_state,
    not_in_interface,
    not_out_interface,
    out_interface,
    protocol,
    source,
    source_local,
    source_within,
    to_loopback,
    type_of_service,
)
from swarmpy.worker.machine.netfilter.table import Elements, NftChain, NftTable
from swarmpy.worker.network.link.names import COMMON_PREFIX
from swarmpy.worker.network.snapshot import PrivatePort

ANY_ADDRESS: Final = IPv4Address(0)
PUBLISHED: Final = "published"
PUBLISHED_ANY: Final = "published_any"
HAIRPIN_SET: Final = "selves"
PRIVATE: Final = "private"
NODES: Final = "nodes"
INTERNAL_ONLY_SET: Final = "enclosed"
GATEWAYS: Final = "gateways"
LOCAL_ADDRESSES_SET: Final = "residents"
BRIDGED: Final = "bridged"
LAN_ROUTED_SET: Final = "turned"
TASK_PORTS: Final = "task_ports"
OWN_TASK_PORTS: Final = "own_task_ports"
TASK_SETS: Final = (INTERNAL_ONLY_SET, LOCAL_ADDRESSES_SET, BRIDGED, LAN_ROUTED_SET)
ADMISSION: Final = "admission"
CHECK_CLIENT: Final = (NftVerdict(NftVerdictCode.JUMP, ADMISSION),)
_VNI_OFFSET: Final = 12  # after the UDP header, and VXLAN's flags
_OUR_VNI_BIT: Final = b"\x80"
"""The highest bit of the VNI, which is set for all overlay networks (see `manager.allocator.subnets.FIRST_VNI`)."""

SETS: Final = (
    NftSet(PUBLISHED, DESTINATION_KEY, ENDPOINT),
    NftSet(PUBLISHED_ANY, PORT_KEY, ENDPOINT),
    NftSet(HAIRPIN_SET, (NftSetField.ADDRESS, NftSetField.ADDRESS)),
    NftSet(PRIVATE, DESTINATION_KEY),
    NftSet(NODES, (NftSetField.ADDRESS,)),
    NftSet(INTERNAL_ONLY_SET, (NftSetField.INTERFACE,)),
    NftSet(GATEWAYS, (NftSetField.ADDRESS,)),
    NftSet(LOCAL_ADDRESSES_SET, (NftSetField.ADDRESS,)),
    NftSet(BRIDGED, (NftSetField.ADDRESS,)),
    NftSet(LAN_ROUTED_SET, (NftSetField.ADDRESS,)),
    NftSet(TASK_PORTS, DESTINATION_KEY),
    NftSet(OWN_TASK_PORTS, PORT_KEY),
)

_NOT_A_NODE: Final = (source(), NftSetLookup(NODES, inverted=True))
_FROM_INTERNAL_ONLY: Final = (LoadPacketMetadata(PacketMetadataKey.IN_INTERFACE), NftSetLookup(INTERNAL_ONLY_SET))

Transport = Literal["tcp", "udp"]
HostPortKey = tuple[Transport, IPv4Address, int]
"""A host port: transport, address and port number."""


@dataclass(frozen=True)
class EgressConfig:
    """The settings from which the host's nftables table is built. An egress link connects a task to the host.

    Args:
        prefix: the name prefix of the links.
        pool: the tasks' subnet.
        tunnel_ports: the UDP ports on which the node receives VXLAN traffic.
        is_router: whether the host also forwards traffic unrelated to tasks.
        tunnel_device: the only device from which VXLAN traffic is accepted; empty for any.
        lookalikes: the host's other interfaces whose names start with `COMMON_PREFIX`.
    """

    prefix: str
    pool: IPv4Network
    tunnel_ports: tuple[int, ...] = (VXLAN_PORT,)
    is_router: bool = True
    tunnel_device: str = ""
    lookalikes: tuple[str, ...] = ()


@dataclass(frozen=True, order=True)
class HostPortForward:
    """A host port forwarded (DNAT) to a task's port. `address` 0.0.0.0 means any host address.

    A `private` port is reachable only from cluster nodes, and needs a specific address.
    """

    transport: Transport
    address: IPv4Address
    port: int
    target: IPv4Address
    target_port: int
    private: bool = False

    def __str__(self) -> str:
        return f"{self.transport} port {self.port} on {self.address}"


@lru_cache(maxsize=4)  # every change of a set describes the whole table
def chains(links: EgressConfig, *, knows_nodes: bool) -> Mapping[str, NftChain]:
    """Return the table's chains.

    Args:
        knows_nodes: whether the cluster's nodes are known. If not, private ports and VXLAN are open to other hosts.
    """
    return {
        "raw": NftChain(_raw(links, knows_nodes=knows_nodes), NftBaseChain("filter", NetfilterHook.PREROUTING, -300)),
        "entrance": NftChain(  # after conntrack, before NAT
            _entrance(links, knows_nodes=knows_nodes), NftBaseChain("filter", NetfilterHook.PREROUTING, -150)
        ),
        "prerouting": NftChain([CHECK_CLIENT, *_publishing()], NftBaseChain("nat", NetfilterHook.PREROUTING, -100)),
        "output": NftChain(_publishing(), NftBaseChain("nat", NetfilterHook.OUTPUT, -100)),
        "forward": NftChain(_forward(links), NftBaseChain("filter", NetfilterHook.FORWARD, 0)),
        "postrouting": NftChain(_postrouting(links), NftBaseChain("nat", NetfilterHook.POSTROUTING, 100)),
    }


def with_admission(table: NftTable, admission: NftTable | None) -> NftTable:
    """Add the port guard's chain `admission`, which drops the clients that a restricted port does not allow.

    Each table that forwards ports has its own copy, so that no flush or rebuild leaves DNAT without the check.
    """
    admission = admission or NftTable("", {ADMISSION: NftChain(())})
    return replace(table, chains={**table.chains, **admission.chains}, sets={**table.sets, **admission.sets})


def _raw(links: EgressConfig, *, knows_nodes: bool) -> list[Expressions]:
    # Drop tasks' packets that have a loopback address. The links have route_localnet on, so that ports published on
    # loopback work, and a task could abuse that to reach the host's loopback-only services. Legitimate replies are not
    # affected, because they get their loopback address later, when NAT is reversed.
    from_task = in_interface(links.prefix)
    rules: list[Expressions] = [(*from_task, *to_loopback(), DROP), (*from_task, *from_loopback(), DROP)]
    # Drop tasks' packets to the VXLAN ports, or a task could inject frames into any overlay network. Packets to the
    # port of encrypted networks would even be encrypted, because they leave with this node's address.
    for port in links.tunnel_ports:
        to_tunnel = (*protocol(UDP), destination_port(FIRST_REGISTER), CompareRegister(port.to_bytes(2, "big")))
        rules.append((*from_task, *to_tunnel, DROP))
        # Match only our VXLAN IDs, because other programs may use the same port, as Docker does during a migration.
        vni = LoadPacketBytes(PacketHeaderLayer.TRANSPORT, _VNI_OFFSET, 1)
        ours: Expressions = (vni, MaskRegister(_OUR_VNI_BIT), CompareRegister(_OUR_VNI_BIT), *destination_local())
        if links.tunnel_device:  # WireGuard has authenticated the sender
            rules.append((*to_tunnel, *not_in_interface(links.tunnel_device), *ours, DROP))
        elif knows_nodes:
            rules.append((*to_tunnel, *_NOT_A_NODE, *ours, DROP))
    return rules


def _entrance(links: EgressConfig, *, knows_nodes: bool) -> list[Expressions]:
    from_task = in_interface(links.prefix)
    rules: list[Expressions] = [
        (*in_state(CT_ESTABLISHED | CT_RELATED), ACCEPT),
        # Block tasks from the cluster's private ports here: their packets leave with this node's address, which other
        # nodes trust. This chain runs before DNAT, so connections to published ports are not affected.
        (*from_task, *LOAD_DESTINATION, NftSetLookup(TASK_PORTS, FIRST_WORD), DROP),
        # Block this node's task ports on every local address. A task that runs without a container may listen on all
        # addresses, including the one that other tasks use as their gateway.
        (*from_task, *LOAD_PORT, NftSetLookup(OWN_TASK_PORTS, FIRST_WORD), *destination_local(), DROP),
        # Drop outbound traffic of tasks that are only on internal networks. The table in the task's namespace already
        # rejects it, but a program with a raw socket can bypass that table.
        (*_FROM_INTERNAL_ONLY, destination(), NftSetLookup(GATEWAYS), ACCEPT),
        (*_FROM_INTERNAL_ONLY, DROP),
    ]
    if knows_nodes:
        # Drop rather than reject, so that a new node that is not listed yet retransmits within a second.
        rules.append((*LOAD_DESTINATION, NftSetLookup(PRIVATE, FIRST_WORD), *_NOT_A_NODE, DROP))
    return rules


def _publishing() -> list[Expressions]:
    translate = DestinationNat(FIRST_REGISTER, FIRST_WORD + 1)
    return [
        (*LOAD_DESTINATION, NftSetLookup(PUBLISHED, into=FIRST_REGISTER), translate),
        (*destination_local(), *LOAD_PORT, NftSetLookup(PUBLISHED_ANY, into=FIRST_REGISTER), translate),
    ]


def _forward(links: EgressConfig) -> list[Expressions]:
    rules: list[Expressions] = [
        (*in_state(CT_ESTABLISHED | CT_RELATED), ACCEPT),
        # A task that is only on internal networks may reach its gateway, but DNAT must not take it on to another task.
        (*_FROM_INTERNAL_ONLY, DROP),
        (*out_interface(links.prefix), *destination_translated(), ACCEPT),
        (source(), NftSetLookup(BRIDGED), destination(), NftSetLookup(BRIDGED), ACCEPT),
        (*out_interface(links.prefix), DROP),
    ]
    if not links.is_router:
        others = (*not_in_interface(COMMON_PREFIX), *not_out_interface(COMMON_PREFIX))
        rules.append((*others, *destination_untranslated(), DROP))
        foreign = (match(f"{name}\0") for name in links.lookalikes for match in (in_interface, out_interface))
        rules += [(*match, *not_in_interface(links.prefix), *destination_untranslated(), DROP) for match in foreign]
    return rules


def _postrouting(links: EgressConfig) -> list[Expressions]:
    marked = (*type_of_service(PUBLIC_CLIENT_TOS), *out_interface(links.prefix))
    mask = (LoadConstant(PUBLIC_CLIENT_ADDRESS.packed), SourceNat())
    return [
        (*source_within(links.pool), *not_out_interface(links.prefix), Masquerade()),
        # Masquerade source addresses on node-local networks. They are not routable elsewhere, and a destination on the
        # same network would reply directly, bypassing the host.
        (source(), NftSetLookup(LOCAL_ADDRESSES_SET), Masquerade()),
        # Hairpin NAT: a task that connects to its own published port would drop a packet from its own address.
        (source(FIRST_WORD), destination(FIRST_WORD + 1), NftSetLookup(HAIRPIN_SET), Masquerade()),
        (*from_loopback(), *out_interface(links.prefix), Masquerade()),
        # Masquerade traffic to a task whose default route is a LAN router, or the task would reply through that router.
        (destination(), NftSetLookup(LAN_ROUTED_SET), Masquerade()),
        # A value in the IP type-of-service field marks the connections that are relayed for public clients. Trust that
        # mark only from a node, or any client could hide its address. Outside a swarm, NODES is empty.
        (*marked, source(), NftSetLookup(NODES), *mask),
        (*marked, *source_local(), *mask),
    ]


def port_key(publication: HostPortForward) -> HostPortKey:
    return publication.transport, publication.address, publication.port


def publication_elements(publications: Iterable[HostPortForward]) -> dict[str, Elements]:
    """Return the elements of the maps and sets that describe published ports, by set name."""
    on_address, on_any, private, hairpins = {}, {}, set(), set()
    for publication in publications:
        key = destination_key(publication.address, PROTOCOLS[publication.transport], publication.port)
        value = endpoint(publication.target, publication.target_port)
        if publication.address == ANY_ADDRESS:
            on_any[key[len(ANY_ADDRESS.packed) :]] = value
        else:
            on_address[key] = value
        if publication.private:
            private.add(key)
        hairpins.add(publication.target.packed * 2)
    return {PUBLISHED: on_address, PUBLISHED_ANY: on_any, PRIVATE: private, HAIRPIN_SET: hairpins}


def read_port(key: bytes) -> tuple[Transport, int]:
    """Decode a key of the map `published_any`."""
    return "tcp" if key[0] == PROTOCOLS["tcp"] else "udp", int.from_bytes(key[4:6], "big")


@lru_cache(maxsize=65536)  # every change to a task's ports encodes those of all tasks
def task_port_key(port: PrivatePort) -> bytes | None:
    """Return the key of a private port in the set `task_ports`, or None if its node has no IPv4 address."""
    try:
        return destination_key(IPv4Address(port.address), PROTOCOLS[port.transport.name.lower()], port.port)
    except AddressValueError:
        return None

"""The layout of the host's nftables table, and the encoding of published ports as set elements. Pure.

Each task has its own veth pair, whose host end starts with the node's prefix, and an address from the node's subnet.

    raw          drops task packets to or from the host's loopback range, and VXLAN packets from tasks and from
                 outside the cluster
    entrance     drops new connections from internal-only tasks, except to the host as their gateway, from tasks to
                 the private ports of any node, and from outside the cluster to this node's private ports
    prerouting   DNAT of published ports for incoming packets
    output       DNAT of published ports for locally generated packets
    forward      accepts published ports and blocks all other traffic to and between tasks, except between
                 standalone containers on the default bridge
    postrouting  masquerades egress traffic, and connections whose replies would otherwise bypass the host; gives the
                 public clients that nodes relay a source address that is not private
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import AddressValueError, IPv4Address, IPv4Network
from typing import Final, Literal

from swarmpy.util.addresses import PUBLIC_CLIENT_ADDRESS, PUBLIC_CLIENT_TOS, VXLAN_PORT
from swarmpy.worker.machine.netfilter.batch import (
    MessageType,
    NetfilterHook,
    NftBaseChain,
    NftBatch,
    NftSet,
    NftSetElement,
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
from swarmpy.worker.network.link.names import COMMON_PREFIX
from swarmpy.worker.network.snapshot import PrivatePort

LAYOUT: Final = 8
"""Increment on every change to the chains and rules below, so that tables of older versions are replaced."""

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
_VNI_OFFSET: Final = 12  # after the UDP header, and VXLAN's flags
_OUR_VNI_BIT: Final = b"\x80"
"""The highest bit of the VNI, which is set for all overlay networks (see `manager.allocator.subnets.FIRST_VNI`)."""

SETS: Final = (
    NftSet(
        PUBLISHED,
        (NftSetField.ADDRESS, NftSetField.PROTOCOL, NftSetField.PORT),
        (NftSetField.ADDRESS, NftSetField.PORT),
    ),
    NftSet(PUBLISHED_ANY, (NftSetField.PROTOCOL, NftSetField.PORT), (NftSetField.ADDRESS, NftSetField.PORT)),
    NftSet(HAIRPIN_SET, (NftSetField.ADDRESS, NftSetField.ADDRESS)),
    NftSet(PRIVATE, (NftSetField.ADDRESS, NftSetField.PROTOCOL, NftSetField.PORT)),
    NftSet(NODES, (NftSetField.ADDRESS,)),
    NftSet(INTERNAL_ONLY_SET, (NftSetField.INTERFACE,)),
    NftSet(GATEWAYS, (NftSetField.ADDRESS,)),
    NftSet(LOCAL_ADDRESSES_SET, (NftSetField.ADDRESS,)),
    NftSet(BRIDGED, (NftSetField.ADDRESS,)),
    NftSet(LAN_ROUTED_SET, (NftSetField.ADDRESS,)),
    NftSet(TASK_PORTS, (NftSetField.ADDRESS, NftSetField.PROTOCOL, NftSetField.PORT)),
    NftSet(OWN_TASK_PORTS, (NftSetField.PROTOCOL, NftSetField.PORT)),
)

_NOT_A_NODE: Final = (source(), NftSetLookup(NODES, inverted=True))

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
    """

    prefix: str
    pool: IPv4Network
    tunnel_ports: tuple[int, ...] = (VXLAN_PORT,)
    is_router: bool = True
    tunnel_device: str = ""

    def comment(self) -> str:
        """Return the table comment that identifies this configuration. A table with another comment is outdated."""
        suffix = "" if self.is_router else ", no others"
        tunnels = ", ".join(map(str, self.tunnel_ports)) + (" on the mesh" if self.tunnel_device else "")
        return f"swarmpy layout {LAYOUT}, links {self.prefix}*{suffix}, addresses {self.pool}, tunnels {tunnels}"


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


def add_layout(batch: NftBatch, table: str, links: EgressConfig, *, knows_nodes: bool = False) -> None:
    """Add the table with its chains and sets, but no published ports, to `batch`.

    Args:
        knows_nodes: whether the cluster's nodes are known. If not, private ports and VXLAN are open to other hosts.
    """
    batch.add_table(table, links.comment())
    for nft_set in SETS:
        batch.add_set(table, nft_set)
    _add_raw(batch, table, links, knows_nodes=knows_nodes)
    _add_entrance(batch, table, links, knows_nodes=knows_nodes)
    for chain, hook in (("prerouting", NetfilterHook.PREROUTING), ("output", NetfilterHook.OUTPUT)):
        batch.add_chain(table, chain, NftBaseChain("nat", hook, -100))
        _add_publishing(batch, table, chain)
    _add_forward(batch, table, links)
    _add_postrouting(batch, table, links)


def count_rules(links: EgressConfig, *, knows_nodes: bool) -> int:
    """Return the table's expected number of rules, which does not depend on the published ports."""
    batch = NftBatch()
    add_layout(batch, "", links, knows_nodes=knows_nodes)
    return sum(request.kind is MessageType.NEW_RULE for request in batch.requests)


def _add_raw(batch: NftBatch, table: str, links: EgressConfig, *, knows_nodes: bool) -> None:
    # Drop tasks' packets that have a loopback address. The links have route_localnet on, so that ports published on
    # loopback work, and a task could abuse that to reach the host's loopback-only services. Legitimate replies are not
    # affected, because they get their loopback address later, when NAT is reversed.
    from_task = in_interface(links.prefix)
    batch.add_chain(table, "raw", NftBaseChain("filter", NetfilterHook.PREROUTING, -300))
    batch.add_rule(table, "raw", *from_task, *to_loopback(), DROP)
    batch.add_rule(table, "raw", *from_task, *from_loopback(), DROP)
    # Drop tasks' packets to the VXLAN ports, or a task could inject frames into any overlay network. Packets to the
    # port of encrypted networks would even be encrypted, because they leave with this node's address.
    for port in links.tunnel_ports:
        to_tunnel = (destination_port(FIRST_REGISTER), CompareRegister(port.to_bytes(2, "big")))
        batch.add_rule(table, "raw", *from_task, *protocol(UDP), *to_tunnel, DROP)
        # Match only our VXLAN IDs, because other programs may use the same port, as Docker does during a migration.
        vni = LoadPacketBytes(PacketHeaderLayer.TRANSPORT, _VNI_OFFSET, 1)
        ours: Expressions = (vni, MaskRegister(_OUR_VNI_BIT), CompareRegister(_OUR_VNI_BIT), *destination_local())
        if links.tunnel_device:  # WireGuard has authenticated the sender
            batch.add_rule(
                table, "raw", *protocol(UDP), *to_tunnel, *not_in_interface(links.tunnel_device), *ours, DROP
            )
        elif knows_nodes:
            batch.add_rule(table, "raw", *protocol(UDP), *to_tunnel, *_NOT_A_NODE, *ours, DROP)


def _add_entrance(batch: NftBatch, table: str, links: EgressConfig, *, knows_nodes: bool) -> None:
    chain = "entrance"
    batch.add_chain(table, chain, NftBaseChain("filter", NetfilterHook.PREROUTING, -150))  # after conntrack, before NAT
    batch.add_rule(table, chain, *in_state(CT_ESTABLISHED | CT_RELATED), ACCEPT)
    # Block tasks from the cluster's private ports here: their packets leave with this node's address, which other nodes
    # trust. This chain runs before DNAT, so connections to published ports are not affected.
    from_task = in_interface(links.prefix)
    batch.add_rule(table, chain, *from_task, *LOAD_DESTINATION, NftSetLookup(TASK_PORTS, FIRST_WORD), DROP)
    # Block this node's task ports on every local address. A task that runs without a container may listen on all
    # addresses, including the one that other tasks use as their gateway.
    is_own = NftSetLookup(OWN_TASK_PORTS, FIRST_WORD)
    batch.add_rule(table, chain, *from_task, *LOAD_PORT, is_own, *destination_local(), DROP)
    # Drop outbound traffic of tasks that are only on internal networks. The table in the task's namespace already
    # rejects it, but a program with a raw socket can bypass that table.
    enclosed = (LoadPacketMetadata(PacketMetadataKey.IN_INTERFACE), NftSetLookup(INTERNAL_ONLY_SET))
    batch.add_rule(table, chain, *enclosed, destination(), NftSetLookup(GATEWAYS), ACCEPT)
    batch.add_rule(table, chain, *enclosed, DROP)
    if knows_nodes:
        # Drop rather than reject, so that a new node that is not listed yet retransmits within a second.
        batch.add_rule(table, chain, *LOAD_DESTINATION, NftSetLookup(PRIVATE, FIRST_WORD), *_NOT_A_NODE, DROP)


def _add_publishing(batch: NftBatch, table: str, chain: str) -> None:
    word = FIRST_WORD
    translate = DestinationNat(FIRST_REGISTER, word + 1)
    batch.add_rule(table, chain, *LOAD_DESTINATION, NftSetLookup(PUBLISHED, into=FIRST_REGISTER), translate)
    anywhere = (*destination_local(), LoadPacketMetadata(PacketMetadataKey.PROTOCOL, word), destination_port(word + 1))
    batch.add_rule(table, chain, *anywhere, NftSetLookup(PUBLISHED_ANY, into=FIRST_REGISTER), translate)


def _add_forward(batch: NftBatch, table: str, links: EgressConfig) -> None:
    chain = "forward"
    batch.add_chain(table, chain, NftBaseChain("filter", NetfilterHook.FORWARD, 0))
    batch.add_rule(table, chain, *in_state(CT_ESTABLISHED | CT_RELATED), ACCEPT)
    # A task that is only on internal networks may reach its gateway, but DNAT must not take it on to another task.
    batch.add_rule(
        table, chain, LoadPacketMetadata(PacketMetadataKey.IN_INTERFACE), NftSetLookup(INTERNAL_ONLY_SET), DROP
    )
    batch.add_rule(table, chain, *out_interface(links.prefix), *destination_translated(), ACCEPT)
    batch.add_rule(table, chain, source(), NftSetLookup(BRIDGED), destination(), NftSetLookup(BRIDGED), ACCEPT)
    batch.add_rule(table, chain, *out_interface(links.prefix), DROP)
    if not links.is_router:
        others = (*not_in_interface(COMMON_PREFIX), *not_out_interface(COMMON_PREFIX))
        batch.add_rule(table, chain, *others, *destination_untranslated(), DROP)


def _add_postrouting(batch: NftBatch, table: str, links: EgressConfig) -> None:
    chain = "postrouting"
    batch.add_chain(table, chain, NftBaseChain("nat", NetfilterHook.POSTROUTING, 100))
    batch.add_rule(table, chain, *source_within(links.pool), *not_out_interface(links.prefix), Masquerade())
    # Masquerade source addresses on node-local networks. They are not routable elsewhere, and a destination on the same
    # network would reply directly, bypassing the host.
    batch.add_rule(table, chain, source(), NftSetLookup(LOCAL_ADDRESSES_SET), Masquerade())
    # Hairpin NAT: a task that connects to its own published port would drop a packet from its own address.
    hairpin = (source(FIRST_WORD), destination(FIRST_WORD + 1), NftSetLookup(HAIRPIN_SET))
    batch.add_rule(table, chain, *hairpin, Masquerade())
    batch.add_rule(table, chain, *from_loopback(), *out_interface(links.prefix), Masquerade())
    # Masquerade traffic to a task whose default route is a LAN router, or the task would reply through that router.
    batch.add_rule(table, chain, destination(), NftSetLookup(LAN_ROUTED_SET), Masquerade())
    # A value in the IP type-of-service field marks the connections that are relayed for public clients. Trust that
    # mark only from a node, or any client could hide its address. Outside a swarm, NODES is empty.
    marked = (*type_of_service(PUBLIC_CLIENT_TOS), *out_interface(links.prefix))
    for from_node in ((source(), NftSetLookup(NODES)), source_local()):
        batch.add_rule(table, chain, *marked, *from_node, LoadConstant(PUBLIC_CLIENT_ADDRESS.packed), SourceNat())


def port_key(publication: HostPortForward) -> HostPortKey:
    return publication.transport, publication.address, publication.port


def publication_elements(publications: Iterable[HostPortForward]) -> dict[str, list[NftSetElement]]:
    """Return the elements for the published port maps and the private port set, by set name."""
    found: dict[str, list[NftSetElement]] = {PUBLISHED: [], PUBLISHED_ANY: [], PRIVATE: []}
    for publication in publications:
        name, element = publication_element(publication)
        found[name].append(element)
        if publication.private:
            found[PRIVATE].append(NftSetElement(element.key))
    return found


@lru_cache(maxsize=65536)  # every change to a task's ports encodes those of all tasks
def task_port_key(port: PrivatePort) -> bytes | None:
    """Return the key of a private port in the set `task_ports`, or None if its node has no IPv4 address."""
    try:
        return destination_key(IPv4Address(port.address), PROTOCOLS[port.transport.name.lower()], port.port)
    except AddressValueError:
        return None


def hairpin_element(target: IPv4Address) -> NftSetElement:
    """Return the set element that matches a task connecting to its own published port (hairpin NAT)."""
    return NftSetElement(target.packed * 2)


def publication_element(publication: HostPortForward) -> tuple[str, NftSetElement]:
    """Return the name of the map for a published port, and the port's element in it."""
    key = destination_key(publication.address, PROTOCOLS[publication.transport], publication.port)
    value = endpoint(publication.target, publication.target_port)
    if publication.address == ANY_ADDRESS:
        return PUBLISHED_ANY, NftSetElement(key[len(ANY_ADDRESS.packed) :], value)
    return PUBLISHED, NftSetElement(key, value)


def read_publication(element: NftSetElement) -> HostPortForward:
    """Decode a published port from an nftables map element, whose key may or may not include a host address."""
    value = element.value
    assert isinstance(value, bytes), "both maps hold addresses and ports"
    key = element.key if len(element.key) == 12 else ANY_ADDRESS.packed + element.key
    transport: Transport = "tcp" if key[4] == PROTOCOLS["tcp"] else "udp"
    port, target_port = (int.from_bytes(raw, "big") for raw in (key[8:10], value[4:6]))
    return HostPortForward(transport, IPv4Address(key[:4]), port, IPv4Address(value[:4]), target_port)

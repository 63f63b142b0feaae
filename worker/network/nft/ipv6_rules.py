"""The layout of the host's nftables table for IPv6, which lets tasks connect out and nothing else. Pure.

    entrance     drops a task's packets with a source that is not its own, and those to tunnels and to private ports
    forward      clamps the TCP MSS, and drops new connections to tasks. Unless the host is a router, it also drops
                 all traffic that is not a task's
    postrouting  masquerades the tasks' connections

Internal-only tasks need no rule, because their links have no IPv6.
"""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv6Address
from typing import Final, NamedTuple

from swarmpy.worker.machine.netfilter.batch import IPV6, PORT_KEY, NetfilterHook, NftBaseChain, NftSet, NftSetField
from swarmpy.worker.machine.netfilter.expressions import (
    ACCEPT,
    CT_ESTABLISHED,
    CT_INVALID,
    CT_RELATED,
    DROP,
    FIB_IN_INTERFACE,
    FIB_OUT_INTERFACE,
    FIB_SOURCE,
    FIRST_REGISTER,
    FIRST_WORD,
    ClampMss,
    CompareRegister,
    LoadPacketBytes,
    LoadPacketMetadata,
    LoadRouteMss,
    Masquerade,
    NftSetLookup,
    PacketHeaderLayer,
    PacketMetadataKey,
    RoutingTableLookup,
    ToNetworkOrder,
    native,
)
from swarmpy.worker.machine.netfilter.matches import (
    LOAD_PORT,
    PROTOCOLS,
    UDP,
    Expressions,
    destination_local,
    destination_port,
    in_interface,
    in_state,
    not_in_interface,
    out_interface,
    protocol,
    protocol_port_key,
    tcp_syn,
)
from swarmpy.worker.machine.netfilter.table import NftChain, NftTable
from swarmpy.worker.network.link.names import COMMON_PREFIX
from swarmpy.worker.network.nft.host_rules import OWN_TASK_PORTS, TASK_PORTS
from swarmpy.worker.network.snapshot import PrivatePort

_DESTINATION_OFFSET: Final = 24
_LOAD_DESTINATION: Final = (
    LoadPacketBytes(PacketHeaderLayer.NETWORK, _DESTINATION_OFFSET, 16, FIRST_WORD),
    LoadPacketMetadata(PacketMetadataKey.PROTOCOL, FIRST_WORD + 4),
    destination_port(FIRST_WORD + 5),
)


class Ipv6Layout(NamedTuple):
    """The settings from which the host's IPv6 nftables table is built.

    Attributes:
        prefix: the name prefix of the tasks' links.
        tunnel_ports: the UDP ports on which nodes receive VXLAN traffic.
        is_router: whether the host also forwards traffic unrelated to tasks.
        routing_interfaces: the interfaces whose traffic the host forwards even if `is_router` is false.
        lookalikes: the host's other interfaces whose names start with `COMMON_PREFIX`.
    """

    prefix: str
    tunnel_ports: tuple[int, ...]
    is_router: bool
    routing_interfaces: tuple[str, ...]
    lookalikes: tuple[str, ...]


def build_table(name: str, layout: Ipv6Layout, ports: Iterable[PrivatePort], data_address: str) -> NftTable:
    """Return the table. `ports` are the private ports of the whole cluster."""
    keys = [(port.address, protocol_port_key(PROTOCOLS[port.transport.name.lower()], port.port)) for port in ports]
    everywhere = {IPv6Address(address).packed + key for address, key in keys if ":" in address}
    sets = {
        NftSet(TASK_PORTS, (NftSetField.IPV6_ADDRESS, *PORT_KEY)): everywhere,
        NftSet(OWN_TASK_PORTS, PORT_KEY): {key for address, key in keys if address == data_address},
    }
    masquerade = (*in_interface(layout.prefix), Masquerade())
    chains = {
        "entrance": NftChain(_entrance(layout), NftBaseChain("filter", NetfilterHook.PREROUTING, -150)),
        "forward": NftChain(_forward(layout), NftBaseChain("filter", NetfilterHook.FORWARD, 0)),
        "postrouting": NftChain([masquerade], NftBaseChain("nat", NetfilterHook.POSTROUTING, 100)),
    }
    return NftTable(name, chains, sets, IPV6)


def _entrance(layout: Ipv6Layout) -> list[Expressions]:
    # IPv6 has no `rp_filter`, so the rule looks up the route back to the source.
    is_forged = (RoutingTableLookup(FIB_OUT_INTERFACE, FIB_SOURCE | FIB_IN_INTERFACE), CompareRegister(native(0)))
    to_udp_port = (*protocol(UDP), destination_port(FIRST_REGISTER))
    return [
        (*not_in_interface(layout.prefix), ACCEPT),
        (*is_forged, DROP),
        *((*to_udp_port, CompareRegister(port.to_bytes(2, "big")), DROP) for port in layout.tunnel_ports),
        (*in_state(CT_ESTABLISHED | CT_RELATED), ACCEPT),
        (*_LOAD_DESTINATION, NftSetLookup(TASK_PORTS, FIRST_WORD), DROP),
        (*LOAD_PORT, NftSetLookup(OWN_TASK_PORTS, FIRST_WORD), *destination_local(), DROP),
    ]


def _forward(layout: Ipv6Layout) -> list[Expressions]:
    from_task, to_task = in_interface(layout.prefix), out_interface(layout.prefix)
    # The uplink's MTU for IPv6 may be smaller than the task's, and many networks lose the ICMPv6 errors that say so.
    clamp = (*tcp_syn(), LoadRouteMss(), ToNetworkOrder(), ClampMss())
    rules: list[Expressions] = [
        (*from_task, *clamp),
        (*to_task, *clamp),
        (*to_task, *in_state(CT_ESTABLISHED | CT_RELATED), ACCEPT),
        (*to_task, DROP),
        (*from_task, *in_state(CT_INVALID), DROP),  # invalid packets would not be masqueraded
    ]
    if not layout.is_router:
        rules += [(*in_interface(f"{name}\0"), ACCEPT) for name in layout.routing_interfaces]
        # Other swarmpy nodes on this machine filter their own interfaces, so let that traffic pass.
        rules += [(*out_interface(COMMON_PREFIX), *in_state(CT_ESTABLISHED | CT_RELATED), ACCEPT)]
        rules += [(*in_interface(f"{name}\0"), DROP) for name in layout.lookalikes]
        rules += [(*in_interface(COMMON_PREFIX), ACCEPT)]
        rules += [(DROP,)]
    return rules

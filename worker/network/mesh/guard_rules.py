"""The layout of the nftables table that confines the mesh's addresses to its device. Pure.

    arrival     accepts the mesh's range only from the device, so that WireGuard has authenticated its sender
    input       serves this node's task ports only to the mesh
    forward     clamps the TCP MSS, and forwards only published ports to and from the device
    translate   during a conversion, gives a connection the source address that suits its path
    departure   drops whatever would leave on another link with a mesh address, whatever the routes say

The host's firewall accepts everything from the device, and a container's packets leave with its node's address. So
`forward` is what keeps containers from the ports that other nodes' firewalls close.
"""

from __future__ import annotations

from typing import Final

from swarmpy.model.networking.endpoints import Transport
from swarmpy.worker.machine.netfilter.batch import (
    DESTINATION_KEY,
    PORT_KEY,
    NetfilterHook,
    NftBaseChain,
    NftSet,
    NftSetField,
)
from swarmpy.worker.machine.netfilter.expressions import (
    ACCEPT,
    CT_ESTABLISHED,
    CT_NEW,
    CT_RELATED,
    DROP,
    FIRST_REGISTER,
    FIRST_WORD,
    ClampMss,
    CompareRegister,
    LoadConstant,
    NftSetLookup,
    Reject,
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
    destination_translated,
    destination_untranslated,
    destination_within,
    in_interface,
    in_state,
    not_in_interface,
    out_interface,
    protocol,
    protocol_port_key,
    source_port,
    source_within,
    tcp_syn,
)
from swarmpy.worker.machine.netfilter.table import Elements, NftChain, NftTable
from swarmpy.worker.network.link import names
from swarmpy.worker.network.mesh.guard_ports import GuardedPorts
from swarmpy.worker.network.mesh.layout import MeshLayout

INGRESS_PORTS: Final = "ingress_ports"
HOST_MODE_PORTS: Final = "host_mode_ports"
PRIVATE_PORTS: Final = "private_ports"
FORMER_ADDRESSES: Final = "former_addresses"

_LOOPBACK: Final = "lo\0"  # with the terminator, the match is exact
_TCP_IP_HEADERS_BYTES: Final = 40


def table_name(key: str) -> str:
    return f"swarmpy_mesh_{key}"


def _sets(layout: MeshLayout, ports: GuardedPorts) -> dict[NftSet, Elements]:
    others = (former for former, address in layout.former_addresses.items() if address != layout.address)
    host_mode = {destination_key(node, _protocol(transport), port) for node, transport, port in ports.host_mode}
    return {
        NftSet(INGRESS_PORTS, PORT_KEY): {protocol_port_key(_protocol(kind), port) for kind, port in ports.ingress},
        NftSet(HOST_MODE_PORTS, DESTINATION_KEY): host_mode,
        NftSet(PRIVATE_PORTS, PORT_KEY): {protocol_port_key(_protocol(kind), port) for kind, port in ports.private},
        NftSet(FORMER_ADDRESSES, (NftSetField.ADDRESS,)): {former.packed for former in others},
    }


def _protocol(transport: Transport) -> int:
    return PROTOCOLS[transport.name.lower()]


def build_table(key: str, layout: MeshLayout, ports: GuardedPorts) -> NftTable:
    """Return the mesh's nftables table. `key` identifies the node."""
    device, tasks = names.mesh(key), names.prefix(key)
    chains = {
        "arrival": NftChain(_arrival(layout, device, tasks), NftBaseChain("filter", NetfilterHook.PREROUTING, -300)),
        "input": NftChain(_input(device), NftBaseChain("filter", NetfilterHook.INPUT, 0)),
        "forward": NftChain(_forward(layout, device, tasks), NftBaseChain("filter", NetfilterHook.FORWARD, -1)),
        "departure": NftChain(
            _departure(layout, device, tasks), NftBaseChain("filter", NetfilterHook.POSTROUTING, 300)
        ),
    }
    if layout.former_addresses:  # before the SNAT of published ports to the data address
        chains["translate"] = NftChain(_translate(layout, device), NftBaseChain("nat", NetfilterHook.POSTROUTING, 98))
    return NftTable(table_name(key), chains, _sets(layout, ports))


def _arrival(layout: MeshLayout, device: str, tasks: str) -> list[Expressions]:
    return [
        (*in_interface(device), ACCEPT),
        (*in_interface(_LOOPBACK), ACCEPT),
        (*source_within(layout.subnet), DROP),
        (*destination_within(layout.subnet), *not_in_interface(tasks), DROP),
    ]


def _input(device: str) -> list[Expressions]:
    # A plain process may listen on all addresses. Clients of its published port arrive here after DNAT.
    direct = (*in_state(CT_NEW), *not_in_interface(device), *not_in_interface(_LOOPBACK), *destination_untranslated())
    return [(*direct, *LOAD_PORT, NftSetLookup(PRIVATE_PORTS, FIRST_WORD), DROP)]


def _forward(layout: MeshLayout, device: str, tasks: str) -> list[Expressions]:
    clamp = (*tcp_syn(), LoadConstant((layout.mtu - _TCP_IP_HEADERS_BYTES).to_bytes(2, "big")))
    from_task = (*in_interface(tasks), *out_interface(device))
    return [
        (*out_interface(device), *clamp, ClampMss()),
        (*in_interface(device), *clamp, ClampMss()),
        (*in_state(CT_ESTABLISHED | CT_RELATED), ACCEPT),
        (*destination_translated(), ACCEPT),
        (*from_task, *LOAD_PORT, NftSetLookup(INGRESS_PORTS, FIRST_WORD), ACCEPT),
        (*from_task, *LOAD_DESTINATION, NftSetLookup(HOST_MODE_PORTS, FIRST_WORD), ACCEPT),
        (*from_task, Reject()),
        (*out_interface(device), DROP),
        (*in_interface(device), DROP),
    ]


def _translate(layout: MeshLayout, device: str) -> list[Expressions]:
    """Return the SNAT rules that choose the source address while the swarm is being converted to the mesh.

    Through the WireGuard device, peers accept only this node's mesh address. On other links, they accept only the data
    address that it had before the conversion.
    """
    rules: list[Expressions] = [(*out_interface(device), LoadConstant(layout.address.packed), SourceNat())]
    if (former := layout.own_former_address) is not None:
        as_before = (destination(), NftSetLookup(FORMER_ADDRESSES), LoadConstant(former.packed), SourceNat())
        rules += [(*source_within(layout.subnet), *as_before), (*destination_translated(), *as_before)]
    return rules


def _departure(layout: MeshLayout, device: str, tasks: str) -> list[Expressions]:
    from_wireguard = (*protocol(UDP), source_port(FIRST_REGISTER), CompareRegister(layout.port.to_bytes(2, "big")))
    return [
        (*out_interface(device), *from_wireguard, DROP),  # WireGuard's own packets must not enter its tunnel
        (*out_interface(device), ACCEPT),
        (*out_interface(_LOOPBACK), ACCEPT),
        (*out_interface(tasks), ACCEPT),
        (*source_within(layout.subnet), DROP),
        (*destination_within(layout.subnet), DROP),
    ]

"""Conversion of a stored network to the row that nodes get."""

from __future__ import annotations

from swarmpy.model.networking.network import MACVLAN_MODE, MACVLAN_MODES, PARENT, Network, NetworkRow, requested_mtu
from swarmpy.model.old_formats import ipv6_choice
from swarmpy.model.states import NetworkDriver


def to_network_row(network: Network) -> NetworkRow:
    """Convert an allocated network to the form that is sent to nodes."""
    spec = network.spec
    return NetworkRow(
        id=network.id,
        name=network.name,
        subnet=network.subnet,
        # If the user gave no LAN subnet, there is no router at the allocated gateway address.
        gateway="" if spec.is_lan and not spec.subnet else network.gateway,
        vni=network.vni,
        mtu=requested_mtu(spec),
        internal=spec.internal,
        local=spec.driver is NetworkDriver.BRIDGE,
        encrypted=spec.is_encrypted,
        parent=spec.options.get(PARENT, "") if spec.is_lan else "",
        macvlan_mode=spec.options.get(MACVLAN_MODE, MACVLAN_MODES[0]) if spec.is_lan else "",
        config_from=spec.config_from,
        ipv6=ipv6_choice(spec),
    )

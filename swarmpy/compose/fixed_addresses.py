"""A service's `ipv4_address`, which becomes its virtual IP. No I/O.

The address is reserved in the network's spec, so no task can take it first, and no service's spec changes. A network's
addresses are set when it is created.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from typing import Final

import msgspec

from swarmpy.compose.diagnostics import StackDiagnostics
from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.networks import StackNetwork
from swarmpy.compose.order import StackService
from swarmpy.model.networking.network import VIP_PREFIX, NetworkSpec
from swarmpy.model.states import EndpointMode, NetworkDriver
from swarmpy.model.validate import validate_network_spec
from swarmpy.model.validate.network import is_ipv4

_TRUST_VARIABLE: Final = re.compile("TRUST|ALLOW|REAL_?IP|PROXIES", re.IGNORECASE)


def reserve_fixed_addresses(
    declared: Sequence[StackNetwork], services: Sequence[StackService], diagnostics: StackDiagnostics
) -> list[StackNetwork]:
    """Return the networks with the services' fixed addresses reserved. Warn about those that cannot be."""
    networks = {network.path.removeprefix("networks."): network for network in declared}
    variables = [entry.partition("=") for service in services for entry in service.spec.task.container.env]
    trusted = [value for name, _, value in variables if _TRUST_VARIABLE.search(name)]
    for service, short, node, path in _fixed_addresses(services):
        address, spec = str(node.value), networks[short].spec if short in networks else None
        if spec is None or spec.driver is not NetworkDriver.OVERLAY or service.spec.endpoint.mode is EndpointMode.DNSRR:
            diagnostics.warn(node, path, "is ignored: it needs a virtual IP on one of the stack's own overlay networks")
        elif not _is_free(address, spec):
            diagnostics.warn(node, path, f"is ignored: it is not a free address in a subnet that {short} declares")
        else:
            reserved = {**spec.aux_addresses, f"{VIP_PREFIX}{service.spec.name}": address}
            networks[short] = replace(networks[short], spec=msgspec.structs.replace(spec, aux_addresses=reserved))
            if _mentions(trusted, address):
                message = f"is not the source of the service's connections: to trust those, name {spec.subnet}"
                diagnostics.warn(node, path, message)
    return list(networks.values())


def reject_missing_addresses(
    services: Sequence[StackService],
    deployed: Collection[str],
    networks: Collection[NetworkSpec],
    found: StackDiagnostics,
) -> None:
    """Record an error for each fixed address that the stack uses, but that its new service would not get.

    Args:
        deployed: the names of the services that exist.
        networks: the networks as they will be after the deploy.
    """
    for service, _, node, path in _fixed_addresses(services):
        name, address = service.spec.name, str(node.value)
        if name in deployed or any(network.fixed_vip(name) == address for network in networks):
            continue
        if edits := [edit for user in services for edit in _edits(user, address, service.short)]:
            problem = "needs a new overlay network with a subnet, a virtual IP, and a swarm that is fully upgraded"
            found.error(node, path, f"{problem}: remove it, and {', and '.join(edits)}")


def _edits(user: StackService, address: str, name: str) -> Iterator[str]:
    """Yield the edits after which `user` no longer needs the address of the service `name`."""
    container = user.spec.task.container
    if _mentions((*container.command, *container.args, *container.env), address):
        yield f"replace {address} with {name} in the settings of {user.short}"
    if _mentions(container.hosts, address):
        yield f"move its names from the extra_hosts of {user.short} to the network aliases of {name}"
    if address in container.dns:
        yield f"remove {address} from the dns of {user.short}, which then uses its node's DNS servers"


def _fixed_addresses(services: Sequence[StackService]) -> Iterator[tuple[StackService, str, YamlNode, str]]:
    """Yield each `ipv4_address` with its service, its network's name in the file, and its key path."""
    for service in services:
        assert service.node is not None, "everything in a converted stack has its node"
        networks = service.node.mapping.get("networks")
        for short, options in networks.value.items() if networks and isinstance(networks.value, dict) else ():
            if isinstance(options.value, dict) and (node := options.value.get("ipv4_address")) and node.value:
                yield service, short, node, f"services.{service.short}.networks.{short}.ipv4_address"


def _is_free(address: str, network: NetworkSpec) -> bool:
    if not is_ipv4(address) or not network.subnet or any(validate_network_spec(network)):
        return False
    subnet = IPv4Network(network.subnet)
    taken = (str(subnet[0]), str(subnet[-1]), network.gateway or str(subnet[1]), *network.aux_addresses.values())
    return IPv4Address(address) in subnet and address not in taken


def _mentions(texts: Sequence[str], address: str) -> bool:
    return address in re.findall(r"[\d.]+", " ".join(texts))

"""The network sections of a container document: networks, addresses and published ports."""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.fragments import Document
from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.docker_json.network_request import attachment_warnings, parse_links
from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.networking.network import BRIDGE, CONTAINER, PREDEFINED, derive_mac_address
from swarmpy.model.spec.container import Container, ContainerNetwork, ContainerStatus, PortBinding
from swarmpy.model.spec.service_spec import NetworkAttachment
from swarmpy.model.states import enum_name
from swarmpy.parsing.ports import parse_port_range
from swarmpy.util.template.optional_fields import FreeFormMapping

_ANY_ADDRESS: Final = "0.0.0.0"
_DEFAULT: Final = "default"
_PORT: Final = re.compile(r"([1-9][0-9]{0,4})/(tcp|udp)")
_RUNNING_STATUSES: Final = (ContainerStatus.RUNNING, ContainerStatus.PAUSED)


def original_request(container: Container) -> JsonObject:
    """Return the Engine API request that created the container; empty if it was created another way."""
    return JsonObject(json.loads(container.config.given) if container.config.given else {})


def network_settings(container: Container) -> Document:
    """Return `NetworkSettings`. As in Docker, the top-level addresses are those on the default `bridge` network."""
    default_endpoint = _endpoint_document(
        container, ContainerNetwork(id=BRIDGE, address=container.address, gateway=container.gateway)
    )
    top = ("EndpointID", "Gateway", "GlobalIPv6Address", "GlobalIPv6PrefixLen", "IPAddress", "IPPrefixLen")
    return {
        "Bridge": "",
        "HairpinMode": False,
        "LinkLocalIPv6Address": "",
        "LinkLocalIPv6PrefixLen": 0,
        "SecondaryIPAddresses": None,
        "SecondaryIPv6Addresses": None,
        "SandboxID": "",
        "SandboxKey": f"/proc/{container.state.pid}/ns/net" if container.state.pid else "",
        "Ports": _ports(container),
        **{name: default_endpoint[name] for name in (*top, "IPv6Gateway", "MacAddress")},
        "Networks": network_documents(container),
    }


def network_names(container: Container) -> list[str]:
    """Return the names of the networks that a container is on."""
    names = {network.id: network.name for network in container.networks}
    return [names.get(attachment.target, attachment.target) for attachment in container.config.task.networks] or [
        BRIDGE
    ]


def is_on_network(container: Container, ref: str) -> bool:
    """Return whether a container is on the network with this name, id or id prefix."""
    ids = (attachment.target for attachment in container.config.task.networks)
    return ref in network_names(container) or (bool(ref) and any(network_id.startswith(ref) for network_id in ids))


def network_mode(container: Container) -> str:
    """Return `NetworkMode`: the network that the container was created with, regardless of later connects."""
    given = original_request(container)
    mode = given.get_object("HostConfig").get_str("NetworkMode")
    if not container.config.given or given.get_bool("NetworkDisabled") or mode.startswith(CONTAINER):
        return network_names(container)[0]
    return BRIDGE if mode in ("", _DEFAULT) else mode


def links_document(container: Container) -> list[str] | None:
    """Return `HostConfig.Links` in Docker's format, `/db:/web/store`, which container updaters parse."""
    links = parse_links(original_request(container).get_object("HostConfig"))
    if network_mode(container) != BRIDGE:
        return None  # on other networks, links belong to the endpoint
    return [f"/{other}:/{container.name}/{name}" for other, _, name in (link.partition(":") for link in links)] or None


def network_documents(container: Container) -> dict[str, Document]:
    """Return `NetworkSettings.Networks`: the container's endpoints by network name."""
    own = {
        name: ContainerNetwork(
            id=name, name=name, address=container.address, gateway=container.gateway if name == BRIDGE else ""
        )
        for name in network_names(container)
        if name in PREDEFINED
    }
    found = {**{network.name: network for network in container.networks}, **own}
    if (
        container.state.status not in _RUNNING_STATUSES
    ):  # a stopped container keeps its static address, but it is not shown
        found = {name: msgspec.structs.replace(network, address="", gateway="") for name, network in found.items()}
    requested = {
        attachment.target: attachment for attachment in container.config.task.networks if attachment.target != BRIDGE
    }
    given = original_request(container).get_object("NetworkingConfig").get_object_map("EndpointsConfig")
    return FreeFormMapping(
        {
            name: _echo_endpoint_settings(
                _endpoint_document(container, network, requested.get(network.id)),
                given.get(name) or given.get(network.id) or JsonObject({}),
            )
            for name, network in found.items()
        }
    )


def request_with_endpoint(container: Container, network: str, endpoint: JsonObject) -> str:
    """Return the container's stored create request, updated with the endpoint settings of a `network connect`.

    This lets `inspect` show settings that the client sent but that have no effect.
    """
    given = original_request(container)
    endpoints = given.get_object("NetworkingConfig").get_object_map("EndpointsConfig")
    old_and_new = (endpoints.get(network, JsonObject({})), endpoint)
    if not container.config.given or not any(attachment_warnings(network, fields) for fields in old_and_new):
        return container.config.given
    documents = {name: dict(fields.document) for name, fields in (endpoints | {network: endpoint}).items()}
    return json.dumps({**given.document, "NetworkingConfig": {"EndpointsConfig": documents}}, separators=(",", ":"))


def _echo_endpoint_settings(document: Document, endpoint: JsonObject) -> Document:
    """Add the client's `IPAMConfig` and `DriverOpts` to an endpoint document, including settings without effect.

    They are omitted if the container has since reconnected with a different address.
    """
    ipam, now = endpoint.raw("IPAMConfig") or {}, document["IPAMConfig"] or {}
    if ipam.get("IPv4Address", "") != now.get("IPv4Address", ""):
        return document
    return document | {name: endpoint.raw(name) for name in ("IPAMConfig", "DriverOpts") if endpoint.has(name)}


def _endpoint_document(
    container: Container, network: ContainerNetwork, requested: NetworkAttachment | None = None
) -> Document:
    return {
        "IPAMConfig": {"IPv4Address": requested.address} if requested is not None and requested.address else None,
        "Links": list(requested.links) or None if requested is not None else None,
        "Aliases": list(network.aliases),
        "DriverOpts": None,
        "NetworkID": network.id,
        "EndpointID": "",
        "Gateway": network.gateway,
        "IPAddress": network.address,
        "MacAddress": mac_address(container, network),
        "IPPrefixLen": _prefix_length(network),
        "IPv6Gateway": "",
        "GlobalIPv6Address": "",
        "GlobalIPv6PrefixLen": 0,
        "DNSNames": [container.name, *network.aliases, default_task_hostname(container.id)] if network.subnet else [],
    }


def _prefix_length(network: ContainerNetwork) -> int:
    if network.subnet and network.address:
        return ipaddress.IPv4Network(network.subnet).prefixlen
    return 32 if network.address else 0


def mac_address(container: Container, network: ContainerNetwork) -> str:
    """Return a container's MAC address on a network: the configured one, or one derived from its IP address."""
    chosen = next(
        (requested.mac_address for requested in container.config.task.networks if requested.target == network.id), ""
    )
    return chosen or (
        derive_mac_address(ipaddress.IPv4Address(network.address)) if network.address and network.gateway else ""
    )


def exposed_ports(container: Container) -> list[PortBinding]:
    """Return the ports that the image or the client exposes, and the published ones, without their host side.

    Entries that are not a single valid port are left out: Go clients fail to decode a whole response that has one.
    """
    texts = (*container.inherited.ports, *original_request(container).get_object_map("ExposedPorts"))
    matches = (_PORT.fullmatch(with_protocol(text).lower()) for text in texts)
    ports = {(int(match[1]), Transport[match[2].upper()]) for match in matches if match and int(match[1]) <= 65_535}
    ports |= {(binding.target, binding.transport) for binding in (*container.config.ports, *container.ports)}
    return [PortBinding(target, transport=transport) for target, transport in sorted(ports)]


def with_protocol(port: str) -> str:
    """Add `/tcp` to a port that has no protocol. Some images and clients write just `80`."""
    return port if "/" in port else f"{port}/tcp"


def _ports(container: Container) -> Mapping[str, Any]:
    """Return the host bindings of each port, or null if it is only exposed. Empty for a stopped container."""
    if container.state.status not in _RUNNING_STATUSES:
        return FreeFormMapping()
    return FreeFormMapping(
        {**dict.fromkeys(bindings_document(exposed_ports(container))), **bindings_document(container.ports)}
    )


def bindings_document(bindings: Iterable[PortBinding]) -> dict[str, list[dict[str, str]]]:
    """Group host bindings by container port, such as `80/tcp`."""
    found = FreeFormMapping()
    for binding in bindings:
        port = f"{binding.port}-{binding.last}" if binding.last else str(binding.port or "")
        row = {"HostIp": binding.address or _ANY_ADDRESS, "HostPort": port}
        found.setdefault(f"{binding.target}/{enum_name(binding.transport)}", []).append(row)
    return found


def port_rows(container: Container) -> list[Document]:
    """Return the `Ports` of a container list entry, published ports first."""
    published = [
        {
            "IP": binding.address or _ANY_ADDRESS,
            "PrivatePort": binding.target,
            "PublicPort": binding.port,
            "Type": enum_name(binding.transport),
        }
        for binding in container.ports
    ]
    taken = {(row["PrivatePort"], row["Type"]) for row in published}
    exposed = exposed_ports(container) if container.state.status in _RUNNING_STATUSES else ()
    rest = [{"PrivatePort": port.target, "Type": enum_name(port.transport)} for port in exposed]
    return [*published, *(row for row in rest if (row["PrivatePort"], row["Type"]) not in taken)]


def has_port(text: str, bindings: Iterable[PortBinding], *, exposed: bool = False) -> bool:
    """Return whether a port filter, such as `80`, `80/udp` or `8000-8010`, matches one of the bindings.

    Args:
        exposed: match the container port instead of the host port.

    Raises:
        SwarmError: INVALID_ARGUMENT, the filter is not a port or range.
    """
    numbers, _, protocol = text.partition("/")
    requested = parse_port_range(numbers)
    return any(
        (binding.target if exposed else binding.port) in requested and protocol in ("", enum_name(binding.transport))
        for binding in bindings
    )


def format_ports(rows: Iterable[Mapping[str, Any]]) -> str:
    """Format the rows from `port_rows` for display: `0.0.0.0:8080->80/tcp, 9000/tcp`."""
    return ", ".join(
        f"{row['IP']}:{row['PublicPort']}->{row['PrivatePort']}/{row['Type']}"
        if "PublicPort" in row
        else f"{row['PrivatePort']}/{row['Type']}"
        for row in rows
    )

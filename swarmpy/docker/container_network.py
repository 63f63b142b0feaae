"""The network sections of a container document: networks, addresses and published ports."""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from swarmpy.docker.fields import Fields
from swarmpy.docker.network_request import asked_links, attachment_warnings
from swarmpy.docker.optional_fields import UserKeyedDict
from swarmpy.docker.parts import Document
from swarmpy.docker_names import task_host
from swarmpy.model.container import Container, ContainerNetwork, ContainerStatus, PortBinding
from swarmpy.model.endpoints import Transport
from swarmpy.model.network import BRIDGE, CONTAINER, PREDEFINED, mac_of
from swarmpy.model.spec import NetworkAttachment
from swarmpy.model.states import word
from swarmpy.notation.port_numbers import parse_port_range

_EVERY: Final = "0.0.0.0"
_DEFAULT: Final = "default"
_PORT: Final = re.compile(r"([1-9][0-9]{0,4})/(tcp|udp)")
_UP: Final = (ContainerStatus.RUNNING, ContainerStatus.PAUSED)


def given_fields(one: Container) -> Fields:
    """Return the Engine API request that created the container; empty if it was created another way."""
    return Fields(json.loads(one.config.given) if one.config.given else {})


def network_settings(one: Container) -> Document:
    """Return `NetworkSettings`. As in Docker, the top-level addresses are those on the default `bridge` network."""
    home = _document(one, ContainerNetwork(id=BRIDGE, address=one.address, gateway=one.gateway))
    top = ("EndpointID", "Gateway", "GlobalIPv6Address", "GlobalIPv6PrefixLen", "IPAddress", "IPPrefixLen")
    return {
        "Bridge": "",
        "HairpinMode": False,
        "LinkLocalIPv6Address": "",
        "LinkLocalIPv6PrefixLen": 0,
        "SecondaryIPAddresses": None,
        "SecondaryIPv6Addresses": None,
        "SandboxID": "",
        "SandboxKey": f"/proc/{one.state.pid}/ns/net" if one.state.pid else "",
        "Ports": _ports(one),
        **{name: home[name] for name in (*top, "IPv6Gateway", "MacAddress")},
        "Networks": network_documents(one),
    }


def network_names(one: Container) -> list[str]:
    """Return the names of the networks that a container is on."""
    names = {network.id: network.name for network in one.networks}
    return [names.get(joined.target, joined.target) for joined in one.config.task.networks] or [BRIDGE]


def is_on_network(one: Container, ref: str) -> bool:
    """Return whether a container is on the network with this name, id or id prefix."""
    ids = (joined.target for joined in one.config.task.networks)
    return ref in network_names(one) or (bool(ref) and any(network_id.startswith(ref) for network_id in ids))


def network_mode(one: Container) -> str:
    """Return `NetworkMode`: the network that the container was created with, regardless of later connects."""
    given = given_fields(one)
    mode = given.fields("HostConfig").text("NetworkMode")
    if not one.config.given or given.flag("NetworkDisabled") or mode.startswith(CONTAINER):
        return network_names(one)[0]
    return BRIDGE if mode in ("", _DEFAULT) else mode


def links_document(one: Container) -> list[str] | None:
    """Return `HostConfig.Links` in Docker's format, `/db:/web/store`, which container updaters parse."""
    links = asked_links(given_fields(one).fields("HostConfig"))
    if network_mode(one) != BRIDGE:
        return None  # on other networks, links belong to the endpoint
    return [f"/{other}:/{one.name}/{name}" for other, _, name in (link.partition(":") for link in links)] or None


def network_documents(one: Container) -> dict[str, Document]:
    """Return `NetworkSettings.Networks`: the container's endpoints by network name."""
    own = {
        name: ContainerNetwork(id=name, name=name, address=one.address, gateway=one.gateway if name == BRIDGE else "")
        for name in network_names(one)
        if name in PREDEFINED
    }
    found = {**{network.name: network for network in one.networks}, **own}
    if one.state.status not in _UP:  # a stopped container keeps its static address, but it is not shown
        found = {name: msgspec.structs.replace(network, address="", gateway="") for name, network in found.items()}
    asked = {joined.target: joined for joined in one.config.task.networks if joined.target != BRIDGE}
    given = given_fields(one).fields("NetworkingConfig").named("EndpointsConfig")
    return UserKeyedDict(
        {
            name: _as_given(
                _document(one, network, asked.get(network.id)), given.get(name) or given.get(network.id) or Fields({})
            )
            for name, network in found.items()
        }
    )


def given_with_endpoint(one: Container, network: str, endpoint: Fields) -> str:
    """Return `ContainerConfig.given` after a `network connect`, so that `inspect` shows the settings without effect."""
    given = given_fields(one)
    endpoints = given.fields("NetworkingConfig").named("EndpointsConfig")
    old_and_new = (endpoints.get(network, Fields({})), endpoint)
    if not one.config.given or not any(attachment_warnings(network, fields) for fields in old_and_new):
        return one.config.given
    documents = {name: dict(fields.document) for name, fields in (endpoints | {network: endpoint}).items()}
    return json.dumps({**given.document, "NetworkingConfig": {"EndpointsConfig": documents}}, separators=(",", ":"))


def _as_given(place: Document, endpoint: Fields) -> Document:
    """Add the client's `IPAMConfig` and `DriverOpts` to an endpoint document, including settings without effect.

    They are omitted if the container has since reconnected with a different address.
    """
    ipam, now = endpoint.raw("IPAMConfig") or {}, place["IPAMConfig"] or {}
    if ipam.get("IPv4Address", "") != now.get("IPv4Address", ""):
        return place
    return place | {name: endpoint.raw(name) for name in ("IPAMConfig", "DriverOpts") if endpoint.has(name)}


def _document(one: Container, network: ContainerNetwork, asked: NetworkAttachment | None = None) -> Document:
    return {
        "IPAMConfig": {"IPv4Address": asked.address} if asked is not None and asked.address else None,
        "Links": list(asked.links) or None if asked is not None else None,
        "Aliases": list(network.aliases),
        "DriverOpts": None,
        "NetworkID": network.id,
        "EndpointID": "",
        "Gateway": network.gateway,
        "IPAddress": network.address,
        "MacAddress": mac_address(one, network),
        "IPPrefixLen": _prefix_length(network),
        "IPv6Gateway": "",
        "GlobalIPv6Address": "",
        "GlobalIPv6PrefixLen": 0,
        "DNSNames": [one.name, *network.aliases, task_host(one.id)] if network.subnet else [],
    }


def _prefix_length(network: ContainerNetwork) -> int:
    if network.subnet and network.address:
        return ipaddress.IPv4Network(network.subnet).prefixlen
    return 32 if network.address else 0


def mac_address(one: Container, network: ContainerNetwork) -> str:
    """Return a container's MAC address on a network: the configured one, or one derived from its IP address."""
    chosen = next((asked.mac_address for asked in one.config.task.networks if asked.target == network.id), "")
    return chosen or (mac_of(ipaddress.IPv4Address(network.address)) if network.address and network.gateway else "")


def exposed_ports(one: Container) -> list[PortBinding]:
    """Return the ports that the image or the client exposes, and the published ones, without their host side.

    Entries that are not a single valid port are left out: Go clients fail to decode a whole response that has one.
    """
    texts = (*one.inherited.ports, *given_fields(one).named("ExposedPorts"))
    matches = (_PORT.fullmatch(with_protocol(text).lower()) for text in texts)
    ports = {(int(match[1]), Transport[match[2].upper()]) for match in matches if match and int(match[1]) <= 65_535}
    ports |= {(binding.target, binding.transport) for binding in (*one.config.ports, *one.ports)}
    return [PortBinding(target, transport=transport) for target, transport in sorted(ports)]


def with_protocol(port: str) -> str:
    """Return a port such as `80`, as some images and clients write it, as `80/tcp`."""
    return port if "/" in port else f"{port}/tcp"


def _ports(one: Container) -> Mapping[str, Any]:
    """Return the host bindings of each port, or null if it is only exposed. Empty for a stopped container."""
    if one.state.status not in _UP:
        return UserKeyedDict()
    return UserKeyedDict({**dict.fromkeys(bindings_document(exposed_ports(one))), **bindings_document(one.ports)})


def bindings_document(bindings: Iterable[PortBinding]) -> dict[str, list[dict[str, str]]]:
    """Group host bindings by container port, such as `80/tcp`."""
    found = UserKeyedDict()
    for binding in bindings:
        port = f"{binding.port}-{binding.last}" if binding.last else str(binding.port or "")
        row = {"HostIp": binding.address or _EVERY, "HostPort": port}
        found.setdefault(f"{binding.target}/{word(binding.transport)}", []).append(row)
    return found


def port_rows(one: Container) -> list[Document]:
    """Return the `Ports` of a container list entry, published ports first."""
    published = [
        {
            "IP": binding.address or _EVERY,
            "PrivatePort": binding.target,
            "PublicPort": binding.port,
            "Type": word(binding.transport),
        }
        for binding in one.ports
    ]
    taken = {(row["PrivatePort"], row["Type"]) for row in published}
    exposed = exposed_ports(one) if one.state.status in _UP else ()
    rest = [{"PrivatePort": port.target, "Type": word(port.transport)} for port in exposed]
    return [*published, *(row for row in rest if (row["PrivatePort"], row["Type"]) not in taken)]


def has_port(text: str, bindings: Iterable[PortBinding], *, exposed: bool = False) -> bool:
    """Return whether a port filter, such as `80`, `80/udp` or `8000-8010`, matches one of the bindings.

    Args:
        exposed: match the container port instead of the host port.

    Raises:
        SwarmError: INVALID_ARGUMENT, the filter is not a port or range.
    """
    numbers, _, protocol = text.partition("/")
    asked = parse_port_range(numbers)
    return any(
        (one.target if exposed else one.port) in asked and protocol in ("", word(one.transport)) for one in bindings
    )


def ports_text(rows: Iterable[Mapping[str, Any]]) -> str:
    """Format the rows from `port_rows` for display: `0.0.0.0:8080->80/tcp, 9000/tcp`."""
    return ", ".join(
        f"{row['IP']}:{row['PublicPort']}->{row['PrivatePort']}/{row['Type']}"
        if "PublicPort" in row
        else f"{row['PrivatePort']}/{row['Type']}"
        for row in rows
    )

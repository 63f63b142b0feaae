"""Parsing of network create requests and endpoint settings from the Engine API.

The `network` and `container_network` modules convert the other way.
"""

from __future__ import annotations

import json
from typing import Final

from swarmpy.docker_json.fields import JsonObject
from swarmpy.errors import Code, SwarmError, invalid, not_supported
from swarmpy.model.networking.network import (
    ENCRYPTED,
    FALSE_VALUES,
    IPV6_ON_LAN_IGNORED,
    IPV6_RANGE_IGNORED,
    NetworkSpec,
    drop_docker_options,
)
from swarmpy.model.spec.service_spec import STACK_LABEL, NetworkAttachment
from swarmpy.model.states import NetworkDriver, enum_name
from swarmpy.util.template.optional_fields import OmitEmptyDocument

_DRIVERS: Final = {"": NetworkDriver.BRIDGE, **{enum_name(driver): driver for driver in NetworkDriver}}
ENDPOINT_MAC_API_VERSION: Final = (1, 44)
"""The API version from which `EndpointSettings.MacAddress` is honored.

Older clients that recreate a container send back the old container's MAC address. That would become a duplicate once
another container gets the old IP address.
"""
_IGNORED_FIELDS: Final = {
    "DriverOpts": "a driver option",
    "GwPriority": "a gateway priority",
}


def parse_network_request(body: JsonObject) -> NetworkSpec:
    """Parse the body of `POST /networks/create`, leaving out the settings that `network_warnings` reports.

    Raises:
        SwarmError: NOT_FOUND, unknown driver; INVALID_ARGUMENT, ipvlan or several subnets; NOT_SUPPORTED, an ingress
            network.
    """
    driver = body.get_str("Driver")
    if driver == "ipvlan":
        raise invalid("the ipvlan driver is not supported: use macvlan, which also puts containers on the LAN")
    if driver not in _DRIVERS:
        raise SwarmError(
            Code.NOT_FOUND, f'could not find plugin {driver} in v1 plugin registry: plugin "{driver}" not found'
        )
    if body.get_bool("Ingress"):
        raise not_supported("an ingress network, which published ports do not need,")
    ranges = [row for row in _ipam_configs(body) if not _is_ipv6(row)] or [JsonObject({})]
    if len(ranges) > 1:
        raise invalid("only one subnet per network is supported: remove the others")
    return NetworkSpec(
        name=body.get_str("Name"),
        labels=body.get_string_map("Labels"),
        driver=_DRIVERS[driver],
        subnet=ranges[0].get_str("Subnet"),
        gateway=ranges[0].get_str("Gateway"),
        ip_range=ranges[0].get_str("IPRange"),
        internal=body.get_bool("Internal"),
        attachable=body.get_bool("Attachable"),
        options=_options(body),
        aux_addresses=ranges[0].get_string_map("AuxiliaryAddresses"),
        config_only=body.get_bool("ConfigOnly"),
        config_from=body.get_object("ConfigFrom").get_str("Network"),
        given=_ignored_settings_json(body),
        ipv6=body.get_bool("EnableIPv6") or None,  # many clients send false although the user has made no choice
    )


def _ignored_settings_json(body: JsonObject) -> str:
    """Return the requested settings that have no effect, as JSON.

    They are stored because Ansible recreates a network if `inspect` does not show them.
    """
    ipam, given = body.get_object("IPAM"), body.get_string_map("Options")
    ignored = {} if is_local(body) else {name: given[name] for name in drop_docker_options(given)[1]}
    found = OmitEmptyDocument(
        IPAM=OmitEmptyDocument(
            Options=ipam.get_string_map("Options"),
            Config=[dict(row.document) for row in _ipam_configs(body) if _is_ipv6(row)],
        ),
        Options=ignored,
    )
    return json.dumps(found) if found else ""


def _options(body: JsonObject) -> dict[str, str]:
    """Return the effective driver options. As in Docker, `encrypted` enables encryption whatever its value."""
    given = body.get_string_map("Options")
    if is_local(body):
        return given
    return drop_docker_options(given)[0] | ({ENCRYPTED: ""} if ENCRYPTED in given else {})


def is_local(body: JsonObject) -> bool:
    """Return whether the requested network is node-local, which is the default for all drivers except overlay.

    A stack's networks are always swarm-scoped: `docker stack deploy` sets no scope, but services can join only swarm
    networks.
    """
    is_swarm_scoped = body.get_str("Scope") == "swarm" or STACK_LABEL in body.get_string_map("Labels")
    return body.get_bool("ConfigOnly") or (
        _DRIVERS.get(body.get_str("Driver")) is not NetworkDriver.OVERLAY and not is_swarm_scoped
    )


def network_warnings(body: JsonObject) -> list[str]:
    """Return a warning for each requested network setting that has no effect."""
    found = []
    if not body.get_bool("EnableIPv4", default=True):
        found.append("IPv4 cannot be disabled: the network has IPv4 addresses")
    if (driver := body.get_object("IPAM").get_str("Driver")) not in ("", "default"):
        found.append(f"the IPAM driver {driver} has no effect here: the built-in one assigns the addresses")
    if any(map(_is_ipv6, _ipam_configs(body))):
        found.append(f"the IPv6 subnet has no effect: {IPV6_RANGE_IGNORED}")
    if body.get_bool("EnableIPv6") and _DRIVERS.get(body.get_str("Driver")) is NetworkDriver.MACVLAN:
        found.append(f"IPv6 has no effect: {IPV6_ON_LAN_IGNORED}")
    if not is_local(body) and (dropped := drop_docker_options(body.get_string_map("Options"))[1]):
        found.append(f"Docker-specific driver options are ignored: {', '.join(dropped)}")
    if not is_local(body) and body.get_string_map("Options").get(ENCRYPTED, "").lower() in FALSE_VALUES:
        found.append(
            "the encrypted option enables encryption regardless of its value: omit it for an unencrypted network"
        )
    return found


def _ipam_configs(body: JsonObject) -> tuple[JsonObject, ...]:
    return body.get_object("IPAM").get_objects("Config")


def _is_ipv6(row: JsonObject) -> bool:
    return ":" in row.get_str("Subnet")


def attachment_warnings(name: str, endpoint: JsonObject) -> list[str]:
    """Return a warning for each requested endpoint setting that has no effect."""
    requested = {what: endpoint.raw(field) for field, what in _IGNORED_FIELDS.items()}
    ipam = endpoint.get_object("IPAMConfig")
    requested |= {
        "an IPv6 address": ipam.get_str("IPv6Address"),
        "a link-local address": ipam.get_strings("LinkLocalIPs"),
    }
    return [f"{what} on network {name} has no effect here" for what, value in requested.items() if value]


def parse_endpoint_settings(target: str, endpoint: JsonObject, *, is_old: bool = False) -> NetworkAttachment:
    """Parse `EndpointSettings` into an attachment to the network `target`.

    Args:
        is_old: whether the client's API version is older than `ENDPOINT_MAC_API_VERSION`.
    """
    return NetworkAttachment(
        target=target,
        aliases=tuple(dict.fromkeys(endpoint.get_strings("Aliases"))),
        address=endpoint.get_object("IPAMConfig").get_str("IPv4Address"),
        mac_address="" if is_old else endpoint.get_str("MacAddress"),
        links=parse_links(endpoint),
    )


def parse_links(fields: JsonObject) -> tuple[str, ...]:
    """Return `Links`, such as `db`, `db:store` or `/db:/web/store`, each as `CONTAINER:NAME`."""
    pairs = (link.partition(":") for link in fields.get_strings("Links"))
    return tuple(f"{_basename(container)}:{_basename(name or container)}" for container, _, name in pairs)


def _basename(path: str) -> str:
    return path.rpartition("/")[2]

"""Syntax of network attachments for services and containers: `NAME`, or `name=NAME,alias=ALIAS,...`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from swarmpy.errors import invalid, not_found, not_supported
from swarmpy.model.networking.network import PREDEFINED
from swarmpy.model.spec.service_spec import NetworkAttachment
from swarmpy.util.ids import SHORT_ID_LENGTH

_UNSUPPORTED_KEYS: Final = ("driver-opt", "ip6", "link-local-ip", "gw-priority")


def parse_network(text: str) -> NetworkAttachment:
    """Parse a `--network` value.

    Raises:
        SwarmError: INVALID_ARGUMENT, or NOT_SUPPORTED for a Docker option that is not implemented.
    """
    if "=" not in text:
        if not text or "," in text:
            raise invalid("use a network name, or name=NAME,alias=ALIAS")
        return NetworkAttachment(target=text)
    name = ""
    address = mac = ""
    aliases: list[str] = []
    for part in text.split(","):
        key, equals, value = part.partition("=")
        if not equals or not value:
            raise invalid(f'"{part}" is not of the form KEY=VALUE')
        match key.strip():
            case "name":
                name = value
            case "alias":
                aliases.append(value)
            case "ip":
                address = value
            case "mac-address":
                mac = value
            case known if known in _UNSUPPORTED_KEYS:
                raise not_supported(f"the network option {known}")
            case other:
                raise invalid(f'unknown key "{other}": use name, alias, ip or mac-address')
    if not name:
        raise invalid("the network name is missing: add name=NAME")
    return NetworkAttachment(target=name, aliases=tuple(dict.fromkeys(aliases)), address=address, mac_address=mac)


def parse_links(links: Iterable[str]) -> tuple[str, ...]:
    """Normalize `--link` values to `CONTAINER:NAME`. The name defaults to the container's."""
    pairs = (link.partition(":") for link in links)
    return tuple(f"{container}:{name or container}" for container, _, name in pairs)


def with_network_names(
    networks: Iterable[NetworkAttachment], names: Mapping[str, str]
) -> tuple[NetworkAttachment, ...]:
    """Return the attachments with network IDs replaced by names, where known."""
    return tuple(
        msgspec.structs.replace(network, target=names.get(network.target, network.target)) for network in networks
    )


def resolve_network_name(ref: str, names: Mapping[str, str]) -> str:
    """Resolve a network name, ID or short ID to the network's name.

    Raises:
        SwarmError: NOT_FOUND.
    """
    if ref in PREDEFINED:
        return ref
    for network_id, name in names.items():
        if ref in (name, network_id) or (len(ref) >= SHORT_ID_LENGTH and network_id.startswith(ref)):
            return name
    raise not_found(f"no such network: {ref}")


def merge_networks(
    current: Iterable[NetworkAttachment], added: Iterable[NetworkAttachment], removed: Iterable[str]
) -> tuple[NetworkAttachment, ...]:
    """Return `current` minus the `removed` networks, plus `added`. An added attachment replaces one to its network."""
    removed_names = set(removed)
    attachments = {attachment.target: attachment for attachment in current if attachment.target not in removed_names}
    attachments.update((attachment.target, attachment) for attachment in added)
    return tuple(attachments.values())

"""Validation of network specs and network attachments."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address, IPv4Network
from typing import Final

import msgspec

from swarmpy.errors import Problem
from swarmpy.model.networking.network import (
    BRIDGE,
    CONTAINER,
    DOCKER_MTU,
    ENCRYPTED,
    INGRESS,
    MACVLAN_MODE,
    MACVLAN_MODES,
    MACVLAN_OPTIONS,
    MTU,
    NONE,
    OPTIONS,
    PARENT,
    NetworkSpec,
    is_exclusive_mode,
    is_network_mode,
    restriction_problem,
)
from swarmpy.model.spec.container import PortBinding
from swarmpy.model.spec.service_spec import NetworkAttachment, PortSpec
from swarmpy.model.states import NetworkDriver
from swarmpy.model.validate.checks import check_labels
from swarmpy.model.validate.names import check_alias, check_network_name
from swarmpy.model.validate.sizes import check_sizes
from swarmpy.util.units import is_whole_number

MIN_PREFIX_LENGTH: Final = 8
MAX_PREFIX_LENGTH: Final = 29
MIN_MTU: Final = 576
MAX_MTU: Final = 65_535
_MAC: Final = re.compile(r"[0-9a-f][02468ace](:[0-9a-f]{2}){5}", re.IGNORECASE)
"""A unicast MAC address: the multicast bit, the lowest of the first byte, must be 0."""
_TRUE_VALUES: Final = ("", "true", "1")
_INTERFACE_NAME: Final = re.compile(r"[^\s/:]{1,15}")
"""A network interface name that the kernel accepts."""


def validate_network_spec(spec: NetworkSpec) -> list[Problem]:
    """Return all problems of a cluster network's spec."""
    if spec.config_only:
        return [
            Problem(
                "config_only",
                "applies only to node-local networks: create it on each node, and refer to it with --config-from",
            )
        ]
    return check_sizes(spec) or [*check_network_name("name", spec.name), *_check_spec(spec)]


def validate_local_network(spec: NetworkSpec) -> list[Problem]:
    """Return all problems of a node-local network's spec.

    As in Docker, unknown driver options are kept and ignored, because Compose files for other engines use them.
    """
    if problems := check_sizes(spec):
        return problems
    has_effect = () if spec.config_only else (MTU, DOCKER_MTU, *(MACVLAN_OPTIONS if spec.is_lan else ()))
    known = {key: value for key, value in spec.options.items() if key in has_effect}
    return [
        *check_network_name("name", spec.name, local=True),
        *_check_spec(msgspec.structs.replace(spec, options=known)),
    ]


def check_networks(
    networks: tuple[NetworkAttachment, ...], ports: Sequence[PortSpec | PortBinding]
) -> Iterator[Problem]:
    """Check a task's network attachments: their targets, exclusive network modes and aliases."""
    targets = [attachment.target for attachment in networks]
    for number, attachment in enumerate(networks):
        path = f"task.networks[{number}]"
        if not attachment.target:
            yield Problem(path, "has no network: specify its name or id")
        elif attachment.target == INGRESS:
            yield Problem(path, "ingress cannot be joined: published ports are served on every node without it")
        elif attachment.target in targets[:number]:
            yield Problem(path, f"{attachment.target} is listed twice: remove one")
        if is_exclusive_mode(attachment.target) and len(targets) > 1:
            yield Problem(path, f"{attachment.target} cannot be combined with other networks: remove it, or the others")
        if is_network_mode(attachment.target) and attachment.aliases:
            yield Problem(
                f"{path}.aliases", f"{attachment.target} does not support aliases: create a network to use them"
            )
        for name in dict.fromkeys(attachment.aliases):
            yield from check_alias(f"{path}.aliases", name)
    if NONE in targets and ports:
        yield Problem(
            "task.networks", "ports are unreachable with the network none: remove the ports, or use another network"
        )


def check_standalone_options(networks: tuple[NetworkAttachment, ...]) -> Iterator[Problem]:
    """Check the attachment options of a standalone container: static addresses and links."""
    for number, attachment in enumerate(networks):
        path = f"task.networks[{number}]"
        is_linked = attachment.target == BRIDGE and not (attachment.address or attachment.mac_address)
        if is_network_mode(attachment.target) and attachment.is_choosy and not is_linked:
            what = "links" if attachment.links else "a static address"
            yield Problem(path, f"{attachment.target} does not support {what}: use a user-defined network")
        if attachment.address and not is_ipv4(attachment.address):
            yield Problem(f"{path}.address", f"{attachment.address!r} is not an IPv4 address")
        if attachment.mac_address and not _MAC.fullmatch(attachment.mac_address):
            yield Problem(
                f"{path}.mac_address",
                f"{attachment.mac_address!r} is not a unicast MAC address such as 02:42:0a:00:00:05",
            )
        for link in attachment.links:
            container, _, name = link.partition(":")
            if not container or not name:
                yield Problem(f"{path}.links", f"{link!r} is not of the form CONTAINER:NAME")


def reject_standalone_options(networks: tuple[NetworkAttachment, ...]) -> Iterator[Problem]:
    """Reject attachment options that only standalone containers support; a service has many tasks on any nodes."""
    for number, attachment in enumerate(networks):
        if attachment.target.startswith(CONTAINER):
            yield Problem(f"task.networks[{number}]", "the container network mode is only for standalone containers")
        elif attachment.is_choosy:
            what = "links" if attachment.links else "addresses"
            yield Problem(
                f"task.networks[{number}]", f"{what} are only for standalone containers: use aliases for a service"
            )


def is_ipv4(text: str) -> bool:
    try:
        IPv4Address(text)
    except ValueError:
        return False
    return True


def check_subnet(path: str, text: str) -> Iterator[Problem]:
    """Check that a subnet is a usable IPv4 CIDR with no host bits set and a supported prefix length."""
    parsed = _parse_cidr(text)
    if isinstance(parsed, str):
        yield Problem(path, parsed)
    elif not MIN_PREFIX_LENGTH <= parsed.prefixlen <= MAX_PREFIX_LENGTH:
        yield Problem(
            path, f"{text} has an unsupported prefix length: use /{MIN_PREFIX_LENGTH} to /{MAX_PREFIX_LENGTH}"
        )
    elif parsed.is_loopback or parsed.is_multicast or parsed.is_link_local or parsed.is_reserved or text[:2] == "0.":
        yield Problem(path, f"{text} cannot be used for a network: use a subnet such as 10.1.0.0/24")


def _check_spec(spec: NetworkSpec) -> Iterator[Problem]:
    yield from check_labels("labels", spec.labels)
    if spec.subnet:
        found = list(check_subnet("subnet", spec.subnet))
        yield from found or _check_addresses(spec, IPv4Network(spec.subnet))
    else:
        for field in ("gateway", "ip_range", "aux_addresses"):
            if getattr(spec, field):
                yield Problem(field, "requires a subnet: set both, or neither")
    yield from _check_options(spec)


def _check_addresses(spec: NetworkSpec, subnet: IPv4Network) -> Iterator[Problem]:
    if spec.gateway:
        try:
            gateway = IPv4Address(spec.gateway)
        except ValueError:
            yield Problem("gateway", f"{spec.gateway!r} is not an IPv4 address: use one in {subnet}")
        else:
            if gateway not in subnet or gateway in (subnet.network_address, subnet.broadcast_address):
                yield Problem("gateway", f"{gateway} is not a host address in {subnet}: choose one that is")
    for name, text in sorted(spec.aux_addresses.items()):
        if not is_ipv4(text) or IPv4Address(text) not in subnet:
            yield Problem(f"aux_addresses[{name!r}]", f"{text!r} is not an address in {subnet}")
    if spec.ip_range:
        parsed = _parse_cidr(spec.ip_range)
        if isinstance(parsed, str):
            yield Problem("ip_range", parsed)
        elif not parsed.subnet_of(subnet):
            yield Problem("ip_range", f"{parsed} is not within {subnet}: use a range inside the subnet")


def _check_options(spec: NetworkSpec) -> Iterator[Problem]:
    if spec.is_lan and not (spec.options.get(PARENT) or spec.config_from or spec.config_only):
        yield Problem(
            "options", f"a macvlan network needs a parent interface on the node: set one, such as {PARENT}=eth0"
        )
    for key, value in sorted(spec.options.items()):
        if key == ENCRYPTED:
            yield from _check_encryption(spec.driver, value)
        elif key in MACVLAN_OPTIONS:
            yield from _check_macvlan_option(spec, key, value)
        elif key not in OPTIONS:
            unknown = f"is not a network option: use {MTU} or {ENCRYPTED}"
            yield Problem(f"options[{key!r}]", restriction_problem(key, value) or unknown)
        elif not (is_whole_number(value) and MIN_MTU <= int(value) <= MAX_MTU):
            yield Problem(f"options[{key!r}]", f"{value!r} is not a valid MTU: use {MIN_MTU} to {MAX_MTU} bytes")
    if MTU in spec.options and DOCKER_MTU in spec.options:
        yield Problem("options", f"{MTU} and {DOCKER_MTU} are the same option: remove one")


def _check_macvlan_option(spec: NetworkSpec, key: str, value: str) -> Iterator[Problem]:
    path = f"options[{key!r}]"
    if not spec.is_lan:
        yield Problem(path, "applies only to the macvlan driver")
    elif key == PARENT and value and not _INTERFACE_NAME.fullmatch(value):
        yield Problem(path, f"{value!r} is not an interface name: use one such as eth0, or eth0.50 for VLAN 50")
    elif key == MACVLAN_MODE and value not in MACVLAN_MODES:
        yield Problem(path, f"{value!r} is not a macvlan mode: use one of {', '.join(MACVLAN_MODES)}")


def _check_encryption(driver: NetworkDriver, value: str) -> Iterator[Problem]:
    path = f"options[{ENCRYPTED!r}]"
    if driver is not NetworkDriver.OVERLAY:
        yield Problem(path, "applies only to overlay networks: no other driver tunnels traffic between nodes")
    if value.lower() not in _TRUE_VALUES:
        yield Problem(path, f"{value!r} is not true: use true or no value, or remove the option")


def _parse_cidr(text: str) -> IPv4Network | str:
    """Parse an IPv4 CIDR. Return an error message if it is invalid."""
    if ":" in text:
        return f"{text} is IPv6, which is not supported yet: use an IPv4 subnet"
    try:
        network = IPv4Network(text, strict=False)
    except ValueError:
        return f"{text!r} is not a subnet: write ADDRESS/BITS, such as 10.1.0.0/24"
    address, _, bits = text.partition("/")
    if not is_whole_number(bits):
        return f"{text!r} is not a subnet: write ADDRESS/BITS, such as 10.1.0.0/24"
    if str(network.network_address) != address:
        return f"{text} has host bits set: did you mean {network}?"
    return network

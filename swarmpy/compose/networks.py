"""Networks in a Compose file: top-level declarations and per-service attachments. No I/O.

A container service that lists no networks joins `default`, which needs no declaration. Process services join only the
networks that they list, because they can also run on nodes without network support.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

import msgspec

from swarmpy.compose import values
from swarmpy.compose.diagnostics import StackDiagnostics, did_you_mean
from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.key_paths import node_at
from swarmpy.compose.service.shorthands import container_name_alias
from swarmpy.errors import invalid
from swarmpy.model.networking.network import (
    ENCRYPTED,
    FALSE_VALUES,
    IPV6_ON_LAN_IGNORED,
    IPV6_RANGE_IGNORED,
    MACVLAN_OPTIONS,
    OPTIONS,
    PREDEFINED,
    NetworkSpec,
    restriction_problem,
)
from swarmpy.model.networking.subnets import clear_host_bits
from swarmpy.model.spec.service_spec import STACK_LABEL, NetworkAttachment, ServiceSpec
from swarmpy.model.states import NetworkDriver, Runtime
from swarmpy.model.validate import validate_network_spec
from swarmpy.model.validate.names import check_alias

Keys = dict[str, YamlNode]

DEFAULT: Final = "default"
_IPV6: Final = "com.docker.network.enable_ipv6"
_RANGES: Final = ("subnet", "gateway", "ip_range")
_KEYS: Final = {
    "options": "driver_opts",
    "labels": "labels",
    "driver": "driver",
    **dict.fromkeys((*_RANGES, "aux_addresses"), "ipam.config"),
}
"""Compose keys by `NetworkSpec` field, for error locations. Other fields map to `name`."""
_HARMLESS_EXTERNAL_KEYS: Final = {"name", "external", "labels", "driver", "attachable"}
"""Keys that are harmless and common on an external network, and so cause no warning."""


@dataclass(frozen=True)
class StackNetwork:
    """A network used by a stack. `spec` is None if the network is external.

    `path` and `node` locate the declaration; for an undeclared default network, `node` is the document.
    """

    name: str
    spec: NetworkSpec | None = None
    path: str = field(default="", compare=False)
    node: YamlNode | None = field(default=None, compare=False, repr=False)


def network_key(path: str) -> str:
    """Return the Compose key for the path of a `NetworkSpec` field."""
    return _KEYS.get(re.split(r"[.\[]", path)[0], "name")


def parse_networks(document: YamlNode, stack: str, diagnostics: StackDiagnostics) -> dict[str, StackNetwork]:
    """Return the document's networks, including `default`, keyed by their names in the file."""
    default = _stack_network(f"{stack}_{DEFAULT}", stack, NetworkSpec())
    networks = {DEFAULT: replace(default, path=f"networks.{DEFAULT}", node=document)}
    node = document.mapping.get("networks")
    for short, child in (node.mapping if node is not None else {}).items():
        network = _parse_network(short, child, stack, diagnostics)
        networks[short] = replace(network, path=f"networks.{short}", node=child)
    return networks


def parse_attachments(
    node: YamlNode, path: str, runtime: Runtime, networks: Mapping[str, StackNetwork], diagnostics: StackDiagnostics
) -> tuple[NetworkAttachment, ...]:
    """Return a service's network attachments, which refer to the networks by name.

    The service's name in the Compose file (the end of `path`) is added as a network alias. A container service that
    lists no networks joins the stack's default network.
    """
    keys = node.mapping
    mode = diagnostics.read(keys, "network_mode", path, values.text)
    if mode == DEFAULT:
        mode = None
    if mode and mode not in PREDEFINED:
        message = f"is ignored: services cannot share a network namespace ({mode}), so this one has its own address"
        diagnostics.warn(keys["network_mode"], f"{path}.network_mode", message)
        mode = None
    if mode and "networks" in keys:
        diagnostics.warn(keys["network_mode"], f"{path}.network_mode", "is ignored: networks takes precedence")
        mode = None
    if mode:
        if runtime is Runtime.CONTAINER:
            message = (
                f"puts the service on {mode}; Docker ignores it, and puts the service on {DEFAULT} with the others"
            )
            diagnostics.warn_swarm_users(keys["network_mode"], f"{path}.network_mode", message)
        return (NetworkAttachment(target=mode),)
    named = diagnostics.read(keys, "networks", path, _parse_aliases) or (
        {DEFAULT: ()} if runtime is Runtime.CONTAINER else {}
    )
    extra_aliases = container_name_alias(keys, path, diagnostics)
    attachments = []
    for short, aliases in named.items():
        if short not in networks:
            message = f"there is no network {short}: declare it in networks{did_you_mean(short, networks)}"
            diagnostics.error(node_at(keys["networks"], short), f"{path}.networks", message)
            continue
        kept = tuple(_valid_aliases(aliases, keys, f"{path}.networks.{short}.aliases", diagnostics))
        attachments.append(_attachment(networks[short].name, path.removeprefix("services."), (*kept, *extra_aliases)))
    return tuple(attachments)


def _valid_aliases(aliases: Iterable[str], keys: Keys, path: str, diagnostics: StackDiagnostics) -> Iterator[str]:
    """Yield the aliases that are valid DNS names and warn about the rest, which Docker accepts but cannot resolve."""
    for name in aliases:
        node = node_at(keys["networks"], path.partition(".networks.")[2])
        if "{{" in name:
            message = (
                f"{name} is ignored because aliases cannot contain placeholders: tasks can also be reached by their "
                "hostname"
            )
            diagnostics.warn(node, path, message)
        elif problem := next(check_alias(path, name), None):
            diagnostics.warn(node, path, f"is ignored: {problem.message}")
        else:
            yield name


def used_networks(
    networks: Iterable[StackNetwork], services: Iterable[Iterable[NetworkAttachment]]
) -> list[StackNetwork]:
    """Return the networks that some service joins, sorted by name, excluding predefined ones."""
    targets = {attachment.target for attachments in services for attachment in attachments}
    found = {
        network.name: network for network in networks if network.name in targets and network.name not in PREDEFINED
    }
    return [found[name] for name in sorted(found)]


def span_bridge_networks(networks: Iterable[StackNetwork], specs: Iterable[ServiceSpec]) -> list[StackNetwork]:
    """Return the networks with overlays in place of bridges, which would only connect the tasks of one node.

    Compose files name `bridge` because it is the default on one machine. A bridge is kept only for a network of
    global services, where each task has its peers on its own node.
    """
    spread = {network.target for spec in specs if not spec.mode.kind.is_global for network in spec.task.networks}
    return [
        replace(network, spec=msgspec.structs.replace(network.spec, driver=NetworkDriver.OVERLAY))
        if network.spec is not None and network.spec.driver is NetworkDriver.BRIDGE and network.name in spread
        else network
        for network in networks
    ]


def _attachment(name: str, short: str, aliases: tuple[str, ...]) -> NetworkAttachment:
    own = () if name in PREDEFINED or any(check_alias("", short)) else (short,)
    return NetworkAttachment(target=name, aliases=tuple(dict.fromkeys((*own, *aliases))))


def _parse_network(short: str, node: YamlNode, stack: str, diagnostics: StackDiagnostics) -> StackNetwork:
    path = f"networks.{short}"
    if node.value is None:
        return _stack_network(f"{stack}_{short}", stack, NetworkSpec())
    keys = node.mapping
    name = diagnostics.read(keys, "name", path, values.text)
    external = diagnostics.read(keys, "external", path, values.external)
    if external is not None:
        for key in sorted(keys.keys() - _HARMLESS_EXTERNAL_KEYS):
            if keys[key].value and not key.startswith("x-"):
                diagnostics.warn(keys[key], f"{path}.{key}", "is ignored: the network is external and already exists")
        return StackNetwork(external or name or short)
    ranges, aux_addresses = _parse_ipam(keys, path, diagnostics)
    driver = _parse_driver(keys, path, diagnostics)
    options = dict(diagnostics.read(keys, "driver_opts", path, values.labels) or {})
    ipv6 = _parse_ipv6(keys, path, driver, options.pop(_IPV6, ""), diagnostics)
    spec = NetworkSpec(
        driver=driver,
        ipv6=ipv6,
        options=_check_driver_options(options, keys, path, driver, diagnostics),
        labels=diagnostics.read(keys, "labels", path, values.labels) or {},
        internal=diagnostics.read(keys, "internal", path, values.boolean) or False,
        attachable=diagnostics.read(keys, "attachable", path, values.boolean) or False,
        subnet=ranges.get("subnet", ""),
        gateway=ranges.get("gateway", ""),
        ip_range=ranges.get("ip_range", ""),
        aux_addresses=aux_addresses,
    )
    network = _stack_network(name or f"{stack}_{short}", stack, spec)
    for problem in validate_network_spec(network.spec or spec):
        key = network_key(problem.path)
        diagnostics.error(node_at(node, key), f"{path}.{key}", problem.message)
    return network


def _parse_ipv6(
    keys: Keys, path: str, driver: NetworkDriver, option: str, diagnostics: StackDiagnostics
) -> bool | None:
    """Return `enable_ipv6`, or else the value of the driver option that older files use for it."""
    ipv6 = diagnostics.read(keys, "enable_ipv6", path, values.boolean)
    if ipv6 is None and option:
        ipv6 = option.lower() not in FALSE_VALUES
    if ipv6 and driver is NetworkDriver.MACVLAN:
        key = "enable_ipv6" if "enable_ipv6" in keys else "driver_opts"
        diagnostics.warn(keys[key], f"{path}.{key}", f"does not turn on IPv6: {IPV6_ON_LAN_IGNORED}")
        return None
    return ipv6


def _check_driver_options(
    given: dict[str, str], keys: Keys, path: str, driver: NetworkDriver, diagnostics: StackDiagnostics
) -> dict[str, str]:
    """Return a network's supported `driver_opts`, and report the others."""
    if given.get(ENCRYPTED, "").lower() in FALSE_VALUES:
        message = "enables encryption regardless of its value, as in Docker: remove it for an unencrypted network"
        diagnostics.warn(node_at(keys["driver_opts"], ENCRYPTED), f"{path}.driver_opts.{ENCRYPTED}", message)
    if ENCRYPTED in given:
        given[ENCRYPTED] = ""
    known = [name for name in OPTIONS if driver is NetworkDriver.MACVLAN or name not in MACVLAN_OPTIONS]
    for name in sorted(given.keys() - set(known)):
        message = "is ignored: it is specific to Docker's drivers"
        if name in _RANGES:
            message = f"is ignored: use `ipam: {{config: [{{{name}: {given[name]}}}]}}` instead"
        problem = restriction_problem(name, given[name])
        report = diagnostics.error if problem else diagnostics.warn
        report(node_at(keys["driver_opts"], name), f"{path}.driver_opts.{name}", problem or message)
    return {name: value for name, value in given.items() if name in known}


def _stack_network(name: str, stack: str, spec: NetworkSpec) -> StackNetwork:
    labels = {**spec.labels, STACK_LABEL: stack}
    return StackNetwork(name, msgspec.structs.replace(spec, name=name, labels=labels))


def _parse_aliases(node: YamlNode) -> dict[str, tuple[str, ...]]:
    """Parse a service's `networks` list or mapping into aliases by network name."""
    if isinstance(node.value, list | str):
        return dict.fromkeys(values.strings(node), ())
    found: dict[str, tuple[str, ...]] = {}
    for short, child in node.mapping.items():
        aliases = child.mapping.get("aliases")
        found[short] = () if aliases is None or aliases.value is None else values.strings(aliases)
    return found


def _parse_driver(keys: Keys, path: str, diagnostics: StackDiagnostics) -> NetworkDriver:
    """Parse a network's driver. Plugin drivers are replaced by overlay, which also spans nodes."""
    named = diagnostics.read(keys, "driver", path, values.text) or ""
    if {"/", ":"} & set(named):
        diagnostics.warn(
            keys["driver"], f"{path}.driver", f"is treated as overlay: no node has the network driver {named}"
        )
        return NetworkDriver.OVERLAY
    return diagnostics.read(keys, "driver", path, values.choice(NetworkDriver)) or NetworkDriver.OVERLAY


def _parse_ipam(keys: Keys, path: str, diagnostics: StackDiagnostics) -> tuple[dict[str, str], dict[str, str]]:
    """Parse `ipam`, of which only the first IPv4 entry is used.

    Return two mappings: the entry's subnet, gateway and IP range, and the entry's auxiliary addresses by name.
    """
    ipam = keys["ipam"].mapping if "ipam" in keys else {}
    diagnostics.read(ipam, "driver", f"{path}.ipam", _check_ipam)
    given = diagnostics.read_each(ipam, "config", f"{path}.ipam", lambda node: (node, _parse_ipam_config(node)))
    found = [entry for entry in given if ":" not in entry[1][1].get("subnet", "")]
    for key, (node, _) in [entry for entry in given if ":" in entry[1][1].get("subnet", "")]:
        diagnostics.warn(node, f"{path}.ipam.{key}", f"is ignored: {IPV6_RANGE_IGNORED}")
    for key, (node, _) in found[1:]:
        diagnostics.warn(node, f"{path}.ipam.{key}", "is ignored: only the first subnet of a network is used")
    if not found:
        return {}, {}
    key, (node, given_ranges) = found[0]
    ranges = {name: clear_host_bits(text) for name, text in given_ranges.items()}
    for name in [name for name, text in ranges.items() if text != given_ranges[name]]:
        message = f"is treated as {ranges[name]}, which contains {given_ranges[name]}"
        diagnostics.warn(node.mapping[name], f"{path}.ipam.{key}.{name}", message)
    return ranges, diagnostics.read(node.mapping, "aux_addresses", f"{path}.ipam.{key}", values.labels) or {}


def _parse_ipam_config(node: YamlNode) -> dict[str, str]:
    return {key: values.text(child) for key, child in node.mapping.items() if key in _RANGES and child.value}


def _check_ipam(node: YamlNode) -> None:
    if values.text(node) != "default":
        raise invalid(f"{values.text(node)} is not supported: use default, or remove it")

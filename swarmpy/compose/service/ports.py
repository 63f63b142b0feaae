"""The `ports` and `expose` keys of a Compose service."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping

import msgspec

from swarmpy.compose.diagnostics import StackDiagnostics
from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.values import one_or_more, text
from swarmpy.errors import invalid
from swarmpy.model.networking.endpoints import published_ports_conflict
from swarmpy.model.spec.service_spec import PortSpec, ServiceSpec
from swarmpy.model.states import enum_name
from swarmpy.model.validate.ports import MAX_PORTS
from swarmpy.parsing.ports import MODES, build_port_specs, deduplicate_ports, parse_expose, parse_publish
from swarmpy.util.addresses import is_ip_address

_SCTP = "sctp"
_MAX_COMPARED_PORTS = 16
_HTTP = "http"
_ALLOW = "x-allow"
_SCALAR_KEYS = ("target", "published", "protocol", "app_protocol", "mode", "name", "host_ip", "x-proxy-protocol")


def parse_ports(
    keys: dict[str, YamlNode], path: str, source_keys: dict[str, str], diagnostics: StackDiagnostics
) -> tuple[PortSpec, ...]:
    """Parse a service's published and exposed ports, recording each port's Compose key in `source_keys`."""
    found = [
        (_to_ipv4(port, keys[kind], f"{path}.{key}", diagnostics), key)
        for kind, parser in (("ports", _parse_port), ("expose", _parse_exposed))
        for key, ports in diagnostics.read_each(keys, kind, path, parser, idle=kind == "expose")
        for port in ports
    ]
    for key, port in diagnostics.read_each(keys, "ports", path, _sctp_port):
        diagnostics.warn(port, f"{path}.{key}", "is ignored: SCTP ports are not supported")
    for key, mode in diagnostics.read_each(keys, "ports", path, _unknown_mode):
        diagnostics.warn(mode, f"{path}.{key}.mode", f"is treated as ingress: {text(mode)} is neither ingress nor host")
    for key, protocol in diagnostics.read_each(keys, "ports", path, _unsupported_app_protocol):
        message = "is ignored: only http changes how a port is served"
        diagnostics.warn(protocol, f"{path}.{key}.app_protocol", message)
    ports = deduplicate_ports(port for port, _ in found)
    if len(ports) > MAX_PORTS and "expose" in keys:
        diagnostics.warn(keys["expose"], f"{path}.expose", f"is ignored: a service has at most {MAX_PORTS} ports")
        ports = tuple(port for port in ports if port.publish)
    origins = {id(port): key for port, key in found}
    source_keys.update((f"endpoint.ports[{n}]", origins[id(port)]) for n, port in enumerate(ports))
    return ports


def check_port_conflicts(
    specs: Mapping[str, ServiceSpec], services: Mapping[str, YamlNode], diagnostics: StackDiagnostics
) -> None:
    """Report ports that two services of the stack both publish, which would otherwise fail partway through a deploy."""
    taken: dict[int, deque[tuple[str, PortSpec]]] = {}
    for name, spec in specs.items():
        for port in (port for port in spec.endpoint.ports if port.published):
            # Many services can share a host-mode port, so compare only the last few. The manager checks them all.
            for other, theirs in taken.setdefault(port.published, deque(maxlen=_MAX_COMPARED_PORTS)):
                if other != name and published_ports_conflict(port, theirs):
                    message = (
                        f"{port.published}/{enum_name(port.transport)} is also published by {other}: choose "
                        "another port"
                    )
                    diagnostics.error(services[name].mapping["ports"], f"services.{name}.ports", message)
            taken[port.published].append((name, port))


def _to_ipv4(port: PortSpec, node: YamlNode, path: str, diagnostics: StackDiagnostics) -> PortSpec:
    """Map a port's IPv6 host address to IPv4: `::1` becomes 127.0.0.1, and any other means all addresses."""
    address = port.address.strip("[]")
    if ":" not in address or not is_ip_address(address):
        return port
    taken = "127.0.0.1" if address == "::1" else ""
    diagnostics.warn(
        node, path, f"is published on {taken or 'all addresses'}: swarmpy does not publish on IPv6 addresses"
    )
    return msgspec.structs.replace(port, address=taken)


def _sctp_port(node: YamlNode) -> YamlNode | None:
    protocol = node.value.get("protocol") if isinstance(node.value, dict) else node
    return node if protocol is not None and text(protocol).lower().rpartition("/")[2] == _SCTP else None


def _unknown_mode(node: YamlNode) -> YamlNode | None:
    """Return the `mode` node of a long-syntax port if its value is unknown, otherwise None."""
    mode = node.value.get("mode") if isinstance(node.value, dict) else None
    return None if mode is None or mode.value is None or text(mode).lower() in MODES else mode


def _unsupported_app_protocol(node: YamlNode) -> YamlNode | None:
    """Return a port's `app_protocol` node if it is set to anything but http, otherwise None."""
    protocol = node.value.get("app_protocol") if isinstance(node.value, dict) else None
    return None if protocol is None or protocol.value in (None, "", _HTTP) else protocol


def _parse_port(node: YamlNode) -> tuple[PortSpec, ...]:
    """Parse a `ports` entry in short or long syntax. A range yields several ports."""
    if _sctp_port(node) is not None:
        return ()
    return _parse_long_port(node.value) if isinstance(node.value, dict) else parse_publish(text(node))


def _parse_long_port(entry: dict[str, YamlNode]) -> tuple[PortSpec, ...]:
    values = {key: text(node) for key, node in entry.items() if node.value is not None and key in _SCALAR_KEYS}
    if any(name.isdecimal() for name in entry):
        return ()  # YAML read `80: 8080` as a mapping; the schema check has reported that
    if "target" not in values:
        raise invalid("a port needs a target")
    allow = one_or_more(entry[_ALLOW]) if _ALLOW in entry and entry[_ALLOW].value is not None else ()
    if _ALLOW in entry and not allow:
        raise invalid(f"{_ALLOW} is empty: list the allowed addresses, or write [private] or [any]")
    protocol = values.get("protocol", "tcp").lower()
    return build_port_specs(
        target=values["target"],
        published=values.get("published", ""),
        protocol=_HTTP if values.get("app_protocol") == _HTTP and protocol == "tcp" else protocol,
        mode=_mode(values.get("mode", "")),
        name=values.get("name", ""),
        address=values.get("host_ip", ""),
        proxy_protocol=values.get("x-proxy-protocol", "off"),
        allow=allow,
    )


def _mode(word: str) -> str:
    """Normalize a port's mode. As in Docker, anything but `host` means `ingress`."""
    return "host" if word.lower() == "host" else "ingress"


def _parse_exposed(node: YamlNode) -> tuple[PortSpec, ...]:
    """Parse an `expose` entry: ports reachable only through the service's name."""
    return parse_expose(text(node))

"""Ports: numbers and ranges, published ports, and the ports of HTTP and TCP probes.

A published port is `10.0.0.5:8080:8000/udp`, or `published=8080,target=8000,protocol=http,mode=host`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_network
from typing import Final

from msgspec.structs import replace

from swarmpy.errors import invalid
from swarmpy.model.networking.endpoints import AppProtocol, PublishMode, ServicePort, Transport
from swarmpy.model.networking.port_sources import ANY, PRIVATE
from swarmpy.model.spec.service_spec import PortSpec
from swarmpy.model.states import enum_name
from swarmpy.util.units import is_whole_number

PROTOCOLS: Final[Mapping[str, tuple[Transport, AppProtocol]]] = {
    "tcp": (Transport.TCP, AppProtocol.TCP),
    "udp": (Transport.UDP, AppProtocol.TCP),
    "http": (Transport.TCP, AppProtocol.HTTP),
}
MODES: Final = {"ingress": PublishMode.INGRESS, "host": PublishMode.HOST}
PROXY_PROTOCOLS: Final = {"off": 0, "v1": 1, "v2": 2}
_ANY_ADDRESSES: Final = ("::", "[::]")
_OPTIONS: Final = ("target", "published", "protocol", "mode", "address", "name", "proxy-protocol", "allow")

_MAX_PORT: Final = 65535


def parse_publish(text: str) -> tuple[PortSpec, ...]:
    """Parse a service's `--publish` value into ports, several for a range.

    The short form is `[[address:]published:]target[/protocol]`, and options may follow it (`8080:8000,protocol=http`).
    The long form has only options. Ranges must have equal lengths, unless there is a single target. Without a published
    port, the cluster assigns a free one. The option `allow` may be repeated.

    Raises:
        SwarmError: INVALID_ARGUMENT.
    """
    head, *rest = text.split(",")
    options = _parse_options(rest if "=" not in head else [head, *rest], text)
    if "=" not in head:
        options = {**_parse_short_syntax(head), **options}
    if "target" not in options:
        raise invalid(f'invalid port "{text}": it has no target port; add target=PORT')
    return build_port_specs(
        target=options["target"],
        published=options.get("published", ""),
        protocol=options.get("protocol", "tcp"),
        mode=options.get("mode", "ingress"),
        name=options.get("name", ""),
        address=options.get("address", ""),
        proxy_protocol=options.get("proxy-protocol", "off"),
        allow=[item.removeprefix("allow=") for item in (head, *rest) if item.startswith("allow=")],
    )


def build_port_specs(
    *,
    target: str,
    published: str,
    protocol: str,
    mode: str,
    name: str = "",
    address: str = "",
    proxy_protocol: str = "off",
    allow: Iterable[str] = (),
) -> tuple[PortSpec, ...]:
    """Build port specs from option strings. `target` and `published` may be ranges."""
    protocol = protocol.lower()
    if protocol not in PROTOCOLS:
        raise invalid(f'invalid protocol "{protocol}": use one of {", ".join(PROTOCOLS)}')
    if mode not in MODES:
        raise invalid(f'invalid mode "{mode}": use one of {", ".join(MODES)}')
    if proxy_protocol not in PROXY_PROTOCOLS:
        raise invalid(f'invalid proxy-protocol "{proxy_protocol}": use one of {", ".join(PROXY_PROTOCOLS)}')
    transport, app_protocol = PROTOCOLS[protocol]
    sources = tuple(dict.fromkeys(map(_parse_source, allow)))
    address = "" if address in _ANY_ADDRESSES else address
    targets: Sequence[int] = parse_port_range(target)
    numbers: Sequence[int] = parse_port_range(published) if published not in ("", "0") else [0] * len(targets)
    if len(targets) == 1:
        targets = [*targets] * len(numbers)
    if len(numbers) != len(targets):
        raise invalid(f'the ranges "{published}" and "{target}" differ in length: use the same number of ports in both')
    return tuple(
        PortSpec(
            target=to,
            published=at,
            transport=transport,
            app_protocol=app_protocol,
            mode=MODES[mode],
            name=name,
            address=address,
            proxy_protocol=PROXY_PROTOCOLS[proxy_protocol],
            allow=sources,
        )
        for at, to in zip(numbers, targets, strict=True)
    )


def _parse_source(text: str) -> str:
    try:
        return text if text in (ANY, PRIVATE) else str(ip_network(text))
    except ValueError:
        raise invalid(f'invalid source "{text}": allow one such as 192.0.2.7, 10.0.0.0/8, {PRIVATE} or {ANY}') from None


def parse_expose(text: str) -> tuple[PortSpec, ...]:
    """Parse exposed ports, reachable only through the service's name: `8000`, `8000/udp`, `8000-8002/http`."""
    target, _, protocol = text.partition("/")
    ports = build_port_specs(target=target, published="", protocol=protocol or "tcp", mode="ingress")
    return tuple(
        PortSpec(target=p.target, transport=p.transport, app_protocol=p.app_protocol, publish=False) for p in ports
    )


def deduplicate_ports(ports: Iterable[PortSpec]) -> tuple[PortSpec, ...]:
    """Remove redundant ports.

    These are exposed ports that are also published (and so already reachable by service name), duplicate entries
    without a fixed published port, and ports that are given again with an `allow` list, such as one of a range.
    """
    ports = tuple(ports)
    restated = {replace(port, allow=()) for port in ports if port.allow}
    published = {(port.target, port.transport) for port in ports if port.publish}
    first: dict[PortSpec, PortSpec] = {}
    return tuple(
        port
        for port in ports
        if port not in restated
        and (port.publish or (port.target, port.transport) not in published)
        and (port.published or first.setdefault(port, port) is port)
    )


def parse_port_range(text: str) -> range:
    """Parse `8000` or `8000-8010` into a range of ports."""
    first, dash, last = text.partition("-")
    low = parse_port_number(first)
    high = parse_port_number(last) if dash else low
    if high < low:
        raise invalid(f'invalid range "{text}": it ends before it starts')
    return range(low, high + 1)


def parse_port_number(text: str) -> int:
    if not is_whole_number(text) or not 1 <= int(text) <= _MAX_PORT:
        raise invalid(f'invalid port "{text}": a port is a number from 1 to {_MAX_PORT}')
    return int(text)


def parse_target(text: str) -> tuple[int, Transport]:
    """Parse an `--expose-rm` value, `8000` (TCP) or `8000/udp`, into `(target, transport)`."""
    number, slash, protocol = text.partition("/")
    protocol = protocol if slash else "tcp"
    if protocol not in PROTOCOLS:
        raise invalid(f'invalid protocol "{protocol}": use one of {", ".join(PROTOCOLS)}')
    return parse_port_number(number), PROTOCOLS[protocol][0]


def protocol_name(port: ServicePort) -> str:
    """Return a port's protocol name: tcp, udp or http."""
    return "http" if port.app_protocol is AppProtocol.HTTP else enum_name(port.transport)


def _parse_options(items: list[str], text: str) -> dict[str, str]:
    options = {}
    for item in items:
        key, equals, value = item.partition("=")
        if not equals or key not in _OPTIONS:
            raise invalid(f'invalid port "{text}": unknown option "{key}"; options are {", ".join(_OPTIONS)}')
        options[key] = value
    return options


def format_port(port: ServicePort) -> str:
    """Format a published port for tables: `*:8080->80/tcp`."""
    return f"{port.address or '*'}:{port.published}->{port.target}/{protocol_name(port)}"


def _parse_short_syntax(head: str) -> dict[str, str]:
    ports, slash, protocol = head.partition("/")
    parts = ports.rsplit(":", 2)
    options = {"target": parts[-1]}
    if len(parts) > 1:
        options["published"] = parts[-2]
    if len(parts) > 2:
        options["address"] = parts[0]  # empty (from an unset variable) means all addresses
    if slash:
        options["protocol"] = protocol
    return options


def parse_http_probe(text: str, ports: Sequence[PortSpec]) -> tuple[str, ...]:
    """Parse an HTTP probe: `:8000/path`, or `/path` for the service's first port."""
    if text.startswith("/"):
        return ("HTTP", f":{_first_target_port(ports, text)}{text}")
    port, slash, path = text.removeprefix(":").partition("/")
    if not is_whole_number(port):
        raise invalid(f'invalid HTTP probe "{text}": use /path or :PORT/path')
    return ("HTTP", f":{port}{slash or '/'}{path}")


def parse_tcp_probe(text: str, ports: Sequence[PortSpec]) -> tuple[str, ...]:
    """Parse a TCP probe's target port, `8000` or `:8000`. Empty means the service's first port."""
    port = text.removeprefix(":") or str(_first_target_port(ports, text))
    if not is_whole_number(port):
        raise invalid(f'invalid TCP probe "{text}": use a target port')
    return ("TCP", f":{port}")


def _first_target_port(ports: Sequence[PortSpec], text: str) -> int:
    if not ports:
        raise invalid(f'the probe "{text}" has no port and the service has none: use :PORT{text}, or publish a port')
    return ports[0].target

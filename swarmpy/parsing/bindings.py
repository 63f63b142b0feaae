"""Parsers for a container's port bindings (`[ADDRESS:][PORT:]TARGET[/PROTOCOL]`) and restart policy."""

from __future__ import annotations

from ipaddress import AddressValueError, IPv4Address
from typing import Final

from swarmpy.errors import invalid, not_supported
from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.spec.container import PortBinding, RestartKind, RestartRule
from swarmpy.parsing.ports import parse_port_range
from swarmpy.util.units import is_whole_number

_TRANSPORTS: Final = {"tcp": Transport.TCP, "udp": Transport.UDP}
_ANY_ADDRESS: Final = "0.0.0.0"
RESTART_POLICIES: Final = {
    "no": RestartKind.NO,
    "on-failure": RestartKind.ON_FAILURE,
    "always": RestartKind.ALWAYS,
    "unless-stopped": RestartKind.UNLESS_STOPPED,
}


def parse_binding(text: str) -> tuple[PortBinding, ...]:
    """Parse a `-p` value into port bindings, several for a range.

    A missing or zero host port means any free port. A host range with a single target means the first free port in it.

    Raises:
        SwarmError: INVALID_ARGUMENT; NOT_SUPPORTED for an IPv6 address.
    """
    ports, _, protocol = text.partition("/")
    if (protocol or "tcp") not in _TRANSPORTS:
        raise invalid(f'invalid protocol "{protocol}": use one of {", ".join(_TRANSPORTS)}')
    if text.startswith("["):
        raise not_supported(f"publishing on an IPv6 address ({text})")
    *address, target = ports.split(":")
    published = address.pop() if address else ""
    if len(address) > 1:
        raise invalid(f'invalid port "{text}": use [ADDRESS:][PORT:]TARGET[/PROTOCOL]')
    targets = parse_port_range(target)
    last = 0
    numbers = parse_port_range(published) if published not in ("", "0") else [0] * len(targets)
    if len(targets) == 1 and len(numbers) > 1:
        numbers, last = numbers[:1], numbers[-1]
    if len(numbers) != len(targets):
        raise invalid(f'the ranges "{published}" and "{target}" differ in length: use the same number of ports in both')
    host_address = _parse_address(address[0]) if address and address[0] else ""  # empty if a variable was unset
    return tuple(
        PortBinding(target=to, port=number, transport=_TRANSPORTS[protocol or "tcp"], address=host_address, last=last)
        for number, to in zip(numbers, targets, strict=True)
    )


def parse_restart(text: str) -> RestartRule:
    """Parse a restart policy: `no`, `always`, `unless-stopped` or `on-failure[:NUMBER]`."""
    name, colon, number = text.partition(":")
    if name not in RESTART_POLICIES or (colon and name != "on-failure"):
        raise invalid("use one of no, on-failure[:NUMBER], always, unless-stopped")
    if colon and not is_whole_number(number):
        raise invalid(f'"{number}" is not a valid restart count: use a whole number, as in on-failure:3')
    return RestartRule(kind=RESTART_POLICIES[name], most=int(number) if colon else 0)


def _parse_address(text: str) -> str:
    try:
        address = str(IPv4Address(text))
    except AddressValueError:
        raise invalid(f'invalid address "{text}": use an address of this machine, such as 127.0.0.1') from None
    return "" if address == _ANY_ADDRESS else address

"""Enabling of IP forwarding on the host, which task egress requires.

If forwarding was off, it is enabled per interface while the global `ip_forward` stays 0. The next worker can then tell
that it is on only for tasks. Other software still sees a non-forwarding host, so Docker, for example, adds its usual
firewall protection when it enables forwarding.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from swarmpy.worker.network.link import names, sysctl

_IP_FORWARD: Final = "net/ipv4/ip_forward"
_INTERFACES: Final = Path("/proc/sys/net/ipv4/conf")
_DEFAULT_INTERFACE: Final = "default"
_ON, _OFF = "1", "0"


def enable_forwarding() -> bool:
    """Enable IP forwarding. Return whether the host is a router, meaning that it does not forward only for tasks.

    Raises:
        SwarmError: PERMISSION_DENIED if this process may not change the sysctls.
    """
    if sysctl.read(_IP_FORWARD) == _ON:
        return True
    if not is_for_tasks():
        if any(sysctl.read(_name(interface)) == _ON for interface in _interfaces()):
            sysctl.write({_IP_FORWARD: _ON})
            return True
        sysctl.write({_name(_DEFAULT_INTERFACE): _ON})  # set first, because it marks forwarding as enabled by us
    _set_all(_ON)
    return False


def is_for_tasks() -> bool:
    """Return whether forwarding is on only because `enable_forwarding` enabled it."""
    return sysctl.read(_IP_FORWARD) == _OFF and sysctl.read(_name(_DEFAULT_INTERFACE)) == _ON


def restore_forwarding() -> None:
    """Undo `enable_forwarding`. Does nothing if the host is a router."""
    if is_for_tasks():
        _set_all(_OFF)
        sysctl.write({_name(_DEFAULT_INTERFACE): _OFF})


def lookalikes(key: str) -> tuple[str, ...]:
    """Return the host's interfaces that only have a name like those of nodes."""
    return tuple(sorted(name for name in _interfaces() if names.is_lookalike(name, key)))


def _set_all(value: str) -> None:
    for interface in _interfaces():
        if sysctl.read(_name(interface)) != value:
            sysctl.write({_name(interface): value}, missing_ok=True)  # the interface may have been removed


def _interfaces() -> list[str]:
    return [path.name for path in _INTERFACES.iterdir() if path.name not in ("all", _DEFAULT_INTERFACE)]


def _name(interface: str) -> str:
    return f"net/ipv4/conf/{interface}/forwarding"

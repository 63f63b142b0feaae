"""IPv6 on the tasks' egress links, and the host settings that forward it.

The kernel forwards IPv6 only if `all/forwarding` is set. Writing it also puts every interface in router mode, which
deletes the routes that the host has learned from router advertisements, and ignores later ones. But forwarding does not
depend on an interface's own setting. So each interface's settings are changed to protect its routes during the write,
and are restored afterwards:

    setting            before   during   after
    all/forwarding     0        2        2
    eth0/forwarding    0        2        0
    eth0/accept_ra     1        2        1

The kernel treats 2 like 1. The value 2 tells the next worker that forwarding is on only for tasks. If another program
writes the usual 1, the host counts as a router from then on.
"""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address, IPv6Interface, IPv6Network
from pathlib import Path
from typing import Final

from swarmpy.util.addresses import TASK_IPV6_FALLBACK_RANGE, TASK_IPV6_PREFERRED_RANGE
from swarmpy.worker.machine.namespace import open_in
from swarmpy.worker.network.link import messages, names, sysctl
from swarmpy.worker.network.link.rtnl import RtnetlinkSocket
from swarmpy.worker.network.link.veth import VethPair

GATEWAY: Final = IPv6Address("fe80::1")
"""The host's address on every egress link. It is link-local, so the host never uses it for its own connections."""
_DEFAULT_ROUTE: Final = IPv6Network("::/0")
_INTERFACES: Final = Path("/proc/sys/net/ipv6/conf")
_ALL: Final = "all"
_FORWARDING: Final = "forwarding"
_OFF, _ON, _FOR_TASKS = "0", "1", "2"
_EVEN_IF_FORWARDING: Final = "2"
_LINK_SETTINGS: Final = {
    "accept_ra": _OFF,  # a task must not become the host's router
    "accept_redirects": _OFF,
    "addr_gen_mode": "1",  # no automatic link-local address
    "disable_ipv6": _OFF,  # last, so that the others are in force first
}


def is_available() -> bool:
    """Return whether IPv6 is enabled on any of the host's own interfaces, even on an interface that is not up yet."""
    own = (name for name in _interfaces() if name not in ("lo", "default") and not names.is_node_device(name))
    return any(_read(name, "disable_ipv6") == _OFF for name in own)


def task_address(ipv4: IPv4Address, *, is_preferred: bool) -> IPv6Address:
    """Return a task's IPv6 address. Its last 32 bits are the task's IPv4 address, so it needs no lease of its own."""
    return (TASK_IPV6_PREFERRED_RANGE if is_preferred else TASK_IPV6_FALLBACK_RANGE)[int(ipv4)]


def connect(veth: VethPair, outer: str, address: IPv6Address) -> None:
    """Give a task an address and a default route on its egress link, whose host end is `outer`. Idempotent.

    Both ends get permanent neighbor entries, so the link works at once, even if a firewall drops ICMPv6.

    Raises:
        SwarmError: the kernel rejects a request, as it does if the link's MTU is below 1280.
    """
    if open_in(veth.namespace, lambda: _read(_ALL, "disable_ipv6")) == _ON:
        return  # the container has turned IPv6 off
    _enable_link(outer)
    with RtnetlinkSocket() as host:
        index = host.index(outer)
        host.run(
            messages.new_address(index, IPv6Interface(GATEWAY), outer),
            messages.neighbour(index, address, veth.mac),
            messages.new_route(IPv6Network(address), index, outer),
        )
    open_in(veth.namespace, lambda: _enable_link(veth.inner))
    with RtnetlinkSocket(veth.namespace) as task:
        index = task.index(veth.inner)
        task.run(
            messages.new_address(index, IPv6Interface(address), veth.inner),
            messages.neighbour(index, GATEWAY, names.outer_mac(veth.address.ip)),
            messages.new_route(_DEFAULT_ROUTE, index, veth.inner, gateway=GATEWAY, replace=False),
        )


def disconnect(veth: VethPair, outer: str) -> None:
    """Turn IPv6 off on both ends of an egress link, if it is on. That deletes their addresses and routes."""
    if _read(outer, "disable_ipv6") == _OFF:
        open_in(veth.namespace, lambda: _write(veth.inner, "disable_ipv6", _ON))
        _write(outer, "disable_ipv6", _ON)


def _enable_link(interface: str) -> None:
    sysctl.write({_name(interface, setting): value for setting, value in _LINK_SETTINGS.items()})


def is_router() -> bool:
    """Return whether another program has turned on forwarding for all interfaces."""
    return _read(_ALL, _FORWARDING) not in (_OFF, _FOR_TASKS)


def is_forwarding_for_tasks() -> bool:
    return _read(_ALL, _FORWARDING) == _FOR_TASKS


def routing_interfaces() -> tuple[str, ...]:
    """Return the interfaces for which another program has set `force_forwarding` (Linux 6.17 and later)."""
    return tuple(name for name in _interfaces() if _read(name, "force_forwarding") == _ON)


def enable_forwarding() -> None:
    """Turn on IPv6 forwarding, without making the machine act as a router on any of its interfaces.

    Raises:
        SwarmError: PERMISSION_DENIED if this process may not change the sysctls.
    """
    if _read(_ALL, _FORWARDING) == _OFF:
        _set_forwarding(_FOR_TASKS)
    elif is_forwarding_for_tasks():
        for name in _interfaces():
            if _read(name, _FORWARDING) == _FOR_TASKS:  # left by a worker that was killed midway
                _write(name, _FORWARDING, _OFF)


def restore_forwarding() -> None:
    """Undo `enable_forwarding`. Does nothing if the host is a router."""
    if is_forwarding_for_tasks():
        _set_forwarding(_OFF)


def _set_forwarding(value: str) -> None:
    """Write `all/forwarding`, then restore the per-interface settings that the kernel changes as a side effect."""
    interfaces = _interfaces()
    before = {(name, key): _read(name, key) for name in interfaces for key in (_FORWARDING, "force_forwarding")}
    listening = [name for name in interfaces if (_read(name, "accept_ra"), before[name, _FORWARDING]) == (_ON, _OFF)]
    try:
        for name in listening:
            _write(name, "accept_ra", _EVEN_IF_FORWARDING)
        _write(_ALL, _FORWARDING, value)
        for (name, key), former in before.items():
            if former is not None and former != _read(name, key):
                _write(name, key, former)
    finally:
        for name in listening:
            _write(name, "accept_ra", _ON)


def _interfaces() -> list[str]:
    """Return the names of the interfaces, and `default`, whose settings apply to future interfaces.

    The list is empty if the kernel lacks IPv6.
    """
    return sorted(path.name for path in _INTERFACES.glob("*") if path.name != _ALL)


def _read(interface: str, setting: str) -> str | None:
    return sysctl.read(_name(interface, setting))


def _write(interface: str, setting: str, value: str) -> None:
    sysctl.write({_name(interface, setting): value}, missing_ok=True)  # the interface may have been removed


def _name(interface: str, setting: str) -> str:
    return f"net/ipv6/conf/{interface}/{setting}"

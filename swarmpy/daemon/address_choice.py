"""The choice of the node's addresses, at start-up and whenever the machine's addresses change.

`node.json` records the interface of each address, and a lost address is replaced only by another address of that
interface. So the node follows a new DHCP lease, but waits for a private network or a VPN that is down. Cluster traffic
never moves from a private address to a public one unless the user asks for it.
"""

from __future__ import annotations

import socket

from swarmpy.daemon.node_address import (
    LOST_ADDRESS_FIX,
    address_family,
    canonical_address,
    check_address,
    default_source,
    is_local_address,
    primary_address,
)
from swarmpy.daemon.state import StartupError
from swarmpy.linux.epoll_loop import READ
from swarmpy.linux.interface_addresses import discard_notifications, lasting_addresses, subscribe_to_changes
from swarmpy.linux.json_lines import log_line

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from swarmpy.daemon.settings import Settings
    from swarmpy.daemon.state import StateDirectory
    from swarmpy.linux.epoll_loop import Loop

CHECK_INTERVAL_S = 2.0


def choose_addresses(old: Mapping[str, object], settings: Settings) -> tuple[str, str]:
    """Return the node's address and its data address, given the last contents of `node.json`.

    Raises:
        StartupError: an option is invalid, or an address is lost and nothing can replace it.
    """
    addr = _choose(old, "addr", settings.addr)
    has_own_data_addr = settings.data_addr or (not settings.addr and old.get("data_addr") != old.get("addr"))
    return addr, _choose(old, "data_addr", settings.data_addr) if has_own_data_addr else addr


def address_fields(old: Mapping[str, object], settings: Settings, addr: str, data_addr: str) -> dict[str, object]:
    """Return the `node.json` fields that record these addresses, and the details needed to replace a lost one."""
    interfaces = _interfaces()
    return {
        "addr": addr,
        "addr_option": settings.addr,
        "addr_interface": interfaces.get(addr, ""),
        "data_addr": data_addr,
        "data_addr_option": settings.data_addr,
        "data_addr_interface": interfaces.get(data_addr, ""),
        # "found" means that this is the default route's address. Keep an earlier True, because the default route may
        # come up later than the address.
        "found": addr == primary_address() or (addr == old.get("addr") and old.get("found") is True),
    }


def log_changes(old: Mapping[str, object], new: Mapping[str, object]) -> None:
    for before, after in dict.fromkeys((old.get(key), new[key]) for key in ("addr", "data_addr")):
        if before and before != after:
            log_line(f"swarmpyd: the node's address changed from {before} to {after}")


def find_replacement(lost: str, interface: str, interfaces: Mapping[str, str], default: str) -> str:
    """Return the address that replaces the address `lost`, or an empty string if no address is suitable.

    Args:
        interface: the interface that had the lost address; empty if that is unknown.
        interfaces: the interface of each of the machine's addresses.
        default: the source address of the default route.
    """
    # Imported late, because the module adds a megabyte to this process.
    from swarmpy.util.addresses import is_private_address

    def is_suitable(address: str) -> bool:
        if is_private_address(lost):
            return is_private_address(address)
        # Replace a public address with a private one only if the default route uses it. Clouds add private addresses to
        # a public interface for their own purposes.
        return address == default or not is_private_address(address)

    family = address_family(lost)
    found = [address for address, name in interfaces.items() if name == interface and address_family(address) == family]
    suitable = list(filter(is_suitable, found))
    return default if default in suitable else next(iter(suitable), "")


def _choose(old: Mapping[str, object], key: str, option: str) -> str:
    flag, previous = f"--{key.replace('_', '-')}", str(old.get(key, ""))
    has_worked = option == old.get(f"{key}_option") or canonical_address(option) == previous
    if option and (is_local_address(option) or not has_worked):
        return check_address(flag, option)
    if not previous:
        return primary_address()
    family = address_family(previous)
    if family is None or is_local_address(previous):
        return check_address(flag, previous)
    interface, interfaces, default = str(old.get(f"{key}_interface", "")), _interfaces(), default_source(family)
    if key == "addr" and old.get("found") is True and not _has_interface(interface):
        interface = interfaces.get(default, "")  # after a move to other hardware, the interfaces have other names
    if replacement := find_replacement(previous, interface, interfaces, default):
        return replacement
    others = ", ".join(f"{address} ({name})" for address, name in list(interfaces.items())[:8]) or "none"
    raise StartupError(
        f"{flag} {previous}: not on this machine any more, and no address of the same network can replace it (the "
        f"machine has: {others}); {LOST_ADDRESS_FIX.format(flag=flag)}"
    )


def _has_interface(name: str) -> bool:
    return any(name == other for _, other in socket.if_nameindex())


def _interfaces() -> dict[str, str]:
    try:
        return lasting_addresses()
    except OSError as error:
        log_line(f"swarmpyd: cannot list the machine's addresses, so it cannot follow a change: {error}")
        return {}


class AddressWatcher:
    """Updates `node.json` and calls `on_change` when a running node must use other addresses.

    It polls only while an address is lost or about to be replaced. Otherwise it waits for the kernel's notifications.
    """

    def __init__(self, loop: Loop, state: StateDirectory, settings: Settings, on_change: Callable[[], None]) -> None:
        self._loop, self._state, self._settings, self._on_change = loop, state, settings, on_change
        self._last_choice = ("", "")
        self._last_error = ""
        self._notifications = subscribe_to_changes()

    def start(self) -> None:
        self._loop.call_later(CHECK_INTERVAL_S, self._check)

    def close(self) -> None:
        if self._notifications is not None:
            self._notifications.close()

    def _on_notification(self, descriptor: int) -> None:
        self._loop.remove(descriptor)
        self.start()

    def _check(self) -> None:
        if self._notifications is not None:
            discard_notifications(self._notifications)
        try:
            self._follow()
        except (StartupError, OSError) as error:
            if str(error) != self._last_error:
                log_line(f"swarmpyd: {error}", "error")
            self._last_error = str(error)
        else:
            self._last_error = ""
        is_settled = self._last_choice == (self._state.node["addr"], self._state.node["data_addr"])
        if is_settled and self._notifications is not None:
            descriptor = self._notifications.fileno()
            self._loop.add(descriptor, READ, lambda _events: self._on_notification(descriptor))
        else:
            self.start()

    def _follow(self) -> None:
        old = self._state.node
        before, self._last_choice = self._last_choice, ("", "")
        self._last_choice = choice = choose_addresses(old, self._settings)
        # Act only if two polls in a row choose the same addresses. A network manager that restarts removes and adds
        # addresses one by one.
        if choice == before and choice != (old["addr"], old["data_addr"]):
            self._state.write_node({**old, **address_fields(old, self._settings, *choice)})
            log_changes(old, self._state.node)
            self._on_change()

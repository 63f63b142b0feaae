"""Interface names. They derive from the node's key and task and network IDs, so they need not be stored."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable
from ipaddress import IPv4Address
from typing import Final

FABRIC: Final = "fabric"
"""The file name of the network namespace that holds the bridges and VXLAN tunnels.

It cannot clash with the name of a task's namespace, because no task ID has six characters.
"""

COMMON_PREFIX: Final = "sp"
"""The name prefix shared by all nodes' links in the host namespace."""
MESH_PREFIX: Final = f"{COMMON_PREFIX}mesh"
_NODE_DEVICE: Final = re.compile(rf"{COMMON_PREFIX}[0-9a-f]{{6}}(-0|[0-9a-z]{{7}})|{MESH_PREFIX}[0-9a-f]{{6}}")

_DIGITS: Final = "0123456789abcdefghijklmnopqrstuvwxyz"
_TASK_DIGITS: Final = 7
_NETWORK_DIGITS: Final = 14
# The kernel limits interface names to 16 bytes, including the NUL terminator.
_MAX_NAME_LENGTH: Final = 15


def prefix(key: str) -> str:
    """Return the 8-character name prefix of a node's links in the host namespace."""
    return f"{COMMON_PREFIX}{key[:6]}"


def anchor(key: str) -> str:
    """Return the name of the device that holds a node's gateway address. The `-` keeps it distinct from veth names."""
    return f"{prefix(key)}-0"


def mesh(key: str) -> str:
    """Return the name of a node's WireGuard device. It does not start with `prefix(key)`, which marks task links."""
    return f"{MESH_PREFIX}{key[:6]}"


def own_devices(key: str) -> tuple[str, ...]:
    """Return the name prefixes of the devices over which only a node, its tasks and its mesh peers send.

    With the NUL terminator, a prefix matches one name.
    """
    return "lo\0", prefix(key), f"{mesh(key)}\0"


def is_node_device(name: str) -> bool:
    """Return whether an interface of the host belongs to any of the nodes that run on it."""
    return _NODE_DEVICE.fullmatch(name) is not None


def is_lookalike(name: str, key: str) -> bool:
    """Return whether an interface has `COMMON_PREFIX` but belongs to no node, such as `spine0`."""
    return name.startswith(COMMON_PREFIX) and not (f"{name}\0".startswith(own_devices(key)) or is_node_device(name))


def host_end(key: str, task_id: str) -> str:
    """Return the name of the host-side end of a task's egress veth pair."""
    return _checked(prefix(key) + _digest(task_id, _TASK_DIGITS))


def port(task_id: str, network_id: str) -> str:
    """Return the name of the bridge-side end of a task's veth pair to a network."""
    return _checked("v" + _digest(task_id, _TASK_DIGITS) + _digest(network_id, _TASK_DIGITS))


def ports(tasks: Iterable[str], networks: Iterable[str]) -> frozenset[str]:
    """Return all bridge port names that these tasks could have on these networks."""
    heads = [f"v{_digest(task, _TASK_DIGITS)}" for task in tasks]
    tails = [_digest(network, _TASK_DIGITS) for network in networks]
    return frozenset(head + tail for head in heads for tail in tails)


def bridge(network_id: str) -> str:
    """Return the name of a network's bridge device."""
    return _checked("b" + _digest(network_id, _NETWORK_DIGITS))


def tunnel(network_id: str) -> str:
    """Return the name of a network's VXLAN device."""
    return _checked("x" + _digest(network_id, _NETWORK_DIGITS))


def outer_mac(address: IPv4Address) -> str:
    """Return the MAC address for the outer end of a veth pair. Setting it stops udev from changing it while in use."""
    return ":".join(f"{byte:02x}" for byte in b"\x02\x43" + address.packed)


def _digest(text: str, length: int) -> str:
    number = int.from_bytes(hashlib.sha256(text.encode()).digest(), "big")
    digits = []
    for _ in range(length):
        number, digit = divmod(number, 36)
        digits.append(_DIGITS[digit])
    return "".join(digits)


def _checked(name: str) -> str:
    assert len(name) <= _MAX_NAME_LENGTH, name
    return name

"""A check of whether this process can create network links. Separate from `links` to avoid its heavy imports."""

from __future__ import annotations

from pathlib import Path
from typing import Final

_CAP_NET_ADMIN: Final = 12
_CAP_SYS_ADMIN: Final = 21


def networking_unsupported_reason(data_address: str = "") -> str:
    """Return a message explaining why this process cannot create links, or "" if it can.

    Args:
        data_address: the node's data address, which must be IPv4; empty to skip that check.
    """
    for line in Path("/proc/self/status").read_text().splitlines():
        if line.startswith("CapEff:"):
            capabilities = int(line.split()[1], 16)
            missing = [
                name
                for name, bit in (("CAP_NET_ADMIN", _CAP_NET_ADMIN), ("CAP_SYS_ADMIN", _CAP_SYS_ADMIN))
                if not capabilities >> bit & 1
            ]
            if missing:
                return (
                    f"this node cannot attach tasks to networks: swarmpyd lacks {' and '.join(missing)} (it is not "
                    "running as root)"
                )
    if not Path("/proc/self/ns/net").exists():
        return "this node cannot attach tasks to networks: its kernel does not support network namespaces"
    if ":" in data_address:
        return (
            f"this node cannot attach tasks to networks: its data address, {data_address}, is not IPv4; on a server "
            "with only IPv6, use the mesh (`swarmpy swarm init`, or `swarmpy swarm update --mesh` in an "
            "existing swarm), and otherwise start swarmpyd with an IPv4 --data-addr"
        )
    return ""

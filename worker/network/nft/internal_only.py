"""The nftables table that blocks outbound connections from a task that is only on internal networks.

The task stays reachable through its egress link. It may also connect to the host as the gateway of its node-local
networks, because that link is the only path to the host.
"""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv4Address
from typing import Final

from swarmpy.worker.machine.netfilter.batch import NetfilterHook, NftBaseChain
from swarmpy.worker.machine.netfilter.expressions import ACCEPT, CT_NEW, Reject
from swarmpy.worker.machine.netfilter.matches import in_state, out_interface, to_address
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.machine.netfilter.table import NftChain, NftTable, delete_table, ensure_table

TABLE: Final = "swarmpy-enclosure"


def block_outbound(sock: Netfilter, interface: str, gateways: Iterable[IPv4Address] = ()) -> None:
    """Reject new outbound connections through `interface` in a task's namespace. Idempotent.

    Args:
        sock: a netfilter socket in the task's namespace.
        gateways: destination addresses that remain allowed.

    Raises:
        SwarmError: the kernel rejects the change.
    """
    others = sorted(gateways)
    allowed = [(*to_address(gateway), ACCEPT) for gateway in others]
    # The NUL terminator makes this an exact match rather than a prefix match.
    rejected = (*out_interface(f"{interface}\0"), *in_state(CT_NEW), Reject())
    output = NftChain([*allowed, rejected], NftBaseChain("filter", NetfilterHook.OUTPUT, 0))
    comment = " ".join(("swarmpy enclosure 2", interface, *map(str, others)))
    ensure_table(sock, NftTable(TABLE, {"output": output}, comment=comment))


def allow_outbound(sock: Netfilter) -> None:
    """Allow outbound connections from a task's namespace again. Idempotent.

    Raises:
        SwarmError: the kernel rejects the change.
    """
    delete_table(sock, TABLE)

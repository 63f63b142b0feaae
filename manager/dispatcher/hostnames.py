"""The former hostnames of nodes, which keep placement constraints working after a rename."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.cluster.node import Node

MAX_FORMER_HOSTNAMES: Final = 8


def record_hostname(tx: Transaction, node: Node, hostname: str) -> tuple[str, ...]:
    """Return the former hostnames of a node that now reports `hostname`.

    Also remove `hostname` from the former hostnames of other nodes.

    A hostname belongs only to the node that has it now, so a replacement server inherits its predecessor's tasks.
    """
    before = node.description.hostname
    if hostname == before and node.boot_id:
        return node.former_hostnames
    others = [other for other in tx.all(NODES) if other.id != node.id]
    for other in others:
        if hostname.casefold() in other.former_hostnames:
            kept = tuple(name for name in other.former_hostnames if name != hostname.casefold())
            tx.update(NODES, replace(other, former_hostnames=kept))
    in_use = {"", hostname.casefold(), *(other.description.hostname.casefold() for other in others)}
    names = dict.fromkeys((before.casefold(), *node.former_hostnames))
    return tuple(name for name in names if name not in in_use)[:MAX_FORMER_HOSTNAMES]

"""The rules for planned restarts of managers, which upgrades, reboots and the conversion to the mesh share. Pure."""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from dataclasses import dataclass

from swarmpy.errors import precondition
from swarmpy.manager.membership.group import responsive_members
from swarmpy.manager.raft.types import RaftStatus
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model.cluster.node import Node


@dataclass(frozen=True)
class HandOver:
    """Transfer leadership, because this manager is about to restart."""


def may_restart(node: Node, raft: RaftStatus) -> bool:
    """Return whether a node may restart without costing the managers their quorum.

    A swarm with one or two managers loses its quorum in any restart of a manager. There it is enough that the other
    manager, if any, responds.
    """
    member_id = member_id_of(node)
    others = frozenset(raft.conf.voters) - {member_id}
    responsive = others & responsive_members(raft)
    return not member_id or responsive == others or len(responsive) > len(raft.conf.voters) // 2


def manager_problem(node: Node) -> str:
    """Return an error message if the node is an unreachable manager, which blocks other restarts; otherwise empty."""
    if node.manager is not None and (node.is_down or not node.manager.reachable):
        return (
            f"manager {node.name} is unreachable, so restarting another could lose the quorum: start it, "
            "run `swarmpy swarm unlock` on it if it is locked, or demote it"
        )
    return ""


def require_unlock_key(view: StoreView, unlock_key: str, which: str) -> None:
    """Raise FAILED_PRECONDITION if the managers are autolocked and `unlock_key` is not their key.

    `which` is a phrase for the error message, naming the managers that will need the key.
    """
    expected_key = get_cluster(view).unlock_key
    if expected_key and not hmac.compare_digest(unlock_key.encode(), expected_key.encode()):
        raise precondition(
            f"the managers are autolocked, and {which} will need the unlock key: "
            "enter the key that `swarmpy swarm unlock-key` shows, and keep it at hand"
        )


def summarize(problems: Sequence[str]) -> str:
    """Return the problems of several nodes as one message."""
    more = f"; and {len(problems) - 5} more nodes" if len(problems) > 5 else ""
    return "; ".join(sorted(problems)[:5]) + more


def member_id_of(node: Node | None) -> int:
    """Return the Raft ID of a node's manager, or 0 if it has none."""
    return 0 if node is None or node.manager is None else node.manager.raft_id

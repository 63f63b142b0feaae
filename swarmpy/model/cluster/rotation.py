"""Progress of the nodes through a rotation of the root CA or the managers' unlock key."""

from __future__ import annotations

from collections.abc import Iterable

from swarmpy.model.cluster.cluster import RootCA
from swarmpy.model.cluster.node import Node
from swarmpy.model.states import NodeRole


def issuing_digest(root_ca: RootCA) -> str:
    """Return the digest of the root CA that currently issues node certificates."""
    return root_ca.next.digest if root_ca.next is not None else root_ca.digest


def nodes_needing_certificate(root_ca: RootCA, nodes: Iterable[Node], now_s: float) -> list[Node]:
    """Return the nodes that still need a certificate from the issuing root, sorted by name. `now_s` is Unix time."""
    wanted = issuing_digest(root_ca)
    return _sort_by_name(node for node in nodes if _issuer(node) != wanted and not _expired_while_down(node, now_s))


def nodes_not_trusting_root(root_ca: RootCA, nodes: Iterable[Node], now_s: float) -> list[Node]:
    """Return the nodes that do not yet trust the cluster's current root CA."""
    wanted = root_ca.digest
    return _sort_by_name(
        node
        for node in nodes
        if node.security and node.security.trusted != wanted and not _expired_while_down(node, now_s)
    )


def managers_locked_by(key_id: str, nodes: Iterable[Node]) -> list[Node]:
    """Return the managers that report being locked with the unlock key of this id."""
    return _sort_by_name(node for node in nodes if node.role is NodeRole.MANAGER and _unlock_key_id(node) == key_id)


def all_locked_by(key_id: str, nodes: Iterable[Node]) -> bool:
    """Return whether all managers report being locked with this unlock key. An empty id means unlocked."""
    return all(_unlock_key_id(node) == key_id for node in nodes if node.role is NodeRole.MANAGER)


def _unlock_key_id(node: Node) -> str:
    return node.security.unlock_key if node.security is not None else ""


def _issuer(node: Node) -> str:
    return node.security.issuer if node.security is not None else ""


def _expired_while_down(node: Node, now_s: float) -> bool:
    """Return whether a worker's certificate expired while it was down, so that it cannot reconnect.

    A returning manager is not affected: it issues itself a new certificate from its stored state.
    """
    is_down_worker = node.is_down and node.role is NodeRole.WORKER
    return is_down_worker and node.security is not None and node.security.expires_at <= now_s


def _sort_by_name(nodes: Iterable[Node]) -> list[Node]:
    return sorted(nodes, key=lambda node: (node.name, node.id))

"""Points replicas at a volume that already exists on a node, such as a copy that a user has made. Pure."""

from __future__ import annotations

from swarmpy.errors import not_found, precondition
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.transfers.requests import node_name
from swarmpy.manager.volumes.transitions import hand_over, replace_directory
from swarmpy.manager.volumes.users import active_transfer, current_claims, data_nodes, is_away, volume_users
from swarmpy.model.cluster.node import Node
from swarmpy.model.storage.volume_copy import VolumeCopy


def use_copy(tx: Transaction, volume: str, node: Node, copy: VolumeCopy) -> list[str]:
    """Make the replicas that mount `volume` use its existing copy on `node`, and return their names.

    Raises:
        SwarmError: FAILED_PRECONDITION if that would take a running replica away from its data, or if it is
            unclear which copy to replace.
    """
    if transfer := active_transfer(tx, volume):
        raise precondition(f"volume {volume} has a {transfer.kind} in progress: see `swarmpy volume transfers`")
    old_node_id = _replaced_node(tx, volume, node)
    replaced = (claim for claim in current_claims(tx, (volume,)) if claim.node_id == old_node_id and claim.service)
    replicas = sorted({claim.replica for claim in replaced})
    for user in volume_users(tx, (volume,)):
        if user.task.node_id == old_node_id and user.task.occupies_node and not is_away(tx, old_node_id):
            raise precondition(
                f"{user.name} is using volume {volume} on node {node_name(tx, old_node_id)}: to take that data along, "
                f"run `swarmpy volume move`; to leave it, scale {user.version.name} to 0 first"
            )
    hand_over(tx, volume, old_node_id, node, copy)
    return replicas


def use_directory(tx: Transaction, path: str, node: Node) -> list[str]:
    """Make the replicas that wait because their directory is outdated use the one on `node`, and return their names.

    Raises:
        SwarmError: NOT_FOUND if no replica waits for that reason.
    """
    outdated = [claim for claim in current_claims(tx, (path,)) if claim.is_outdated]
    # Unrelated stacks may use the same path on different nodes.
    related = [claim for claim in outdated if node.id in (claim.node_id, claim.other_copy and claim.other_copy.node_id)]
    if not outdated:
        raise not_found(f"no replica waits for a newer copy of directory {path}: see `swarmpy alert issues`")
    for claim in related or outdated:
        replace_directory(tx, claim, node)
    return [claim.replica for claim in related or outdated]


def _replaced_node(view: StoreView, volume: str, node: Node) -> str:
    """Return the id of the node whose copy of a volume is to be replaced; empty if no replica has had one."""
    holders = data_nodes(view, volume)
    if len(holders) > 1 and node.id not in holders:
        names = ", ".join(sorted(node_name(view, holder) for holder in holders))
        raise precondition(
            f"the replicas have separate copies of volume {volume} on the nodes {names}: choose one of those nodes"
        )
    return node.id if node.id in holders else next(iter(holders), "")

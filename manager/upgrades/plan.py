"""Planning of an upgrade's next action, from its stored plan and the nodes. Pure.

The plan has a step for each node. The leader asks `next_action`, acts, stores the outcome, and asks again:

    pending --> staged --> switching --> upgraded --> restoring --> restored
                                                      (only in a rollback)

A node can leave this path as `skipped`, if it is down or is not ours to upgrade, or as `failed`, which pauses the plan.
Here are managers m1 (the leader), m2 and m3, and workers w1 to w3:

    Stage m1 m2 m3 w1 w2 w3    nothing has restarted yet, so a failure cancels the upgrade
    Switch w1                  one worker tries the release before any manager does
    Switch m2, Switch m3       one at a time, each only while the others have a quorum
    HandOver                   m2 or m3 becomes the leader, and continues from the stored plan
    Switch m1
    Switch w2, Switch w3       a tenth of the workers at a time

`switching` is stored before the node is told, and the node ignores a repeated order. A new leader that finds this step
need not know how far its predecessor got: it repeats the order until the node reports either that it runs the release,
or that it has returned to its old one. A rollback takes the same steps in the same order, toward each node's previous
release. It skips a node that cannot go back, so that the others still do.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

import msgspec

from swarmpy.manager.membership.group import responsive_members
from swarmpy.manager.membership.restarts import HandOver, may_restart, member_id_of
from swarmpy.manager.raft.types import RaftStatus
from swarmpy.model.cluster.node import Node
from swarmpy.model.cluster.upgrade import NodeUpgrade, Upgrade, UpgradeState, UpgradeStep

MAX_STAGING: Final = 4
"""How many nodes the leader sends an archive to at once."""
WORKER_BATCHES: Final = 10


@dataclass(frozen=True)
class SavePlan:
    """The action that stores an updated upgrade plan."""

    upgrade: Upgrade


@dataclass(frozen=True)
class Stage:
    """Have these nodes unpack and test the release."""

    nodes: Sequence[NodeUpgrade]


@dataclass(frozen=True)
class Switch:
    """Repeat the order to switch until each of these nodes has succeeded or failed."""

    nodes: Sequence[NodeUpgrade]


@dataclass(frozen=True)
class Prune:
    """Have these nodes remove the files that they no longer need, and end the upgrade."""

    nodes: Sequence[NodeUpgrade]


Action: TypeAlias = SavePlan | Stage | Switch | HandOver | Prune
TurnWait: TypeAlias = Callable[[Upgrade, Iterable[str]], str]
"""Takes an upgrade and the ids of its next nodes. Returns a message if it must wait for another operation, else ""."""


def next_action(upgrade: Upgrade, nodes: Mapping[str, Node], raft: RaftStatus, turn_wait: TurnWait) -> Action | None:
    """Return the next action; None if the plan has to wait for an admin or for another manager.

    Args:
        nodes: the cluster's nodes, by id.
        raft: the Raft status of this member, which must be the leader.
    """
    if upgrade.has_ended:
        return None
    if upgrade.state.is_final:
        # Do not prune the nodes that a rollback failed to restore: another rollback needs their previous release.
        kept = upgrade.not_restored
        return Prune([node for node in upgrade.nodes if node not in kept and not absence(nodes.get(node.node_id))])
    if switching := upgrade.nodes_at(UpgradeStep.SWITCHING, UpgradeStep.RESTORING):
        is_next = any(member_id_of(nodes.get(entry.node_id)) == raft.member_id for entry in switching)
        return HandOver() if is_next and len(raft.conf.voters) > 1 else Switch(switching)
    if upgrade.is_paused:
        return None
    if upgrade.state is UpgradeState.ROLLING_BACK:
        steps = (UpgradeStep.PENDING, UpgradeStep.STAGED, UpgradeStep.UPGRADED)
        return _plan_switch(
            upgrade, [entry for entry in upgrade.nodes_at(*steps) if entry.attempt], nodes, raft, turn_wait
        )
    if pending := upgrade.nodes_at(UpgradeStep.PENDING)[:MAX_STAGING]:
        return _skip_absent(upgrade, pending, nodes) or Stage(pending)
    if upgrade.state is not UpgradeState.UPGRADING:
        return None
    extended = with_new_nodes(upgrade, (node for node in nodes.values() if node.is_ready))
    if extended != upgrade:
        return SavePlan(extended)
    return _plan_switch(upgrade, upgrade.nodes_at(UpgradeStep.STAGED), nodes, raft, turn_wait)


def _plan_switch(
    upgrade: Upgrade, waiting: Sequence[NodeUpgrade], nodes: Mapping[str, Node], raft: RaftStatus, turn_wait: TurnWait
) -> SavePlan | None:
    """Choose the nodes to switch next, or complete the upgrade or rollback if none is waiting."""
    is_rollback = upgrade.state is UpgradeState.ROLLING_BACK
    if not waiting:
        return SavePlan(_completed(_without_waits(upgrade)))
    member_ids = {node.node_id: member_id_of(nodes.get(node.node_id)) for node in upgrade.nodes}
    workers = [entry for entry in waiting if not member_ids[entry.node_id]]
    managers = [entry for entry in waiting if member_ids[entry.node_id]]
    is_first = not any(
        entry.attempt for entry in upgrade.nodes_at(UpgradeStep.RESTORED if is_rollback else UpgradeStep.UPGRADED)
    )
    if workers and is_first:
        batch = workers[:1]
    elif managers:
        # An unresponsive manager goes first: it may be down, or broken by the release that is being rolled back.
        responsive = responsive_members(raft)
        order = {key: (member in responsive, member == raft.member_id) for key, member in member_ids.items()}
        batch = [min(managers, key=lambda entry: order[entry.node_id])]
    else:
        batch = workers[: math.ceil(sum(not member for member in member_ids.values()) / WORKER_BATCHES)]
    if skip := _skip_absent(upgrade, batch, nodes):
        return skip
    wait = quorum_wait(nodes[batch[0].node_id], nodes.values(), raft)  # a manager is alone in its batch
    if wait := wait or turn_wait(upgrade, (entry.node_id for entry in batch)):
        changed = [msgspec.structs.replace(batch[0], message=wait)]
    else:
        step = UpgradeStep.RESTORING if is_rollback else UpgradeStep.SWITCHING
        changed = [msgspec.structs.replace(entry, step=step, attempt=upgrade.version, message="") for entry in batch]
    planned = with_nodes(_without_waits(upgrade), changed)
    return None if planned == upgrade else SavePlan(planned)


def _completed(upgrade: Upgrade) -> Upgrade:
    if upgrade.state is not UpgradeState.ROLLING_BACK:
        return msgspec.structs.replace(upgrade, state=UpgradeState.UPGRADED)
    message = f"it ran {upgrade.release_version} before this upgrade, so it has no release to return to"
    remaining = upgrade.nodes_at(UpgradeStep.UPGRADED)
    skipped = [msgspec.structs.replace(entry, step=UpgradeStep.SKIPPED, message=message) for entry in remaining]
    return msgspec.structs.replace(with_nodes(upgrade, skipped), state=UpgradeState.ROLLED_BACK)


def after_recovery(upgrade: Upgrade) -> Upgrade:
    """Return the upgrade plan to use after a disaster recovery. A plan that would restart nodes is paused.

    The state may be much older than the nodes' releases, so the nodes that were about to switch are checked again.
    """
    if upgrade.state not in (UpgradeState.UPGRADING, UpgradeState.ROLLING_BACK):
        return upgrade
    unchecked = upgrade.nodes_at(UpgradeStep.STAGED, UpgradeStep.SWITCHING, UpgradeStep.RESTORING)
    changed = [msgspec.structs.replace(entry, step=UpgradeStep.PENDING, message="") for entry in unchecked]
    message = "the swarm was recovered from a state that may be outdated: check the versions in `swarmpy node ls`"
    first = (unchecked or upgrade.nodes)[0]
    return with_nodes(upgrade, [*changed, msgspec.structs.replace(first, step=UpgradeStep.FAILED, message=message)])


def quorum_wait(node: Node, nodes: Iterable[Node], raft: RaftStatus) -> str:
    """Return a message about the managers that a node must wait for before it restarts, or "" if it may restart."""
    if may_restart(node, raft):
        return ""
    silent = frozenset(raft.conf.voters) - responsive_members(raft) - {member_id_of(node)}
    names = " or ".join(sorted(node.name for node in nodes if member_id_of(node) in silent))
    return (
        f"waits for manager {names} to respond, since a restart now would lose the quorum: "
        f"start, unlock or demote {names}"
    )


def may_confirm(node: Node, raft: RaftStatus) -> bool:
    """Return whether a node's upgrade may be confirmed. A manager must first respond to the Raft leader again."""
    return node.manager is None or node.manager.raft_id in responsive_members(raft)


def with_outcome(upgrade: Upgrade, before: NodeUpgrade, after: NodeUpgrade) -> Upgrade:
    """Return the plan with a node's entry changed from `before` to `after`, the outcome of an action.

    An admin may have changed the plan while the action ran. If `before` is no longer in it, the outcome is ignored.
    """
    if before not in upgrade.nodes:
        return upgrade
    is_overtaken = upgrade.state is UpgradeState.ROLLING_BACK and before.step is not UpgradeStep.RESTORING
    if is_overtaken and after.step in (UpgradeStep.FAILED, UpgradeStep.SKIPPED):
        # The action belongs to the upgrade that is now being rolled back, so its failure must not pause the rollback.
        after = msgspec.structs.replace(after, step=UpgradeStep.PENDING, message="")
    if after.step is UpgradeStep.FAILED and not any(node.attempt for node in upgrade.nodes):
        upgrade = msgspec.structs.replace(upgrade, state=UpgradeState.CANCELED)
    return with_nodes(upgrade, [after])


def with_nodes(upgrade: Upgrade, changed: Sequence[NodeUpgrade]) -> Upgrade:
    by_id = {entry.node_id: entry for entry in changed}
    return msgspec.structs.replace(upgrade, nodes=tuple(by_id.get(node.node_id, node) for node in upgrade.nodes))


def with_new_nodes(upgrade: Upgrade, nodes: Iterable[Node]) -> Upgrade:
    """Return the upgrade plan with a pending entry added for each of `nodes` that is not in it yet."""
    known = {node.node_id for node in upgrade.nodes}
    joined = sorted((node.name, node.id) for node in nodes if node.id not in known)
    return msgspec.structs.replace(upgrade, nodes=(*upgrade.nodes, *(NodeUpgrade(key, name) for name, key in joined)))


def _without_waits(upgrade: Upgrade) -> Upgrade:
    return with_nodes(upgrade, [msgspec.structs.replace(entry, message="") for entry in upgrade.waiting])


def _skip_absent(upgrade: Upgrade, batch: Sequence[NodeUpgrade], nodes: Mapping[str, Node]) -> SavePlan | None:
    reasons = ((entry, absence(nodes.get(entry.node_id))) for entry in batch)
    skipped = [msgspec.structs.replace(entry, step=UpgradeStep.SKIPPED, message=why) for entry, why in reasons if why]
    return SavePlan(with_nodes(upgrade, skipped)) if skipped else None


def absence(node: Node | None) -> str:
    """Return why a node cannot take part now, or "" if it can."""
    if node is None:
        return "it was removed from the swarm"
    return "it was down" if node.is_down else ""

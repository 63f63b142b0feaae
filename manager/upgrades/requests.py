"""The changes that admins can make to an upgrade, and the checks before each. Pure."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from swarmpy.errors import invalid, precondition
from swarmpy.manager.membership.restarts import manager_problem, require_unlock_key, summarize
from swarmpy.manager.operations import holds
from swarmpy.manager.operations.waits import Operations
from swarmpy.manager.store.tables import NODES, UPGRADES
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.upgrades.plan import with_new_nodes, with_nodes
from swarmpy.model.cluster.node import Capability, Node
from swarmpy.model.cluster.upgrade import (
    UPGRADE_ID,
    NodeUpgrade,
    Upgrade,
    UpgradeAction,
    UpgradeArchive,
    UpgradeState,
    UpgradeStep,
    upload_name,
)


def start(view: StoreView, archives: Sequence[UpgradeArchive], unlock_key: str, now_s: float) -> Upgrade:
    """Return the plan of a new upgrade. If an upgrade with the same archives is in progress, resume its plan instead.

    Raises:
        SwarmError: INVALID_ARGUMENT or FAILED_PRECONDITION.
    """
    _check_archives(archives)
    last = view.get(UPGRADES, UPGRADE_ID)
    if last is not None and not last.has_ended:
        if set(last.archives) == set(archives) and last.state in (UpgradeState.UPGRADING, UpgradeState.UPGRADED):
            return control(view, UpgradeAction.RESUME)
        raise precondition(
            f"the upgrade to {last.release_version} has not ended ({last.state}): see `swarmpy swarm upgrade`, and "
            "end it with --finalize or --rollback"
        )
    upgrade = Upgrade(
        UPGRADE_ID,
        version=last.version if last else 0,
        release_version=archives[0].version,
        archives=tuple(archives),
        started_at=now_s,
    )
    Operations(view).admit(holds.of_upgrade(upgrade))
    require_unlock_key(view, unlock_key, "one that crashes during the upgrade")
    if problems := [problem for node in view.all(NODES) if (problem := _node_problem(node, upgrade))]:
        raise precondition(summarize(problems))
    return with_nodes(with_new_nodes(upgrade, view.all(NODES)), _left_behind(view, last) if last else ())


def control(view: StoreView, action: UpgradeAction) -> Upgrade:
    """Return the plan after an admin's request. Raises FAILED_PRECONDITION if its state does not allow that."""
    upgrade = view.get(UPGRADES, UPGRADE_ID)
    if upgrade is not None and upgrade.not_restored and action is UpgradeAction.ROLLBACK:
        Operations(view).admit(holds.of_upgrade(upgrade))
        return msgspec.structs.replace(_retried(upgrade), state=UpgradeState.ROLLING_BACK, has_ended=False)
    if upgrade is None or upgrade.state.is_final:
        last = "" if upgrade is None else f" (the upgrade to {upgrade.release_version} was {upgrade.state})"
        raise precondition(f"no upgrade is in progress{last}: start one with `swarmpy swarm upgrade ARCHIVE`")
    if action is UpgradeAction.FINALIZE:
        if upgrade.state is not UpgradeState.UPGRADED:
            raise precondition(f"the upgrade is not complete ({upgrade.summary}): see `swarmpy swarm upgrade`")
        return msgspec.structs.replace(upgrade, state=UpgradeState.FINALIZED)
    is_rollback = action is UpgradeAction.ROLLBACK or upgrade.state is UpgradeState.ROLLING_BACK
    if is_rollback:
        return msgspec.structs.replace(_retried(upgrade), state=UpgradeState.ROLLING_BACK)
    return msgspec.structs.replace(with_new_nodes(_retried(upgrade), view.all(NODES)), state=UpgradeState.UPGRADING)


def _check_archives(archives: Sequence[UpgradeArchive]) -> None:
    for archive in archives:
        upload_name(archive.sha256)
    if len({archive.version for archive in archives}) != 1 or len(
        {archive.architecture for archive in archives}
    ) != len(archives):
        raise invalid("an upgrade needs archives of one version, and only one for each architecture")


def _node_problem(node: Node, upgrade: Upgrade) -> str:
    is_skipped = node.is_down or Capability.UPGRADE not in node.description.capabilities
    needs_upgrade_to_run = node.description.is_outdated and not node.is_down  # its manager cannot be reachable before
    return ("" if needs_upgrade_to_run else manager_problem(node)) or ("" if is_skipped else upgrade.mismatch(node))


def _left_behind(view: StoreView, last: Upgrade) -> list[NodeUpgrade]:
    """Return new plan entries for the nodes that the last rollback did not restore.

    The entries keep each node's previous release, so that a rollback of the new upgrade can restore these nodes.
    """
    versions = {node.id: node.description.engine_version for node in view.all(NODES)}
    return [
        NodeUpgrade(entry.node_id, entry.name, previous=entry.previous, attempt=entry.attempt)
        for entry in last.not_restored
        if versions.get(entry.node_id) == last.release_version
    ]


def _retried(upgrade: Upgrade) -> Upgrade:
    stopped = upgrade.nodes_at(UpgradeStep.FAILED, UpgradeStep.SKIPPED)
    return with_nodes(
        upgrade, [msgspec.structs.replace(entry, step=UpgradeStep.PENDING, message="") for entry in stopped]
    )

"""The advice for a node whose release is too old for the swarm. Pure."""

from __future__ import annotations

from swarmpy import __version__
from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.policy import remedies
from swarmpy.manager.store.tables import UPGRADES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Capability, Node
from swarmpy.model.cluster.upgrade import UPGRADE_ID, UpgradeState
from swarmpy.model.cluster.upgrade_path import MANUAL


def for_outdated_node(view: StoreView, node: Node) -> IssueAdvice:
    """Return the commands that upgrade an outdated node directly to this release."""
    cause = f"it runs release {node.description.engine_version}, so it keeps its running tasks but gets no new ones"
    if node.manager is not None:
        cause += ", and its manager has stopped"
    by_hand = f"install release {__version__} on {node.name} and restart swarmpyd there (see {MANUAL})"
    if Capability.UPGRADE not in node.description.capabilities:
        return IssueAdvice(cause, by_hand)
    upgrade = view.get(UPGRADES, UPGRADE_ID)
    if upgrade is not None and upgrade.state in (UpgradeState.UPGRADING, UpgradeState.UPGRADED):
        remedy, fix = remedies.RESUME_UPGRADE, f"run {remedies.RESUME_UPGRADE.quoted}"
    else:
        remedy = remedies.UPGRADE_OLD_NODES
        fix = f"with the CLI of {__version__}, run {remedy.quoted} and then {remedies.FINALIZE_UPGRADE.quoted}"
    return IssueAdvice(cause, f"{fix}. If that skips the node, {by_hand}", (remedy,))

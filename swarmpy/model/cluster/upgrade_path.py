"""The rule that a running swarm upgrades only from the last release, and the steps that lead there.

Four checks share the rule, because the program that drives an upgrade may be of any release:

    the upgrade is driven by   what refuses it
    this CLI                   `swarm upgrade`, before it assembles or uploads anything
    an older CLI               `swarmpyd --self-test`, which every node runs before any node switches
    an admin, by hand          the manager, before it opens its Raft log (`manager/release_check.py`)
    an old node that joins     the dispatcher, at the node's first session
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from swarmpy import __version__
from swarmpy.model.cluster.node import Capability, Node
from swarmpy.model.cluster.upgrade import Upgrade, UpgradeState
from swarmpy.model.cluster.version_order import version_key
from swarmpy.model.features import LAST_LEVEL, LAST_RELEASE

LAST_RELEASE_COMMIT: Final = "c7c20a9b1"
"""The steps name the commit, because a clone may have no tags."""
MANUAL: Final = "docs/reference/upgrading.md"

# pip makes its own clone for this URL, so the user's checkout is left alone. Debian 12's pipx requires the host name.
_INSTALL_LAST_CLI: Final = f'pipx install --force "git+file://localhost$PWD@{LAST_RELEASE_COMMIT}"'
# The last release upgrades only from 0.8.0, which upgrades from any release.
_INSTALL_0_8_CLI: Final = 'pipx install --force "git+file://localhost$PWD@33a3cf97"'
_INSTALL_THIS_CLI: Final = "pipx install --force ."
_UPGRADE: Final = "swarmpy swarm upgrade --assemble"
_FINALIZE: Final = "swarmpy swarm upgrade --finalize"
_MAX_NODES_SHOWN: Final = 5

SHORT_STEPS: Final = (
    f"first upgrade to {LAST_RELEASE}: in swarmpy's clone, run `{_INSTALL_LAST_CLI}`, `{_UPGRADE}`, `{_FINALIZE}`. "
    "See upgrading.md"
)
"""The error of the self-test. The release that runs the self-test shows only one line, of at most 200 characters."""


def is_upgradable(feature_level: int, nodes: Collection[Node]) -> bool:
    """Return whether a running swarm may be upgraded to this release.

    Once a manager runs this release, the remaining nodes may come from any release, since they get no new tasks.
    """
    return feature_level >= LAST_LEVEL and (has_upgrade_begun(nodes) or not _blocking_nodes(nodes))


def has_upgrade_begun(nodes: Collection[Node]) -> bool:
    managers = (node.description.engine_version for node in nodes if node.manager is not None)
    return any(version_key(version) > version_key(LAST_RELEASE) for version in managers)


def explain_steps(nodes: Collection[Node], last: Upgrade | None) -> str:
    """Return why a swarm is not upgradable, and the steps that lead to this release. `last` is its latest upgrade."""
    old = _blocking_nodes(nodes)
    cause = _list_releases(old) if old else f"its upgrade to {LAST_RELEASE} is not finalized"
    lines = [
        f"the swarm cannot be upgraded to {__version__} yet: {cause}.",
        f"A running swarm upgrades only from {LAST_RELEASE}, once that is finalized.",
    ]
    if last is not None and not last.state.is_final and last.state is not UpgradeState.UPGRADED:
        lines.append(f"First let the upgrade to {last.release_version} end: `swarmpy swarm upgrade` shows its state.")
    if by_hand := [node for node in old if Capability.UPGRADE not in node.description.capabilities]:
        lines.append(
            f"`swarm upgrade` skips nodes that were installed with pip ({_list_releases(by_hand)}). On each of them in "
            f"turn, run `pip install git+URL@{LAST_RELEASE_COMMIT}` with the repository's URL, and restart swarmpyd."
        )
    if any(Capability.UPGRADE in node.description.capabilities for node in nodes):
        lines += ["In a clone of swarmpy's repository, run:", *(f"  {command}" for command in _commands(old, last))]
    lines.append(
        f"If the swarm cannot go to {LAST_RELEASE}, stop all its managers and start them on {__version__}, which opens "
        f'the state of every release. That has no rollback: see "From an older release" in {MANUAL}.'
    )
    return "\n".join(lines)


def old_manager_message(manager: str) -> str:
    """Return why a manager of this release stays out of a swarm, given the name or address of an older manager."""
    return (
        f"manager {manager} runs a release before {LAST_RELEASE}, or has not finalized {LAST_RELEASE}, so a manager of "
        f"{__version__} cannot take part. Return this node to its previous release, and run `swarmpy swarm upgrade` "
        f"with the CLI of {__version__} for the steps. Or stop swarmpyd on all older managers, and start them on "
        f"{__version__}, which has no rollback: see {MANUAL}"
    )


def old_joiner_message(release: str) -> str:
    """Return why a node that has never been connected gets no session with this release."""
    return (
        f"release {release} is too old to join this swarm: install {__version__} on this node and restart swarmpyd, "
        "which completes the join"
    )


def _blocking_nodes(nodes: Collection[Node]) -> list[Node]:
    """Return the outdated nodes, except workers that are down: those can be upgraded directly when they return."""
    return [node for node in nodes if node.description.is_outdated and (node.manager is not None or not node.is_down)]


def _list_releases(nodes: Collection[Node]) -> str:
    releases = sorted(f"{node.name} runs {node.description.engine_version}" for node in nodes)
    hidden = len(releases) - _MAX_NODES_SHOWN
    return ", ".join(releases[:_MAX_NODES_SHOWN]) + (f", and {hidden} more nodes are too old" if hidden > 0 else "")


def _commands(old: Collection[Node], last: Upgrade | None) -> Iterator[str]:
    is_unfinalized = last is not None and last.state in (UpgradeState.UPGRADING, UpgradeState.UPGRADED)
    if is_unfinalized:
        yield _FINALIZE
    if any(version_key(node.description.engine_version) < version_key("0.8.0") for node in old):
        yield from (_INSTALL_0_8_CLI, _UPGRADE, _FINALIZE)
    if old or not is_unfinalized:
        yield from (_INSTALL_LAST_CLI, _UPGRADE, _FINALIZE, _INSTALL_THIS_CLI)
    yield _UPGRADE

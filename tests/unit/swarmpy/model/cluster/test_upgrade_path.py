"""Which swarms may be upgraded to this release, and the steps for the others."""

from __future__ import annotations

import pytest

from scripts.cluster.release import RELEASES
from swarmpy import __version__
from swarmpy.model.cluster.node import Capability, ManagerStatus, Node, NodeDescription
from swarmpy.model.cluster.upgrade import Upgrade, UpgradeState
from swarmpy.model.cluster.upgrade_path import LAST_RELEASE_COMMIT, SHORT_STEPS, explain_steps, is_upgradable
from swarmpy.model.features import LAST_LEVEL, LAST_RELEASE
from swarmpy.model.states import NodeState
from tests.support.pages import blocks

UPGRADE, FINALIZE = "swarmpy swarm upgrade --assemble", "swarmpy swarm upgrade --finalize"
VIA_0_8 = [f'pipx install --force "git+file://localhost$PWD@{RELEASES[12]}"', UPGRADE, FINALIZE]
VIA_LAST = [
    f'pipx install --force "git+file://localhost$PWD@{LAST_RELEASE_COMMIT}"',
    UPGRADE,
    FINALIZE,
    "pipx install --force .",
]


def node(name: str, version: str, *, state: NodeState = NodeState.READY, has_archive: bool = True) -> Node:
    description = NodeDescription(name, engine_version=version, capabilities=(Capability.UPGRADE,) * has_archive)
    return Node(name, description=description, state=state, manager=ManagerStatus() if name[0] == "m" else None)


def commands(text: str) -> list[str]:
    return [line.strip() for line in text.splitlines() if line.startswith("  ")]


@pytest.mark.parametrize(
    ("level", "nodes", "expected"),
    [
        (LAST_LEVEL, [node("m", LAST_RELEASE), node("w", LAST_RELEASE), node("w-joining", "")], True),
        (LAST_LEVEL - 1, [node("m", LAST_RELEASE)], False),
        (LAST_LEVEL, [node("m", LAST_RELEASE), node("w", "0.7.0")], False),
        (LAST_LEVEL, [node("m", LAST_RELEASE), node("w", "0.7.0", state=NodeState.UNKNOWN)], False),
        (LAST_LEVEL, [node("m", LAST_RELEASE), node("w", "0.7.0", state=NodeState.DOWN)], True),
        (LAST_LEVEL, [node("m", __version__), node("m2", LAST_RELEASE), node("w", "0.5.0")], True),
        (LAST_LEVEL, [node("m", LAST_RELEASE), node("w", __version__), node("w2", "0.5.0")], False),
    ],
)
def test_only_a_finalized_last_release_is_upgradable(level: int, nodes: list[Node], expected: bool) -> None:
    assert is_upgradable(level, nodes) is expected


def test_steps_name_the_commit_of_the_last_release_and_fit_the_output_of_a_self_test() -> None:
    assert RELEASES[LAST_LEVEL] == LAST_RELEASE_COMMIT
    assert len(SHORT_STEPS) <= 200 and "\n" not in SHORT_STEPS


@pytest.mark.parametrize(
    ("version", "state", "expected"),
    [
        ("0.7.0", None, [*VIA_0_8, *VIA_LAST, UPGRADE]),
        ("0.8.0", None, [*VIA_LAST, UPGRADE]),
        ("0.8.0", UpgradeState.FINALIZED, [*VIA_LAST, UPGRADE]),
        ("0.8.0", UpgradeState.UPGRADED, [FINALIZE, *VIA_LAST, UPGRADE]),
        (LAST_RELEASE, UpgradeState.UPGRADED, [FINALIZE, UPGRADE]),
    ],
)
def test_steps_start_where_the_swarm_is(version: str, state: UpgradeState | None, expected: list[str]) -> None:
    last = state and Upgrade("upgrade", release_version=version, state=state)
    assert commands(explain_steps([node("m", version)], last)) == expected


def test_manual_shows_the_steps_that_are_printed() -> None:
    (block,) = [block for block in blocks("docs/older-releases.md") if LAST_RELEASE_COMMIT in block.text]
    assert [command.text for command in block.commands()] == commands(explain_steps([node("m", "0.8.0")], None))


def test_nodes_without_an_archive_get_steps_by_hand() -> None:
    steps = explain_steps([node("m", "0.1.0", has_archive=False)], None)
    assert (commands(steps), f"pip install git+URL@{LAST_RELEASE_COMMIT}" in steps) == ([], True)
    assert "stop all its managers" in steps

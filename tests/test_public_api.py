"""Programs and scripts written for a release keep working: names and flags may be added, but not removed or changed."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from scripts.public_api import PACKAGES, RECORDS, broken_commands, broken_names, commands, python_names, released_names
from swarmpy import __version__
from swarmpy.client import Consensus, ConsensusMember, TaskState
from swarmpy.client.progress import SlotProgress

RELEASES = sorted(RECORDS.glob("*.json"))

AT_ONCE = ("PatientClock", "PatientClock.monotonic", "PatientClock.now", "PatientClock.sleep (async)", "run_at_once")
PRIVATE_CONSTRUCTOR = "swarmpy.model.pattern.Pattern"  # the name of its only parameter began with an underscore
ACCEPTED = {
    "0.1.0": {
        # Only the default timeout changed: it became longer.
        "swarmpy.client.local.LocalNode.init (async)",
        "swarmpy.client.local.LocalNode.join (async)",
        # Its constructor has taken an operator instead of `equal` since 0.2.0.
        "swarmpy.model.constraints.Constraint",
    },
    # 0.2.0 inserted a field into these. Its order of arguments is still understood: see the tests below.
    "0.2.0": {
        "swarmpy.client.Consensus",
        "swarmpy.client.results.Consensus",
        "swarmpy.client.convergence.SlotProgress",
        "swarmpy.client.progress.SlotProgress",
        # These ran the command line's calls without an event loop, and were never exported by `swarmpy.client`.
        *(f"swarmpy.client.at_once.{name}" for name in AT_ONCE),
        PRIVATE_CONSTRUCTOR,
    },
    "0.3.0": {PRIVATE_CONSTRUCTOR},
}


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.stem)
def test_python_names_of_a_release_still_work(release):
    broken = broken_names(json.loads(release.read_text())["python"], python_names(released_names()))
    assert {name: reason for name, reason in broken.items() if name not in ACCEPTED.get(release.stem, ())} == {}


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.stem)
def test_commands_and_flags_of_a_release_still_work(release):
    assert broken_commands(json.loads(release.read_text())["commands"], commands()) == {}


def test_the_manual_calls_public_what_these_tests_guard():
    page = (Path(__file__).parents[1] / "docs/reference/client.md").read_text()
    table = re.findall(r"^\| `([\w.]+)` \| (.*) \|$", page.partition("## API stability")[2], re.MULTILINE)
    assert tuple(dict(table)) == PACKAGES
    guarded = python_names(released_names())
    imports = re.findall(r"^from (swarmpy\S*) import (.*)$", page, re.MULTILINE)
    used = {f"{module}.{name}" for module, names in imports for name in names.split(", ")}
    assert "swarmpy.deploy.deploy_stack" in used
    assert used <= {name.removesuffix(" (async)") for name in guarded}
    assert not [name for name in guarded if name.startswith("swarmpy.deploy.runner")]


def test_a_name_is_public_only_if_it_is_exported_or_released():
    names = python_names({"swarmpy.model.place.SlotId"})
    assert {"swarmpy.client.Client", "swarmpy.errors.SwarmError", "swarmpy.model.place.SlotId.slot"} <= names.keys()
    assert not {"swarmpy.client.client.Client", "swarmpy.model.place.Place"} & names.keys()


def test_changelog_starts_with_this_version():
    changelog = (Path(__file__).parents[1] / "CHANGELOG.md").read_text()
    assert next(line for line in changelog.splitlines() if line.startswith("## ")) == f"## {__version__}"


def test_consensus_takes_positional_arguments_in_the_order_of_either_release():
    common = ("node", 1, "leader", 2, 1, "addr", 1, 9, 9, 9, 100, 1, 0, "", 6, "")
    members = (ConsensusMember(1),)
    assert Consensus(*common, members) == Consensus(*common, members=members)
    assert Consensus(*common, "full") == Consensus(*common, snapshot_problem="full")
    assert Consensus(*common, "full", members) == Consensus(*common, members=members, snapshot_problem="full")


def test_slot_progress_takes_positional_arguments_in_the_order_of_either_release():
    common, fields = (1, TaskState.FAILED, False), {"reason": "exit 1", "retrying": True, "node_id": "n"}
    assert SlotProgress(*common, "exit 1", True, "n") == SlotProgress(*common, **fields)
    assert SlotProgress(*common, True, "exit 1", True, "n") == SlotProgress(*common, given_up=True, **fields)
    assert SlotProgress(*common, True) == SlotProgress(*common, given_up=True)


@pytest.mark.parametrize(
    ("new", "is_broken"),
    [
        ("a b=1 * c=2", False),
        ("a b=1 d=3 * e=4 c=2", False),
        ("a=0 b=1 c=2", False),
        ("a d=3 b=1 * c=2", True),
        ("a * b=1 c=2", True),
        ("a b=1", True),
        ("a b=5 * c=2", True),
        ("a b * c=2", True),
        ("a b=1 * c=2 d", True),
    ],
)
def test_only_additions_to_a_signature_are_compatible(new, is_broken):
    assert bool(broken_names({"f": ["a", "b=1", "*", "c=2"]}, {"f": new.split(), "g": []})) == is_broken


def test_removed_names_commands_and_flags_are_reported():
    assert broken_names({"f": []}, {}) == {"f": "removed"}
    released = {"ls": ["-q", "--format="], "rm": ["1 arguments"]}
    assert broken_commands(released, {"ls": ["-q", "--all"]}) == {"ls": "lost --format=", "rm": "removed"}

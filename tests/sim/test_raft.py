"""A short run of the Raft simulation: fixed seeds, random seeds, and deterministic replay.

`make sim` runs many more, `make sim SEED=7` replays one, and `make sim-planted` checks that it finds known bugs.
"""

from __future__ import annotations

import dataclasses
import itertools
import os
import random
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

import pytest

from swarmpy.manager.raft import election
from tests.sim.raft import table
from tests.sim.raft.campaign import report, run_seed
from tests.sim.raft.options import FIRST_RESTORE_SEED, draw
from tests.sim.raft.planted import BUGS, Patch, always, patched, planted
from tests.sim.raft.simulation import Simulation

FIXED_SEEDS: Final = range(1, 6)
RESTORE_SEEDS: Final = range(FIRST_RESTORE_SEED, FIRST_RESTORE_SEED + 5)
FRESH_CPU_S: Final = 2.0
FRESH_REAL_S: Final = 40.0
ROOT: Final = Path(__file__).resolve().parents[2]
FIRST_FRESH: Final = int(os.environ.get("SWARMPY_SEED") or random.SystemRandom().randrange(10**9))
# Bugs that the simulator finds within a few seeds.
QUICKLY_FOUND: Final = (
    "answer-first",
    "commit-unstored",
    "damage-torn",
    "match-guessed",
    "pre-vote-term",
    "snapshot-requests",
    "vote-forgotten",
    "vote-unsynced",
)


def assert_invariants_hold(seed: int) -> None:
    verdict = run_seed(seed)
    assert verdict.passed, f"replay: make sim SEED={seed}\n{report(verdict, 40)}"


def test_fixed_seeds_pass() -> None:
    for seed in FIXED_SEEDS:
        assert_invariants_hold(seed)


@pytest.mark.parametrize("seed", RESTORE_SEEDS)
def test_members_recover_from_restored_disks(seed: int) -> None:
    assert_invariants_hold(seed)


def test_an_undetected_loss_of_entries_is_found() -> None:
    """There are no other faults, because a new leader would repair the member's log."""
    options = dataclasses.replace(
        draw(1),
        members=3,
        faults=frozenset({"restore"}),
        chaos_ticks=80,
        fault_every_ticks=6,
        think_us=500_000,
        snapshot_entries=0,
    )
    assert Simulation(options).run().passed
    with patched(Patch(election, "must_abstain", always(False))):
        assert Simulation(options).run().checker == "liveness"


def test_random_seeds_pass() -> None:
    """Run at least one seed, and continue until the CPU or wall time budget is used up."""
    began_s, began_cpu_s = time.monotonic(), time.process_time()
    for seed in itertools.count(FIRST_FRESH):
        assert_invariants_hold(seed)
        if time.process_time() - began_cpu_s > FRESH_CPU_S or time.monotonic() - began_s > FRESH_REAL_S:
            return


@pytest.mark.parametrize("bug", QUICKLY_FOUND)
def test_injected_bug_is_found(bug: str) -> None:
    assert table.try_bug(bug, range(1, 40), enough=1).caught == 1


def test_every_injected_bug_still_applies_to_the_code() -> None:
    for bug in BUGS:
        with planted(bug):
            pass


def test_a_seed_replays_bit_for_bit() -> None:
    """The replay runs in another process with a different hash seed, so that set order differs."""
    script = (
        "from tests.sim.raft.campaign import run_seed\nfor seed in range(900, 902): print(run_seed(seed).fingerprint)"
    )
    order = "2" if os.environ.get("PYTHONHASHSEED") == "1" else "1"
    there = subprocess.run(
        [sys.executable, "-c", script],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": order},
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    assert there.split() == [run_seed(seed).fingerprint for seed in range(900, 902)]

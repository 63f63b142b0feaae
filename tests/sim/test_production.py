"""Seeded random sequences of commands and faults, checked against the rules in `production/`.

Replay a failed seed with SWARMPY_SEED=<seed>. `make sim` runs many more. Once its bug is fixed, add the seed to
`test_regression_seeds.py`.
"""

from __future__ import annotations

import functools
import os
import re

import pytest

from tests.sim.production.bugs import BUGS
from tests.sim.production.exemptions import EXEMPT_METHODS, writing_methods
from tests.sim.production.simulation import (
    COPY_SEEDS,
    DIRECTORY_BACKUP_SEEDS,
    DIRECTORY_SEEDS,
    FILE_SEEDS,
    FIRST_CUT_SEED,
    FIRST_OUTAGE_SEED,
    FIRST_PROGRAM_SEED,
    FIRST_STACK_SEED,
    HEALTH_SEEDS,
    MISSING_PROGRAM_SEEDS,
    PRIMARY_SEEDS,
    SICK_SEEDS,
    run_seed,
)
from tests.sim.raft.planted import patched

FIXED_SEEDS = (
    *range(25),
    *range(FIRST_PROGRAM_SEED, FIRST_PROGRAM_SEED + 5),
    *range(FIRST_CUT_SEED, FIRST_CUT_SEED + 2),
    *range(FIRST_OUTAGE_SEED, FIRST_OUTAGE_SEED + 15),
    *range(FIRST_STACK_SEED, FIRST_STACK_SEED + 6),
    *FILE_SEEDS[:2],
    *DIRECTORY_SEEDS[:4],
    *DIRECTORY_BACKUP_SEEDS[:2],
    *COPY_SEEDS[:6],
    *HEALTH_SEEDS[:4],
    *MISSING_PROGRAM_SEEDS[:3],
    *PRIMARY_SEEDS[:4],
    *SICK_SEEDS[:3],
)
SOAK_SEEDS = (
    *range(FIRST_CUT_SEED + 100),
    *range(FIRST_OUTAGE_SEED, FIRST_OUTAGE_SEED + 400),
    *FILE_SEEDS[:50],
    *DIRECTORY_SEEDS[:100],
    *DIRECTORY_BACKUP_SEEDS[:50],
    *COPY_SEEDS[:100],
    *HEALTH_SEEDS[:100],
    *MISSING_PROGRAM_SEEDS[:50],
    *PRIMARY_SEEDS[:50],
    *SICK_SEEDS[:100],
    *range(FIRST_STACK_SEED, FIRST_STACK_SEED + 200),
)
if "SWARMPY_SEED" in os.environ:
    SEEDS = [int(os.environ["SWARMPY_SEED"])]
else:
    SEEDS = SOAK_SEEDS if os.environ.get("HYPOTHESIS_PROFILE") == "soak" else FIXED_SEEDS
SEARCHED_SEEDS = 300
"""How many seeds are tried for something that the first ones no longer do, after a change of the model or product."""

outcome_of = functools.cache(run_seed)


@pytest.mark.parametrize("seed", SEEDS)
def test_random_operations_keep_the_rules(seed: int) -> None:
    failure = outcome_of(seed).failure
    assert not failure, failure


def test_a_third_of_the_long_operations_start_during_another() -> None:
    outcomes = [outcome_of(seed) for seed in FIXED_SEEDS]
    assert 3 * sum(one.overlapping for one in outcomes) >= sum(one.started for one in outcomes) > len(outcomes)


def test_every_writing_rpc_is_used_by_the_model_or_exempt() -> None:
    unused = writing_methods() - EXEMPT_METHODS.keys()
    assert EXEMPT_METHODS.keys() <= writing_methods(), "these exemptions are stale"
    for seed in (*FIXED_SEEDS, *range(SEARCHED_SEEDS)):
        served = outcome_of(seed).methods
        assert served.isdisjoint(EXEMPT_METHODS), (
            f"seed {seed} uses {served & EXEMPT_METHODS.keys()}: drop the exemption"
        )
        if not (unused := unused - served):
            return
    pytest.fail(f"add operations that call {sorted(unused)}, or give a reason in production/exemptions.py")


@pytest.mark.parametrize("name", BUGS)
def test_injected_bug_is_found(name: str) -> None:
    bug = BUGS[name]
    with patched(*bug.patches):
        failures = (run_seed(seed, bug.needed).failure for seed in range(bug.seed, bug.seed + SEARCHED_SEEDS))
        assert any(re.match(bug.symptom, failure) for failure in failures)

"""The seeds of `test_production.py` that have found a bug."""

from __future__ import annotations

import pytest

from tests.sim.production.simulation import run_seed

REGRESSION_SEEDS = (
    *(60, 66, 67, 106, 248, 278, 399, 588, 653, 732, 766, 1149, 1451),
    *(1644, 1662, 1688, 1734, 1760, 2050, 2062, 10046, 10269, 10281, 10351),
    *(912, 1070, 2070, 20107, 20182, 60012, 60099, 70008, 123, 700, 1514),
    *(174, 249, 263, 495, 622, 764, 806, 1916, 1937, 2089, 10142, 70830),
)


@pytest.mark.parametrize("seed", REGRESSION_SEEDS)
def test_seed_keeps_the_rules(seed: int) -> None:
    failure = run_seed(seed).failure
    assert not failure, failure

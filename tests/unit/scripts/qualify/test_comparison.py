"""The comparison of two releases, on simulated machines."""

import itertools
import random

import pytest

from scripts.bench.__main__ import list_benchmarks
from scripts.qualify.benchmarks import COMPARED, Sample, compare_releases
from scripts.qualify.comparison import MAX_ROUNDS, MIN_ROUNDS, Comparison, Verdict
from scripts.trial.deployment import TrialError

COMMANDS = {"web": ["time"]}


def noisy(cost, noise, rng):
    """Return a release whose measurements have a relative standard deviation of about `noise`."""
    return lambda command: {"time": Sample(cost * rng.lognormvariate(0, noise), "s")}


def count_failures(slowdown, noise, runs):
    rng = random.Random(0)
    last, candidate = noisy(1, noise, rng), noisy(slowdown, noise, rng)
    return sum(bool(compare_releases(COMMANDS, last, candidate).failures) for _ in range(runs))


@pytest.mark.parametrize(
    ("ratios", "shown", "verdict"),
    [
        ((1.04, 0.93, 1.02), "1.00 0.71 1.40", Verdict.OK),
        ((1.31, 1.24, 1.40, 1.28, 1.35, 1.22, 1.30), "1.30 1.22 1.39", Verdict.WORSE),
        ((1.60, 0.80, 1.30, 1.10, 0.90, 1.70, 1.20), "1.19 0.81 1.76", Verdict.UNCLEAR),
        ((0.5, 1.0, 2.0), "1.00 0.02 53.08", Verdict.UNCLEAR),
        ((1.09,) * 7, "1.09 1.09 1.09", Verdict.OK),
        ((0.5,) * 3, "0.50 0.50 0.50", Verdict.OK),
    ],
)
def test_a_figure_is_worse_only_beyond_its_noise(ratios, shown, verdict):
    ones = [1.0] * len(ratios)
    for comparison in (Comparison("time", "s", ones, ratios), Comparison("rate", "requests/s", ratios, ones)):
        assert " ".join(f"{value:.2f}" for value in (comparison.ratio, *comparison.interval)) == shown
        assert comparison.verdict is verdict


@pytest.mark.parametrize("noise", [0.01, 0.1])
def test_the_same_code_passes(noise):
    assert count_failures(1.0, noise, 200) == 0


@pytest.mark.slow
def test_on_a_very_noisy_machine_the_same_code_fails_no_more_often_than_the_confidence_allows():
    assert count_failures(1.0, 0.3, 2000) <= 2000 * 0.005


@pytest.mark.parametrize(("slowdown", "noise"), [(1.15, 0.01), (1.3, 0.05), (1.5, 0.1), (3.0, 0.3)])
def test_a_slowdown_well_beyond_the_noise_fails(slowdown, noise):
    assert count_failures(slowdown, noise, 100) >= 90


@pytest.mark.parametrize(("slowdown", "rounds"), [(1, MIN_ROUNDS), (2, MAX_ROUNDS)])
def test_releases_take_turns_on_a_machine_that_keeps_getting_slower(slowdown, rounds):
    order, speeds = [], (1.05**run for run in itertools.count())

    def release(name, cost):
        def measure(command):
            order.append(name)
            return {"time": Sample(cost * next(speeds), "s")}

        return measure

    outcome = compare_releases(COMMANDS, release("L", 1), release("C", slowdown))
    assert "".join(order) == ("LCCL" * rounds)[: 2 * rounds]
    assert [line.split()[:2] for line in outcome.failures] == [["time", "costs"]] * (slowdown > 1)


def test_an_unclear_figure_passes_but_is_named():
    values = iter((1.60, 1.30, 0.80, 1.70, 0.90, 1.10, 1.20))
    outcome = compare_releases(
        COMMANDS, lambda command: {"time": Sample(1, "s")}, lambda command: {"time": Sample(next(values), "s")}
    )
    assert (outcome.failures, outcome.headline.endswith("unclear: `time`")) == ([], True)


def test_a_benchmark_without_figures_fails_and_the_others_still_run():
    def measure(command):
        if command == "broken":
            raise TrialError("`broken` failed")
        return {} if command == "skipped" else {"time": Sample(int(command != "zero"), "s")}

    outcome = compare_releases(dict.fromkeys(("broken", "skipped", "zero", "web"), ("time",)), measure, measure)
    assert [line.split()[0] for line in outcome.failures] == ["`broken`", "`skipped`", "`zero`"]
    assert outcome.headline.startswith("0 of 1 figures")


def test_every_compared_benchmark_exists():
    assert {command.split()[0] for command in COMPARED} <= set(list_benchmarks())

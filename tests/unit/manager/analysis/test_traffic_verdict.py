"""Verdicts on releases, as text scenarios and on random traffic.

In a scenario, `release` starts a release with these limits. `60s new=1/10 old=0/90` is a minute in which 1 of 10 and 0
of 90 requests fail each second or, with `slow`, are slow. With `hanging`, the slow ones never end. With `unknown=9`,
the status of 9 of the new version's requests cannot be seen. The output has the time of each change of the verdict.
"""

import random
from pathlib import Path

import pytest

from scripts.bench.false_rollbacks import SimulatedRollout, seconds_until_failed
from swarmpy.manager.analysis.traffic_verdict import ComparedVersions, TrafficJudge
from swarmpy.model.reports.version_counts import VersionCounts
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.workload.analysis import AnalysisVerdict
from swarmpy.util.units import parse_percentage
from tests.support.scenario import check_scenario


def parse(line):
    first, *words = line.split()
    return first, dict(word.partition("=")[::2] for word in words)


def counts(options, version):
    bad, total = map(int, options.get(version, "0/0").split("/"))
    if "hanging" in options:
        return VersionCounts("shop", 0, total - bad, 0, total, bad)
    errors, slow = (0, bad) if "slow" in options else (bad, 0)
    return VersionCounts("shop", 0, total, errors, total, slow, int(options.get("unknown", 0)))


def run(lines):
    _, limits = parse(lines[0])
    policy = RolloutPolicy(
        max_error_ratio=parse_percentage(limits.get("errors", "0%")),
        max_latency_s=float(limits.get("latency", 0)),
        promote_after_s=float(limits.get("promote", 0)),
    )
    judge, output, last = TrafficJudge(), [], AnalysisVerdict.PENDING
    seconds = [options for duration, options in map(parse, lines[1:]) for _ in range(int(duration[:-1]))]
    for now_s, options in enumerate(seconds, 1):
        is_ready, is_alone = "unready" not in options, "alone" in options
        contenders = ComparedVersions("canary shop.1", 7, is_ready, is_alone, silent_node=options.get("silent", ""))
        verdict, message = judge.step(policy, contenders, counts(options, "new"), counts(options, "old"), now_s)
        if verdict not in (last, AnalysisVerdict.PENDING) and last is not AnalysisVerdict.FAILED:
            output.append(f"{now_s}s {verdict.name}: {message}")
            last = verdict
    return output


def test_scenarios():
    check_scenario(Path(__file__).parents[3] / "testdata" / "release_analysis.txt", run)


@pytest.mark.slow
@pytest.mark.parametrize("background", [0.01, 0.02, 0.1])
def test_random_errors_of_both_versions_fail_no_release(background):
    rollout = SimulatedRollout(background, background, share=0.2, duration_s=60)
    assert [seconds_until_failed(rollout, random.Random(seed)) for seed in range(20)] == [None] * 20


def test_a_version_with_random_errors_fails():
    rollout = SimulatedRollout(0.3, 0.01, duration_s=30)
    assert None not in [seconds_until_failed(rollout, random.Random(seed)) for seed in range(20)]

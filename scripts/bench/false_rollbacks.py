"""False and correct rollbacks of the rollout analysis, on simulated traffic with an error limit of 2 %.

    python -m scripts.bench false_rollbacks [--releases 100]

Each rollout lasts five minutes, at 100 requests a second. Each request picks a version and fails at random.
Outages and glitches make errors come in bursts, which hit the versions at different times.
"""

from __future__ import annotations

import argparse
import math
import random
from dataclasses import dataclass
from typing import Final

from scripts.bench.report import Row, median, print_table, report
from swarmpy.manager.analysis.traffic_verdict import ComparedVersions, TrafficJudge
from swarmpy.model.reports.version_counts import VersionCounts
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.workload.analysis import AnalysisVerdict

POLICY: Final = RolloutPolicy(max_error_ratio=0.02)
REQUESTS_PER_S: Final = 100
OUTAGE_S: Final = 30
MAX_OUTAGE_LAG_S: Final = 2


@dataclass(frozen=True)
class SimulatedRollout:
    """The error ratios of both versions, and the new one's share of the traffic, which grows to `final_share`.

    With `has_outage`, all requests fail for 30 s from a random time, which is up to 2 s off for the new version.
    `glitches` is the share of the seconds in which a task fails all its requests. The new version has one task.
    """

    new_errors: float
    old_errors: float
    share: float = 0.05
    final_share: float = 0.0
    has_outage: bool = False
    duration_s: int = 300
    glitches: float = 0.0


HEALTHY: Final = {
    "background_1": ("1 % errors in both versions", SimulatedRollout(0.01, 0.01)),
    "background_5": ("5 % errors in both, half the traffic", SimulatedRollout(0.05, 0.05, share=0.5)),
    "outage": ("an outage during a rolling update", SimulatedRollout(0.01, 0.01, final_share=0.9, has_outage=True)),
    "glitches": ("1 % errors, in one-second bursts per task", SimulatedRollout(0, 0, share=0.2, glitches=0.01)),
}
BAD: Final = {
    f"errors_{percent}": (f"{percent} % errors against 1 %", SimulatedRollout(percent / 100, 0.01))
    for percent in (100, 30, 10, 5)
}


def random_counts(requests: int, ratio: float, rng: random.Random) -> VersionCounts:
    return VersionCounts("web", 0, requests, sum(rng.random() < ratio for _ in range(requests)))


def seconds_until_failed(rollout: SimulatedRollout, rng: random.Random) -> int | None:
    """Return when the analysis fails the rollout, or None if it never does."""
    judge, contenders = TrafficJudge(), ComparedVersions("version 2", 1)
    outage_s = rng.randrange(rollout.duration_s) if rollout.has_outage else math.inf
    lag_s = rng.randint(-MAX_OUTAGE_LAG_S, MAX_OUTAGE_LAG_S)
    old_tasks = round(1 / rollout.share) - 1

    def error_ratio(background: float, tasks: int, since_outage_s: float) -> float:
        if 0 <= since_outage_s < OUTAGE_S:
            return 1.0
        return background + sum(rng.random() < rollout.glitches for _ in range(tasks)) / tasks

    for now_s in range(1, rollout.duration_s + 1):
        share = rollout.share + max(0.0, rollout.final_share - rollout.share) * now_s / rollout.duration_s
        to_new = sum(rng.random() < share for _ in range(REQUESTS_PER_S))
        new = random_counts(to_new, error_ratio(rollout.new_errors, 1, now_s - outage_s - lag_s), rng)
        old = random_counts(REQUESTS_PER_S - to_new, error_ratio(rollout.old_errors, old_tasks, now_s - outage_s), rng)
        if judge.step(POLICY, contenders, new, old, now_s).verdict is AnalysisVerdict.FAILED:
            return now_s
    return None


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--releases", type=int, default=100, help="releases of each kind")
    count = parser.parse_args().releases
    rows: list[Row] = []
    for name, (description, rollout) in (HEALTHY | BAD).items():
        outcomes = (seconds_until_failed(rollout, random.Random(seed)) for seed in range(count))
        times_s = [time_s for time_s in outcomes if time_s is not None]
        rows.append((description, f"{len(times_s)} of {count}", median(times_s) if times_s else None))
        report(f"rollbacks_{name}", len(times_s), None, "releases", of=count, median_s=rows[-1][-1])
    print_table(("release", "rolled back", "median s"), rows)
    print("target: no rollback of a healthy release")


if __name__ == "__main__":
    main()

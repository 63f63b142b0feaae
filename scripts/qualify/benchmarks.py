"""The benchmarks stage: measures the last release and the checkout in turns, and compares them.

    python -m scripts.qualify.benchmarks [NAME...]

This runs the stage, or only the named benchmarks, and records no verdict. Both releases run as assembled archives,
under the checkout's benchmarks, so a change to a benchmark affects both alike.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from scripts.bench.__main__ import run
from scripts.cluster.node import RELEASE_VARIABLE
from scripts.cluster.sandbox import isolated_run
from scripts.qualify import archives, comparison
from scripts.qualify.comparison import Comparison
from scripts.qualify.programs import benchmark_problems
from scripts.qualify.report import Outcome
from scripts.trial.deployment import TrialError
from swarmpy.model.features import LAST_RELEASE

_SERVER: Final = ("cpu", "daemons_cpu", "memory", "writes", "deploy", "reboot", "service_ls", "stack_ps", "ps")
COMPARED: Final[Mapping[str, Sequence[str]]] = {
    "server --stacks 30 --rounds 1 --window-s 30 --sides swarmpy": [
        f"server_30_{name}" for name in (*_SERVER, "service_logs")
    ],
    "routes --only rates --rounds 2 --seconds 2 --routes 4 --settle 0": ["routes_https_vs_haproxy"],
    "deploy --first --rounds 1 --megabytes 200 --without-docker": ["first_deploy"],
    "deploy --rounds 2 --megabytes 50": ["deploy", "deploy_first_task"],
    "move --first-pass --rounds 1 --megabytes 1000": ["move_first_pass"],
    "containers --only-create --rounds 2 --replicas 1,30": ["containers_create_1", "containers_create_30"],
    "proxy --rounds 2": [f"proxy_{load}{kind}" for kind in ("", "_http") for load in ("keepalive", "new_connections")],
    "dns --rounds 2 --seconds 1": ["dns"],
    "idle --windows 1 --window-s 60": ["idle_cpu", "idle_rss"],  # some of its work is done once a minute
}
"""The arguments of `python -m scripts.bench` for one round, and the results that are compared."""


class Sample(NamedTuple):
    value: float
    unit: str


Measure = Callable[[str], Mapping[str, Sample]]
"""Runs a benchmark's command on one release, and returns its results by name. Raises `TrialError` if it fails."""


def run_benchmarks(commands: Mapping[str, Sequence[str]] = COMPARED) -> Outcome:
    last, candidate = (partial(measure, archives.install_assembled(commit)) for commit in (archives.LAST_COMMIT, None))
    return compare_releases(commands, last, candidate)


def compare_releases(commands: Mapping[str, Sequence[str]], last: Measure, candidate: Measure) -> Outcome:
    """Compare the figures of each command. One that fails does not stop the others."""
    comparisons, errors = [], []
    for command, names in commands.items():
        try:
            comparisons += _compare(command, names, last, candidate)
        except TrialError as error:
            errors.append(str(error))
    return comparison.outcome(LAST_RELEASE, comparisons, errors)


def _compare(command: str, names: Sequence[str], last: Measure, candidate: Measure) -> list[Comparison]:
    old: list[Mapping[str, Sample]] = []
    new: list[Mapping[str, Sample]] = []
    turns = [(last, old), (candidate, new)]
    comparisons: list[Comparison] = []
    while comparison.needs_another_round(len(old), comparisons):
        for measure_release, rounds in turns:
            rounds.append(samples := measure_release(command))
            if missing := [name for name in names if name not in samples or samples[name].value <= 0]:
                raise TrialError(f"`{command}` did not measure {', '.join(missing)}: see its output")
        turns.reverse()  # so that a machine which is getting slower or faster favors neither release
        comparisons = [Comparison(name, new[0][name].unit, _values(old, name), _values(new, name)) for name in names]
    return comparisons


def _values(rounds: Sequence[Mapping[str, Sample]], name: str) -> list[float]:
    return [samples[name].value for samples in rounds]


def measure(release: Path, command: str) -> dict[str, Sample]:
    """Run a benchmark's command on the release in a directory."""
    print(f"== {release.name}: {command}", flush=True)
    name, *options = command.split()
    succeeded, lines = run(name, options, {**os.environ, RELEASE_VARIABLE: str(release)})
    if not succeeded:
        raise TrialError(f"`{command}` failed on {release.name}: see its output")
    return {row["bench"]: Sample(float(row["ours"]), row["unit"]) for row in map(json.loads, lines)}


def main() -> int:
    known = sorted({command.split()[0] for command in COMPARED})
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"any of {', '.join(known)} (default: all)")
    names = parser.parse_args().names or known
    if unknown := [name for name in names if name not in known]:
        parser.error(f"unknown benchmark {unknown[0]!r}; choose from {', '.join(known)}")
    commands = {command: figures for command, figures in COMPARED.items() if command.split()[0] in names}
    if problems := benchmark_problems(commands):
        sys.exit("\n".join(problems))
    with isolated_run():
        outcome = run_benchmarks(commands)
    print("", outcome.summary, outcome.headline, *(f"FAILED: {line}" for line in outcome.failures), sep="\n")
    return int(bool(outcome.failures))


if __name__ == "__main__":
    sys.exit(main())

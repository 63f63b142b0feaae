"""The command line of the qualification, and the order of its stages."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import fcntl
import math
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from scripts.apps.comparison import SIDES, Comparison, require_machine
from scripts.cluster import ROOT
from scripts.cluster.sandbox import isolated_run
from scripts.qualify import archives, figures, published
from scripts.qualify.benchmarks import missing_peers, run_benchmarks
from scripts.qualify.hosts import InstalledHosts
from scripts.qualify.rebuild import rebuild
from scripts.qualify.report import STAGES, Outcome, Report, events_outcome, soak_outcome
from scripts.qualify.soak import soak
from scripts.qualify.upgrade import last_release_stacks, upgrade
from scripts.trial import images, imitations
from scripts.trial.__main__ import EXIT_INTERRUPTED, require_programs
from scripts.trial.deployment import TrialError
from scripts.trial.events import EVENTS
from scripts.trial.runner import run_events, running_production
from swarmpy.errors import SwarmError
from swarmpy.provision.archive import ReleaseArchive
from tests.support.installations import install_release

_CLUSTER_STAGES: Final = frozenset({"upgrade", "soak", "events", "rebuild"})
_EVENTS: Final = [event for event in EVENTS if event.name == "replace-manager"]
_PACKAGES: Final = {
    "soak": {"pebble": "pebble", "rsync": "rsync"},
    "rebuild": {"busybox": "busybox-static", "curl": "curl", "ssh": "openssh-client", "sshd": "openssh-server"},
}
"""The Debian package of each program that a stage needs in addition to the trial's."""
_MACHINE_LOCK: Final = Path("/run/lock/swarmpy-qualify")


def main() -> int:
    """Run the stages. Return 0 only if all of them ran to their end and broke no rule."""
    args = _parse_args()
    stages = [stage for stage in STAGES if stage in args.stages or not args.stages]
    _check_machine(stages)
    output = ROOT / "build" / "qualify" / f"seed-{args.seed}"
    output.mkdir(parents=True, exist_ok=True)
    report, status = Report(_describe_commit(), args.seed, stages), 0
    with _exclusive(output):
        print(f"Qualifying {report.commit} with seed {args.seed}; the logs go to {output}.", flush=True)
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        try:
            with isolated_run():
                _run(args, report, output)
        except (KeyboardInterrupt, asyncio.CancelledError):
            status = EXIT_INTERRUPTED
        except (TrialError, SwarmError, TimeoutError) as error:
            report.add_failure(str(error))
        finally:
            (output / "report.md").write_text(report.markdown())
            published.record(published.run_of(report, time.time()))
            print(f"\n{report.markdown()}\nThe report, the commands and the logs are in {output}.")
    return status or int(bool(report.failures()))


def _run(args: argparse.Namespace, report: Report, output: Path) -> None:
    if {"archive", *_CLUSTER_STAGES}.intersection(report.stages):
        with _machine(fcntl.LOCK_SH):
            new = archives.candidate(_git("rev-parse", "HEAD"), args.archive)
            report.archive = f"{new.manifest.file_name}, SHA-256 {new.sha256}"
            report.outcomes["archive"] = Outcome()
            if _CLUSTER_STAGES.intersection(report.stages):
                first = archives.last_release(args.last_archive) if "upgrade" in report.stages else new
                images.base_layer()
                imitations.build_all()
                asyncio.run(_run_cluster(report, first, new, args.minutes, output))
    if "apps" in report.stages:
        with _machine(fcntl.LOCK_SH):
            comparison = Comparison(output / "apps", sides=SIDES)
            comparison.run()
            verdict = comparison.verdict()
            report.outcomes["apps"] = Outcome(verdict.table, verdict.failures)
    if "benchmarks" in report.stages:
        with _machine(fcntl.LOCK_EX):
            report.outcomes["benchmarks"] = run_benchmarks(output)


async def _run_cluster(
    report: Report, first: ReleaseArchive, new: ReleaseArchive, minutes: float, output: Path
) -> None:
    """Run the cluster's stages on one swarm that starts on `first`. A broken rule does not stop the later stages."""
    task = asyncio.current_task()
    assert task is not None, "a coroutine runs in a task"
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    install_release(new.path, laptop := Path(tempfile.mkdtemp()))
    cli = laptop / "current/bin/swarmpy"

    def finish(stage: str, outcome: Outcome) -> None:
        report.outcomes[stage] = outcome
        print(f"{stage}: {'; '.join(outcome.failures) or 'ok'}", flush=True)

    upgrades = "upgrade" in report.stages
    async with (
        InstalledHosts(first.path, mesh=not upgrades) as hosts,
        running_production(hosts, output, stacks=last_release_stacks() if upgrades else images.EXAMPLE) as production,
    ):
        if upgrades:
            finish("upgrade", await upgrade(production, hosts, first, new, cli))
        if hosts.releases() != {new.directory_name}:
            raise TrialError("the hosts do not run the candidate")
        hosts.archive = new.path
        if "soak" in report.stages:
            finish("soak", soak_outcome(await soak(production, report.seed, minutes)))
        if "events" in report.stages:
            finish("events", events_outcome(_EVENTS, [result async for result in run_events(production, _EVENTS)]))
        if "rebuild" in report.stages:
            finish("rebuild", await rebuild(production, hosts, new, cli))


def _check_machine(stages: list[str]) -> None:
    """Exit unless the machine has what all stages need, so that a long run does not fail at its end."""
    if os.geteuid() != 0:
        sys.exit("the qualification needs root, for containers and network namespaces")
    if _CLUSTER_STAGES.intersection(stages):
        require_programs()
    if "apps" in stages:
        require_machine()
    needed = (pair for stage in stages for pair in _PACKAGES.get(stage, {}).items())
    if missing := [package for program, package in needed if not shutil.which(program)]:
        sys.exit(f"the qualification needs more programs: apt-get install {' '.join(missing)}")
    if "benchmarks" in stages and (problems := missing_peers()):
        sys.exit("\n".join(problems))


@contextlib.contextmanager
def _exclusive(output: Path) -> Iterator[None]:
    """Lock and empty a run's output directory. Exit if another run with the same seed is using it."""
    with output.with_suffix(".lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit(f"another run is writing to {output}: choose another SEED")
        shutil.rmtree(output)
        output.mkdir()
        yield


@contextlib.contextmanager
def _machine(mode: int) -> Iterator[None]:
    """Take the machine-wide lock: shared for cluster stages, and exclusive for benchmarks."""
    with _MACHINE_LOCK.open("w") as lock:
        try:
            fcntl.flock(lock, mode | fcntl.LOCK_NB)
        except BlockingIOError:
            print("Waiting for another run, since benchmarks need an idle machine.", flush=True)
            fcntl.flock(lock, mode)
        yield


def _describe_commit() -> str:
    """Return the commit's hash, with a note if there are uncommitted changes.

    Results that earlier runs have recorded do not count as changes, so stages can run one at a time on one commit.
    """
    recorded = (published.RUNS, published.PAGE, figures.DATA, figures.PAGE)
    results = (f":(exclude){path.relative_to(ROOT)}" for path in recorded)
    changes = _git("status", "--porcelain", "--", ".", *results)
    return _git("rev-parse", "HEAD") + (" with uncommitted changes" if changes else "")


def _git(*args: str) -> str:
    return subprocess.check_output(["git", *args], cwd=ROOT, text=True).strip()


def _parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m scripts.qualify",
        description="Qualify this commit for a release. Runs with different seeds may share a machine.",
        epilog="stages, in their order:\n" + "\n".join(f"  {name:12}{text}" for name, text in STAGES.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("stages", nargs="*", metavar="STAGE", help="the stages to run (default: all)")
    parser.add_argument("--minutes", type=float, default=90.0, help="the length of the soak (default: 90)")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6), help="default: a random seed")
    parser.add_argument("--archive", type=Path, help="this commit's archive, if it has been built elsewhere")
    parser.add_argument("--last-archive", type=Path, help="the last release's archive (default: build it from Git)")
    args = parser.parse_args()
    if unknown := [name for name in args.stages if name not in STAGES]:
        parser.error(f"unknown stage {unknown[0]!r}; choose from {', '.join(STAGES)}")
    if not 0 < args.minutes < math.inf:
        parser.error("--minutes must be a positive number")
    return args


if __name__ == "__main__":
    sys.exit(main())

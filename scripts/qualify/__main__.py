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
import traceback
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from scripts.apps.comparison import SIDES, Comparison, require_machine
from scripts.cluster import ROOT
from scripts.cluster.sandbox import isolated_run
from scripts.qualify import archives, benchmarks, figures, published
from scripts.qualify.hosts import InstalledHosts
from scripts.qualify.programs import benchmark_problems
from scripts.qualify.rebuild import rebuild
from scripts.qualify.report import STAGES, Outcome, Report, combined_markdown, events_outcome, soak_outcome
from scripts.qualify.soak import soak
from scripts.qualify.upgrade import last_release_stacks, upgrade
from scripts.trial import images, imitations
from scripts.trial.__main__ import EXIT_INTERRUPTED, require_programs
from scripts.trial.events import EVENTS
from scripts.trial.production import Production
from scripts.trial.runner import run_events, running_production
from swarmpy.provision.archive import ReleaseArchive
from tests.support.installations import install_release

_CLUSTER_STAGES: Final = frozenset({"upgrade", "soak", "events", "rebuild"})
_EVENTS: Final = [event for event in EVENTS if event.name == "replace-manager"]
_PACKAGES: Final = {
    "soak": {"pebble": "pebble", "rsync": "rsync"},
    "rebuild": {"busybox": "busybox-static", "curl": "curl", "ssh": "openssh-client", "sshd": "openssh-server"},
}
"""The Debian package of each program that a stage needs in addition to the trial's."""
_REPORT: Final = "report.md"
_MACHINE_LOCK: Final = Path("/run/lock/swarmpy-qualify")


def main() -> int:
    """Run the stages. Return 0 only if all of them ran to their end and broke no rule."""
    args = _parse_args()
    stages = [stage for stage in STAGES if stage in args.stages or not args.stages]
    _check_machine(stages)
    report, status = Report(_describe_commit(), args.seed, stages), 0
    runs = ROOT / "build" / "qualify" / report.commit.replace(" ", "-")
    (output := runs / f"{time.strftime('%Y%m%d-%H%M%S', time.gmtime())}-seed-{args.seed}").mkdir(parents=True)
    print(f"Qualifying {report.commit} with seed {args.seed}; the logs go to {output}.", flush=True)
    try:
        run_stages(report, partial(_run_next, args, report, output))
    except (KeyboardInterrupt, asyncio.CancelledError):
        status = EXIT_INTERRUPTED
    _save(report, output)
    print(f"\n{report.markdown()}\nThe logs are in {output}, and all runs on this commit in {runs / _REPORT}.")
    return status or int(bool(report.failures()))


def run_stages(report: Report, run_next: Callable[[], None]) -> None:
    """Call `run_next` until every stage has an outcome. An error fails the stage that was running, and no other."""
    while remaining := report.remaining():
        report.running = remaining[0]
        try:
            run_next()
        except (KeyboardInterrupt, asyncio.CancelledError):
            report.add_failure("was interrupted")
            raise
        except Exception as error:  # noqa: BLE001  # a stage's boundary: the later stages must still run
            traceback.print_exc()
            report.add_failure(f"{type(error).__name__}: {error}")


def _run_next(args: argparse.Namespace, report: Report, output: Path) -> None:
    """Run the next stage. If it needs a swarm, the later ones that do continue on that swarm."""
    stage = report.running
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # an earlier stage's event loop has reset it
    with _machine(fcntl.LOCK_EX if stage in ("benchmarks", "figures") else fcntl.LOCK_SH), isolated_run():
        if stage == "apps":
            comparison = Comparison(output / stage, sides=SIDES)
            comparison.run()
            verdict = comparison.verdict()
            report.outcomes[stage] = Outcome(verdict.table, verdict.failures)
        elif stage == "benchmarks":
            report.outcomes[stage] = benchmarks.run_benchmarks()
        elif stage == "figures":
            report.outcomes[stage] = figures.measure_figures(output)
        else:
            new = archives.candidate(report.commit.split()[0], args.archive)
            report.archive = f"{new.manifest.file_name}, SHA-256 {new.sha256}"
            report.outcomes["archive"] = Outcome(report.archive)
            if stage in _CLUSTER_STAGES:
                first = archives.last_release(args.last_archive) if stage == "upgrade" else new
                images.base_layer()
                imitations.build_all()
                asyncio.run(_run_cluster(report, first, new, args.minutes, output))
    _save(report, output)


async def _run_cluster(
    report: Report, first: ReleaseArchive, new: ReleaseArchive, minutes: float, output: Path
) -> None:
    """Run the cluster's stages on one swarm that starts on `first`, until one fails and may have damaged it."""
    task = asyncio.current_task()
    assert task is not None, "a coroutine runs in a task"
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    install_release(new.path, laptop := Path(tempfile.mkdtemp()))
    cli = laptop / "current/bin/swarmpy"

    async def run_stage(stage: str, hosts: InstalledHosts, production: Production) -> Outcome:
        if stage == "upgrade":
            return await upgrade(production, hosts, first, new, cli)
        hosts.archive = new.path
        if stage == "soak":
            return soak_outcome(await soak(production, report.seed, minutes))
        if stage == "events":
            return events_outcome(_EVENTS, [result async for result in run_events(production, _EVENTS)])
        return await rebuild(production, hosts, new, cli)

    upgrades = report.running == "upgrade"
    stacks = last_release_stacks() if upgrades else images.EXAMPLE
    async with (
        InstalledHosts(first.path, mesh=not upgrades) as hosts,
        running_production(hosts, output / f"from-{report.running}", stacks=stacks) as production,
    ):
        for stage in filter(_CLUSTER_STAGES.__contains__, report.remaining()):
            report.running = stage
            report.outcomes[stage] = outcome = await run_stage(stage, hosts, production)
            print(f"{stage}: {'; '.join(outcome.failures) or 'ok'}", flush=True)
            _save(report, output)
            if outcome.failures:
                return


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
    if "figures" in stages and (problems := figures.missing_peers()):
        sys.exit("\n".join(problems))
    if "benchmarks" in stages and (problems := benchmark_problems(benchmarks.COMPARED)):
        sys.exit("\n".join(problems))


def _save(report: Report, output: Path) -> None:
    """Write a run's report, publish its verdicts, and rewrite the report of all runs on its commit.

    This is done after each stage, so that a run which is killed keeps its results.
    """
    (output / _REPORT).write_text(report.markdown())
    (output / "report.json").write_bytes(msgspec.json.encode(report))
    published.record(published.run_of(report, time.time()))
    paths = sorted(output.parent.glob("*/report.json"))
    runs = {path.parent.name: msgspec.json.decode(path.read_bytes(), type=Report) for path in paths}
    (output.parent / _REPORT).write_text(combined_markdown(report.commit, runs))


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

    The results of earlier runs do not count, whether or not they are committed, so stages can run one at a time.
    """
    recorded = (published.RUNS, published.PAGE, figures.DATA, figures.PAGE)
    paths = ("--", ".", *(f":(exclude){path.relative_to(ROOT)}" for path in recorded))
    note = " with uncommitted changes" if _git("status", "--porcelain", *paths) else ""
    return _git("log", "-1", "--format=%H", *paths) + note


def _git(*args: str) -> str:
    return subprocess.check_output(["git", *args], cwd=ROOT, text=True).strip()


def _parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m scripts.qualify",
        description="Qualify this commit for a release. The runs on one commit add up to one report.",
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

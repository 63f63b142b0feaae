"""The command line of `make apps`."""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from scripts.apps.adoptions import AdoptionSuite
from scripts.apps.comparison import SIDES, Comparison, require_machine
from scripts.apps.deploy_cases import CASES, select_cases
from scripts.apps.deploys import DeploySuite
from scripts.apps.events import EVENTS, FIRST_DEPLOY
from scripts.apps.health import OUTAGE_MINUTES, HealthSuite
from scripts.apps.health_cases import HEALTH_CASES
from scripts.apps.journey import CASES as JOURNEYS
from scripts.apps.journey import JourneySuite
from scripts.apps.projects import COMPARED_PROJECTS, DEPLOY_PROJECTS, PROJECTS, Project
from scripts.apps.updates import UpdateSuite
from scripts.cluster import ROOT
from scripts.cluster.release import export_sources
from scripts.cluster.sandbox import isolated_run
from scripts.trial.__main__ import EXIT_INTERRUPTED

_NEEDS: Final = {
    "deploys": ["haproxy"],
    "health": ["mariadb-client"],
    "journey": ["haproxy", "pebble", "openssl"],
    "updates": ["restic"],
}


def main() -> int:
    """Run one part. Return 0 only if all selected projects have passed all selected events or cases."""
    args = _parse_args()
    require_machine(*_NEEDS.get(args.part, []))
    output = ROOT / "build" / "apps" / f"{time.strftime('%Y%m%d-%H%M%S')}-{os.getpid()}"
    output.mkdir(parents=True)
    print(f"The commands and logs go to {output}.", flush=True)
    part = _select(args, output)
    started_s, status = time.monotonic(), 0
    try:
        with isolated_run():
            if args.commit:
                part.sources = Path(tempfile.mkdtemp())
                export_sources(args.commit, part.sources, "swarmpy", "manager", "worker")
            part.run()
    except (KeyboardInterrupt, asyncio.CancelledError):
        status = EXIT_INTERRUPTED
    finally:
        verdict = part.verdict()
        report = "\n".join((verdict.table, "", *(f"- FAILED: {line}" for line in verdict.failures)))
        (output / "report.md").write_text(f"{report}\n")
        print(f"\n{report}\nIt took {(time.monotonic() - started_s) / 60:.1f} minutes; see {output}.")
    return status or int(bool(verdict.failures))


def _select(
    args: argparse.Namespace, output: Path
) -> AdoptionSuite | Comparison | DeploySuite | HealthSuite | UpdateSuite:
    if args.part == "health":
        cases = [case for case in HEALTH_CASES if case.name in args.projects or not args.projects]
        return HealthSuite(output, cases, sides=args.sides or SIDES, minutes=args.minutes or OUTAGE_MINUTES)
    if args.part == "updates":
        return UpdateSuite(output)
    if args.part == "journey":
        return JourneySuite(output, cases=args.projects or JOURNEYS)
    if args.part == "deploys":
        return DeploySuite(output, select_cases(args.projects, args.cases))
    is_all = not (args.projects or args.keep)
    projects = [project for project in _projects_of(args.part) if is_all or project.name in args.projects]
    if args.part == "adopt":
        return AdoptionSuite(output, projects, has_trials=not args.projects)
    events = [event for event in EVENTS if event.name in args.events or not args.events]
    return Comparison(output, projects, events, sides=args.sides, keep=args.keep)


def _projects_of(part: str) -> tuple[Project, ...]:
    return {"comparison": COMPARED_PROJECTS, "deploys": DEPLOY_PROJECTS}.get(part, PROJECTS)


def _parse_args() -> argparse.Namespace:
    projects = {project.name: project.summary for project in (*COMPARED_PROJECTS, *DEPLOY_PROJECTS)}
    events = {event.name: event.summary for event in (FIRST_DEPLOY, *EVENTS)}
    cases = {case.name: case.kind.value for case in CASES}
    parser = argparse.ArgumentParser(
        prog="python -m scripts.apps",
        description="Take Compose projects of real programs through the same events under Docker Compose and swarmpy.",
        epilog="\n".join(
            f"{title}:\n" + "".join(f"  {name:34}{summary}\n" for name, summary in listed.items())
            for title, listed in (("projects", projects), ("events, in their order", events), ("cases", cases))
        ),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("projects", nargs="*", metavar="PROJECT", help="default: all, or with --keep none")
    parser.add_argument(
        "--events", nargs="*", default=(), choices=events, metavar="EVENT", help="default: all; `deploy` always runs"
    )
    parser.add_argument(
        "--sides",
        nargs="*",
        default=(),
        choices=SIDES,
        help="default: swarmpy, and Compose unless its results are cached",
    )
    parser.add_argument(
        "--part",
        choices=("adopt", "comparison", "deploys", "health", "journey", "updates"),
        default="comparison",
        help="`deploys` runs the cases instead of the events: mistakes and good changes, under swarmpy only; "
        "`updates` follows the guide's page on updating an application; `adopt` takes projects over from Compose; "
        "`journey` moves a whole server, and abandons adoptions; `health` makes health checks fail",
    )
    parser.add_argument(
        "--cases", nargs="*", default=(), choices=cases, metavar="CASE", help="default: all, or those of the projects"
    )
    parser.add_argument("--commit", help="run the nodes and the client of this commit (default: the working tree)")
    parser.add_argument("--keep", action="store_true", help="then leave the servers and the registry running")
    parser.add_argument(
        "--minutes", type=float, help=f"the longest fault of --part health (default: {OUTAGE_MINUTES:g})"
    )
    args = parser.parse_args()
    _check_args(parser, args)
    return args


def _check_args(parser: argparse.ArgumentParser, args: argparse.Namespace) -> None:
    if args.part == "health":
        names = [case.name for case in HEALTH_CASES]
        if args.events or args.keep or args.cases or not set(args.projects) <= set(names):
            parser.error(f"--part health takes only --commit, --sides, --minutes, and some of {', '.join(names)}")
        return
    if args.minutes:
        parser.error("--minutes needs --part health")
    if args.part == "journey":
        if args.events or args.sides or args.keep or args.cases or not set(args.projects) <= set(JOURNEYS):
            parser.error(f"--part journey takes only --commit, and some of {', '.join(JOURNEYS)} in place of projects")
        return
    projects = [project.name for project in _projects_of(args.part)]
    if unknown := [name for name in args.projects if name not in projects]:
        parser.error(f"--part {args.part} has no project {unknown[0]!r}; choose from {', '.join(projects)}")
    if args.part == "adopt" and (args.events or args.sides or args.keep):
        parser.error("--part adopt takes only projects and --commit")
    if args.part == "updates" and (args.projects or args.events or args.sides or args.keep):
        parser.error("--part updates has a project of its own, and takes only --commit")
    if args.part == "deploys":
        if args.events or args.sides or args.keep:
            parser.error("--events, --sides and --keep belong to the comparison; omit them, or omit --part")
    elif args.cases:
        parser.error("--cases needs --part deploys")


if __name__ == "__main__":
    sys.exit(main())

"""The command line of `make apps`."""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
import tempfile
import time
from pathlib import Path

from scripts.apps.comparison import SIDES, Comparison, require_machine
from scripts.apps.events import EVENTS, FIRST_DEPLOY
from scripts.apps.projects import PROJECTS
from scripts.cluster import ROOT
from scripts.cluster.release import export_sources
from scripts.cluster.sandbox import isolated_run
from scripts.trial.__main__ import EXIT_INTERRUPTED


def main() -> int:
    """Run the comparison. Return 0 only if all selected projects have passed all selected events."""
    args = _parse_args()
    require_machine()
    output = ROOT / "build" / "apps" / f"{time.strftime('%Y%m%d-%H%M%S')}-{os.getpid()}"
    output.mkdir(parents=True)
    print(f"The commands and logs go to {output}.", flush=True)
    projects = [one for one in PROJECTS if one.name in args.projects or not (args.projects or args.keep)]
    events = [one for one in EVENTS if one.name in args.events or not args.events]
    comparison = Comparison(output, projects, events, sides=args.sides, keep=args.keep)
    started_s, status = time.monotonic(), 0
    try:
        with isolated_run():
            if args.commit:
                comparison.sources = Path(tempfile.mkdtemp())
                export_sources(args.commit, comparison.sources, "swarmpy", "manager", "worker")
            comparison.run()
    except (KeyboardInterrupt, asyncio.CancelledError):
        status = EXIT_INTERRUPTED
    finally:
        verdict = comparison.verdict()
        report = "\n".join((verdict.table, "", *(f"- FAILED: {line}" for line in verdict.failures)))
        (output / "report.md").write_text(f"{report}\n")
        print(f"\n{report}\nIt took {(time.monotonic() - started_s) / 60:.1f} minutes; see {output}.")
    return status or int(bool(verdict.failures))


def _parse_args() -> argparse.Namespace:
    projects = {project.name: project.summary for project in PROJECTS}
    events = {event.name: event.summary for event in (FIRST_DEPLOY, *EVENTS)}
    parser = argparse.ArgumentParser(
        prog="python -m scripts.apps",
        description="Take Compose projects of real programs through the same events under Docker Compose and swarmpy.",
        epilog="\n".join(
            f"{title}:\n" + "".join(f"  {name:12}{summary}\n" for name, summary in listed.items())
            for title, listed in (("projects", projects), ("events, in their order", events))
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
    parser.add_argument("--commit", help="run the nodes and the client of this commit (default: the working tree)")
    parser.add_argument("--keep", action="store_true", help="then leave the servers and the registry running")
    args = parser.parse_args()
    if unknown := [name for name in args.projects if name not in projects]:
        parser.error(f"unknown project {unknown[0]!r}; choose from {', '.join(projects)}")
    return args


if __name__ == "__main__":
    sys.exit(main())

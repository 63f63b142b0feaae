"""The command line of the trial."""

from __future__ import annotations

import argparse
import asyncio
import math
import os
import shutil
import signal
import sys
from collections.abc import Awaitable
from typing import Final, TypeVar

from scripts.cluster import ROOT
from scripts.cluster.sandbox import isolated_run
from scripts.trial import accounting, images, imitations
from scripts.trial.accounting import Result
from scripts.trial.deployment import TrialError
from scripts.trial.events import EVENTS
from scripts.trial.outages import figures
from scripts.trial.outages.events import OUTAGES
from scripts.trial.outages.figures import OutageResult
from scripts.trial.outages.runner import run_outage
from scripts.trial.runner import run_trial

OUTPUT: Final = ROOT / "build" / "trial"
EXIT_INTERRUPTED: Final = 130
PACKAGES: Final = {
    "buildah": "buildah",
    "busybox": "busybox-static",
    "containerd": "containerd",
    "haproxy": "haproxy",
    "ip": "iproute2",
    "mmdebstrap": "mmdebstrap",
    "nft": "nftables",
    "nsenter": "util-linux",
    "runc": "runc",
    "wg": "wireguard-tools",
    "wireguard-go": "wireguard-go",
}
"""The Debian package of each program that the trial needs."""
CONDA_PACKAGES: Final = {"minio": "minio-server", "restic": "restic"}

T = TypeVar("T")


def main() -> int:
    """Run the trial. Return 0 only if all selected events ran and broke no rule."""
    args = _parse_args()
    events = [event for name in args.events for event in EVENTS if event.name == name]
    outages = [outage for name in dict.fromkeys(args.events) for outage in OUTAGES if outage.name == name]
    if os.geteuid() != 0:
        sys.exit("the trial needs root, for containers and network namespaces")
    require_programs(production=bool(events))
    if OUTPUT.exists():
        shutil.rmtree(OUTPUT)
    OUTPUT.mkdir(parents=True)
    results: list[Result] = []
    measured: list[OutageResult] = []
    status = 0
    try:
        with isolated_run():
            if events:
                images.base_layer()
                imitations.build_all()
                asyncio.run(_until_terminated(run_trial(events, OUTPUT, results, mesh=args.mesh)))
            for outage in outages:
                run = run_outage(outage, OUTPUT / outage.name, mesh=args.mesh, max_outage_s=args.max_outage)
                measured.append(asyncio.run(_until_terminated(run)))
    except (KeyboardInterrupt, asyncio.CancelledError):
        status = EXIT_INTERRUPTED
    except TrialError as error:
        print(f"FAILED: {error}")
    finally:
        if results:
            print(f"\n{accounting.table(results)}")
        if measured:
            print(f"\n{figures.table(measured)}")
        print(f"\nThe commands, logs and clients' records are in {OUTPUT}.")
    failures = [f"{result.event}: {line}" for result in results for line in accounting.violations(result)]
    failures += [f"{event.name}: did not finish" for event in events[len(results) :]]
    failures += [f"{result.event}: {line}" for result in measured for line in result.violations]
    failures += [f"{outage.name}: did not finish" for outage in outages[len(measured) :]]
    for line in failures:
        print(f"FAILED: {line}")
    return status or int(bool(failures))


def require_programs(*, production: bool = True) -> None:
    """Exit with the packages to install if a program is missing. The outages need fewer than `production`."""
    needed = {
        program: package
        for program, package in PACKAGES.items()
        if production or program not in ("buildah", "mmdebstrap")
    }
    if missing := [package for program, package in needed.items() if not shutil.which(program)]:
        sys.exit(f"the trial needs more programs: apt-get install {' '.join(missing)}")
    if production and (missing := [package for name, package in CONDA_PACKAGES.items() if not shutil.which(name)]):
        sys.exit(f"the trial needs more programs on PATH, from conda-forge: {' '.join(missing)}")


async def _until_terminated(work: Awaitable[T]) -> T:
    """Run a part of the trial, cancelling it cleanly on SIGTERM as well as SIGINT."""
    task = asyncio.current_task()
    assert task is not None, "a coroutine runs in a task"
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    return await work


def _parse_args() -> argparse.Namespace:
    summaries = {event.name: event.run.__doc__ for event in EVENTS} | {
        outage.name: outage.summary for outage in OUTAGES
    }
    listing = "\n".join(f"  {name:26}{summary}" for name, summary in summaries.items())
    parser = argparse.ArgumentParser(
        prog="python -m scripts.trial",
        description="Run examples/production on three hosts, under load, through releases and failures.",
        epilog=f"events:\n{listing}\n\nIt needs root, {' and '.join(CONDA_PACKAGES.values())} from conda-forge, and: "
        f"apt-get install {' '.join(PACKAGES.values())}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "events", nargs="*", metavar="EVENT", help="the events to run, in this order, but outages last (default: all)"
    )
    parser.add_argument("--no-mesh", dest="mesh", action="store_false", help="create the swarm without the mesh")
    parser.add_argument(
        "--max-outage", type=float, default=math.inf, metavar="SECONDS", help="shorten the longer outages to this"
    )
    args = parser.parse_args()
    names = [name for word in args.events for name in word.split(",")]
    if unknown := [name for name in names if name not in summaries]:
        parser.error(f"unknown event {unknown[0]!r}; choose from {', '.join(summaries)}")
    args.events = names or list(summaries)
    return args


if __name__ == "__main__":
    sys.exit(main())

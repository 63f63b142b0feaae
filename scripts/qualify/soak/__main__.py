"""Soaks a new cluster that runs this source tree: python -m scripts.qualify.soak --seed 1 --minutes 60"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import shutil
import signal
import sys
from pathlib import Path
from typing import Final

from scripts.cluster import ROOT
from scripts.cluster.sandbox import isolated_run
from scripts.qualify.soak import SoakResult, soak
from scripts.qualify.soak.actions import ACTIONS
from scripts.qualify.soak.planted import BUGS, Bug
from scripts.trial import images, imitations
from scripts.trial.__main__ import EXIT_INTERRUPTED, require_programs
from scripts.trial.hosts import Hosts
from scripts.trial.runner import running_production

OUTPUT: Final = ROOT / "build" / "soak"
_SLOWDOWN: Final = 2.0
"""Divides the clients' request rate. With half of the trial's load, two soaks fit on two cores."""


def main() -> int:
    """Return 0 only if the soak has found no violation, or has found the planted bug."""
    args = _parse_args()
    if os.geteuid() != 0:
        sys.exit("the soak needs root, for containers and network namespaces")
    require_programs()
    if not shutil.which("pebble"):
        sys.exit("the soak needs more programs: apt-get install pebble")
    if (output := OUTPUT / (args.plant or str(args.seed))).exists():
        shutil.rmtree(output)
    output.mkdir(parents=True)
    print(f"Seed {args.seed}. The progress, commands, logs and clients' records are in {output}.", flush=True)
    bug = BUGS.get(args.plant)
    try:
        with isolated_run() as directory:
            images.base_layer()
            imitations.build_all()
            result = asyncio.run(_run(args, bug, bug.plant(directory / "planted") if bug else ROOT, output))
    except (KeyboardInterrupt, asyncio.CancelledError):
        return EXIT_INTERRUPTED
    if bug is None:
        return int(bool(result.violations))
    is_found = any(violation.check is bug.check for violation in result.violations)
    print(f"The check {bug.check} has {'found' if is_found else 'MISSED'} the planted bug.")
    return int(not is_found)


async def _run(args: argparse.Namespace, bug: Bug | None, sources: Path, output: Path) -> SoakResult:
    task = asyncio.current_task()
    assert task is not None, "a coroutine runs in a task"
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    only = args.only or (bug.actions if bug else ())
    async with (
        Hosts(mesh=args.mesh, sources=sources) as hosts,
        running_production(hosts, output, slowdown=_SLOWDOWN) as production,
    ):
        result = await soak(production, args.seed, args.minutes, only=only, stop_at=bug.check if bug else None)
        print(*(f"FAILED: {violation}" for violation in result.violations), result, sep="\n", flush=True)
        return result


def _parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m scripts.qualify.soak",
        description="Run examples/production under load, with random operations and faults. It needs root.",
    )
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="default: a random one")
    parser.add_argument("--minutes", type=float, default=60.0, help="for how long rounds are started (default: 60)")
    parser.add_argument("--no-mesh", dest="mesh", action="store_false", help="create the swarm without the mesh")
    names = [action.name for action in ACTIONS]
    parser.add_argument("--only", nargs="+", choices=names, metavar="ACTION", help=f"draw only from: {' '.join(names)}")
    parser.add_argument("--plant", choices=BUGS, help="plant a bug in a copy of the sources, and run until it is found")
    return parser.parse_args()


if __name__ == "__main__":
    sys.exit(main())

"""Each feature's time through each interface, on a small and a large input, beside Docker or the bare program.

    python -m scripts.bench features [--rounds 3] [--groups NAME...]

The interfaces are the CLI, the Python client, Docker's CLI on swarmpy's Engine API, and the dashboard. Each group gets
a new swarmpy server and a new Docker server, with default settings, on the same disk. The interfaces and the peer take
turns, and each row has the medians. Needs root.
"""

from __future__ import annotations

import argparse
import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

from scripts.bench.dockers import docker_unavailable_reason
from scripts.bench.feature_timing import containers, data, images, listings, services
from scripts.bench.feature_timing.harness import Bench, new_bench
from scripts.bench.report import print_table

GROUPS: Final[Mapping[str, Callable[[Bench], Awaitable[None]]]] = {
    "exec-cp": containers.exec_and_cp,
    "containers": containers.containers,
    "services": services.services,
    "stacks": services.stacks,
    "logs": services.logs,
    "build": images.builds,
    "images": images.images,
    "volumes": data.volumes,
    "backups": data.backups,
    "files": data.files,
    "volumes-roles": listings.volumes_and_roles,
}


async def measure(groups: Sequence[str], rounds: int) -> None:
    rows = []
    for group in groups:
        async with new_bench(rounds) as bench:
            await GROUPS[group](bench)
        rows += bench.rows
    print_table(("work", "interface", "swarmpy, s", "peer", "peer, s", "ratio"), rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--groups", nargs="+", choices=GROUPS, default=list(GROUPS))
    args = parser.parse_args()
    if reason := docker_unavailable_reason():
        print(f"skipped: {reason}")
    else:
        asyncio.run(measure(args.groups, args.rounds))


if __name__ == "__main__":
    main()

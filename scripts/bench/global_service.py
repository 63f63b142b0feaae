"""Time from creating a global service until its task runs on each of a thousand nodes.

    python -m scripts.bench global_service [--workers 1000] [--rounds 5]

The workers and the manager are set up as in `scale`.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
from typing import Final

import msgspec

from scripts.bench.report import format_cell, median, print_table, report
from scripts.bench.scale import measure_create_and_remove, simulated_workers, spread_spec
from scripts.cluster import STOP_TASKS, Cluster
from swarmpy.model.spec.service_spec import ServiceMode
from swarmpy.model.states import ModeKind

TARGET_S: Final = 5.0


async def measure(workers: int, rounds: int) -> None:
    async with Cluster(options=[*STOP_TASKS]) as cluster, simulated_workers() as fleet:
        client = cluster.client
        token = await client.cluster.join_tokens()
        await fleet.run_command("join", workers, token.tokens.worker, token.addr)
        await fleet.run_command("connected")
        mode = ServiceMode(kind=ModeKind.GLOBAL)
        specs = [msgspec.structs.replace(spread_spec(f"agent{number}", 1), mode=mode) for number in range(rounds)]
        runs = [await measure_create_and_remove(client, fleet, spec, workers) for spec in specs]
    ran, removed = zip(*runs, strict=True)
    print_table(
        [f"{workers} workers", "median s", "rounds", "target s"],
        [
            ("global service: create to RUNNING on all nodes", median(ran), " ".join(map(format_cell, ran)), TARGET_S),
            ("global service: remove to all tasks deleted", median(removed), " ".join(map(format_cell, removed)), None),
        ],
    )
    report("global_service", median(ran), None, "s", workers=workers, target=TARGET_S)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--workers", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    asyncio.run(measure(args.workers, args.rounds))
    return 0


if __name__ == "__main__":
    sys.exit(main())

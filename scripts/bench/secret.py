"""Time to distribute a 100 KB secret to 1,000 tasks on 100 workers.

    python -m scripts.bench secret [--workers 100] [--tasks 1000] [--bytes 100000] [--rounds 5]

Measures from `create` until all tasks are RUNNING. By then each task has the file, and each worker has fetched the
secret exactly once. The baseline is the same service without the secret. The workers are simulated as in `scale`, but
write real files.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
from typing import Final

import msgspec

from scripts.bench.report import format_cell, median, print_table, report
from scripts.bench.scale import measure_create_and_remove, simulated_workers, spread_spec
from scripts.cluster import Cluster
from swarmpy.client import SecretSpec
from swarmpy.model.spec.service_spec import FileReference, ServiceSpec

TARGET_S: Final = 2.0


def with_secret(spec: ServiceSpec, name: str) -> ServiceSpec:
    container = msgspec.structs.replace(spec.task.container, secrets=(FileReference(source=name),))
    return msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, container=container))


async def measure(workers: int, tasks: int, size_bytes: int, rounds: int) -> None:
    ours, floor = [], []
    async with Cluster() as cluster, simulated_workers() as fleet:
        client = cluster.client
        token = await client.cluster.join_tokens()
        await fleet.run_command("join", workers, token.tokens.worker, token.addr)
        await fleet.run_command("connected")
        for number in range(rounds):
            name = f"secret{number}"
            await client.secrets.create(SecretSpec(name=name, data=os.urandom(size_bytes)))
            ours.append(
                (await measure_create_and_remove(client, fleet, with_secret(spread_spec(name, tasks), name), tasks))[0]
            )
            await fleet.run_command("fetched", workers)
            floor.append(
                (await measure_create_and_remove(client, fleet, spread_spec(f"plain{number}", tasks), tasks))[0]
            )
    print_table(
        [f"{tasks} tasks on {workers} workers", "median s", "rounds", "target s"],
        [
            (f"with a secret of {size_bytes} bytes", median(ours), " ".join(map(format_cell, ours)), TARGET_S),
            ("without", median(floor), " ".join(map(format_cell, floor)), None),
        ],
    )
    report("secret", median(ours), median(floor), "s", tasks=tasks, workers=workers, target=TARGET_S)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--workers", type=int, default=100)
    parser.add_argument("--tasks", type=int, default=1000)
    parser.add_argument("--bytes", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    asyncio.run(measure(args.workers, args.tasks, args.bytes, args.rounds))
    return 0


if __name__ == "__main__":
    sys.exit(main())

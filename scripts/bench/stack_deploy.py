"""The time of `stack deploy` for a chain of dependent services, and for an unchanged stack over a slow link.

    python -m scripts.bench stack_deploy [--rounds 3] [--round-trip-ms 100]

A deployer on another host deploys plain processes with the default settings, through the user port. The times are those
of the whole command, including the start of the CLI. In a chain, each service waits until the one before it is ready.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from scripts.bench.developer import CLIENT_HOST_NUMBER, STACK, USER_PORT, Host
from scripts.bench.report import median, print_table, report
from scripts.cluster import Cluster, Namespaces, until
from scripts.cluster.node import PROGRAM
from scripts.cluster.slow_switch import delayed

CHAIN_LENGTH: Final = 5
UNCHANGED_SERVICES: Final = 20
TARGET_RATIO: Final = 1.5
TARGET_UNCHANGED_S: Final = 3.0


async def time_deploy(host: Host, file: Path, services: int, version: int, *, is_chain: bool) -> float:
    declared = {}
    for number in range(services):
        dependency = {f"s{number - 1}": {"condition": "service_healthy"}} if is_chain and number else {}
        declared[f"s{number}"] = {"command": f"sleep {100_000 + version}", "depends_on": dependency}
    await asyncio.to_thread(file.write_text, json.dumps({"x-swarmpy": {"runtime": "process"}, "services": declared}))
    started_s = time.monotonic()
    return await host.run(str(PROGRAM), "stack", "deploy", "-c", str(file), f"{STACK}{services}") - started_s


async def measure(file: Path, rounds: int, round_trip_ms: float) -> None:
    network = Namespaces()
    async with Cluster(network=network) as cluster:
        await cluster.manager.cli("swarm", "update", f"--user-port={USER_PORT}")
        grant = ("--role=deployer", f"--stack={STACK}*", "--allow=process", "--allow=managers")
        token = await cluster.manager.cli("token", "create", *grant, "dev")
        await until(lambda: USER_PORT in cluster.manager.listening_ports(), what="the user port is open")
        access = {"SWARMPY_HOST": cluster.manager.address, "SWARMPY_TOKEN": token.out.strip()}
        host = Host(network.locate(CLIENT_HOST_NUMBER), {**os.environ, **access})
        update_s = {}
        for services in (1, CHAIN_LENGTH):
            times = [await time_deploy(host, file, services, version, is_chain=True) for version in range(rounds + 1)]
            update_s[services] = median(times[1:])
        await time_deploy(host, file, UNCHANGED_SERVICES, 0, is_chain=False)
        with delayed(network, (1, CLIENT_HOST_NUMBER), round_trip_ms / 1000):
            # Warm up without timing, since the delaying switch may still be starting.
            await time_deploy(host, file, UNCHANGED_SERVICES, 0, is_chain=False)
            times = [await time_deploy(host, file, UNCHANGED_SERVICES, 0, is_chain=False) for _ in range(rounds)]
    ratio, unchanged_s = update_s[CHAIN_LENGTH] / update_s[1], median(times)
    print_table(
        ["deploy", "s", "target s"],
        [
            ("an update of 1 service", update_s[1], ""),
            (f"an update of a chain of {CHAIN_LENGTH}", update_s[CHAIN_LENGTH], TARGET_RATIO * update_s[1]),
            (f"{UNCHANGED_SERVICES} unchanged services at {round_trip_ms:.0f} ms", unchanged_s, TARGET_UNCHANGED_S),
        ],
    )
    report("stack_deploy", unchanged_s, None, "s", chain_ratio=ratio, target=TARGET_UNCHANGED_S)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--round-trip-ms", type=float, default=100.0)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(measure(Path(directory, "compose.yaml"), args.rounds, args.round_trip_ms))
    return 0


if __name__ == "__main__":
    sys.exit(main())

"""Image pull speed from a local registry, compared with `ctr image pull`.

The clients alternately pull and unpack the same image of incompressible layers from Debian's docker-registry on
loopback, each time into a fresh containerd. Run `python -m scripts.bench.pull [--size-mb 2000] [--layers 20]` as root.
The ratio compares speeds, so above 1 means that swarmpy is faster.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import subprocess
import sys
import time
from typing import Final

from scripts.bench.report import median, print_table, report
from swarmpy.registry.settings import RegistrySettings
from swarmpy.util.clock import SystemClock
from swarmpy.worker.image.store import ImageStore
from tests.support import needs
from tests.support.containerd_process import NAMESPACE, ContainerdProcess
from tests.support.docker_registry import DockerRegistry
from tests.support.images import Entry, ImageBuilder, push, tar_bytes

DRIVER: Final = "overlayfs"
NAME: Final = "bench/big"
MB: Final = 1_000_000
FILES: Final = 20


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size-mb", type=int, default=2000, help="total size of all layers")
    parser.add_argument("--layers", type=int, default=20)
    parser.add_argument("--rounds", type=int, default=3, help="pulls per client")
    parser.add_argument(
        "--layers-at-once", type=int, default=3, help="concurrent layer downloads; ctr also defaults to 3"
    )
    args = parser.parse_args()
    if missing := needs.unmet("root", "containerd", "docker-registry"):
        print(f"skipped: {needs.remedies(missing)}")
        return 0
    with DockerRegistry() as registry:
        publish(registry, args.size_mb, args.layers)
        rows = []
        for number in range(args.rounds):
            # Alternate the order, so that rising background load does not bias the result.
            order = (pull_with_swarmpy, pull_with_ctr) if number % 2 == 0 else (pull_with_ctr, pull_with_swarmpy)
            taken = {client: time_pull(client, registry, args.layers_at_once) for client in order}
            rows.append(
                (
                    number + 1,
                    taken[pull_with_swarmpy],
                    taken[pull_with_ctr],
                    taken[pull_with_ctr] / taken[pull_with_swarmpy],
                )
            )
    print_table(("round", "swarmpy s", "ctr s", "speed ratio"), rows)
    mine, theirs = (median([row[column] for row in rows]) for column in (1, 2))
    speeds = (args.size_mb / mine, args.size_mb / theirs)
    report("pull", speeds[0], round(speeds[1], 4), "MB/s", size_mb=args.size_mb, layers=args.layers, rounds=args.rounds)
    return 0


def publish(registry: DockerRegistry, size_mb: int, layers: int) -> None:
    """Push an image whose layers contain random files, generating one layer at a time."""
    each = size_mb * MB // layers // FILES
    builder = ImageBuilder()
    for layer in range(layers):
        rng = random.Random(layer)
        files = [Entry(f"files/{layer}/{number}", rng.randbytes(each)) for number in range(FILES)]
        builder.raw_layer(tar_bytes(files))
    push(registry.url, NAME, "1", builder.build())


def time_pull(client: object, registry: DockerRegistry, concurrency: int) -> float:
    """Return the seconds that a client takes to pull the image into a fresh containerd."""
    assert callable(client)
    with ContainerdProcess() as containerd:
        asyncio.run(_wait_until_ready(containerd))
        os.sync()
        taken_s: float = client(containerd, registry, concurrency)
        return taken_s


def pull_with_swarmpy(containerd: ContainerdProcess, registry: DockerRegistry, concurrency: int) -> float:
    async def pull() -> float:
        client = await containerd.client()
        settings = RegistrySettings(layers_at_once=concurrency)
        images = ImageStore(client, DRIVER, settings, clock=SystemClock(), rng=random.Random())
        try:
            started_s = time.perf_counter()
            await images.ensure(f"{registry.host}/{NAME}:1")
            return time.perf_counter() - started_s
        finally:
            await client.close()

    return asyncio.run(pull())


def pull_with_ctr(containerd: ContainerdProcess, registry: DockerRegistry, concurrency: int) -> float:
    address = ["ctr", "--address", str(containerd.socket), "--namespace", NAMESPACE]
    pull = ["image", "pull", "--plain-http", "--max-concurrent-downloads", str(concurrency)]
    started_s = time.perf_counter()
    subprocess.run([*address, *pull, f"{registry.host}/{NAME}:1"], check=True, stdout=subprocess.DEVNULL)
    return time.perf_counter() - started_s


async def _wait_until_ready(containerd: ContainerdProcess) -> None:
    await (await containerd.client()).close()


if __name__ == "__main__":
    sys.exit(main())

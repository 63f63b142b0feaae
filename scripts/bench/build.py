"""`swarmpy build` of a one-line change on a large base image, against buildah alone.

    python -m scripts.bench build [--megabytes 500] [--rounds 7]

Needs root. Both use the same warm buildah storage, and take turns. `swarmpy build` ends when the node can run the
image; buildah leaves it in its own storage. `swarmpy image ls` shows what any command costs that calls the node.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import subprocess
import sys
import time
from typing import Final

from scripts.bench.application import Application
from scripts.bench.report import median, print_table, report
from scripts.cluster import Cluster
from scripts.cluster.node import PROGRAM

TARGET_RATIO: Final = 1.5


async def measure(megabytes: int, rounds: int) -> None:
    async with Cluster() as cluster:
        app = await asyncio.to_thread(Application, cluster.root / "client", megabytes)
        swarmpy = (str(PROGRAM), "--state-dir", str(cluster.manager.state_dir))
        commands = {
            "swarmpy build": (*swarmpy, "build", "--tag=app", str(app.context)),
            "buildah": ("buildah", "build", "--format=docker", "--layers", "--pull=never", "-t=app", str(app.context)),
            "swarmpy image ls": (*swarmpy, "image", "ls"),
        }

        def timed(*command: str) -> float:
            app.edit()
            started_s = time.perf_counter()
            subprocess.run(command, env=app.environ, check=True, stdout=subprocess.DEVNULL)
            return time.perf_counter() - started_s

        await asyncio.to_thread(timed, *swarmpy, "load", "--input", str(app.base_archive))
        print(f"first build: {await asyncio.to_thread(timed, *commands['swarmpy build']):.1f} s", flush=True)
        await asyncio.to_thread(os.sync)
        rows = [tuple([await asyncio.to_thread(timed, *each) for each in commands.values()]) for _ in range(rounds)]
        shown = await cluster.manager.cli("run", "--rm", "--network=none", "app", "head", "-n1", "/app/version")
        if int(shown.out) != app.version - len(commands) + 1:
            raise RuntimeError(f"the node runs version {shown.out.strip()}, not the last one built")
    print_table([f"{name} s" for name in commands], rows)
    ours_s, buildah_s, start_s = (median(column) for column in zip(*rows, strict=True))
    report("build", ours_s, round(buildah_s, 4), "s", target=TARGET_RATIO, image_ls_s=round(start_s, 4), mb=megabytes)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=500, help="size of the base image")
    parser.add_argument("--rounds", type=int, default=7)
    options = parser.parse_args()
    asyncio.run(measure(options.megabytes, options.rounds))
    return 0


if __name__ == "__main__":
    sys.exit(main())

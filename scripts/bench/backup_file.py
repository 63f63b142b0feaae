"""One file from a large backup: its download and its restore, against `restic dump`.

    python -m scripts.bench backup_file [--megabytes 2000] [--small-files 1000]

Needs root, restic 0.18, and disk space for two copies. The data is incompressible, and the target is a directory. Our
times include the start of the CLI.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import statistics
import subprocess
import sys
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from scripts.bench.backup import back_up, timed, wait_for_trials
from scripts.bench.move import VOLUME, data_dir, fill
from scripts.bench.report import print_table, report
from swarmpy.client import BackupMode, BackupPolicy
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import MountType
from swarmpy.model.storage.backup_target import TargetAccess
from swarmpy.security.recovery_key import repository_access
from tests.support.overlay_swarm import OverlaySwarm, service

MAX_EXTRA_S: Final = 2.0
_RUNS: Final = 3


async def measure(megabytes: int, small_files: int) -> None:
    async with OverlaySwarm(1) as swarm:
        node, client, target = swarm.manager, swarm.client, swarm.root / "target"
        target.mkdir()
        key = await client.backups.add_target("main", str(target))
        spec = service("db", mounts=(Mount(type=MountType.VOLUME, source=VOLUME, target="/d"),))
        await swarm.create(replace(spec, backup=BackupPolicy(schedule="@yearly", mode=BackupMode.LIVE)))
        await swarm.running("db", 1)
        await asyncio.to_thread(fill, data_dir(node), megabytes, small_files)
        (wanted := data_dir(node) / "wanted").write_bytes(content := os.urandom(1_000_000))
        await back_up(client)
        await wait_for_trials(client)
        password = repository_access(TargetAccess(url=str(target), recovery_key=key), VOLUME).password
        variables = {"PATH": os.environ["PATH"], "HOME": str(swarm.root), "RESTIC_PASSWORD": password}
        dump = ("restic", f"--repo={target}/volume-{VOLUME}", "dump", "--tag=backup", "latest", "/_data/wanted")
        work: dict[str, Callable[[], Awaitable[object]]] = {
            "restic dump": lambda: asyncio.to_thread(
                subprocess.run, [*dump, f"--target={wanted}"], env=variables, check=True, capture_output=True
            ),
            "download": lambda: node.cli("backup", "download", "-o", str(wanted), VOLUME, "wanted"),
            "restore": lambda: node.cli("volume", "restore", "--path", "wanted", VOLUME),
        }
        times_s: dict[str, list[float]] = {name: [] for name in work}
        for name in [*work] * _RUNS:
            wanted.unlink()
            times_s[name].append(await timed(work[name]()))
            if wanted.read_bytes() != content:
                raise RuntimeError(f"{name} returned other data")
    medians_s = {name: statistics.median(runs_s) for name, runs_s in times_s.items()}
    print_table(["command", "median s"], list(medians_s.items()))
    for name in ("download", "restore"):
        extra_s = medians_s[name] - medians_s["restic dump"]
        report(f"backup_file_{name}", extra_s, None, "s longer", target=MAX_EXTRA_S, megabytes=megabytes)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=2000)
    parser.add_argument("--small-files", type=int, default=1000)
    options = parser.parse_args()
    asyncio.run(measure(options.megabytes, options.small_files))
    return 0


if __name__ == "__main__":
    sys.exit(main())

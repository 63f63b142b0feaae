"""Backup and restore of a volume, against restic run by hand on the same data: speed, and our processes' memory.

    python -m scripts.bench backup [--megabytes 5000] [--small-files 0] [--no-comparison]
    python -m scripts.bench backup --trial --megabytes 0 --small-files 100000 [--delay-ms 40]

Needs root, restic 0.18, and disk space for five copies. The data is incompressible, and the target is a directory. Both
sides start without a repository, and our restore includes stopping and starting the task.

`--trial` compares `backup verify` with `restic restore`, and a backup during a read-back with one alone. It needs
rclone, whose REST server is its target, behind a proxy that delays each request.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import math
import os
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from scripts.bench.idle import memory_mb
from scripts.bench.move import VOLUME, count_sessions, data_dir, fill
from scripts.bench.report import print_table, report
from scripts.cluster import Node
from swarmpy.backup.restic.process import build_command
from swarmpy.client import BackupMode, BackupPolicy, BackupWork, Client
from swarmpy.linux import proc
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import MountType
from swarmpy.security.recovery_key import repository_access
from tests.support.backup_servers import rest_server
from tests.support.heartbeats import fast_heartbeats
from tests.support.overlay_swarm import OverlaySwarm, service
from tests.support.target_proxy import TargetProxy, proxy_for

SPEED_TARGET: Final = 0.9
TRIAL_TARGET: Final = 2.0
_SAMPLE_INTERVAL_S: Final = 0.5
_POLL_INTERVAL_S: Final = 0.01


async def timed(work: Awaitable[object]) -> float:
    await asyncio.to_thread(os.sync)
    started_s = time.monotonic()
    await work
    return time.monotonic() - started_s


async def by_hand(directory: Path, script: str) -> None:
    environment = {"PATH": os.environ["PATH"], "HOME": str(directory), "RESTIC_PASSWORD": "bench"}
    environment["RESTIC_REPOSITORY"] = str(directory / "repository")
    await asyncio.to_thread(subprocess.run, ["sh", "-ec", script], cwd=directory, env=environment, check=True)


async def back_up(client: Client) -> None:
    for status in await client.backups.wait(await client.backups.start("db")):
        if status.backup.error:
            raise RuntimeError(f"the backup failed: {status.backup.error}")


async def restore(client: Client) -> None:
    if error := (await client.transfers.wait((await client.backups.restore([VOLUME])).id)).error:
        raise RuntimeError(f"the restore failed: {error}")


async def wait_for_trials(client: Client) -> None:
    """Wait for the work that follows a first backup, so that it does not run during a measurement."""
    while True:
        statuses = [backup for backup in await client.backups.list() if backup.latest or not backup.volume]
        if all(status.trial.ended_at and not status.backup.running_since for status in statuses):
            return
        await asyncio.sleep(_SAMPLE_INTERVAL_S)


async def sample_memory(node: Node, peaks_mb: dict[str, float]) -> None:
    daemons = {name: node.pid(name) for name in ("manager", "worker")}
    while True:
        children = proc.read(daemons["worker"], f"task/{daemons['worker']}/children").split()
        for name, pid in (*daemons.items(), *(("restic", int(child)) for child in children)):
            with contextlib.suppress(OSError):  # restic has ended
                peaks_mb[name] = max(peaks_mb[name], memory_mb(pid)[0])
        await asyncio.sleep(_SAMPLE_INTERVAL_S)


async def measure(megabytes: int, small_files: int, *, compare: bool) -> None:
    async with OverlaySwarm(1) as swarm, fast_heartbeats(swarm):
        node, client, target, manual = swarm.manager, swarm.client, swarm.root / "target", swarm.root / "manual"
        target.mkdir()
        manual.mkdir()
        await client.backups.add_target("main", str(target))
        spec = service("db", mounts=(Mount(type=MountType.VOLUME, source=VOLUME, target="/d"),))
        await swarm.create(replace(spec, backup=BackupPolicy(schedule="@yearly", mode=BackupMode.LIVE)))
        await swarm.running("db", 1)
        await asyncio.to_thread(fill, data_dir(node), megabytes, small_files)
        work = {
            "backup": (partial(back_up, client), f"restic -q init; restic -q backup {data_dir(node)}"),
            "restore": (partial(restore, client), "restic -q restore --sparse --target out latest; sync -f out"),
        }
        sessions, peaks_mb = count_sessions(swarm), dict.fromkeys(("manager", "worker", "restic"), 0.0)
        ours_s, theirs_s = {}, {}
        async with asyncio.TaskGroup() as group:
            sampling = group.create_task(sample_memory(node, peaks_mb))
            for name, (ours, script) in work.items():
                await wait_for_trials(client)
                theirs_s[name] = await timed(by_hand(manual, script)) if compare else math.nan
                ours_s[name] = await timed(ours())
                print(f"{name}: {ours_s[name]:.1f} s", flush=True)
            sampling.cancel()
        timeouts = count_sessions(swarm) - sessions
        headers = ["work", "swarmpy s", "by hand s", "missed heartbeats", "peak MB: manager", "worker", "restic"]
        print_table(headers, [(name, ours_s[name], theirs_s[name], timeouts, *peaks_mb.values()) for name in ours_s])
    extra = {"megabytes": megabytes, "small_files": small_files, "heartbeat_timeouts": timeouts}
    for name, seconds in ours_s.items() if compare else ():
        report(f"{name}_speed", theirs_s[name] / seconds, None, "of restic by hand", target=SPEED_TARGET, **extra)


@dataclass(frozen=True, slots=True)
class RemoteTarget:
    """A node whose service `db` has had one backup, in a target behind `proxy`. Its repository is in `directory`."""

    node: Node
    proxy: TargetProxy
    directory: Path

    async def restic(self, *arguments: str) -> str:
        """Run restic through the proxy, without the node's cache."""
        access = repository_access(self.proxy.target, VOLUME)
        with contextlib.ExitStack() as cleanup:
            restic = build_command("restic", access, self.directory.parent, os.environ, cleanup)
            async with restic.start(*arguments, wrapper=self.node.location.nsenter) as output:
                return (await output.read()).decode()


@contextlib.asynccontextmanager
async def remote_target(megabytes: int, small_files: int) -> AsyncIterator[RemoteTarget]:
    policy = BackupPolicy(schedule="@yearly", max_pause_s=120.0)
    async with OverlaySwarm(1) as swarm:
        node, client = swarm.manager, swarm.client
        with rest_server(swarm.root) as target, proxy_for(target, node.location.netns) as proxy:
            url, key = proxy.target.url, target.recovery_key
            await client.backups.add_target("main", url, credentials=target.credentials, recovery_key=key)
            spec = service("db", mounts=(Mount(type=MountType.VOLUME, source=VOLUME, target="/d"),))
            await swarm.create(replace(spec, backup=policy))
            await swarm.running("db", 1)
            await asyncio.to_thread(fill, data_dir(node), megabytes, small_files)
            await back_up(client)
            await wait_for_trials(client)
            yield RemoteTarget(node, proxy, swarm.root / f"rest/prod/volume-{VOLUME}")


async def verify(client: Client) -> None:
    for status in await client.backups.wait(await client.backups.start("db", BackupWork.TRIAL), BackupWork.TRIAL):
        if status.trial.error:
            raise RuntimeError(f"the read-back failed: {status.trial.error}")


async def time_until_running(client: Client, work: BackupWork) -> float:
    """Return how long it takes until the volume's backup or read-back has started."""
    started_s = time.monotonic()
    while True:
        if any(backup.volume and backup.work(work).running_since for backup in await client.backups.list()):
            return time.monotonic() - started_s
        await asyncio.sleep(_POLL_INTERVAL_S)


async def measure_trial(megabytes: int, small_files: int, delay_s: float) -> None:
    async with remote_target(megabytes, small_files) as target:
        client, proxy, rows = target.node.client, target.proxy, {}
        proxy.delay_s = delay_s

        async def add_row(name: str, work: Awaitable[object]) -> None:
            proxy.requests.clear()
            rows[name] = await timed(work), len(proxy.requests)

        restore = ("restore", "--no-lock", "--tag=backup", f"--target={target.directory.with_name('out')}", "latest")
        await add_row("restic restore", target.restic(*restore))
        await add_row("read-back", verify(client))
        await add_row("backup", back_up(client))
        await wait_for_trials(client)
        async with asyncio.TaskGroup() as group:
            group.create_task(verify(client))
            await time_until_running(client, BackupWork.TRIAL)
            delay = group.create_task(time_until_running(client, BackupWork.BACKUP))
            await add_row("backup during a read-back", back_up(client))
    print_table(["work", "s", "requests"], [(name, *row) for name, row in rows.items()])
    extra = {"megabytes": megabytes, "small_files": small_files, "delay_s": delay_s}
    report("trial_restore", rows["read-back"][0], rows["restic restore"][0], "s", target=TRIAL_TARGET, **extra)
    report("backup_start_during_trial", delay.result(), None, "s", **extra)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=5000)
    parser.add_argument("--small-files", type=int, default=0)
    parser.add_argument("--no-comparison", action="store_true", help="do not run restic by hand")
    parser.add_argument("--trial", action="store_true", help="measure the read-back instead")
    parser.add_argument("--delay-ms", type=float, default=40.0, help="the delay of each request, for --trial")
    options = parser.parse_args()
    if options.trial:
        asyncio.run(measure_trial(options.megabytes, options.small_files, options.delay_ms / 1000))
    else:
        asyncio.run(measure(options.megabytes, options.small_files, compare=not options.no_comparison))
    return 0


if __name__ == "__main__":
    sys.exit(main())

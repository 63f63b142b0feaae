"""The files that an application has written into its container, beside Docker Compose, and the time of a restart.

    python -m scripts.bench kept_files [--megabytes 1000] [--rounds 9]

Both sides get an upload before each step. The restart is compared with that of a replica which starts fresh, because
the same files are in a cache directory.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from scripts.bench.dockers import DockerDaemon
from scripts.bench.report import median, print_table, report
from scripts.cluster import until
from swarmpy.model.workload.task import Task
from tests.support.docker_cli import Docker
from tests.support.images import busybox_entries, tar_bytes
from tests.support.overlay_swarm import IMAGE, OverlaySwarm

SCRIPT: Final = "trap 'exit 1' USR1; sleep 3600 & wait"
STEPS: Final = ("crash", "reboot", "same deploy", "changed deploy", "rollback", "drain")
WRITE: Final = "mkdir -p /app; echo x >/app/{0}"
READ: Final = "mkdir -p /app; ls /app"
FILES_PER_MEGABYTE: Final = 4


def write_project(file: Path, version: int, **deploy_keys: object) -> None:
    service = {"image": IMAGE, "command": ["sh", "-c", SCRIPT], "restart": "always", "network_mode": "none"}
    settings = {"environment": [f"VERSION={version}"], "stop_signal": "SIGKILL"}
    deploy = {"deploy": {"update_config": {"monitor": "1ms"}, "rollback_config": {"monitor": "1ms"}, **deploy_keys}}
    file.write_text(json.dumps({"services": {"app": service | settings | deploy}}))


async def deploy(swarm: OverlaySwarm, file: Path, stack: str) -> Task:
    await swarm.manager.cli("stack", "deploy", "--resolve-image=never", "-c", str(file), stack)
    return (await swarm.running(f"{stack}_app", 1))[0]


async def next_task(swarm: OverlaySwarm, service: str, old: Task) -> Task:
    async def found() -> list[Task]:
        return [task for task in await swarm.tasks(service) if task.is_endpoint and task.id != old.id]

    return (await until(found, what=f"{service} has a new task"))[0]


async def reboot_node_of(swarm: OverlaySwarm, task: Task) -> None:
    node = next(node for node in swarm.nodes if (node.state_dir / "tasks" / task.id).exists())
    node.power_off()
    node.start()
    await node.ready()


async def files_on_swarmpy(swarm: OverlaySwarm, file: Path) -> list[set[str]]:
    """Return the uploads that the replica has after each step."""
    write_project(file, 1)
    task, found = await deploy(swarm, file, "site"), []
    for number, step in enumerate(STEPS):
        swarm.run_in(task, "sh", "-c", WRITE.format(number))
        if step == "crash":
            os.kill(task.pid, signal.SIGUSR1)
        elif step == "reboot":
            await reboot_node_of(swarm, task)
        elif step == "drain":
            await swarm.manager.cli("node", "update", "--availability=drain", task.node_id)
        elif step == "rollback":
            await swarm.manager.cli("service", "rollback", "site_app")
        else:
            write_project(file, 2 if step == "changed deploy" else 1)
            await deploy(swarm, file, "site")
        task = (
            (await swarm.running("site_app", 1))[0]
            if step == "same deploy"
            else await next_task(swarm, "site_app", task)
        )
        found.append(set(swarm.run_in(task, "sh", "-c", READ).stdout.split()))
    return found


async def words_on_compose(
    swarm: OverlaySwarm, image: str, project: Path, set_version: Callable[[int], object], write: str, read: str
) -> list[set[str]]:
    """Run the script `write` before each step, and return the words that the script `read` prints after each.

    Compose has no drain, so that step does nothing. Its reboot is a restart of dockerd.
    """
    daemon = DockerDaemon(swarm.root / "docker", swarm.manager.location)
    docker = Docker(swarm.manager, here=project, environ={"DOCKER_HOST": f"unix://{daemon.socket}"})

    async def run(line: str, stdin: bytes = b"") -> str:
        if (done := await docker(line, stdin)).status:
            raise RuntimeError(f"docker {line}: {done.err}")
        return done.out

    async def is_running() -> bool:
        return not (await docker("compose exec -T app true")).status

    daemon.start()
    try:
        await until(daemon.is_responding, what="dockerd responds")
        await run(f"import - {image}", tar_bytes(busybox_entries()))
        set_version(1)
        await run("compose up -d")
        found = []
        for number, step in enumerate(STEPS):
            await run(f"compose exec -T app sh -c '{write.format(number)}'")
            if step == "crash":
                await docker("compose exec -T app kill -USR1 1")
                await asyncio.sleep(1)
            elif step == "reboot":
                await asyncio.to_thread(daemon.stop)
                daemon.start()
            elif step != "drain":
                set_version(2 if step == "changed deploy" else 1)
                await run("compose up -d")
            await until(is_running, what="the container runs")
            found.append(set((await run(f"compose exec -T app sh -c '{read}'")).split()))
        return found
    finally:
        daemon.api.close()
        await asyncio.to_thread(daemon.stop)
        daemon.unmount()


def fill(directory: Path, megabytes: int) -> None:
    if not directory.exists():
        directory.mkdir()
        for number in range(megabytes * FILES_PER_MEGABYTE):
            with (directory / str(number)).open("wb") as output:
                os.posix_fallocate(output.fileno(), 0, 10**6 // FILES_PER_MEGABYTE)


async def time_restarts(swarm: OverlaySwarm, file: Path, directory: str, megabytes: int, rounds: int) -> float:
    """Return the median time from `kill -9` until the next task runs, in milliseconds, with files in `directory`."""
    task, times_ms = await deploy(swarm, file, directory), []
    for _ in range(rounds):
        await asyncio.to_thread(fill, Path(f"/proc/{task.pid}/root/{directory}"), megabytes)
        await asyncio.sleep(1)
        killed_at = time.time()
        os.kill(task.pid, signal.SIGKILL)
        task = await next_task(swarm, f"{directory}_app", task)
        times_ms.append(1e3 * (task.ready_since - killed_at))
    await swarm.remove(f"{directory}_app")
    return median(times_ms)


async def measure(megabytes: int, rounds: int) -> None:
    with tempfile.TemporaryDirectory() as directory:
        (file := Path(directory, "site", "compose.yaml")).parent.mkdir()
        async with OverlaySwarm(2) as swarm:
            await swarm.manager.cli("swarm", "update", "--task-history-limit=1")
            ours = await files_on_swarmpy(swarm, file)
            theirs = await words_on_compose(swarm, IMAGE, file.parent, partial(write_project, file), WRITE, READ)
            write_project(file, 1, restart_policy={"delay": "0s"})
            kept_ms = await time_restarts(swarm, file, "uploads", megabytes, rounds)
            fresh_ms = await time_restarts(swarm, file, "cache", megabytes, rounds)
    rows = list(zip(STEPS, ours, theirs, strict=True))
    print_table(["after", "uploads", "with Compose"], [(step, len(own), len(other)) for step, own, other in rows])
    report("kept_files_missing", sum(len(other - own) for step, own, other in rows if step != "drain"), None, "files")
    report("kept_files_restart", kept_ms, round(fresh_ms, 1), "ms", peer_is="a restart with fresh files")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=9)
    args = parser.parse_args()
    asyncio.run(measure(args.megabytes, args.rounds))
    return 0


if __name__ == "__main__":
    sys.exit(main())

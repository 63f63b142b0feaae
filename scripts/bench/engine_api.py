"""Docker clients against swarmpy and against dockerd, in interleaved runs: run, list, exec streaming and memory.

python -m scripts.bench engine_api [--rounds 7] [--services 1000]
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import subprocess
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scripts.bench.dockers import SEARCH_PATH, DockerApi, DockerSwarm, docker_unavailable_reason
from scripts.bench.idle import memory_mb
from scripts.bench.report import format_cell, median, print_table, report
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceMode, ServiceSpec, TaskSpec
from tests.support.images import busybox_entries, tar_bytes
from tests.support.single_node import single_node

IMAGE: Final = "bench:1"
CONTAINERS: Final = 100
LISTS: Final = 100
STREAMED_MB: Final = 100
TARGETS: Final = {"run": 0.8, "list": 1.0, "exec": 1.0}
"""The maximum ratio of swarmpy's time to Docker's."""


@dataclass
class Engine:
    """An engine under test, identified by its API socket."""

    name: str
    socket: Path

    async def docker(self, *args: str, stdin: bytes | None = None) -> float:
        """Run the Docker CLI, and return its duration in seconds."""
        command = ["docker", "-H", f"unix://{self.socket}", *args]
        environ = {**os.environ, "PATH": SEARCH_PATH}
        started_s = time.perf_counter()
        await asyncio.to_thread(
            subprocess.run,
            command,
            input=stdin,
            stdin=subprocess.DEVNULL if stdin is None else None,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            check=True,
            env=environ,
        )
        return time.perf_counter() - started_s

    async def prepare(self) -> None:
        await self.docker("import", "-", IMAGE, stdin=tar_bytes(busybox_entries()))
        await self.docker("run", "-d", "--name", "busy", IMAGE, "sleep", "100000")
        api = DockerApi(self.socket)
        for number in range(CONTAINERS - 1):
            await api.call("POST", f"/containers/create?name=c{number}", {"Image": IMAGE, "Cmd": ["true"]})
        api.close()

    async def run(self) -> float:
        return await self.docker("run", "--rm", IMAGE, "true")

    async def list(self) -> float:
        """Return the mean seconds per container listing on a keep-alive connection."""
        api = DockerApi(self.socket)
        await api.call("GET", "/version")  # open the connection before timing
        started_s = time.perf_counter()
        for _ in range(LISTS):
            assert len(await api.call("GET", "/containers/json?all=1")) == CONTAINERS
        taken_s = time.perf_counter() - started_s
        api.close()
        return taken_s / LISTS

    async def exec(self) -> float:
        return await self.docker("exec", "-i", "busy", "cat", stdin=bytes(STREAMED_MB * 1_000_000))

    async def services(self) -> float:
        return await self.docker("service", "ls")


async def measure_interleaved(
    rounds: int, sides: Sequence[Engine], measure: Callable[[Engine], Awaitable[float]]
) -> list[float]:
    """Return each engine's median, excluding the first round as warm-up."""
    taken: list[list[float]] = [[] for _ in sides]
    for _ in range(rounds + 1):
        for side, found in zip(sides, taken, strict=True):
            found.append(await measure(side))
    return [median(found[1:]) for found in taken]


async def measure(rounds: int, services: int) -> None:
    async with DockerSwarm(1, options=("--storage-driver=overlay2",)) as dockers, single_node() as node:
        daemon = dockers.daemons[0]
        ours, theirs = Engine("swarmpy", node.state_dir / "run" / "docker.sock"), Engine("Docker", daemon.socket)
        await asyncio.gather(ours.prepare(), theirs.prepare())
        rows = {}
        for name, what in (("run", Engine.run), ("list", Engine.list), ("exec", Engine.exec)):
            a, b = rows[name] = await measure_interleaved(rounds, (ours, theirs), what)
            report(f"engine_api {name}", a, round(b, 4), "s")
        record = json.loads((node.state_dir / "run" / "engineapi.pid").read_text())
        resident_mb = memory_mb(record["pid"])[0]
        await ours.docker("swarm", "init", "--advertise-addr", node.address)
        for number in range(services):
            task = TaskSpec(container=ContainerSpec(image=IMAGE))
            await node.client.services.create(ServiceSpec(name=f"s{number}", task=task, mode=ServiceMode(replicas=0)))
        (services_s,) = await measure_interleaved(rounds, (ours,), Engine.services)
    print_table(
        ("what", "swarmpy", "Docker", "ratio", "max ratio"),
        [(f"{name}, s", a, b, a / b, TARGETS[name]) for name, (a, b) in rows.items()],
    )
    print(f"`docker service ls` with {services} services: {format_cell(services_s)} s (target 0.3)")
    print(f"resident memory under load: {format_cell(resident_mb)} MB (target 60)")
    report("engine_api service ls", services_s, None, "s", services=services)
    report("engine_api resident", resident_mb, None, "MB")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--services", type=int, default=1000)
    options = parser.parse_args()
    if reason := docker_unavailable_reason():
        print(f"skipped: {reason}")
        return
    asyncio.run(measure(options.rounds, options.services))


if __name__ == "__main__":
    main()

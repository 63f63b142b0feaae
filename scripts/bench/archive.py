"""The release archive beside a pip installation and beside Docker: idle memory, `service ls` and the load balancer.

    python -m scripts.bench archive [--rounds 9] [--only-assembly]

It first measures how long the CLI takes to assemble an archive from downloaded parts, and to find it in the cache.

The archive is the one of `make archive`, and the pip installation is the one that runs this benchmark. The methods are
those of the benchmarks `idle`, `cli` and `proxy`. Docker's load balancer is docker-proxy.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import platform
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from typing import Final

from scripts.bench import cli, idle, proxy
from scripts.bench.dockers import DockerSwarm, docker_unavailable_reason
from scripts.bench.report import median, print_table, report
from scripts.cluster import ROOT, Cluster
from swarmpy import __version__
from swarmpy.provision.assembly.assembler import Assembler
from swarmpy.provision.assembly.lock import read_lock
from tests.support.installations import run_instead

ASSEMBLY_TARGET_S: Final = 60
SERVICES: Final = 100
CONNECTIONS: Final = 64
COLUMNS: Final = ("archive", "pip", "docker")

Figures = Mapping[str, float]
"""One measurement, by the names in `COLUMNS`. Docker's is missing if it cannot run."""


def built_archive() -> Path:
    """Return the path of this version's archive, after building it if there is none."""
    path = ROOT / f"dist/swarmpy-{__version__}-linux-{platform.machine()}.tar.gz"
    if not path.exists():
        subprocess.run([sys.executable, "-m", "scripts.archive"], cwd=ROOT, check=True)
    return path


async def assembly_s(architecture: str) -> tuple[float, float]:
    """Return the time to assemble an archive without downloads, and the time to take it from the cache."""
    assembler, times_s = Assembler(os.environ, lambda _: None), []
    (await assembler.archive(architecture)).path.unlink()
    for _ in range(2):
        started_s = time.monotonic()
        await assembler.archive(architecture)
        times_s.append(time.monotonic() - started_s)
    return times_s[0], times_s[1]


def cluster_of(release: Path | None, workers: int = 0) -> Cluster:
    """Return a cluster that runs an unpacked archive, or with None, the pip installation."""
    if release is None:
        return Cluster(workers=workers, environ=idle.environment())
    wrap = ("env", "--unset=PYTHONPATH", *run_instead(release / "bin/swarmpyd"))
    return Cluster(workers=workers, environ=idle.environment(), wrap=wrap)


async def idle_memory_mb(release: Path) -> Figures:
    figures = {}
    for name, source in (("archive", release), ("pip", None)):
        async with cluster_of(source, workers=1) as cluster:
            await asyncio.sleep(idle.SETTLE_S)
            figures[name] = sum(idle.memory_mb(pid)[0] for pid in cluster[1].processes())
    if docker_unavailable_reason() is None:
        async with DockerSwarm(2, options=(), role="Worker") as swarm:
            await asyncio.sleep(idle.SETTLE_S)
            daemons = idle.docker_daemons(swarm.daemons[1].pid)
            figures["docker"] = sum(idle.memory_mb(pid)[0] for pid in daemons.values())
    return figures


async def service_ls_ms(release: Path, rounds: int) -> Figures:
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(cluster_of(release))
        await cli.create_services(cluster.client, SERVICES)
        commands: dict[str, Sequence[str | Path]] = {
            "archive": (release / "bin/swarmpy", "--state-dir", cluster[0].state_dir),
            "pip": (Path(sys.executable).with_name("swarmpy"), "--state-dir", cluster[0].state_dir),
        }
        if docker_unavailable_reason() is None:
            (daemon,) = (await stack.enter_async_context(DockerSwarm(1))).daemons
            for number in range(SERVICES):
                task, mode = {"ContainerSpec": {"Image": "unused"}}, {"Replicated": {"Replicas": 0}}
                await daemon.api.call(
                    "POST", "/services/create", {"Name": f"s{number}", "TaskTemplate": task, "Mode": mode}
                )
            commands["docker"] = ("docker", "--host", f"unix://{daemon.socket}")
        times: dict[str, list[float]] = {name: [] for name in commands}
        for _ in range(rounds):
            for name, command in commands.items():
                times[name].append(cli.run_once([*command, "service", "ls"], SERVICES + 1))
    return {name: median(taken) for name, taken in times.items()}


def balancer_rates(release: Path, rounds: int) -> dict[str, Figures]:
    """Return the requests per second of a TCP port, for each kind of load."""
    pythons = {"archive": [str(release / "python/bin/python3"), "-I"], "pip": [sys.executable]}
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        targets = [target for target in proxy.start(Path(directory), stack, pythons, 1) if target.name in COLUMNS]
        load = argparse.Namespace(rounds=rounds, seconds=1, connections=CONNECTIONS, cores=1)
        results = proxy.measure(targets, load)
    return {
        bench: {name: median([sample.rate for sample in found]) for name, found in samples.items()}
        for bench, samples in results.items()
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--only-assembly", action="store_true")
    arguments = parser.parse_args()
    rounds = arguments.rounds
    for architecture in read_lock():
        first_s, cached_s = asyncio.run(assembly_s(architecture))
        report(f"assemble_{architecture}", first_s, None, "s", target=ASSEMBLY_TARGET_S, cached=cached_s)
    if arguments.only_assembly:
        return 0
    with tempfile.TemporaryDirectory() as directory:
        release = Path(directory)
        subprocess.run(["tar", "-xzf", built_archive(), "-C", release, "--strip-components=1"], check=True)
        results = [
            ("idle_rss", "MB", asyncio.run(idle_memory_mb(release))),
            ("service_ls", "ms of CPU time", asyncio.run(service_ls_ms(release, rounds))),
            *((bench, proxy.UNITS[bench], rates) for bench, rates in balancer_rates(release, rounds).items()),
        ]
    print_table(["", "unit", *COLUMNS], [(name, unit, *map(found.get, COLUMNS)) for name, unit, found in results])
    for name, unit, found in results:
        report(f"archive_{name}", found["archive"], found["pip"], unit, peer_is="pip", docker=found.get("docker"))
    return 0


if __name__ == "__main__":
    sys.exit(main())

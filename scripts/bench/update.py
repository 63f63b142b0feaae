"""Duration and failed requests of a rolling update of 10 replicas (stop-first, one at a time, no delay).

    python -m scripts.bench update [--rounds 5] [--clients 16]

Closed-loop clients load the published port on all nodes: once with a new connection per request (a TCP port), and once
with keep-alive connections (an HTTP port).
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from typing import Final

import msgspec

from scripts.bench.cluster import TaskWatcher, process_spec, wait_until_removed
from scripts.bench.load import HttpLoad
from scripts.bench.report import Row, format_cell, median, print_table, report
from scripts.cluster import ROOT, Cluster
from swarmpy.client import Client
from swarmpy.model.networking.endpoints import AppProtocol
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    EndpointSpec,
    Healthcheck,
    PortSpec,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import Runtime
from swarmpy.model.workload.service import Service

TARGET_S: Final = 3.0
DOCKER_S: Final = 16.3
DOCKER_FAILED: Final = 752
DOCKER_REQUESTS: Final = 79_575
NODES: Final = 3
REPLICAS: Final = 10
PORT: Final = 18080


def with_new_version(spec: ServiceSpec, number: int) -> ServiceSpec:
    """Return the spec with a changed environment, so that all tasks are replaced."""
    container = msgspec.structs.replace(spec.task.container, env=(f"VERSION={number}",))
    return msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, container=container))


def web_spec(name: str, protocol: AppProtocol) -> ServiceSpec:
    """Return the spec of a service that publishes `examples/whoami.py`."""
    server = ContainerSpec(
        command=(sys.executable, str(ROOT / "examples" / "whoami.py")),
        readiness=Healthcheck(test=("HTTP", ":8000/healthz"), interval_s=1.0, start_interval_s=0.1, start_period_s=5.0),
    )
    port = PortSpec(target=8000, published=PORT, app_protocol=protocol)
    return ServiceSpec(
        name=name,
        task=TaskSpec(runtime=Runtime.PROCESS, container=server),
        mode=ServiceMode(replicas=REPLICAS),
        endpoint=EndpointSpec(ports=(port,)),
    )


async def update_once(client: Client, service: Service, number: int) -> float:
    """Run an update, and return the seconds until all new tasks are RUNNING."""
    async with TaskWatcher(client, service) as watcher:
        started_s = time.perf_counter()
        updated = (await client.services.modify(service.id, lambda spec: with_new_version(spec, number))).service
        await watcher.until(lambda f: len(f.running(updated.spec_version)) == REPLICAS)
        return time.perf_counter() - started_s


async def update_until_ready(client: Client, service: Service, number: int) -> float:
    """Run an update, and return the seconds until all new tasks are ready and all old ones have stopped."""
    async with TaskWatcher(client, service) as watcher:
        started_s = time.perf_counter()
        version = (
            await client.services.modify(service.id, lambda spec: with_new_version(spec, number))
        ).service.spec_version

        def is_complete(f: TaskWatcher) -> bool:
            live = [t for t in f.tasks.values() if not t.state.is_stopped]
            return len(live) == REPLICAS and all(t.spec_version == version and t.is_endpoint for t in live)

        await watcher.until(is_complete)
        return time.perf_counter() - started_s


async def without_load(client: Client, rounds: int) -> list[float]:
    service = (await client.services.create(process_spec("updated", replicas=REPLICAS))).service
    async with TaskWatcher(client, service) as watcher:
        await watcher.until(lambda f: len(f.running()) == REPLICAS)
    times = [await update_once(client, service, number) for number in range(1, rounds + 1)]
    await client.services.remove(service.id)
    await wait_until_removed(client, service.id)
    return times


async def under_load(
    cluster: Cluster, client: Client, protocol: AppProtocol, rounds: int, clients: int
) -> tuple[list[float], HttpLoad]:
    """Run consecutive updates under load. Return their durations in seconds, and the load's counters."""
    service = (await client.services.create(web_spec(f"web-{protocol.name.lower()}", protocol))).service
    async with TaskWatcher(client, service) as watcher:
        await watcher.until(lambda f: sum(t.is_endpoint for t in f.tasks.values()) == REPLICAS)
    load = HttpLoad([(node.address, PORT) for node in cluster.nodes], keep=protocol is AppProtocol.HTTP)
    async with load.running(clients):
        await load.wait_for_requests(clients * 10)
        times = [await update_until_ready(client, service, number) for number in range(1, rounds + 1)]
        await load.wait_for_requests(clients * 10)
    await client.services.remove(service.id)
    await wait_until_removed(client, service.id)
    return times, load


async def measure(rounds: int, clients: int) -> None:
    async with Cluster(workers=NODES - 1) as cluster:
        client = cluster.client
        times = await without_load(client, rounds)
        loads = {p: await under_load(cluster, client, p, rounds, clients) for p in (AppProtocol.TCP, AppProtocol.HTTP)}
    rows: list[Row] = [("no connections", median(times), " ".join(map(format_cell, times)), None, None)]
    for protocol, (taken, load) in loads.items():
        what = (
            "new connection per request (TCP port)"
            if protocol is AppProtocol.TCP
            else "keep-alive connections (HTTP port)"
        )
        rows.append((what, median(taken), " ".join(map(format_cell, taken)), load.requests, load.failed))
    rows.append(("Docker Swarm (recorded)", DOCKER_S, "", DOCKER_REQUESTS, DOCKER_FAILED))
    print_table(["update of 10, stop-first, 1 at a time", "median s", "rounds", "requests", "failed"], rows)
    for _, load in loads.values():
        for kind, count in load.failures.most_common(5):
            print(f"  failed: {count} x {kind}")
    print(f"target: {TARGET_S:g} s with no connections, 0 failed")
    report("update_10", median(times), DOCKER_S, "s")
    for protocol, (taken, load) in loads.items():
        name = f"update_failed_{protocol.name.lower()}"
        report(name, load.failed, DOCKER_FAILED, "requests", of=load.requests, update_s=round(median(taken), 3))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--clients", type=int, default=16)
    args = parser.parse_args()
    asyncio.run(measure(args.rounds, args.clients))
    return 0


if __name__ == "__main__":
    sys.exit(main())

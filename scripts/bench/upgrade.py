"""Failed requests and restarted tasks while five nodes, three of them managers, are upgraded and rolled back.

    python -m scripts.bench upgrade [--only plain|broken|leader-killed] [--requests 200000]

Five nginx tasks serve two ports on every node. Closed-loop clients load an HTTP port over persistent connections, and a
TCP port with a new connection for each request. No request is retried. Each scenario repeats an upgrade and its
rollback until enough requests were sent during them. In `broken`, the new swarmpyd passes its self-test and then does
not start. In `leader-killed`, the leader's manager gets SIGKILL whenever a node has reached another step.

The archives and the stand-in for systemd are those of the tests, so both releases run this source tree. Needs nginx.
"""

from __future__ import annotations

import argparse
import asyncio
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scripts.bench.load import HttpLoad
from scripts.bench.processes import require
from scripts.bench.release import TARGET, new_template
from scripts.bench.report import Row, median, print_table, report
from scripts.bench.restart import PortProber
from scripts.cluster import until
from swarmpy import __version__
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.upgrade import Upgrade, UpgradeState
from swarmpy.model.networking.endpoints import AppProtocol
from swarmpy.model.spec.service_spec import EndpointSpec, PortSpec, ServiceMode, ServiceSpec
from tests.support.installations import IS_DAEMON, InstalledCluster, failing_if, installed_cluster, make_release
from tests.support.managers import wait_for_tasks

NODES, MANAGERS = 5, 3
PORTS: Final = {AppProtocol.HTTP: 18670, AppProtocol.TCP: 18671}
CLIENTS_PER_PORT: Final = 10
TIMEOUT_S: Final = 400.0


@dataclass(frozen=True)
class Scenario:
    is_broken: bool = False
    kills_leader: bool = False


SCENARIOS: Final = {
    "plain": Scenario(),
    "broken": Scenario(is_broken=True),
    "leader-killed": Scenario(kills_leader=True),
}


class Rounds:
    """Runs upgrades and their rollbacks, and records how long each upgrade takes."""

    def __init__(self, cluster: InstalledCluster, scenario: Scenario, archive: Path) -> None:
        self._cluster, self._scenario, self._archive = cluster, scenario, archive
        self.durations_s: list[float] = []
        self.kills = 0

    async def run_one(self) -> None:
        started_s = time.monotonic()
        await self._command(str(self._archive), "--snapshot", str(self._cluster.root / "snapshot"))
        found = await self._follow(lambda plan: plan.state is not UpgradeState.UPGRADING or plan.is_paused)
        self.durations_s.append(time.monotonic() - started_s)
        expected = "upgrading (paused): 4 staged, 1 failed" if self._scenario.is_broken else f"{NODES} upgraded"
        if not found.summary.endswith(expected):
            raise RuntimeError(f"the upgrade went wrong: {found}")
        await self._command("--rollback")
        found = await self._follow(lambda plan: plan.has_ended or plan.is_paused)
        if found.is_paused or found.not_restored:
            raise RuntimeError(f"the rollback went wrong: {found}")

    async def _command(self, *args: str) -> None:
        await until(self._are_managers_reachable, what="all managers are reachable")
        await self._cluster.manager.cli("swarm", "upgrade", "--detach", *args)

    async def _are_managers_reachable(self) -> bool:
        return all(row.manager is None or row.manager.reachable for row in await self._cluster.list_nodes())

    async def _follow(self, is_done: Callable[[Upgrade], bool]) -> Upgrade:
        killed_at: list[str] = []

        async def poll() -> Upgrade | None:
            nonlocal killed_at
            try:
                plan = await self._cluster.client.upgrades.get(timeout_s=2.0)
            except SwarmError:  # the manager is restarting, or there is an election
                return None
            if plan is None or is_done(plan):
                return plan
            steps = [plan.state.value, *(node.step.value for node in plan.nodes)]
            if self._scenario.kills_leader and steps != killed_at:
                print(f"killing the leader at: {plan.summary}")
                await self._cluster.kill_leader()
                killed_at, self.kills = steps, self.kills + 1
            return None

        return await until(poll, what="the plan stops", deadline_s=TIMEOUT_S)


async def start_service(cluster: InstalledCluster) -> dict[str, int]:
    """Return the tasks' pids by their ids, once every node serves both ports."""
    ports = tuple(PortSpec(target=TARGET, published=port, app_protocol=kind) for kind, port in PORTS.items())
    mode, endpoint = ServiceMode(replicas=NODES), EndpointSpec(ports=ports)
    await cluster.client.services.create(ServiceSpec(name="web", task=new_template(), mode=mode, endpoint=endpoint))
    for node in cluster.nodes:
        for port in PORTS.values():
            await until(PortProber(node.address, port).probe, what=f"{node.name} serves port {port}")
    return await wait_for_tasks(cluster, "web", NODES)


async def measure(name: str, directory: Path, min_requests: int) -> Row:
    scenario, old = SCENARIOS[name], make_release(directory / "old", __version__)
    new = make_release(directory / "new", "99.0.0", code=failing_if(IS_DAEMON) if scenario.is_broken else "")
    async with installed_cluster(*[old] * NODES, managers=MANAGERS) as cluster:
        tasks, rounds = await start_service(cluster), Rounds(cluster, scenario, new)
        persistent, fresh = (
            HttpLoad([(node.address, port) for node in cluster.nodes], keep=kind is AppProtocol.HTTP)
            for kind, port in PORTS.items()
        )
        async with persistent.running(CLIENTS_PER_PORT), fresh.running(CLIENTS_PER_PORT):
            while persistent.requests + fresh.requests < min_requests:
                await rounds.run_one()
        restarted = len(tasks.items() - (await wait_for_tasks(cluster, "web", NODES)).items())
    for kind, load in zip(PORTS, (persistent, fresh), strict=True):
        print(f"{name}, {kind.name} port: {load.failed} of {load.requests} failed", *load.failures.most_common(5))
    requests, failed = persistent.requests + fresh.requests, persistent.failed + fresh.failed
    report(f"upgrade_failed_{name}", failed, None, "requests", of=requests, restarted_tasks=restarted)
    return name, len(rounds.durations_s), median(rounds.durations_s), rounds.kills, requests, failed, restarted


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--requests", type=int, default=200_000, help="minimum requests for each scenario")
    parser.add_argument("--only", choices=SCENARIOS, help="run only one scenario")
    args, rows = parser.parse_args(), []
    require({"nginx": "nginx-light"})
    for name in [args.only] if args.only else SCENARIOS:
        with tempfile.TemporaryDirectory() as directory:
            rows.append(asyncio.run(measure(name, Path(directory), args.requests)))
    print_table(("scenario", "rounds", "upgrade s", "kills", "requests", "failed", "restarted tasks"), rows)


if __name__ == "__main__":
    main()

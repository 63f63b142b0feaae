"""The outages in which the disk of a worker, of the leader or of a single server stalls, or turns read-only."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Final

from scripts.cluster import Node, until
from scripts.trial.outages.figures import NEVER, Figure
from scripts.trial.outages.services import DATABASE, SOLO, WEB
from scripts.trial.outages.swarm import Swarm
from scripts.trial.sick_hosts import REPORT_S
from swarmpy.errors import SwarmError

STALLS_S: Final = (10.0, 90.0, 600.0)
_CAUSE: Final = "the disk of"
_LOGGER: Final = replace(
    DATABASE,
    command=f"while :; do seq 1000; sleep 1; done & {DATABASE.command}",
    options=(*DATABASE.options, "--health-cmd=true", "--health-interval=5s"),
)
"""A service with data, whose log and health check make its node write all the time."""


async def stalled_disks(swarm: Swarm) -> AsyncIterator[Figure]:
    """Stall the disk of the database's host for 10 s, 90 s and 10 minutes."""
    victim = await _deploy(swarm)
    database = swarm.programs(_LOGGER)
    async with swarm.visited(*swarm.hosts.nodes):
        for number, stall_s in enumerate(sorted({min(full_s, swarm.max_outage_s) for full_s in STALLS_S})):
            await _make_leader(swarm, victim)
            start_s = time.time()
            yield Figure("stall", stall_s, unit="s")
            stall = asyncio.ensure_future(swarm.hosts.disk(victim).stall(stall_s))
            try:
                during = await _observe_fault(swarm, victim, f"during-{number}") if stall_s > REPORT_S else []
            finally:
                await stall
            for figure in (*during, await _recover(swarm, victim, f"after-{number}"), *swarm.undisturbed(start_s)):
                yield figure
    yield Figure("restarts of the database", int(swarm.programs(_LOGGER) != database), 0)


async def read_only_disk(swarm: Swarm) -> AsyncIterator[Figure]:
    """Turn the disk of the database's host read-only for 90 s, and then reboot that host."""
    victim = await _deploy(swarm)
    async with swarm.visited(*swarm.hosts.nodes):
        await _make_leader(swarm, victim)
        start_s = time.time()
        swarm.hosts.disk(victim).turn_read_only()
        during = await _observe_fault(swarm, victim, "during")
        await asyncio.sleep(start_s + STALLS_S[1] - time.time())
        for figure in (*during, *swarm.undisturbed(start_s)):
            yield figure
    await swarm.hosts.power_off(victim)
    await swarm.hosts.power_on(victim)
    yield await _recover(swarm, victim, "after")
    await until(lambda: swarm.programs(_LOGGER), what="the database runs again")


async def _deploy(swarm: Swarm) -> Node:
    """Deploy the services, and return the host of the database. Commands run on another host, if there is one."""
    hosts = swarm.hosts
    victim = hosts.workers[0] if hosts.workers else await hosts.leader()
    swarm.control_host = next((node for node in hosts.managers if node is not victim), victim)
    database = replace(_LOGGER, options=(*_LOGGER.options, f"--constraint=node.hostname=={victim.name}"))
    await swarm.deploy([WEB, database], on=hosts.nodes)
    return victim


async def _make_leader(swarm: Swarm, victim: Node) -> None:
    """Kill the leader's manager process until the victim leads, if it is a manager."""
    while victim in swarm.hosts.managers and (leader := await swarm.hosts.leader()) is not victim:
        await asyncio.to_thread(leader.kill, "manager")
        await asyncio.sleep(5.0)


async def _observe_fault(swarm: Swarm, victim: Node, name: str) -> list[Figure]:
    """Wait until a command names the disk. If there are other hosts, deploy a service on them."""
    start_s, named_s = time.time(), NEVER
    while named_s == NEVER and time.time() < start_s + REPORT_S:
        await asyncio.sleep(2.0)
        if await _names_disk(swarm):
            named_s = time.time() - start_s
    found = [Figure("a command names the disk after", named_s, REPORT_S, "s")]
    if victim is not swarm.control_host:
        await _run_service(swarm, name)
        is_down = (await swarm.control_host.client.nodes.get(victim.name)).is_down
        found.append(Figure("hosts that are marked down", int(is_down), 0))
    return found


async def _recover(swarm: Swarm, victim: Node, name: str) -> Figure:
    """Return the time until the issue has ended, and a new service has run on the victim."""
    start_s = time.time()

    async def has_ended() -> bool:
        with contextlib.suppress(SwarmError):  # there is no leader yet
            return not any(_CAUSE in issue.cause for issue in await swarm.control_host.client.cluster.issues())
        return False

    await until(has_ended, what="the issue has ended", deadline_s=REPORT_S)
    await _run_service(swarm, name, f"--constraint=node.hostname=={victim.name}")
    return Figure("a new service runs on the host after", time.time() - start_s, REPORT_S, "s")


async def _names_disk(swarm: Swarm) -> bool:
    """Return whether the list of issues names the disk or, on a single server, the command's error does."""
    done = await swarm.cli("alert", "issues", check=False)
    return _CAUSE in done.out + done.err


async def _run_service(swarm: Swarm, name: str, *options: str) -> None:
    await swarm.cli(*replace(SOLO, name=name).create_command(*options))
    await swarm.cli("service", "rm", name)

"""The outages of the trial. To add one, write a function and add a row to `OUTAGES`.

An outage starts on an empty swarm, deploys its services, and yields figures with their targets. It raises `TrialError`
if it cannot continue.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import time
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from scripts.cluster import Node, until
from scripts.trial.deployment import TrialError
from scripts.trial.outages import figures
from scripts.trial.outages.copies import (
    cloned_manager,
    cloned_worker,
    restored_follower,
    restored_manager,
    restored_worker,
)
from scripts.trial.outages.crashes import no_managers
from scripts.trial.outages.failing_disks import read_only_disk, stalled_disks
from scripts.trial.outages.figures import Figure
from scripts.trial.outages.services import API, BALLAST, DATABASE, JOB, SCHEDULER, SOLO, WEB
from scripts.trial.outages.swarm import SETTLE_S, Swarm

_LEADER_CUT_S: Final = 120.0
_SHORT_CUT_S: Final = 60.0
_LONG_CUT_S: Final = 15 * 60.0
_ALL_LINKS_CUT_S: Final = 20.0
_SINGLE_COPY_CUTS_S: Final = (10.0, 60.0, 240.0)
_LEADER_KILL_INTERVAL_S: Final = 10.0
_FAILOVER_S: Final = 15.0
_FAILOVER_WITH_ELECTIONS_S: Final = 40.0
_MASS_FAILOVER_S: Final = 45.0


@dataclass(frozen=True)
class Outage:
    """An outage of the trial, with the swarm's layout: an entry of `OUTAGES`."""

    name: str
    run: Callable[[Swarm], AsyncIterator[Figure]]
    managers: int
    workers: int

    @property
    def summary(self) -> str | None:
        return (self.run.func if isinstance(self.run, partial) else self.run).__doc__


async def leader_cut(swarm: Swarm) -> AsyncIterator[Figure]:
    """Cut a worker off from the leader only. Halfway through, create and update a service on that worker."""
    hosts, cut_s = swarm.hosts, min(_LEADER_CUT_S, swarm.max_outage_s)
    await swarm.deploy([WEB, SOLO], on=hosts.workers)
    worker, leader = swarm.host(swarm.programs(SOLO)[0]), await hosts.leader()
    async with swarm.visited(*hosts.workers):
        first_sample, start_s = swarm.sample(), time.time()
        with hosts.cut_links([(worker, leader)]):
            await asyncio.sleep(cut_s / 2)
            await swarm.cli(*replace(SOLO, name="new").create_command(f"--constraint=node.hostname=={worker.name}"))
            await swarm.cli("service", "update", "--env-add=VERSION=2", "new")
            yield Figure("a deploy and an update took", time.time() - start_s - cut_s / 2, unit="s")
            await asyncio.sleep(start_s + cut_s - time.time())
            if await hosts.leader() is not leader:
                raise TrialError("the leader has changed, so the worker was not cut off from it all the time")
        yield Figure("cut", time.time() - start_s, unit="s")
        await swarm.settle()
        for figure in (swarm.disturbed_tasks(first_sample), *swarm.undisturbed(start_s)):
            yield figure


async def managers_cut(swarm: Swarm, *, cut_s: float, is_full: bool) -> AsyncIterator[Figure]:
    """Cut all workers off from the manager, which has capacity for their tasks or is full."""
    hosts, cut_s = swarm.hosts, min(cut_s, swarm.max_outage_s)
    await swarm.deploy([WEB, SOLO, DATABASE], on=hosts.workers)
    if is_full:
        cpus = (await hosts.client.nodes.get(hosts.manager.name)).description.resources.nano_cpus / 1e9
        await swarm.cli(*BALLAST.create_command(f"--reserve-cpu={cpus}"))
    async with swarm.visited(*hosts.workers):
        originals, start_s = swarm.programs(*swarm.services), time.time()
        with hosts.cut_links(itertools.product(hosts.workers, hosts.managers)):
            await asyncio.sleep(cut_s)
            yield Figure("cut", cut_s, unit="s")
            started = set(swarm.programs(*swarm.services)) - set(originals)
            yield Figure("tasks started during the cut", len(started), 0 if is_full else None)
        await swarm.settle()
        replaced = figures.max_replaced(originals, swarm.programs(*swarm.services))
        # After a short cut, allow one replacement: the first worker to return has capacity for a pending task.
        limit = 1 if cut_s <= _SHORT_CUT_S else None
        for figure in (Figure("replaced replicas of any service", replaced, limit), *swarm.undisturbed(start_s)):
            yield figure


async def all_links_cut(swarm: Swarm) -> AsyncIterator[Figure]:
    """Cut every link between the hosts for 20 s."""
    hosts = swarm.hosts
    await swarm.deploy([WEB, SOLO], on=hosts.workers or hosts.managers)
    first_sample = swarm.sample()
    with hosts.cut_links(itertools.combinations(hosts.nodes, 2)):
        await asyncio.sleep(_ALL_LINKS_CUT_S)
    await swarm.settle()
    yield swarm.disturbed_tasks(first_sample)


async def worker_power_loss(swarm: Swarm, *, kills_leader: bool) -> AsyncIterator[Figure]:
    """Cut the power of a worker, with or without killing the leader every 10 s."""
    hosts = swarm.hosts
    await swarm.deploy([WEB, SOLO], on=hosts.workers)
    lost = swarm.host(swarm.programs(SOLO)[0])
    originals = swarm.programs(*swarm.services)
    count = sum(program.host == lost.name for program in originals)
    limit_s = _FAILOVER_WITH_ELECTIONS_S if kills_leader else _FAILOVER_S
    async with swarm.visited(*(node for node in hosts.workers if node is not lost)):
        lost_s = time.time()
        await hosts.power_off(lost)
        while time.time() < lost_s + limit_s + _LEADER_KILL_INTERVAL_S:
            next_s = time.time() + _LEADER_KILL_INTERVAL_S
            if kills_leader:
                await _kill_leader(swarm)
            await asyncio.sleep(next_s - time.time())
        new = [program.task_id for program in swarm.programs(*swarm.services) if program not in originals]
        serving_s = figures.seconds_until_serving(swarm.operations(), new if len(new) >= count else (), lost_s)
        yield Figure(f"its {count} tasks serve elsewhere after", serving_s, limit_s, "s")
        yield Figure("replaced tasks of other nodes", max(0, len(new) - count), 0)


async def workers_power_loss(swarm: Swarm) -> AsyncIterator[Figure]:
    """Cut the power of three of five workers, which takes all of one service and overloads another."""
    hosts = swarm.hosts
    await swarm.deploy([API, SOLO], on=hosts.workers)
    solo_host = swarm.host(swarm.programs(SOLO)[0])
    remaining = [node for node in hosts.workers if node is not solo_host][:2]
    async with swarm.visited(*remaining):
        lost_s = time.time()
        await hosts.power_off(*(node for node in hosts.workers if node not in remaining))
        await asyncio.sleep(lost_s + _MASS_FAILOVER_S + SETTLE_S - time.time())
        for service in swarm.services:
            requests = [
                operation for operation in swarm.operations() if operation.client.startswith(f"{service.route}@")
            ]
            failing_s = figures.last_failure_s(requests, lost_s)
            yield Figure(f"{service.name} fails its last request after", failing_s, _MASS_FAILOVER_S, "s")
        for figure in swarm.undisturbed(lost_s + _MASS_FAILOVER_S):
            yield figure


async def single_copies(swarm: Swarm) -> AsyncIterator[Figure]:
    """Cut off the worker of a job's run and of a scheduler several times. Then cut its power, and confirm that."""
    hosts, worker = swarm.hosts, swarm.hosts.workers[0]
    await swarm.deploy([SCHEDULER, JOB], on=[worker])
    first_sample = swarm.sample()
    for full_s in _SINGLE_COPY_CUTS_S:
        cut_s = min(full_s, swarm.max_outage_s)
        await _cut_off_with_kills(swarm, worker, cut_s, kills=full_s > min(_SINGLE_COPY_CUTS_S))
        yield Figure("cut", cut_s, unit="s")
        await swarm.settle()
    yield swarm.disturbed_tasks(first_sample)

    await hosts.power_off(worker)
    await asyncio.sleep(SETTLE_S)
    yield Figure("copies that started before the confirmation", len(swarm.programs(*swarm.services)), 0)
    confirmed_s, elsewhere_s = time.time(), figures.NEVER
    await swarm.cli("node", "confirm-off", worker.name)
    with contextlib.suppress(TimeoutError):
        await until(lambda: swarm.programs(SCHEDULER))
        elsewhere_s = time.time() - confirmed_s
    yield Figure("the scheduler runs elsewhere after the command", elsewhere_s, _FAILOVER_S, "s")
    await hosts.power_on(worker)
    await swarm.settle()
    for service in swarm.services:
        yield Figure(f"copies of {service.name} at once", figures.max_copies(swarm.samples, service.name), 1)


async def _cut_off_with_kills(swarm: Swarm, worker: Node, cut_s: float, *, kills: bool) -> None:
    """Cut a worker off. With `kills`, kill the leader, the worker's process and the next leader meanwhile."""
    end_s = time.time() + cut_s
    with swarm.hosts.cut_links((worker, other) for other in swarm.hosts.nodes if other is not worker):
        if kills:
            await asyncio.sleep(cut_s / 4)
            await _kill_leader(swarm)
            await asyncio.to_thread(worker.kill, "worker")
            await asyncio.sleep(cut_s / 2)
            await _kill_leader(swarm)
        await asyncio.sleep(end_s - time.time())


async def _kill_leader(swarm: Swarm) -> None:
    """Kill the leader's manager process, which its supervisor then restarts."""
    leader = await swarm.hosts.leader()
    swarm.note(f"killing the leader, {leader.name}")
    await asyncio.to_thread(leader.kill, "manager")


OUTAGES: Final = (
    Outage("no-managers", no_managers, managers=1, workers=3),
    Outage("leader-cut", leader_cut, managers=3, workers=2),
    Outage("short-cut", partial(managers_cut, cut_s=_SHORT_CUT_S, is_full=False), managers=1, workers=3),
    Outage("short-cut-full", partial(managers_cut, cut_s=_SHORT_CUT_S, is_full=True), managers=1, workers=3),
    Outage("long-cut", partial(managers_cut, cut_s=_LONG_CUT_S, is_full=False), managers=1, workers=3),
    Outage("long-cut-full", partial(managers_cut, cut_s=_LONG_CUT_S, is_full=True), managers=1, workers=3),
    Outage("lost-worker", partial(worker_power_loss, kills_leader=False), managers=3, workers=2),
    Outage("lost-worker-elections", partial(worker_power_loss, kills_leader=True), managers=3, workers=2),
    Outage("lost-workers", workers_power_loss, managers=1, workers=5),
    Outage("all-links", all_links_cut, managers=3, workers=0),
    Outage("all-links-workers", all_links_cut, managers=1, workers=2),
    Outage("single-copies", single_copies, managers=3, workers=2),
    Outage("stalled-worker", stalled_disks, managers=1, workers=1),
    Outage("stalled-leader", stalled_disks, managers=3, workers=0),
    Outage("stalled-server", stalled_disks, managers=1, workers=0),
    Outage("read-only-worker", read_only_disk, managers=1, workers=1),
    Outage("read-only-leader", read_only_disk, managers=3, workers=0),
    Outage("read-only-server", read_only_disk, managers=1, workers=0),
    Outage("cloned-worker", cloned_worker, managers=1, workers=1),
    Outage("cloned-leader", cloned_manager, managers=3, workers=0),
    Outage("cloned-only-manager", cloned_manager, managers=1, workers=1),
    Outage("restored-worker", restored_worker, managers=1, workers=1),
    Outage("restored-follower", restored_follower, managers=3, workers=0),
    Outage("restored-manager", restored_manager, managers=1, workers=1),
)

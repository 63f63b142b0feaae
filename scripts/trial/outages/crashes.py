"""The outage in which containers and node processes crash while there is no manager."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import signal
import time
from collections import defaultdict
from collections.abc import AsyncIterator
from typing import Final

from scripts.cluster import Node, until
from scripts.cluster.processes import is_running
from scripts.trial.containers import Program
from scripts.trial.deployment import TrialError
from scripts.trial.outages import figures
from scripts.trial.outages.figures import NEVER, Figure
from scripts.trial.outages.services import DATABASE, SOLO, WEB
from scripts.trial.outages.swarm import Swarm

OUTAGE_S: Final = 30 * 60.0
MARGIN_S: Final = 3.0
"""How much longer than its backoff and its start-up a crashed task may take to serve again."""
_PAUSE_S: Final = (5.0, 15.0)


async def no_managers(swarm: Swarm) -> AsyncIterator[Figure]:
    """Cut the power of the only manager, and kill the workers' containers and processes at random."""
    hosts, rng = swarm.hosts, random.Random()
    await swarm.deploy([WEB, SOLO, DATABASE], on=hosts.workers)
    startup_s = min(task.ready_since - task.created_at for task in await hosts.client.tasks.list() if task.ready)
    yield Figure("start-up time", startup_s, unit="s")
    async with swarm.visited(*hosts.workers):
        await hosts.power_off(hosts.manager)
        start_s, process_kills = time.time(), 0
        delays_s: list[float] = []
        uptimes_s: defaultdict[str, list[float]] = defaultdict(list)
        serving_since_s: defaultdict[str, float] = defaultdict(lambda: start_s)
        while time.time() < start_s + min(OUTAGE_S, swarm.max_outage_s) or not delays_s:
            if rng.random() < 1 / 3:
                await _kill_node_process(swarm, rng.choice(hosts.workers), rng)
                process_kills += 1
            else:
                program = rng.choice(swarm.programs(*swarm.services))
                uptimes_s[program.task_id].append(time.time() - serving_since_s[program.task_id])
                backoff_s = figures.max_backoff_s(uptimes_s[program.task_id])
                down_s = await _crash(swarm, program)
                swarm.note(f"{program.task_id} served after {down_s:.1f} s, with a backoff of up to {backoff_s:g} s")
                serving_since_s[program.task_id] = time.time()
                delays_s.append(down_s - backoff_s)
            await asyncio.sleep(rng.uniform(*_PAUSE_S))
        yield Figure("time without managers", time.time() - start_s, unit="s")
        yield Figure("killed node processes", process_kills)
        name = f"slowest of {len(delays_s)} crashed tasks, beyond its backoff"
        yield Figure(name, max(delays_s), startup_s + MARGIN_S, "s")

        first_sample, return_s = swarm.sample(), time.time()
        await hosts.power_on(hosts.manager)
        await swarm.settle()
        for figure in (swarm.disturbed_tasks(first_sample), *swarm.undisturbed(return_s)):
            yield figure


async def _crash(swarm: Swarm, program: Program) -> float:
    """Kill a task's program, and return how long it took to serve again."""
    swarm.note(f"killing {program}")
    killed_s = time.time()
    os.kill(program.pid, signal.SIGKILL)
    await until(lambda: not is_running(program.pid), what="the program has ended")
    ended_s = time.time()

    def serves() -> float | None:
        # Count only requests sent after the program ended, since the killed program may have served earlier ones.
        later = (operation for operation in swarm.operations() if operation.start_s > ended_s)
        down_s = figures.seconds_until_serving(later, [program.task_id], killed_s)
        return None if down_s == NEVER else down_s

    with contextlib.suppress(TimeoutError):
        return await until(serves)
    raise TrialError(f"the task {program.task_id} of {program.service} has not served again since its crash")


async def _kill_node_process(swarm: Swarm, host: Node, rng: random.Random) -> None:
    """Kill one of a host's own processes, and wait until it is back."""
    name = rng.choice(sorted(host.pids()))
    swarm.note(f"killing {name} on {host.name}")
    await asyncio.to_thread(host.kill, name)
    if name == "swarmpyd":
        swarm.hosts.restart_daemon(host)
    await until(lambda: name in host.pids(), what=f"{name} runs on {host.name} again")
    await host.ready()

"""Runs one outage on a new swarm."""

from __future__ import annotations

import asyncio
from pathlib import Path

from scripts.trial.deployment import TrialError
from scripts.trial.hosts import Hosts
from scripts.trial.outages.events import Outage
from scripts.trial.outages.figures import Figure, OutageResult
from scripts.trial.outages.swarm import Swarm
from swarmpy.errors import SwarmError


async def run_outage(outage: Outage, output: Path, *, mesh: bool, max_outage_s: float) -> OutageResult:
    """Print each figure as it is measured, and return them all. The logs go to the directory `output`."""
    measured: list[Figure] = []
    error = ""
    async with Hosts(managers=outage.managers, workers=outage.workers, mesh=mesh) as hosts:
        swarm = Swarm(hosts, output, max_outage_s=max_outage_s)
        async with asyncio.TaskGroup() as group:
            watcher = group.create_task(swarm.watch_programs())
            try:
                async for figure in outage.run(swarm):
                    measured.append(figure)
                    swarm.note(f"===== {figure}")
                    print(f"{outage.name}: {figure}", flush=True)
            except (TrialError, SwarmError, TimeoutError) as failure:
                error = str(failure)
            finally:
                watcher.cancel()
                await swarm.save_logs()
    result = OutageResult(outage.name, measured, error)
    print(f"{outage.name}: {'; '.join(result.violations) or 'ok'}", flush=True)
    return result

"""The upgrade stage: `swarm upgrade` from the last release to the candidate, under load, with a rollback on the way."""

from __future__ import annotations

import os
from pathlib import Path

from scripts.qualify.hosts import InstalledHosts
from scripts.qualify.report import Outcome, events_outcome
from scripts.trial.deployment import TrialError
from scripts.trial.events import Event
from scripts.trial.production import Production
from scripts.trial.runner import run_events
from swarmpy.model import features
from swarmpy.provision.archive import ReleaseArchive


async def upgrade(
    production: Production, hosts: InstalledHosts, old: ReleaseArchive, new: ReleaseArchive, new_cli: Path
) -> Outcome:
    """Upgrade, roll back, upgrade again and finalize. No step may restart a task or fail a web request."""
    with_new_cli = {"PATH": f"{new_cli.parent}:{os.environ['PATH']}"}

    def step(name: str, expected: ReleaseArchive, *args: str) -> Event:
        async def run(_: Production) -> None:
            before = await _ready_tasks(production)
            await production.cli("swarm", "upgrade", *args, environ=with_new_cli)
            if hosts.releases() != {expected.directory_name}:
                raise TrialError(f"the hosts have {sorted(hosts.releases())} instead of {expected.directory_name}")
            await production.wait_until_healthy()
            if restarted := before - await _ready_tasks(production):
                raise TrialError(f"{len(restarted)} of {len(before)} tasks were restarted")

        return Event(name, run, keeps_serving=True)

    steps = (
        step("upgrade", new, str(new.path), "--yes", f"--snapshot={hosts.root}/first.snapshot"),
        step("rollback", old, "--rollback"),
        step("second upgrade", new, str(new.path), "--yes", f"--snapshot={hosts.root}/second.snapshot"),
        step("finalize", new, "--finalize"),
    )
    outcome = events_outcome(steps, [result async for result in run_events(production, steps)])
    failures = list(outcome.failures)
    level = (await production.control_host.client.cluster.get()).cluster.feature_level
    if level != features.LEVEL:
        failures.append(f"the swarm has feature level {level} instead of {features.LEVEL}")
    summary = f"From {old.manifest.version}, SHA-256 {old.sha256}.\n\n{outcome.summary}"
    return Outcome(summary, failures, f"from {old.manifest.version}; {outcome.headline}")


async def _ready_tasks(production: Production) -> set[str]:
    return {task.id for task in await production.control_host.client.tasks.list() if task.is_endpoint}

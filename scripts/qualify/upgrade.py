"""The upgrade stage: `swarm upgrade` from the last release to the candidate, under load, with a rollback on the way."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

from scripts.cluster import ROOT
from scripts.cluster.release import export_sources
from scripts.qualify.archives import LAST_COMMIT
from scripts.qualify.hosts import InstalledHosts
from scripts.qualify.report import Outcome, events_outcome
from scripts.trial import images
from scripts.trial.deployment import TrialError
from scripts.trial.events import Event, mesh_conversion
from scripts.trial.production import Production
from scripts.trial.runner import run_events
from swarmpy.model import features
from swarmpy.provision.archive import ReleaseArchive


def last_release_stacks() -> Path:
    """Return a temporary copy of the last release's `examples/production`."""
    directory, stacks = Path(tempfile.mkdtemp()), images.EXAMPLE.relative_to(ROOT)
    export_sources(LAST_COMMIT, directory, str(stacks))
    return directory / stacks


async def upgrade(
    production: Production, hosts: InstalledHosts, old: ReleaseArchive, new: ReleaseArchive, new_cli: Path
) -> Outcome:
    """Upgrade, roll back, upgrade again, finalize, and adopt the new release's stack file and defaults.

    Only the conversion to the mesh, which drains the database's host, may restart a task or fail a web request.
    """
    with_new_cli = {"PATH": f"{new_cli.parent}:{os.environ['PATH']}"}

    def step(name: str, expected: ReleaseArchive, *args: str) -> Event:
        async def run(_: Production) -> None:
            async with _restarting_no_task(production):
                await production.cli("swarm", "upgrade", *args, environ=with_new_cli)
                if hosts.releases() != {expected.directory_name}:
                    raise TrialError(f"the hosts have {sorted(hosts.releases())} instead of {expected.directory_name}")

        return Event(name, run, keeps_serving=True)

    steps = (
        step("upgrade", new, str(new.path), "--yes", f"--snapshot={hosts.root}/first.snapshot"),
        step("rollback", old, "--rollback"),
        step("second upgrade", new, str(new.path), "--yes", f"--snapshot={hosts.root}/second.snapshot"),
        step("finalize", new, "--finalize"),
        Event("new stack file", _deploy_new_stack_file, keeps_serving=True),
        Event("new cluster", _add_cluster, keeps_serving=True),
        Event("mesh-conversion", mesh_conversion),
    )
    results = [result async for result in run_events(production, steps)]
    outcome = events_outcome(steps, results)
    failures = list(outcome.failures)
    level = (await production.control_host.client.cluster.get()).cluster.feature_level
    if level != features.LEVEL:
        failures.append(f"the swarm has feature level {level} instead of {features.LEVEL}")
    summary = f"From {old.manifest.version}, SHA-256 {old.sha256}.\n\n{outcome.summary}"
    serving = events_outcome((), [result for result in results if result.keeps_serving])
    return Outcome(summary, failures, f"from {old.manifest.version}; {serving.headline}")


async def _deploy_new_stack_file(production: Production) -> None:
    production.stacks = images.EXAMPLE
    async with _restarting_no_task(production):
        await production.deploy_shop(production.shop_image)


async def _add_cluster(production: Production) -> None:
    """COMPAT(0.11.0): deploy the stack that 0.9.0 cannot run, and have the load write to it."""
    await production.deploy_cluster()
    await production.cli("service", "update", "--network-add=pg_default", "--secret-add=pg_db_password", "load")


@contextlib.asynccontextmanager
async def _restarting_no_task(production: Production) -> AsyncIterator[None]:
    before = await _ready_tasks(production)
    yield
    await production.wait_until_healthy()
    if restarted := before - await _ready_tasks(production):
        raise TrialError(f"{len(restarted)} of {len(before)} tasks were restarted")


async def _ready_tasks(production: Production) -> set[str]:
    return {task.id for task in await production.control_host.client.tasks.list() if task.is_endpoint}

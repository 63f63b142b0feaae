"""A second stack `prod`, whose data the stack `app` gets, and the rule for that copy.

Rule 90: the copy succeeds. Once a volume of `app` has the data of `prod`, all its running tasks are confined.
"""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from swarmpy.manager.hooks.loop import HookRunner
from swarmpy.manager.store.tables import BACKUPS
from swarmpy.model.deploys.deploy_run import DesiredService
from swarmpy.model.deploys.stack_deploy import StackDeploy
from tests.sim.production.cluster import SimulatedCluster
from tests.sim.production.model import ADMIN
from tests.sim.production.stack_releases import APP, SETTLE_S, Releases
from tests.sim.production.terminal import connect

PROD = "prod"


def _renamed(name: str) -> str:
    return name.replace(f"{APP}_", f"{PROD}_")


def _as_production(desired: DesiredService) -> DesiredService:
    spec, task = desired.spec, desired.spec.task
    mounts = tuple(replace(mount, source=_renamed(mount.source)) for mount in task.container.mounts)
    task = replace(task, container=replace(task.container, mounts=mounts))
    return DesiredService(replace(spec, name=_renamed(spec.name), task=task, routes=()))


async def run_hooks(cluster: SimulatedCluster) -> None:
    """Let every leader from now on run before-update commands."""

    async def no_output(task_id: str) -> tuple[str, ...]:
        return ()

    cluster.extra_loops.append(
        lambda _: HookRunner(cluster.store, cluster.clock, cluster._random_bytes, no_output).run()
    )
    await cluster.elect_leader()


class Copies(Releases):
    async def deploy_production(self, *services: DesiredService) -> None:
        """Deploy services of `app` as the stack `prod`, and back them up."""
        cluster, services = self.cluster, tuple(map(_as_production, services))
        deploying = asyncio.ensure_future(connect(cluster).deploys.run(PROD, services))
        assert await cluster.wait_until(deploying.done, SETTLE_S) and deploying.result()
        for desired in services:
            if desired.spec.backup is not None:
                await cluster.call_backups(ADMIN, "RunBackups", ref=desired.spec.name, work="backup")
        statuses = cluster.store.view
        assert await cluster.wait_until(lambda: not any(row.backup.is_requested for row in statuses().all(BACKUPS)), 60)

    async def start_copy(self, at: float = 0.0, **options) -> None:
        backups = connect(self.cluster).backups
        plan = await self.cluster.during(backups.plan_stack_copy(PROD, APP, at=at, **options))
        await self.cluster.during(backups.copy_stack(PROD, APP, plan, **options))

    async def copy(self, **options) -> StackDeploy:
        await self.start_copy(**options)
        return await self.finish()

    def contents(self, volume: str) -> list[int]:
        """Return the writes in a volume. A name that ends with `.replaced` stands for its first replaced data."""
        found = (data for (_, name), data in self.cluster.disks.contents.items() if name.partition("-")[0] == volume)
        return next(filter(None, found), [])

    def has_copy(self, volume: str) -> bool:
        return not set(self.contents(volume)).isdisjoint(self.cluster.disks.writes[_renamed(volume)])

    def check_confinement(self) -> None:
        volumes = [name for name in self.cluster.disks.writes if name.startswith(f"{APP}_")]
        if not any(map(self.has_copy, volumes)):
            return
        for process in (process for node in self.cluster.workers.values() for process in node.processes.values()):
            if process.is_running and process.version.name.startswith(f"{APP}_"):
                assert process.is_confined, f"rule 90: {process.version.name} is not confined"

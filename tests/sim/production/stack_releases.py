"""A stack `app` that the real client deploys and the leader carries out, and the rule for how a deploy ends."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.deploys.refusals import INTERNAL_ERROR
from swarmpy.manager.store.tables import CLUSTERS, SERVICES, STACK_DEPLOYS, STAGED_SERVICES
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.cluster.cluster import Defaults
from swarmpy.model.deploys.deploy_report import group_changes, lasting_changes
from swarmpy.model.deploys.deploy_run import DesiredService
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    EndpointSpec,
    Healthcheck,
    Mount,
    OmittedSettings,
    PortSpec,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import MountType, TaskState
from tests.sim.production.cluster import SimulatedCluster
from tests.sim.production.model import ADMIN, image
from tests.sim.production.terminal import connect, run_detached

APP = "app"
SETTLE_S = 400.0


def service(short, number, *, fate="", after=(), healthy=(), volume="", port=0, host="", is_built=True, **fields):
    """Return a service of release `number`. For `fate`, see the tags in `worker.py`."""
    mounts = (Mount(type=MountType.VOLUME, source=f"{APP}_{volume}", target="/data"),) if volume else ()
    container = ContainerSpec(image=image(number) + fate, readiness=Healthcheck(test=("CMD", "check")), mounts=mounts)
    spec = ServiceSpec(
        name=f"{APP}_{short}",
        task=TaskSpec(container=container),
        endpoint=EndpointSpec(ports=(PortSpec(8000, port),) if port else ()),
        routes=(RouteSpec(host, 8000, tls=TlsMode.INTERNAL),) if host else (),
        omitted=OmittedSettings(is_image_built=is_built),
    )
    names = [tuple(f"{APP}_{other}" for other in others) for others in ((*after, *healthy), healthy)]
    return DesiredService(replace(spec, **fields), *names)


class Releases:
    def __init__(self, cluster: SimulatedCluster) -> None:
        self.cluster = cluster

    async def use_safe_defaults(self) -> None:
        def change(tx):
            row = get_cluster(tx)
            tx.update(CLUSTERS, replace(row, spec=replace(row.spec, defaults=Defaults.SAFE)))

        await self.cluster.store.update(change)

    async def start(self, *services, caller=ADMIN, begun=None, **options) -> None:
        """Commit a deploy, and leave."""
        await self.cluster.clock.sleep(0.001)  # no two commands start at the same instant
        running = asyncio.ensure_future(
            run_detached(connect(self.cluster, caller).deploys, APP, services, begun, **options)
        )
        assert await self.cluster.wait_until(running.done, 60)
        if running.exception() is not None and self.latest.run.phase.name == "STAGING":
            running.result()

    async def start_partial(self, *services) -> None:
        await self.cluster.clock.sleep(0.001)
        deploys, names = connect(self.cluster).deploys, [one.spec.name for one in services]
        await self.start(
            *services,
            begun=await deploys.steps.begin(APP, await deploys.steps.ticket(), names, is_partial=True),
        )

    async def start_and_kill(self, services: Sequence[DesiredService], calls: int, **options) -> None:
        """Start a deploy whose client dies before its call number `calls`."""
        await self.cluster.clock.sleep(0.001)
        client = connect(self.cluster, max_calls=1 + calls)  # the first call only checks the feature level
        with suppress(SwarmError, ConnectionAbortedError):
            await self.cluster.during(client.deploys.run(APP, services, detach=True, **options))

    async def deploy(self, *services, **options) -> StackDeploy:
        await self.start(*services, **options)
        return await self.finish()

    async def finish(self) -> StackDeploy:
        assert await self.cluster.wait_until(lambda: not self.latest.is_active, SETTLE_S), self.latest
        await self.cluster.wait(1)
        assert INTERNAL_ERROR not in self.latest.message
        assert self.latest.is_staging or not self.cluster.store.view().all(STAGED_SERVICES)
        return self.latest

    @property
    def deploys(self) -> list[StackDeploy]:
        return sorted(self.cluster.store.view().find(STACK_DEPLOYS, "stack", APP), key=lambda deploy: deploy.number)

    @property
    def latest(self) -> StackDeploy:
        return self.deploys[-1]

    @property
    def running(self) -> set[str]:
        processes = (one for worker in self.cluster.workers.values() for one in worker.processes.values())
        return {one.version.name for one in processes if one.status.state is TaskState.RUNNING}

    @property
    def changes(self) -> dict[str, list[str]]:
        return {label: sorted(names) for label, names in group_changes(self.latest.run).items()}

    @property
    def images(self) -> dict[str, str]:
        return {
            one.name: one.spec.task.container.image for one in self.cluster.store.view().find(SERVICES, "stack", APP)
        }

    @property
    def numbers(self) -> dict[str, int]:
        """The release of each service, by its short name."""
        return {name.removeprefix(f"{APP}_"): int(tag.split(":")[1].split("-")[0]) for name, tag in self.images.items()}

    def check_outcome(self, before: dict[str, str], services: Sequence[DesiredService]) -> None:
        """Check that the latest deploy, which pruned, ended on one release, or names every service that differs."""
        deploy, now = self.latest, self.images
        if deploy.result is DeployResult.SUCCEEDED:
            assert now == {one.spec.name: one.spec.task.container.image for one in services}
            assert all(self.cluster.serving(name) for name in now), f"a success, but a service is down: {deploy}"
            return
        differing = {name for name in before.keys() | now.keys() if before.get(name) != now.get(name)}
        assert differing <= set(lasting_changes(deploy.run)), f"{differing} differ unreported: {deploy}"
        assert all(name in deploy.message for name in differing), deploy.message

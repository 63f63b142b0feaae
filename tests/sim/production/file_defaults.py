"""The seeds that deploy a stack whose file leaves things out, between scalings and new leaders.

100. A script without a restart policy runs once, however long it takes. A worker in Docker Swarm's terms is restarted.
101. A deploy keeps a replica count that the file has never stated, and sets one that the file states.
102. Once a server without a check or a declared port has listened, none of its tasks is ready before it listens.
"""

from __future__ import annotations

import dataclasses
import random
from pathlib import Path

from msgspec.structs import replace

from swarmpy.compose.compose_defaults import with_file_defaults, with_restart_default
from swarmpy.compose.convert import convert
from swarmpy.compose.files.tree import parse
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.model.deploys.deploy_run import DesiredService
from swarmpy.model.deploys.stack_deploy import DeployResult
from tests.sim.production.cluster import SimulatedCluster
from tests.sim.production.model import Model, image
from tests.sim.production.stack_releases import APP, SETTLE_S, Releases
from tests.sim.production.terminal import connect
from tests.sim.production.worker import LATE_LISTEN_S

API, SITE, SEED, BATCH = (f"{APP}_{short}" for short in ("api", "site", "seed", "batch"))
BATCH_S = 40
FILE = """
services:
  api: {{image: '{release}-lateserver'}}
  site: {{image: '{first}', deploy: {{replicas: 2}}}}
  seed: {{image: '{first}', command: sleep {seed_s}, {seed_key}}}
  batch: {{image: '{first}', command: sleep {batch_s}, deploy: {{labels: [team=a]}}}}
"""
SEED_KEYS = ("init: true", "x-swarmpy: {volume_affinity: none}", "healthcheck: {disable: true}")


class FileDefaultDeploys:
    def __init__(self, cluster: SimulatedCluster, model: Model, rng: random.Random) -> None:
        self._cluster, self._model, self._rng, self._app = cluster, model, rng, Releases(cluster)
        self._script = {"seed_s": rng.choice([3, 30, 90]), "seed_key": rng.choice(SEED_KEYS)}
        self._api_replicas = 1

    async def start(self) -> None:
        await self._app.use_safe_defaults()
        assert (await self._app.deploy(*self._services())).result is DeployResult.SUCCEEDED
        await self._cluster.wait(max(LATE_LISTEN_S, BATCH_S))

    async def deploy(self) -> None:
        cluster, rng = self._cluster, self._rng
        for name in rng.sample([API, SITE], rng.randrange(3)):
            replicas = rng.randint(1, 3)
            self._model.log.append(f"-- {cluster.clock.now():.1f} {name} is scaled to {replicas}")
            await cluster.during(connect(cluster).services.scale(name, replicas))
            self._api_replicas = replicas if name == API else self._api_replicas
        self._model.log.append(f"-- {cluster.clock.now():.1f} a deploy")
        await self._app.start(*self._services())
        deadline = cluster.clock.now() + SETTLE_S
        while self._app.latest.is_active and cluster.clock.now() < deadline:
            await cluster.wait(rng.choice([1, 5]))
            assert all(task.is_listening for task in cluster.serving(API)), "rule 102: a ready task does not listen"
            if rng.random() < 0.05:
                self._model.log.append(f"   {cluster.clock.now():.1f} a new leader")
                await cluster.elect_leader()
        deploy = await self._app.finish()
        assert deploy.result is DeployResult.SUCCEEDED, f"rule 26: {deploy.message}"
        counts = [cluster.service(name).spec.mode.replicas for name in (API, SITE)]
        assert counts == [self._api_replicas, 2], f"rule 101: the replica counts are {counts}"
        assert self._count_tasks(SEED) == 1, "rule 100: the script ran again"
        assert self._count_tasks(BATCH) > 1, "rule 100: the worker was not restarted"

    def _services(self) -> list[DesiredService]:
        """Return the next release with the defaults that `stack deploy` gives it, but without networks."""
        text = FILE.format(
            release=image(self._model.next_number() + 1), first=image(1), batch_s=BATCH_S, **self._script
        )
        deployed = {row.name: row.spec for row in self._cluster.store.view().find(SERVICES, "stack", APP)}
        desired = []
        for service in convert(parse(text, "compose.yaml"), APP, directory=Path(), environ={}).services:
            before = deployed.get(service.spec.name)
            marked = dataclasses.replace(service, spec=with_file_defaults(service, before, (), has_safe_defaults=True))
            spec = with_restart_default(marked, before)
            desired.append(DesiredService(replace(spec, task=replace(spec.task, networks=()))))
        return desired

    def _count_tasks(self, name: str) -> int:
        return self._cluster.store.view().count(TASKS, "service_id", self._cluster.service(name).id)

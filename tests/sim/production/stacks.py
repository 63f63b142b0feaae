"""The seeds that deploy a whole stack again and again, with mistakes, awkward good changes and new leaders.

26. A good deploy succeeds, however awkward it is.
27. A deploy that stops a task, a listener or a response does not succeed, and ends in time.
28. After either, one whole release runs: each service serves its image, and the stack's own proxy responds.
    A migration runs once without a restart policy, and is not retried after its deploy has failed.
    A route that moves between two services has a ready task at all times.

In some deploys, one node fails every new task of the services without data. The rules hold all the same.
"""

from __future__ import annotations

import random
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.model.deploys.deploy_run import DesiredService
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.spec.service_spec import RestartPolicy, ServiceMode
from swarmpy.model.states import ModeKind, RestartCondition
from swarmpy.model.workload.restart import MAX_BACKOFF_S
from swarmpy.model.workload.run_once import runs_once, with_restart_condition
from swarmpy.rpc.convert import to_proto
from tests.sim.production.cluster import SimulatedCluster
from tests.sim.production.data_operations import ACCESS, TARGET
from tests.sim.production.model import ADMIN, Model, image
from tests.sim.production.stack_copies import Copies
from tests.sim.production.stack_releases import APP, service
from tests.sim.production.worker import SLOW_START_S, START_FAULTS

PROXY_PORT = 8081
DOCS_HOST = "docs.example"
MIGRATION = f"{APP}_migrate"
JOB = ServiceMode(kind=ModeKind.REPLICATED_JOB, max_concurrent=1, total_completions=1)
DEADLINE_S = 2 * SLOW_START_S + 120
"""Enough for a slow start, and for another in the undo. It is far below the deadline of an update."""


def without_check(desired: DesiredService, **container) -> DesiredService:
    task = desired.spec.task
    task = replace(task, container=replace(task.container, readiness=None, **container))
    return replace(desired, spec=replace(desired.spec, task=task))


def backend(name: str, number: int, port: int = 8000, fate: str = "-server", **fields) -> DesiredService:
    """Return a server that declares no port."""
    return without_check(service(name, number, **fields), image=image(number, port) + fate)


def proxy(name: str, port: int = 8000, **fields) -> DesiredService:
    """Return the stack's own proxy for a backend's port. It changes only with those."""
    return without_check(service("proxy", 1, port=PROXY_PORT, **fields), env=(f"UPSTREAM={APP}_{name}:{port}",))


def worker(number: int, fate: str = "") -> DesiredService:
    """Return a service as a Compose file without `restart` declares it."""
    desired = without_check(service("worker", number, fate=fate))
    task = replace(desired.spec.task, restart=RestartPolicy(condition=RestartCondition.ON_FAILURE))
    return replace(desired, spec=replace(desired.spec, task=task))


def migration(number: int, fate: str = "-quits", condition=RestartCondition.NONE, **fields) -> DesiredService:
    """Return a job. By default it has the policy that a deploy gives to one that other services await."""
    desired = without_check(service("migrate", number, fate=fate, mode=JOB, **fields))
    return replace(desired, spec=with_restart_condition(desired.spec, condition))


def site_status(cluster: SimulatedCluster) -> int:
    (task,) = cluster.serving(f"{APP}_proxy")
    return cluster.status_of(task)


class Release(NamedTuple):
    """A version of the stack's files. The `fate` of a service is the end of its image's tag."""

    number: int = 1
    api: str = "api"
    api_port: int = 8000
    api_fate: str = "-server"
    upstream: tuple[str, int] = ("api", 8000)
    web: str = "web"
    web_fate: str = ""
    worker_fate: str = ""
    migration_fate: str = "-quits"
    migration_restart: RestartCondition = RestartCondition.NONE
    docs: tuple[str, str] = ("docs", "manual")  # the first has the route
    docs_fate: str = ""

    @property
    def services(self) -> list[DesiredService]:
        return [
            service("db", 1, volume="data", is_built=False),
            *([backend(self.api, self.number, self.api_port, self.api_fate, after=["db"])] if self.api else []),
            proxy(*self.upstream),
            migration(self.number, self.migration_fate, self.migration_restart, after=["db"]),
            service(self.web, self.number, fate=self.web_fate, host="app.example", volume="media", healthy=["migrate"]),
            worker(self.number, self.worker_fate),
            service(
                self.docs[0],
                self.number,
                fate=self.docs_fate,
                host=DOCS_HOST,
                healthy=self.docs[1:] * (self.number % 2),
            ),
            service(self.docs[1], self.number),
        ]

    def changes(self) -> tuple[dict[str, dict], dict[str, dict]]:
        """Return the good changes and the mistakes that may follow this release, by their names."""
        port, api, web = self.api_port + 1, f"api{self.number}", f"web{self.number}"
        good = {
            "new images": {},
            "a port that changes on both sides": {"api_port": port, "upstream": (self.api, port)},
            "a long migration": {"api_fate": "-slowserver"},
            "a renamed backend": {"api": api, "upstream": (api, self.api_port)},
            "a renamed backend with a long migration": {
                "api": api,
                "upstream": (api, self.api_port),
                "api_fate": "-slowserver",
            },
            "a renamed site": {"web": web},
            "a route that moves to a slow service": {"docs": self.docs[::-1], "docs_fate": "-slowready"},
        }
        mistakes = {
            "a backend on loopback": {"api_fate": "-loopback"},
            "a port that the proxy does not follow": {"api_port": port},
            "a rename that the proxy does not follow": {"api": api},
            "a pruned backend that the proxy needs": {"api": ""},
            "a worker that exits with 0": {"worker_fate": "-quits"},
            "a failed migration": {"migration_fate": "-crash"},
            "a migration that keeps failing": {"migration_fate": "-crash", "migration_restart": RestartCondition.ANY},
            "a site that crashes": {"web_fate": "-latecrash"},
            "a renamed site that crashes": {"web": web, "web_fate": "-crash"},
            "a route that moves to a service that crashes": {"docs": self.docs[::-1], "docs_fate": "-crash"},
            "a route that moves while the site crashes": {"docs": self.docs[::-1], "web_fate": "-latecrash"},
        }
        return good, mistakes


class Stacks:
    def __init__(self, cluster: SimulatedCluster, model: Model, rng: random.Random) -> None:
        self._cluster, self._model, self._rng = cluster, model, rng
        self._app, self._running = Copies(cluster), Release()

    async def start(self) -> None:
        await self._app.use_safe_defaults()
        assert (await self._app.deploy(*self._running.services)).result is DeployResult.SUCCEEDED
        await self._cluster.wait(300)  # the database never listens, and until then excuses its dependents' failures

    async def deploy(self) -> None:
        base = self._running._replace(number=self._model.next_number() + 1, api_fate="-server", docs_fate="")
        good, mistakes = base.changes()
        name, changes = self._rng.choice([*good.items(), *mistakes.items()])
        release = base._replace(**changes)
        self._model.log.append(f"-- {self._cluster.clock.now():.1f} {name}")
        self._choose_failing_node(release)
        await self._app.start(*self._rng.sample(release.services, len(release.services)), prune=True)
        await self._follow()
        deploy = await self._app.finish()
        self._model.log.append(f"   {deploy.result.label}: {deploy.message}")
        if name in good:
            assert deploy.result is DeployResult.SUCCEEDED, f"rule 26: {name} did not succeed"
            self._running = release
        else:
            assert deploy.result is not DeployResult.SUCCEEDED, f"rule 27: {name} succeeded"
        await self._check_migration(release)
        await self._check_running()

    async def copy_data(self) -> None:
        """Give the stack the data of another, while leaders change, and deploy it again."""
        cluster, app = self._cluster, self._app
        for node in cluster.workers.values():
            node.start_faults = {}
        assert (await app.deploy(*self._running.services, prune=True)).result is DeployResult.SUCCEEDED
        await cluster.call_backups(ADMIN, "AddTarget", name=TARGET, access=to_proto(ACCESS))
        await app.deploy_production(service("db", 1, volume="data", backup=BackupPolicy()))
        await app.start_copy()
        while app.latest.is_active:
            app.check_confinement()
            await cluster.wait(0.5)
            if self._rng.random() < 0.03:
                await cluster.elect_leader()
        assert app.latest.result is DeployResult.SUCCEEDED, f"rule 90: {app.latest.message}"
        assert app.has_copy(f"{APP}_data"), "rule 90: the copy has succeeded without its data"
        await self.deploy()
        app.check_confinement()

    def _choose_failing_node(self, release: Release) -> None:
        workers = self._cluster.workers.values()
        for node in workers:
            node.start_faults = {}
        if self._rng.random() < 0.4:
            emptiest = min(workers, key=lambda node: sum(process.is_running for process in node.processes.values()))
            fault = self._rng.choice(START_FAULTS)
            self._model.log.append(f"   new tasks on {emptiest.name} fail: {fault}")
            emptiest.start_faults = {f"{APP}_{name}": fault for name in (release.api, "proxy", "worker")}

    async def _follow(self) -> None:
        cluster, deadline = self._cluster, self._cluster.clock.now() + DEADLINE_S
        while self._app.latest.is_active:
            assert cluster.clock.now() < deadline, f"rule 27: the deploy still {self._app.latest.run.waits_for}"
            await cluster.wait(self._rng.choice([0.5, 3, 12]))
            if cluster.entry_node is not None:
                service_id, _ = cluster.entry_node.routes[DOCS_HOST]
                assert any(cluster.responders(service_id, 8000)), f"rule 28: {DOCS_HOST} has no ready task"
            if self._rng.random() < 0.15:
                self._model.log.append(f"   {cluster.clock.now():.1f} a new leader")
                await cluster.elect_leader()

    async def _check_migration(self, release: Release) -> None:
        cluster, job = self._cluster, self._cluster.service(MIGRATION)
        await cluster.wait(MAX_BACKOFF_S if release.migration_restart is RestartCondition.ANY else 0)
        tasks = [
            task for task in cluster.store.view().find(TASKS, "service_id", job.id) if task.iteration == job.iteration
        ]
        assert len(tasks) <= 1 or not runs_once(job.spec), f"rule 28: the migration has {len(tasks)} tasks"
        late = [task.id for task in tasks if task.state.is_stopped and task.hold_until > self._app.latest.ended_at]
        assert not late, f"rule 28: the migration's tasks {late} started after the deploy"

    async def _check_running(self) -> None:
        cluster = self._cluster
        expected = {desired.spec.name: desired.spec.task.container.image for desired in self._running.services}
        expected[MIGRATION] = self._app.images[MIGRATION]  # an undo leaves jobs as they are
        assert self._app.images == expected, f"rule 28: the stack has {self._app.images} instead of {expected}"
        # An undo does not wait for a restored server that has no check to open its port.
        is_up = await cluster.wait_until(lambda: site_status(cluster) == 200, SLOW_START_S)
        assert is_up, "rule 28: the proxy fails"
        for row in (row for row in cluster.store.view().find(SERVICES, "stack", APP) if row.name != MIGRATION):
            images = [process.image for process in cluster.serving(row.name)]
            assert images == [expected[row.name]] and not row.is_out_of_traffic, f"rule 28: {row.name} serves {images}"

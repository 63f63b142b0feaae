"""The project's files in a shared directory after deploys, crashes and rollbacks, on the simulated cluster."""

import asyncio
import random

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import CLUSTERS, SECRETS, SERVICE_VERSIONS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model import features
from swarmpy.model.deploys.deploy_run import DeployEventKind
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.spec.payloads import ARCHIVE_LABEL, READ_ONLY_ARCHIVE, WRITABLE_ARCHIVE
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, FileReference
from swarmpy.model.states import TaskState
from swarmpy.rpc.convert import to_proto
from swarmpy.util.archive.file_tree import pack_tree
from tests.sim.production.model import ADMIN
from tests.sim.production.shop import scenario
from tests.sim.production.stack_releases import APP, Releases, service
from tests.sim.production.stacks import JOB
from tests.sim.production.terminal import connect, run_command, run_detached
from tests.support.sent_volume import tree_entries

SUCCEEDED = DeployResult.SUCCEEDED


class Project(Releases):
    """The stack, and a model of its directory: a task that starts merges its files, unless they are outdated.

    Attributes:
        files: the number of the project's files in the directory.
        seen: the numbers that the directory has had during each task's life.
    """

    def __init__(self, cluster):
        super().__init__(cluster)
        self.files, self.seen, self.numbers_by_payload, self.merges = 0, {}, {}, []

    def processes(self):
        found = (item for worker in self.cluster.workers.values() for item in worker.processes.items())
        return {key: process for key, process in found if process.version.name.startswith(f"{APP}_")}

    def observe(self):
        for task_id, process in self.processes().items():
            if process.status.state is TaskState.RUNNING and task_id not in self.seen:
                self.seen[task_id] = set()
                version = self.cluster.store.view().get(SERVICE_VERSIONS, process.version.id)
                number = self.numbers_by_payload[version.task.container.secrets[0].payload]
                if not version.sent_directories[0].is_outdated and number != self.files:
                    self.files = number
                    self.merges.append(number)
        for task_id in self.running_ids:
            self.seen[task_id].add(self.files)

    @property
    def running_ids(self):
        return {key for key, process in self.processes().items() if process.status.state is TaskState.RUNNING}

    async def watch(self, seconds=120):
        await self.cluster.wait_until(lambda: bool(self.observe()), seconds)

    async def send(self, number, *services, mode=WRITABLE_ARCHIVE):
        """Upload the project's files with this number, and return the services with them."""
        secrets, data = connect(self.cluster).secrets, pack_tree(tree_entries({"code": str(number)}), 1000)["1"]
        spec = SecretSpec(f"{APP}_project{mode}.1", {STACK_LABEL: APP, ARCHIVE_LABEL: "."}, data)
        rows = list(self.cluster.store.view().find(SECRETS, "name", spec.name))
        if not rows:
            await self.cluster.call(ADMIN, "CreateSecret", spec=to_proto(spec))
        elif self.numbers_by_payload[rows[0].payload] != number:
            await self.cluster.during(secrets.update(rows[0].id, spec))
        (row,) = self.cluster.store.view().find(SECRETS, "name", spec.name)
        self.numbers_by_payload[row.payload] = number
        part = FileReference(spec.name, "/app", mode=mode, archive_part=1, payload=row.payload)

        def with_files(task):
            return replace(task, container=replace(task.container, secrets=(part,)))

        return [replace(found, spec=replace(found.spec, task=with_files(found.spec.task))) for found in services]

    async def release(self, number, *services, **options):
        sent = await self.send(number, *services, **options)
        running = asyncio.ensure_future(run_detached(connect(self.cluster).deploys, APP, sent, None))
        assert await self.cluster.wait_until(
            lambda: bool(self.observe()) or (running.done() and not self.latest.is_active), 900
        )
        running.exception()  # the deploy's row has the result
        await self.watch()
        return self.latest.result

    @property
    def refusal(self):
        return next(event.note for event in self.latest.run.events if event.kind is DeployEventKind.REFUSED)

    def assert_runs(self, number, tasks):
        """Check that the directory has these files, and that no task which still runs has seen newer ones."""
        assert self.files == number and len(self.running_ids) == tasks
        assert all(max(self.seen[task_id]) == number for task_id in self.running_ids), self.seen


async def deployed(world, *services):
    project = Project(world.cluster)
    await project.use_safe_defaults()
    assert await project.release(1, *services) is SUCCEEDED
    return project


def stack(bad=""):
    return [service(name, 1, fate="-latecrash" * (name == bad)) for name in ("web", "worker", "beat")]


@pytest.mark.parametrize("seed", range(3))
@scenario
async def test_each_deploy_merges_once_and_a_failed_one_merges_back_once(world, seed):
    project, rng, good = await deployed(world, *stack()), random.Random(seed), 1
    for number in range(2, 5):
        bad, before = rng.choice(["", "web", "worker", "beat"]), len(project.merges)
        assert (await project.release(number, *stack(bad)) is SUCCEEDED) == (not bad)
        assert project.merges[before:] == ([number, good] if bad else [number])
        project.assert_runs(good := good if bad else number, 3)


@pytest.mark.parametrize("mode", [{"mode": JOB}, {}], ids=["job", "service"])
@scenario
async def test_a_new_service_that_stays_after_its_failure_does_not_keep_its_files(world, mode):
    project = await deployed(world, service("web", 1))
    failing = service("setup", 1, fate="-crash", **mode)
    assert await project.release(2, failing, service("web", 1, healthy=["setup"])) is not SUCCEEDED
    assert project.files == 1 and project.merges == [1, 2, 1]


@scenario
async def test_a_deploy_that_never_starts_a_task_restarts_none(world):
    project = await deployed(world, *stack())
    tasks = project.running_ids
    for worker in world.cluster.workers.values():
        worker.pull_time_s = 10_000
    await project.start(*await project.send(2, *stack()))
    await project.watch(10)
    await run_command(world.cluster, "stack", "rollback", "--detach", APP)
    await project.watch()
    assert project.merges == [1] and project.running_ids == tasks


@scenario
async def test_services_that_share_files_roll_back_only_together(world):
    project = await deployed(world, *stack())
    assert await project.release(2, *stack()) is SUCCEEDED
    refused = await run_command(world.cluster, "service", "rollback", "--detach", "app_web")
    assert "uses too: run `swarmpy stack rollback app`" in refused.output
    await run_command(world.cluster, "stack", "rollback", "--detach", APP)
    await project.watch()
    assert project.merges == [1, 2, 1]
    project.assert_runs(1, 3)


@scenario
async def test_a_service_that_a_deploy_left_out_does_not_merge_its_files_back(world):
    project = await deployed(world, *stack())
    await project.start_partial(*await project.send(2, service("web", 1)))
    await project.watch()
    await world.cluster.stop_leader()
    await world.cluster.elect_leader()
    await run_command(world.cluster, "service", "restart", "--detach", "app_worker")
    await project.watch()
    assert project.merges == [1, 2]


@scenario
async def test_a_canary_needs_read_only_files_and_that_edit_ends_the_hold(world):
    services = [service("web", 1, release=RolloutPolicy(canary_tasks=1, promote_after_s=1)), service("worker", 1)]
    project = await deployed(world, *services)
    assert await project.release(2, *services) is not SUCCEEDED and "add `:ro`" in project.refusal
    assert await project.release(2, *services, mode=READ_ONLY_ARCHIVE) is SUCCEEDED
    assert not any(world.cluster.service(name).has_added_volumes for name in ("app_web", "app_worker"))


@scenario
async def test_files_in_a_writable_directory_change_only_after_the_upgrade_is_finalized(world):
    await world.cluster.store.update(
        lambda tx: tx.update(CLUSTERS, replace(get_cluster(tx), feature_level=features.LAST_LEVEL))
    )
    project = Project(world.cluster)
    await project.start(*await project.send(1, service("web", 1)))
    assert get_cluster(world.cluster.store.view()).feature_level == features.LAST_LEVEL
    assert (await project.finish()).result is SUCCEEDED
    assert world.cluster.service("app_web").sent_directories[0].deploy == 0
    assert await project.release(2, service("web", 1)) is not SUCCEEDED and "upgrade" in project.refusal

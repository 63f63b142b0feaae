"""When a deploy starts a migration, and how often it runs. `production/stacks.py` has one in its random deploys."""

import pytest

from swarmpy.compose.plan import RESTART_TIMEOUT_S
from swarmpy.manager.store.tables import TASKS
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.states import RestartCondition, RunState, TaskState
from tests.sim.production.shop import scenario
from tests.sim.production.stack_releases import Releases, service
from tests.sim.production.stacks import MIGRATION, backend, migration, without_check
from tests.sim.production.terminal import run_command
from tests.sim.production.worker import SLOW_START_S
from tests.sim.test_leader_deploys import deployed

ANY = RestartCondition.ANY


def web(number, **fields):
    return service("web", number, healthy=["migrate"], **fields)


def starts(world):
    return sum(task.state >= TaskState.STARTING for task in world.tasks_of(MIGRATION))


def run_states(world):
    return [run.state for run in world.cluster.service(MIGRATION).runs]


@pytest.mark.parametrize(
    ("fate", "pull_s", "wait_s"),
    [
        ("-server", 0, 2),
        ("-slowserver", 0, SLOW_START_S),
        ("-slowserver", 150, 150 + SLOW_START_S),
        ("", 0, RESTART_TIMEOUT_S),
    ],
    ids=["quick", "slow", "large image", "never listens"],
)
@scenario
async def test_a_migration_waits_for_a_database_without_a_check(world, fate, pull_s, wait_s):
    for worker in world.cluster.workers.values():
        worker.pull_time_s = pull_s
    app = Releases(world.cluster)
    await app.use_safe_defaults()
    await app.start(backend("db", 1, fate=fate), migration(1, after=["db"]), web(1))
    assert await world.cluster.wait_until(lambda: MIGRATION in app.images, 300)
    assert wait_s - 1 <= world.cluster.service(MIGRATION).created_at - app.latest.created_at <= wait_s + 5
    assert (await app.finish()).result is DeployResult.SUCCEEDED


@scenario
async def test_a_failed_migration_runs_once_per_deploy_and_then_on_another_node(world):
    app = await deployed(world, service("web", 1))
    for attempt in (1, 2):
        deploy = await app.deploy(migration(2, "-crash"), web(2))
        assert (deploy.result, deploy.ended_at - deploy.created_at < 5) == (DeployResult.FAILED, True)
        assert (starts(world), app.numbers["web"]) == (attempt, 1)
    assert len({task.node_id for task in world.tasks_of(MIGRATION)}) == 2


@scenario
async def test_a_migration_that_a_node_rejects_starts_on_another(world):
    app = await deployed(world, service("web", 1))
    for worker in world.cluster.workers.values():
        worker.pull_time_s = 5
    await app.start(migration(2), web(2))
    await world.cluster.wait(2)
    (first,) = world.tasks_of(MIGRATION)
    await world.change(TASKS, first.id, state=TaskState.REJECTED, error="no such image")
    assert (await app.finish()).result is DeployResult.SUCCEEDED
    assert len({task.node_id for task in world.tasks_of(MIGRATION)}) == 2


@pytest.mark.parametrize("has_election", [False, True])
@scenario
async def test_a_failed_deploy_ends_the_retries_and_the_next_starts_them_again(world, has_election):
    app = await deployed(world, service("web", 1))
    release = (migration(2, "-crash", ANY), web(2))
    assert (await app.deploy(*release)).result is DeployResult.FAILED
    if has_election:
        await world.cluster.elect_leader()
    tasks = world.tasks_of(MIGRATION)
    assert run_states(world) == [RunState.FAILED] and not any(task.is_wanted for task in tasks)
    await world.cluster.wait(70)
    assert {task.id for task in world.tasks_of(MIGRATION)} <= {task.id for task in tasks}
    await app.start(*release)
    await world.cluster.wait(20)
    assert run_states(world) == [RunState.FAILED, RunState.ACTIVE]


@pytest.mark.parametrize(("crashes", "state"), [(False, RunState.COMPLETE), (True, RunState.FAILED)])
@scenario
async def test_a_failed_deploy_lets_a_running_task_finish(world, crashes, state):
    app = await deployed(world, service("web", 1))
    slow = without_check(migration(2, "", ANY), command=("sleep", "60"))
    await app.start(service("web", 2, fate="-crash"), slow)
    await world.cluster.wait(30)
    (task,) = world.tasks_of(MIGRATION)
    assert task.is_wanted and app.numbers["web"] == 1
    if crashes:
        worker = world.cluster.workers[task.node_id]
        worker.crash(worker.processes[task.id])
    await world.cluster.wait(40)
    assert (run_states(world), starts(world)) == ([state], 1)


@scenario
async def test_a_failed_deploy_leaves_the_retries_of_a_run_that_it_did_not_start(world):
    job = migration(1, "-quits", ANY)
    app = await deployed(world, service("web", 1), job)
    row = world.cluster.service(MIGRATION)
    for worker in world.cluster.workers.values():
        worker.start_faults[MIGRATION] = "crash"
    assert (await run_command(world.cluster, "service", "update", "-d", "--force", row.name)).status == 0
    await app.deploy(service("web", 2, fate="-crash"), job)
    await world.cluster.wait(40)
    assert run_states(world)[-1] is RunState.ACTIVE


@pytest.mark.parametrize(("before", "after"), [(ANY, RestartCondition.NONE), (RestartCondition.NONE, ANY)])
@scenario
async def test_the_default_reruns_no_finished_job(world, before, after):
    app = await deployed(world, migration(1, condition=before), web(1))
    assert (await app.deploy(migration(1, condition=after), web(2))).result is DeployResult.SUCCEEDED
    assert starts(world) == 1
    await app.deploy(migration(2, condition=after), web(2))
    assert (starts(world), world.cluster.service(MIGRATION).spec.task.restart.condition) == (2, after)

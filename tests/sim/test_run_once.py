"""A new service without a restart policy is not run again if it finishes during its deploy."""

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import TASKS
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.spec.service_spec import FileDefaults, Healthcheck, ServiceMode
from swarmpy.model.states import RestartCondition
from swarmpy.model.workload.run_once import with_restart_condition
from tests.sim.production.shop import scenario
from tests.sim.production.stack_releases import APP, Releases, service

SUCCEEDED, FAILED = DeployResult.SUCCEEDED, DeployResult.FAILED


def script(seconds, *, readiness=None, condition=None, **fields):
    """Return a service that exits with 0 after some time, as `stack deploy` submits it."""
    desired = service("seed", 1, **fields)
    container = replace(desired.spec.task.container, command=("sleep", str(seconds)), readiness=readiness)
    spec = replace(desired.spec, task=replace(desired.spec.task, container=container))
    spec = spec.with_file_defaults(FileDefaults(lacks_restart_policy=condition is None))
    return replace(desired, spec=spec if condition is None else with_restart_condition(spec, condition))


async def safe_stack(world):
    app = Releases(world.cluster)
    await app.use_safe_defaults()
    return app


async def count_runs(world):
    """Return the most tasks that one of the script's slots has had, after enough time for restarts."""
    await world.cluster.wait(90)
    tasks = world.cluster.store.view().find(TASKS, "service_id", world.cluster.service(f"{APP}_seed").id)
    return max(sum(task.slot == other.slot for other in tasks) for task in tasks)


@pytest.mark.parametrize(("fate", "expected"), [("", SUCCEEDED), ("-crash", FAILED)])
@scenario
async def test_a_script_runs_once_even_if_its_deploy_fails_or_is_repeated(world, fate, expected):
    app = await safe_stack(world)
    for _ in range(2):
        assert (await app.deploy(script(3), service("web", 1, fate=fate))).result is expected
    assert await count_runs(world) == 1


@scenario
async def test_a_worker_that_has_outlasted_its_deploy_is_restarted(world):
    app = await safe_stack(world)
    assert (await app.deploy(script(30))).result is SUCCEEDED
    assert await count_runs(world) > 2


@pytest.mark.parametrize(
    ("sign", "fields", "condition"),
    [
        ("ports", {"port": 8080}, RestartCondition.ON_FAILURE),
        ("a route", {"host": "seed.example"}, RestartCondition.ON_FAILURE),
        ("a check", {"readiness": Healthcheck(test=("CMD", "check"))}, RestartCondition.ON_FAILURE),
        ("several replicas", {"mode": ServiceMode(replicas=2)}, RestartCondition.ANY),
    ],
)
@scenario
async def test_a_server_that_finishes_fails_its_deploy_until_it_gets_a_policy(world, sign, fields, condition):
    app = await safe_stack(world)
    deploy = await app.deploy(script(7, **fields))
    assert deploy.result is FAILED and f"the service has {sign}" in deploy.message
    assert "`restart: always`" in deploy.message and "`restart: on-failure`" in deploy.message
    assert await count_runs(world) == 1
    assert (await app.deploy(script(7, condition=condition, **fields))).result is SUCCEEDED
    assert (await count_runs(world) > 2) is (condition is RestartCondition.ANY)

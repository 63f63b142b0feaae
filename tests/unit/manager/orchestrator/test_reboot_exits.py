"""What a reboot costs: no restart attempt, and none of the crashes that a new version is forgiven."""

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import TASKS
from swarmpy.model.spec.service_spec import RestartPolicy
from swarmpy.model.states import RestartCondition, TaskState
from swarmpy.reasons import Reason
from tests.support.cluster import service_spec
from tests.unit.manager.orchestrator.test_verdicts import BAD, GOOD, exits, new_world, serves, serving_world, stalls

TWICE = RestartPolicy(condition=RestartCondition.ON_FAILURE, max_attempts=2)


async def end_tasks(world, name, reason=Reason.TASK_LOST):
    ended = {"state": TaskState.FAILED, "ready": False, "status_reason": reason.value, "status_at": world.clock.now()}
    tasks = [replace(task, **ended) for task in world.cluster.tasks(name) if task.is_wanted]
    await world.store.update_each(tasks, lambda tx, task: tx.update(TASKS, task))


def is_up(world, name):
    return any(task.is_endpoint for task in world.cluster.tasks(name))


async def deploy_shop(world, policy=TWICE, *, is_safe=True):
    """Deploy `db`, which takes 10 s to start, and `web`, which fails without it."""
    await world.deploy(stalls(until_s=10), "db")
    await world.run(12)
    template = replace(service_spec("web", image="app:1").task, restart=policy)
    await world.deploy(exits(0, when=lambda _: not is_up(world, "db")), task=template, is_safe=is_safe)
    await world.run(2)
    assert is_up(world, "web")


@pytest.mark.parametrize("rebooted", [("db", "web"), ("db",)])
@pytest.mark.parametrize("is_safe", [True, False])
async def test_reboots_and_the_wait_for_a_dependency_use_up_no_attempt(rebooted, is_safe):
    async with new_world() as world:
        await deploy_shop(world, is_safe=is_safe)
        for _ in range(2):
            for name in rebooted:
                await end_tasks(world, name)
            await world.run(45)
            assert [task.attempts for task in world.cluster.tasks("web") if task.is_endpoint] == [0]
        world.programs["app:1"] = exits(0)
        await world.run(70)
        assert not any(task.is_wanted for task in world.cluster.tasks("web"))


@pytest.mark.parametrize(
    ("policy", "reason"),
    [(RestartPolicy(condition=RestartCondition.NONE), Reason.TASK_LOST), (TWICE, Reason.NONE)],
    ids=["never restarted", "a crash"],
)
async def test_the_restart_policy_holds_otherwise(policy, reason):
    async with new_world() as world:
        await deploy_shop(world, policy)
        await end_tasks(world, "db", reason)
        await world.run(20)
        assert not any(task.is_wanted for task in world.cluster.tasks("web"))


@pytest.mark.parametrize(("crashes", "verdict"), [(1, GOOD), (2, BAD)])
async def test_an_update_is_forgiven_one_crash_after_a_reboot(crashes, verdict):
    async with serving_world() as world:
        await world.deploy(serves)
        for reason in (Reason.TASK_LOST, *[Reason.NONE] * crashes):
            await world.run(3)
            await end_tasks(world, "web", reason)
        assert (await world.decided(2))[0].state is verdict

"""What users see and do while tasks wait for a silent node: the real CLI on the simulated cluster."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.alerts.issues import Condition
from swarmpy.model.cluster.node import AbsenceCause
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.spec.service_spec import RestartPolicy, ServiceMode, ServiceSpec
from swarmpy.model.states import Availability, ModeKind, NodeState, RestartCondition
from tests.sim.production import model as shop
from tests.sim.production.cluster import MANAGER, NODE_NAMES
from tests.sim.production.model import ADMIN, DATABASE, QUORUM, WEB
from tests.sim.production.shop import Shop, scenario
from tests.sim.production.stack_releases import Releases, service
from tests.sim.production.terminal import connect, run_command

WORKERS = [name for name in NODE_NAMES if name != MANAGER]


async def swarmpy(world: Shop, line: str, **options) -> str:
    return (await run_command(world.cluster, *line.split(), **options)).output


async def create_on_workers(world: Shop, name: str, **changes) -> None:
    """Create a stateless service, in a swarm without data."""
    for other in (DATABASE, QUORUM):
        await world.cluster.call(ADMIN, "RemoveService", ref=other)
    await world.set_availability(MANAGER, Availability.PAUSE)
    spec = shop.initial_spec(WEB)
    await world.create(ServiceSpec(task=spec.task), name, **changes)
    await world.set_availability(MANAGER, Availability.ACTIVE)


async def cut(world: Shop, *names: str) -> None:
    for name in names:
        world.cluster.workers[name].disconnect(loses_power=False)
    await world.until(lambda: all(world.cluster.node(name).state is NodeState.DOWN for name in names))
    await world.cluster.wait(10)


def wanted_nodes(world: Shop, name: str) -> list[str]:
    return sorted(task.node_id for task in world.tasks_of(name) if task.is_wanted)


@scenario
async def test_every_command_says_why_the_only_copy_waits_and_the_named_one_ends_that(world: Shop) -> None:
    await create_on_workers(world, "beat", at_most_one=True)
    (home,) = wanted_nodes(world, "beat")
    await cut(world, home)
    command = f"`swarmpy node confirm-off {home}`"
    assert "0/1" in await swarmpy(world, "service ls")
    for line in ("service ps --no-trunc beat", "alert issues", f"node rm {home}"):
        assert command in await swarmpy(world, line), line
    for line in ("service scale beat=1", "service update --force beat", f"node drain --yes {home}"):
        result = await run_command(world.cluster, *line.split())
        assert result.status and command in " ".join(result.output.split()), line
    assert "beat.1 still waits" in await swarmpy(world, f"node replace-tasks {home}")
    assert "[y/N]" in await swarmpy(world, f"node confirm-off {home}", answer="n")
    await world.cluster.wait(600)
    assert await world.conditions() == {Condition.NODE_DOWN, Condition.CONFIRMATION_AWAITED}
    assert not world.nodes_of("beat")

    world.cluster.workers[home].disconnect(loses_power=True)
    assert f"beat.1 no longer waits for node {home}" in await swarmpy(world, f"node confirm-off {home}", answer="y")
    await world.cluster.wait(15)
    assert world.nodes_of("beat")
    assert Condition.CONFIRMATION_AWAITED not in await world.conditions()
    assert "Off" in await swarmpy(world, f"node inspect --pretty {home}")
    assert await swarmpy(world, f"node rm {home}") == f"{home}\n"


@scenario
async def test_a_node_that_is_up_cannot_be_confirmed_off(world: Shop) -> None:
    for command in ("confirm-off", "replace-tasks"):
        result = await run_command(world.cluster, "node", command, WORKERS[0], "nowhere")
        assert result.has_failed and "is not down" in result.output and "nowhere" in result.output


@scenario
async def test_the_only_copy_of_a_removed_service_still_guards_its_node(world: Shop) -> None:
    await create_on_workers(world, "beat", at_most_one=True)
    (home,) = wanted_nodes(world, "beat")
    await cut(world, home)
    await swarmpy(world, "service rm beat")
    await world.cluster.wait(5)
    assert "may still run beat.1" in await swarmpy(world, f"node rm {home}")


@scenario
async def test_a_job_says_that_it_waits_for_its_result(world: Shop) -> None:
    await create_on_workers(world, "report", mode=ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1))
    await cut(world, *wanted_nodes(world, "report"))
    assert "may still run the job, for up to 5 minutes" in await swarmpy(world, "service ps --no-trunc report")


@scenario
async def test_the_issue_of_a_task_that_is_never_restarted_names_the_command_that_replaces_it(world: Shop) -> None:
    task = replace(shop.initial_spec(WEB).task, restart=RestartPolicy(condition=RestartCondition.NONE))
    await create_on_workers(world, "once", task=task)
    await cut(world, *wanted_nodes(world, "once"))
    await world.cluster.wait(120)
    assert not world.nodes_of("once")
    assert "`swarmpy service update --force once`" in await swarmpy(world, "alert issues")
    await swarmpy(world, "service update --force once")
    await world.until(lambda: world.nodes_of("once"))


@scenario
async def test_the_command_of_the_network_issue_replaces_the_remaining_tasks(world: Shop) -> None:
    await create_on_workers(world, "site", mode=ServiceMode(replicas=len(WORKERS)))
    await cut(world, *WORKERS)
    assert {world.cluster.node(name).absence.cause for name in WORKERS} == {AbsenceCause.NETWORK}
    (issue,) = (issue for issue in await world.cluster.issues() if issue.condition == Condition.NETWORK_SUSPECTED)
    assert "replace-tasks" in await swarmpy(world, "service ps --no-trunc site")
    first, *_ = await connect(world.cluster).services.running_tasks("site")
    assert first.task.node_id == MANAGER, "`service exec` chooses the replica that it can reach"
    assert not (await run_command(world.cluster, *issue.remedies[0].command)).status
    await world.cluster.wait(15)
    assert world.nodes_of("site").count(MANAGER) == len(WORKERS)
    assert await world.conditions() == {Condition.NODE_DOWN}


@scenario
async def test_a_renamed_service_never_runs_beside_its_only_copy(world: Shop) -> None:
    def scheduler(name: str):
        declared = service(name, 1, host="beat.example")
        return replace(declared, spec=replace(declared.spec, at_most_one=True))

    app = Releases(world.cluster)
    await world.set_availability(MANAGER, Availability.PAUSE)
    await app.deploy(scheduler("old"))
    await app.start(scheduler("new"), prune=True)
    await world.until(lambda: not app.latest.is_active, lambda: not app.running >= {"app_old", "app_new"})
    assert app.numbers == {"new": 1}

    await cut(world, *wanted_nodes(world, "app_new"))
    deploy = await app.deploy(scheduler("newer"), prune=True)
    assert deploy.result is DeployResult.FAILED and "confirm-off" in deploy.message
    assert app.numbers == {"new": 1}


@scenario
async def test_a_service_that_is_created_again_has_the_issue_of_its_earlier_copy(world: Shop) -> None:
    await create_on_workers(world, "beat", at_most_one=True)
    (home,), spec = wanted_nodes(world, "beat"), world.cluster.service("beat").spec
    await cut(world, home)
    await swarmpy(world, "service rm beat")
    await world.create(spec, "beat")
    issues = [issue for issue in await world.cluster.issues() if issue.name == "beat"]
    assert [remedy.command for issue in issues for remedy in issue.remedies] == [("node", "confirm-off", home)]

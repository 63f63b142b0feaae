"""A deploy is judged against what worked before it. `production/stacks.py` has random sequences of the same stack."""

import pytest
from msgspec.structs import replace

from swarmpy.manager.deploys import applying, undoing
from swarmpy.manager.deploys.refusals import INTERNAL_ERROR
from swarmpy.manager.store.tables import SERVICES, STACK_DEPLOYS
from swarmpy.model.deploys.deploy_run import DeployEventKind
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.spec.autoscaling import AutoscalingPolicy, ScalingDecision
from swarmpy.model.spec.rollout import DEFAULT_DEADLINE_S, RolloutPolicy
from swarmpy.model.spec.service_spec import EndpointSpec, OmittedSettings, PortSpec, ServiceMode, UpdateConfig
from swarmpy.model.states import FailureAction, ModeKind, RestartCondition, TaskState
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.run_once import with_restart_condition
from swarmpy.model.workload.verdict import VerdictState
from swarmpy.reasons import Reason
from tests.sim.production.model import ADMIN
from tests.sim.production.shop import scenario
from tests.sim.production.stack_releases import Releases, service
from tests.sim.production.stacks import backend, proxy, site_status, without_check, worker
from tests.sim.production.terminal import connect, run_command
from tests.sim.production.worker import SLOW_START_S
from tests.sim.test_leader_deploys import JOB, deployed

SUCCEEDED, FAILED, ROLLED_BACK = DeployResult.SUCCEEDED, DeployResult.FAILED, DeployResult.ROLLED_BACK
MOVED = "published port 8081 responds with 502 instead of 200"


async def site(world, *others):
    return await deployed(world, backend("api", 1), proxy("api"), *others)


def duration_s(deploy):
    return deploy.ended_at - deploy.created_at


def warnings(deploy):
    return [(event.name, event.note) for event in deploy.run.events if event.kind is DeployEventKind.WARNING]


@pytest.mark.parametrize(
    ("changes", "cause"),
    [({"fate": "-loopback"}, "port 8000 is open on loopback only"), ({"port": 8001}, MOVED)],
    ids=["loopback", "another port"],
)
@pytest.mark.parametrize("has_elections", [False, True])
@scenario
async def test_a_backend_that_its_proxy_cannot_reach_is_rolled_back(world, changes, cause, has_elections):
    app = await site(world)
    await app.start(backend("api", 2, **changes), proxy("api"))
    for _ in range(3 * has_elections):  # each leader continues the time of the one before
        await world.cluster.wait(15)
        await world.cluster.elect_leader()
    deploy = await app.finish()
    assert (deploy.result, cause in deploy.message, duration_s(deploy) < 70) == (ROLLED_BACK, True, True)
    assert app.numbers["api"] == 1 and site_status(world.cluster) == 200


@scenario
async def test_two_backends_on_loopback_do_not_excuse_each_other(world):
    app = await site(world, backend("auth", 1))
    deploy = await app.deploy(backend("api", 2, fate="-loopback"), backend("auth", 2, fate="-loopback"), proxy("api"))
    assert (deploy.result, duration_s(deploy) < 90) == (ROLLED_BACK, True)


@scenario
async def test_a_worker_that_exits_with_0_is_rolled_back_each_time_until_that_is_allowed(world):
    app = await deployed(world, worker(1))
    for _ in range(2):
        deploy = await app.deploy(worker(2, "-quits"))
        assert deploy.result is ROLLED_BACK and world.cluster.serving("app_worker")
        assert deploy.message.endswith("previous version kept running; if that is intended, add --allow-regressions")
    assert (await app.deploy(worker(2, "-quits"), allow_regressions=True)).result is SUCCEEDED
    assert (await app.deploy(worker(3, "-quits"))).result is SUCCEEDED
    assert [task.state for task in world.tasks_of("app_worker") if task.spec_version >= 6] == [TaskState.COMPLETE] * 2


@scenario
async def test_an_undo_restores_a_worker_whose_earlier_bad_version_had_exited_with_0(world):
    app = await deployed(world, worker(1), service("web", 1))
    await app.deploy(worker(2, "-quits"), service("web", 1))
    await app.deploy(worker(3), service("web", 3, fate="-crash"))
    assert app.numbers == {"worker": 1, "web": 1}


@scenario
async def test_a_migration_may_finish_if_an_earlier_one_did_although_the_last_still_runs(world):
    app = await deployed(world, worker(1, "-quits"))
    assert (await app.deploy(without_check(worker(2), command=("sleep", "100")))).result is SUCCEEDED
    assert (await app.deploy(worker(3, "-quits"))).result is SUCCEEDED


@scenario
async def test_a_service_that_the_file_marks_as_a_one_off_may_finish(world):
    app, once = await deployed(world, worker(1)), worker(2, "-quits")
    marked = replace(once, spec=replace(once.spec, omitted=replace(once.spec.omitted, has_restart_policy=True)))
    assert (await app.deploy(marked)).result is SUCCEEDED


@pytest.mark.parametrize("entry_point", [{"host": "app.example"}, {"port": 8081}])
@scenario
async def test_a_site_that_the_file_turns_into_a_one_off_is_rolled_back(world, entry_point):
    app = await deployed(world, service("web", 1, **entry_point))
    once = without_check(service("web", 2, fate="-quits", **entry_point))
    spec = with_restart_condition(once.spec, RestartCondition.ON_FAILURE)
    spec = replace(spec, omitted=replace(spec.omitted, has_restart_policy=True))
    deploy = await app.deploy(replace(once, spec=spec))
    assert (deploy.result, app.numbers) == (ROLLED_BACK, {"web": 1}), deploy.message
    assert world.cluster.serving("app_web")


@scenario
async def test_a_route_returns_from_an_existing_service_that_does_not_serve_it(world):
    def db(**fields):
        return service("db", 1, fate="-deaf", volume="data", is_built=False, **fields)

    app = await deployed(world, db(), service("web", 1, host="app.example"))
    await app.start(db(host="app.example"), service("web", 1))
    await world.cluster.wait(DEFAULT_DEADLINE_S / 2)  # a task that listens nowhere has until the deadline
    deploy = await app.finish()
    assert deploy.result is ROLLED_BACK, deploy.message
    assert world.cluster.service("app_web").spec.routes and not world.cluster.service("app_db").spec.routes
    assert world.cluster.serving("app_web")


@scenario
async def test_a_port_that_changes_on_both_sides_takes_no_longer_than_without_the_test(world):
    app = await site(world)
    tested = await app.deploy(proxy("api", 8001), backend("api", 2, 8001))
    untested = await app.deploy(proxy("api", 8002), backend("api", 3, 8002), allow_regressions=True)
    assert (tested.result, untested.result, warnings(tested)) == (SUCCEEDED, SUCCEEDED, [])
    assert duration_s(tested) <= duration_s(untested) + 3


@pytest.mark.parametrize("name", ["api", "renamed"])
@scenario
async def test_a_long_migration_keeps_its_deadline(world, name):
    app = await site(world)
    deploy = await app.deploy(backend(name, 2, fate="-slowserver"), proxy(name), prune=True)
    assert (deploy.result, warnings(deploy), duration_s(deploy) < SLOW_START_S + 10) == (SUCCEEDED, [], True)
    assert site_status(world.cluster) == 200


@scenario
async def test_a_server_that_opens_no_port_only_warns(world):
    app = await deployed(world, backend("api", 1))
    deploy = await app.deploy(backend("api", 2, fate=""))
    assert (deploy.result, [name for name, _ in warnings(deploy)]) == (SUCCEEDED, ["app_api"])
    assert duration_s(deploy) < 15


@scenario
async def test_what_was_broken_before_blocks_no_deploy(world):
    app = await deployed(world, backend("api", 1, 8001), proxy("api"))
    deploy = await app.deploy(backend("api", 2, 8001), proxy("api"))
    assert (deploy.result, duration_s(deploy) < 15) == (SUCCEEDED, True)


@pytest.mark.parametrize(
    "changes",
    [{"endpoint": EndpointSpec()}, {"mode": ServiceMode(replicas=0)}, {"update": UpdateConfig(monitor_s=0.001)}],
    ids=["unpublished", "scaled to zero", "not monitored"],
)
@scenario
async def test_what_a_deploy_removes_or_turns_off_is_not_tested(world, changes):
    app = await site(world)
    assert (await app.deploy(backend("api", 2, 8001), proxy("api", **changes))).result is SUCCEEDED


@scenario
async def test_a_monitor_period_of_1ms_still_ships_a_regression(world):
    app = await site(world)
    unmonitored = backend("api", 2, fate="-loopback", update=UpdateConfig(monitor_s=0.001))
    assert (await app.deploy(unmonitored, proxy("api"))).result is SUCCEEDED


@scenario
async def test_the_flag_holds_for_one_deploy(world):
    app = await site(world)
    assert (await app.deploy(backend("api", 2, 8001), proxy("api"), allow_regressions=True)).result is SUCCEEDED
    assert (await app.deploy(backend("api", 3, 8001, "-loopback"), proxy("api"))).result is ROLLED_BACK


@pytest.mark.parametrize("is_deploy", [True, False])
@scenario
async def test_the_flag_accepts_a_version_that_is_being_judged(world, is_deploy):
    app, services = await site(world), (backend("api", 2, fate="-loopback"), proxy("api"))
    await app.start(*services)
    await world.cluster.wait(20)
    if is_deploy:
        assert (await app.deploy(*services, allow_regressions=True)).result is SUCCEEDED
    else:
        flags = ("--detach", "--no-resolve-image", "--allow-regressions")
        assert not (await run_command(world.cluster, "service", "update", *flags, "app_api")).has_failed
        await world.cluster.wait(15)
    api = world.cluster.service("app_api")
    assert (api.spec_version, api.current_verdict.state) == (2, VerdictState.GOOD)


@scenario
async def test_no_request_goes_to_another_protocol_or_for_an_idle_service(world):
    database = service("db", 1, endpoint=EndpointSpec(ports=(PortSpec(5432, 5432),)))
    wiki = service("wiki", 1, host="wiki.example", autoscaling=AutoscalingPolicy(idle_after_s=60))
    app = await deployed(world, database, wiki, worker(1))
    row = world.cluster.service("app_wiki")
    await world.change(SERVICES, row.id, autoscaled=ScalingDecision(replicas=0, spec_revision=row.spec_revision))
    await world.cluster.wait(5)
    assert (await app.deploy(database, wiki, worker(2))).result is SUCCEEDED
    assert not world.cluster.requests and world.cluster.service("app_wiki").is_idle


@scenario
async def test_a_pruned_service_that_is_still_needed_stays_and_gets_traffic_again(world):
    app = await site(world)
    task_ids = [process.id for process in world.cluster.serving("app_api")]
    await app.start(proxy("api"), prune=True)
    await world.until(lambda: site_status(world.cluster) == 502)
    await world.cluster.elect_leader()
    deploy = await app.finish()
    assert (deploy.result, site_status(world.cluster)) == (FAILED, 200)
    assert deploy.message.startswith(f"{MOVED} without app_api; ")
    assert [process.id for process in world.cluster.serving("app_api")] == task_ids


@scenario
async def test_a_canceled_test_brings_the_pruned_services_back(world):
    app = await site(world)
    await app.start(proxy("api"), prune=True)
    await world.until(lambda: site_status(world.cluster) == 502)
    await connect(world.cluster).operations.cancel("deploy/app/2")
    await app.finish()
    assert site_status(world.cluster) == 200


@pytest.mark.parametrize("delay_s", [3, 20], ids=["before its test", "during its test"])
@scenario
async def test_repeating_a_running_deploy_does_not_ship_it(world, delay_s):
    app, services = await site(world), (backend("api", 2, 8001), proxy("api"))
    await app.start(*services)
    await world.cluster.wait(delay_s)
    await app.deploy(*services)
    assert [deploy.result.label for deploy in app.deploys[1:]] == ["superseded", "rolled back"]
    assert site_status(world.cluster) == 200


@scenario
async def test_repeating_a_failed_deploy_fails_again_but_another_change_does_not(world):
    stays = {
        "update": UpdateConfig(failure_action=FailureAction.PAUSE),
        "omitted": OmittedSettings(update_failure_action=False),
    }

    def stack(port, number=1):
        return backend("api", port, port, **stays), proxy("api"), worker(number)

    app = await deployed(world, *stack(8000))
    assert [(await app.deploy(*stack(8001))).result for _ in range(3)] == [FAILED] * 3
    assert MOVED in app.latest.message and site_status(world.cluster) == 502
    assert (await app.deploy(*stack(8001, 2))).result is SUCCEEDED


@scenario
async def test_a_node_that_the_leader_cannot_connect_to_only_warns(world):
    app = await site(world)
    await app.start(backend("api", 2), proxy("api"))
    await world.cluster.wait(3)
    world.cluster.drops_requests = True
    deploy = await app.finish()
    assert deploy.result is SUCCEEDED and "published port 8081 was not tested" in warnings(deploy)[0][1]


@scenario
async def test_a_global_service_on_a_dead_node_does_not_delay_the_undo(world):
    agent = service("agent", 1, mode=ServiceMode(kind=ModeKind.GLOBAL))
    app = await site(world, agent)
    used = {process.node for name in ("app_api", "app_proxy") for process in world.cluster.serving(name)}
    dead = next(name for name in ("w1", "w2", "w3") if name not in used)
    world.model.note_outage(world.cluster, dead)
    world.cluster.workers[dead].disconnect(loses_power=True)
    await world.cluster.wait(30)
    deploy = await app.deploy(backend("api", 2, 8001), proxy("api"), agent)
    assert (deploy.result, duration_s(deploy) < 70) == (ROLLED_BACK, True)


@scenario
async def test_a_host_port_that_moves_to_loopback_is_not_tested(world):
    def web(address):
        port = PortSpec(8000, 8081, mode=PublishMode.HOST, address=address)
        return service("web", 1, endpoint=EndpointSpec(ports=(port,)))

    app = await deployed(world, web(""))
    world.cluster.requests.clear()
    assert (await app.deploy(web("127.0.0.1"))).result is SUCCEEDED
    assert len(world.cluster.requests) == 1, "only the record before the change"


@pytest.mark.parametrize("fate", ["-quits", "-loopback"])
@scenario
async def test_a_renamed_service_must_keep_doing_what_its_predecessor_did(world, fate):
    def named(name, number, fate):
        task = backend(name, number, fate=fate, volume="data")
        restart = worker(1).spec.task.restart
        return replace(task, spec=replace(task.spec, task=replace(task.spec.task, restart=restart)))

    app = await deployed(world, named("old", 1, "-server" if fate == "-loopback" else ""))
    deploy = await app.deploy(named("new", 2, fate), prune=True)
    assert (deploy.result, app.numbers, duration_s(deploy) < 80) == (ROLLED_BACK, {"old": 1}, True)


@scenario
async def test_an_undo_that_creates_a_service_again_reports_a_port_that_still_fails(world):
    app = await deployed(world, backend("api", 1, volume="data"), proxy("api"))
    await app.start(backend("new", 2, fate="-crash", volume="data"), proxy("api"), prune=True)
    await world.cluster.wait(2)
    world.cluster.status_of = lambda process: 502  # as a proxy that has cached the old virtual IP
    deploy = await app.finish()
    assert (deploy.result, "still failing: published port 8081" in deploy.message) == (FAILED, True)


@scenario
async def test_the_test_follows_the_promotion_of_a_canary(world):
    canary = {"release": RolloutPolicy(canary_tasks=1)}
    app = await deployed(world, backend("api", 1, **canary), proxy("api"))
    await app.start(backend("api", 2, 8001, **canary), proxy("api"))
    await world.cluster.wait(100)
    assert app.latest.run.awaited == ("app_api",)
    await world.cluster.call(ADMIN, "ControlUpdate", ref="app_api", action=RolloutAction.PROMOTE)
    assert (await app.finish()).result is ROLLED_BACK


@scenario
async def test_the_loss_of_an_unchanged_backends_node_does_not_undo_a_deploy(world):
    stateful = backend("api", 1, volume="data")
    app = await deployed(world, stateful, proxy("api"), worker(1))
    await app.start(stateful, proxy("api"), worker(2))
    (api,) = world.cluster.serving("app_api")
    world.model.note_outage(world.cluster, api.node)
    world.cluster.workers[api.node].disconnect(loses_power=False)
    await world.cluster.wait(120)
    assert app.latest.is_active
    world.cluster.workers[api.node].is_reachable = True
    assert (await app.finish()).result is SUCCEEDED


@pytest.mark.parametrize("shared", [{"port": 8081}, {"host": "app.example"}, {"volume": "data"}])
@scenario
async def test_a_broken_rename_fails_as_soon_as_a_broken_update(world, shared):
    app = await deployed(world, service("old", 1, **shared))
    updated = await app.deploy(service("old", 2, fate="-crash", **shared))
    renamed = await app.deploy(service("new", 2, fate="-crash", **shared), prune=True)
    assert (updated.result, renamed.result, app.numbers) == (ROLLED_BACK, ROLLED_BACK, {"old": 1})
    assert duration_s(renamed) < 20  # of which the restored version is watched for 12 s


@pytest.mark.parametrize(
    ("fate", "state", "reason"), [("-quits", VerdictState.GOOD, ""), ("-crash", VerdictState.BAD, Reason.JOB_FAILED)]
)
@scenario
async def test_a_job_has_a_stored_verdict(world, fate, state, reason):
    app = await deployed(world, service("web", 1))
    await app.deploy(service("migrate", 2, fate=fate, mode=JOB))
    verdict = world.cluster.service("app_migrate").current_verdict
    assert (verdict.state, verdict.reason) == (state, reason)
    await world.cluster.wait(90)
    assert world.cluster.service("app_migrate").current_verdict == verdict


@scenario
async def test_a_young_replica_of_an_old_service_without_a_verdict_fails_no_deploy(world):
    app = await deployed(world, service("web", 1))
    web = world.cluster.service("app_web")
    await world.change(SERVICES, web.id, verdict=None, created_at=web.created_at - 900, updated_at=web.updated_at - 900)
    (process,) = world.cluster.serving("app_web")
    world.cluster.workers[process.node].crash(process)
    await app.deploy(service("web", 1))
    await world.until(lambda: app.latest.ended_at)
    assert app.latest.result is SUCCEEDED
    assert world.cluster.service("app_web").verdict is not None


@scenario
async def test_an_image_that_could_not_be_pulled_is_not_said_to_have_started(world):
    def stack(number, fate=""):
        return service("db", number, volume="data", is_built=False), service("web", number, fate=fate)

    app = await deployed(world, *stack(1))
    (database,) = world.cluster.serving("app_db")
    world.cluster.workers[database.node].pull_time_s = 10_000
    await app.start(*stack(2))
    await world.cluster.wait(5)
    world.cluster.workers[database.node].pull_time_s = 0
    await connect(world.cluster).operations.cancel("deploy/app/2")
    assert (await app.finish()).result is ROLLED_BACK and app.numbers == {"db": 1, "web": 1}


@scenario
async def test_a_failed_deploy_stays_failed_when_its_service_recovers(world):
    app = Releases(world.cluster)
    await app.use_safe_defaults()
    web = service("web", 1)
    for node in world.cluster.workers.values():
        node.refused_versions.add(("app_web", web.spec.task.container.image))
    failed = await app.deploy(web)
    for node in world.cluster.workers.values():
        node.refused_versions.clear()
    await world.until(lambda: world.cluster.service("app_web").current_verdict.is_proven)
    assert [deploy.result for deploy in (failed, *await connect(world.cluster).deploys.list("app"))] == [FAILED] * 2


@pytest.mark.parametrize("modules", [[applying], [applying, undoing]], ids=["applying", "undoing too"])
@scenario
async def test_an_exception_fails_only_its_own_deploy(world, monkeypatch, modules):
    def raising_for_app(next_step):
        return lambda state: next_step(state) if state.deploy.stack != "app" or state.pending else 1 / 0

    app = await deployed(world, service("web", 1))
    for module in modules:
        monkeypatch.setattr(module, "next_step", raising_for_app(module.next_step))
    await app.start(service("web", 2))
    other = replace(service("web", 1), spec=replace(service("web", 1).spec, name="other_web"))
    await world.cluster.during(connect(world.cluster).deploys.run("other", [other]))
    await world.until(lambda: app.latest.ended_at)
    results = {row.stack: row.result for row in world.cluster.store.view().all(STACK_DEPLOYS) if row.ended_at}
    assert (results["other"], app.latest.message) == (SUCCEEDED, INTERNAL_ERROR)
    assert (app.latest.result, app.numbers["web"]) == ((FAILED, 2) if undoing in modules else (ROLLED_BACK, 1))

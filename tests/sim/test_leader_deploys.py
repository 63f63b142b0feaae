"""Stack deploys that the leader carries out: they succeed or return as a whole, whatever becomes of the client."""

import random
from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.store.tables import CLUSTERS, SECRETS, STAGED_SERVICES, TASKS, TOKENS
from swarmpy.model.access.users import NO_QUOTA, Grant, Quota, Role, Token
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.deploys.deploy_report import describe_changes
from swarmpy.model.deploys.deploy_run import MAX_STAGED_SERVICES, STAGING_TIMEOUT_S
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, FileReference, OmittedSettings, ServiceMode
from swarmpy.model.states import HealthAction, UpdateState
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.second_tries import EARLY_S
from tests.sim.production.model import ADMIN, OPERATOR
from tests.sim.production.shop import scenario
from tests.sim.production.stack_releases import APP, Releases, service
from tests.sim.production.stacks import JOB, backend
from tests.sim.production.terminal import connect, run_command
from tests.sim.production.worker import SLOW_START_S
from tests.support.store import put

SUCCEEDED, FAILED, ROLLED_BACK = DeployResult.SUCCEEDED, DeployResult.FAILED, DeployResult.ROLLED_BACK


async def deployed(world, *services):
    app = Releases(world.cluster)
    await app.use_safe_defaults()
    assert (await app.deploy(*services)).result is SUCCEEDED
    return app


def release(number, web="", worker=""):
    return (
        service("db", 1, volume="data", is_built=False),
        service("web", number, fate=web, healthy=["db"], host="app.example"),
        service("worker", number, fate=worker, after=["db"]),
    )


@pytest.mark.parametrize("bad", ["web", "worker"])
@pytest.mark.parametrize("fate", ["-crash", "-latecrash"])
@scenario
async def test_a_service_that_is_rolled_back_takes_the_others_with_it(world, bad, fate):
    app = await deployed(world, *release(1))
    assert (await app.deploy(*release(2, **{bad: fate}))).result is ROLLED_BACK
    assert app.numbers == {"db": 1, "web": 1, "worker": 1}
    assert describe_changes(APP, app.latest.run)[0] == "The deploy of stack app was undone:"
    assert all(world.cluster.serving(name) for name in app.images)


@pytest.mark.parametrize("rolls_back", [True, False])
@scenario
async def test_a_version_that_turns_bad_after_its_update_still_undoes_the_running_deploy(world, rolls_back):
    policy = {"omitted": OmittedSettings(update_failure_action=rolls_back, is_image_built=True)}
    app = await deployed(world, service("worker", 1, **policy), service("web", 1))
    await app.start(service("worker", 2, fate="-latercrash", **policy), service("web", 2, fate="-slowready"))
    await world.until(lambda: world.cluster.service("app_worker").update_status.state is UpdateState.COMPLETED)
    deploy = await app.finish()
    assert "app_worker" in deploy.message
    assert (deploy.result, app.numbers["worker"]) == ((ROLLED_BACK, 1) if rolls_back else (FAILED, 2))
    assert app.numbers["web"] == app.numbers["worker"]


@scenario
async def test_crashes_of_tasks_that_a_deploy_did_not_replace_do_not_undo_it(world):
    worker = partial(service, "worker", 1, fate="-latercrash")
    app = await deployed(world, worker(), service("web", 1))
    await app.deploy(worker(labels={"team": "ops"}), service("web", 2, fate="-slowready"))
    assert app.latest.result is not ROLLED_BACK and app.numbers == {"worker": 1, "web": 2}


@pytest.mark.parametrize("fate", ["", "-crash"])
@scenario
async def test_a_rollback_after_a_deploy_that_was_undone_restores_what_ran_last(world, fate):
    app = await deployed(world, service("web", 1))
    await app.deploy(service("search", 1), service("web", 2, fate=fate, after=["search"]))
    if not fate:
        await run_command(world.cluster, "stack", "rollback", "--detach", APP)
        await world.cluster.wait(120)
    before = app.numbers
    assert (await app.deploy(service("web", 3), prune=True)).result is SUCCEEDED
    await run_command(world.cluster, "stack", "rollback", "--detach", APP)
    assert app.numbers == before and before["web"] == 1


@scenario
async def test_a_dependent_starts_once_its_dependency_is_ready_and_before_its_verdict(world):
    app = Releases(world.cluster)
    chain = [service(f"s{index}", 1, healthy=[f"s{index - 1}"] if index else []) for index in range(5)]
    await app.start(*chain)
    assert list(app.numbers) == ["s0"]
    deploy = await app.finish()
    assert deploy.result is SUCCEEDED and deploy.ended_at - deploy.created_at < 30


@scenario
async def test_a_new_ready_made_image_stays_on_the_data_that_it_may_have_migrated(world):
    def stack(number, fate=""):
        wiki = service("wiki", number, after=["db"], port=8081, is_built=False)
        return (
            service("db", number, volume="data", is_built=False),
            wiki,
            service("web", number, fate=fate, after=["db"]),
        )

    app = await deployed(world, *stack(1))
    deploy = await app.deploy(*stack(2, "-latecrash"))
    assert app.numbers == {"db": 2, "wiki": 2, "web": 1}
    assert deploy.message.endswith("; still changed: app_db, app_wiki")
    assert describe_changes(APP, deploy.run)[1:] == [
        "  Updated: app_db, app_wiki",
        "  Rolled back: app_web",
        "app_wiki stays as deployed: its new image has started on the data of app_db, and may have migrated it.",
        "app_db stays as deployed: its new image has started on its data, and may have migrated it.",
    ]


@scenario
async def test_a_service_whose_failure_action_is_pause_stays(world):
    explicit = {"omitted": OmittedSettings(update_failure_action=False)}
    app = await deployed(world, service("worker", 1, **explicit), service("web", 1))
    await app.deploy(service("worker", 2, **explicit), service("web", 2, fate="-crash"))
    assert app.numbers == {"worker": 2, "web": 1}


@pytest.mark.parametrize("shared", [{"volume": "data"}, {"port": 8081}, {"host": "app.example"}, {}])
@scenario
async def test_a_renamed_service_returns_if_its_successor_crashes(world, shared):
    app = await deployed(world, service("old", 1, **shared))
    await app.start(service("new", 2, fate="-latecrash", **shared), prune=True)
    await world.until(
        lambda: not app.latest.is_active, lambda: "host" in shared or not app.running >= {"app_old", "app_new"}
    )
    assert (await app.finish()).result is ROLLED_BACK
    assert app.numbers == {"old": 1} and world.cluster.serving("app_old")
    restored, original = world.cluster.service("app_old").spec, service("old", 1, **shared).spec
    assert (restored.routes, restored.endpoint) == (original.routes, original.endpoint)


@scenario
async def test_a_pruned_service_is_removed_only_after_the_success(world):
    app = await deployed(world, service("old", 1, port=8081), service("web", 1))
    await app.deploy(service("web", 2, fate="-latecrash"), prune=True)
    assert app.numbers == {"old": 1, "web": 1}
    await app.start(service("web", 3), prune=True)
    await world.cluster.wait(4)
    assert "old" in app.numbers
    assert (await app.finish()).result is SUCCEEDED and app.numbers == {"web": 3}


@scenario
async def test_a_port_returns_to_the_service_that_gave_it_up(world):
    app = await deployed(world, service("a", 1), service("b", 1, port=8081))
    await app.deploy(service("a", 2, fate="-latecrash", port=8081), service("b", 2))
    assert app.numbers == {"a": 1, "b": 1}
    assert [port.published for port in world.cluster.service("app_b").spec.endpoint.ports] == [8081]


@scenario
async def test_a_service_goes_forward_once_if_its_old_version_fails_too(world):
    app = await deployed(world, *release(1))
    await app.start(*release(2, web="-latecrash"))
    await world.until(lambda: any(one.image == app.images["app_worker"] for one in world.cluster.serving("app_worker")))
    for worker in world.cluster.workers.values():
        worker.refused_versions.add(("app_worker", release(1)[2].spec.task.container.image))
    assert (await app.finish()).result is FAILED
    assert app.changes == {"Rolled back": ["app_web"], "Deployed again": ["app_worker"]}
    assert app.numbers == {"db": 1, "web": 1, "worker": 2} and world.cluster.serving("app_worker")
    assert "rollback_failed" in await world.conditions()
    assert (await app.deploy(*release(3))).result is SUCCEEDED
    assert "rollback_failed" not in await world.conditions()


@scenario
async def test_a_proven_version_is_rolled_back_to_although_its_only_stored_task_has_just_restarted(world):
    app = await deployed(world, *release(1))
    (cluster,) = world.cluster.store.view().all(CLUSTERS)
    await world.change(CLUSTERS, cluster.id, spec=replace(cluster.spec, task_history_limit=0))
    await world.cluster.clock.sleep(2 * EARLY_S)  # an early crash would take the good verdict back
    (crashed,) = world.cluster.serving("app_worker")
    world.cluster.workers[crashed.node].crash(crashed)
    await world.until(lambda: world.cluster.serving("app_worker"))
    assert [task.restarts > 0 for task in world.tasks_of("app_worker")] == [True]
    assert (await app.deploy(*release(2, worker="-latecrash"))).result is ROLLED_BACK
    assert app.numbers == {"db": 1, "web": 1, "worker": 1}


@scenario
async def test_a_fix_ships_while_an_unchanged_dependency_is_down(world):
    app = await deployed(world, *release(1))
    (database,) = world.cluster.serving("app_db")
    world.model.note_outage(world.cluster, database.node)
    world.cluster.workers[database.node].disconnect(loses_power=True)
    await world.cluster.wait(60)
    await app.start(*release(2))
    assert app.numbers == {"db": 1, "web": 2, "worker": 2}


@scenario
async def test_a_newer_deploy_supersedes_one_that_waits_and_takes_over_its_undo(world):
    def stack(number, fate="", **web):
        return (
            service("worker", min(number, 2)),
            service("web", number, fate=fate, **web),
            service("z", number, healthy=["web"]),
        )

    app = await deployed(world, *stack(1))
    await app.start(*stack(2, release=RolloutPolicy(canary_tasks=1)))
    await world.cluster.wait(60)
    assert app.latest.run.awaited == ("app_web",) and app.numbers["z"] == 1
    await app.deploy(*stack(3, "-crash"))
    assert [deploy.result.label for deploy in app.deploys[1:]] == ["superseded", "rolled back"]
    assert app.numbers == {"worker": 1, "web": 1, "z": 1}


@pytest.mark.parametrize("bad", ["web", "worker"])
@pytest.mark.parametrize("attempts", [1, 2])
@scenario
async def test_an_undo_returns_to_the_release_before_the_superseded_ones(world, bad, attempts):
    app = await deployed(world, service("web", 1), service("worker", 1))
    for number in range(2, 2 + attempts):
        await app.start(service("web", number, release=RolloutPolicy(canary_tasks=1)), service("worker", number))
        await world.cluster.wait(30)
    deploy = await app.deploy(*(service(name, 9, fate="-crash" if name == bad else "") for name in ("web", "worker")))
    assert deploy.result is ROLLED_BACK and app.numbers == {"web": 1, "worker": 1}


@scenario
async def test_a_deploy_continues_after_a_promotion(world):
    canary = {"release": RolloutPolicy(canary_tasks=1)}
    app = await deployed(world, service("web", 1, **canary), service("z", 1, healthy=["web"]))
    await app.start(service("web", 2, **canary), service("z", 2, healthy=["web"]))
    await world.cluster.wait(60)
    waited = await run_command(world.cluster, "stack", "wait", APP)
    assert waited.status == 1
    assert "run `swarmpy service promote app_web`, and the managers continue the deploy" in waited.output
    await world.cluster.call(ADMIN, "ControlUpdate", ref="app_web", action=RolloutAction.PROMOTE)
    assert (await app.finish()).result is SUCCEEDED and app.numbers == {"web": 2, "z": 2}


@scenario
async def test_neither_a_cancel_nor_a_newer_deploy_stops_a_running_migration(world):
    def stack(number):
        job = service("migrate", number, mode=JOB)
        return job, service("web", number, healthy=["migrate"])

    app = Releases(world.cluster)
    await app.use_safe_defaults()
    await app.start(*stack(1))
    await world.cluster.wait(5)
    (task,) = world.tasks_of("app_migrate")
    await app.start(*stack(2))
    (operation,) = await connect(world.cluster).operations.list()
    assert (operation.id, operation.waits_for.partition(";")[0]) == (
        "deploy/app/2",
        "waits for the running job app_migrate",
    )
    await connect(world.cluster).operations.cancel(operation.id)
    assert (await app.finish()).message == "local canceled it"
    assert app.numbers == {"migrate": 1} and world.cluster.store.view().get(TASKS, task.id).is_wanted


@scenario
async def test_a_cancel_undoes_the_deploy(world):
    app = await deployed(world, *release(1))
    await app.start(*release(2))
    with pytest.raises(SwarmError, match="needs the deployer role"):
        await connect(world.cluster, replace_grants(OPERATOR)).operations.cancel("deploy/app/2")
    assert not (await run_command(world.cluster, "operation", "cancel", "deploy/app/2")).has_failed
    assert (await app.finish()).result is ROLLED_BACK and set(app.numbers.values()) == {1}


def replace_grants(caller):
    return Principal(caller.user, tuple(replace(grant, stacks=(APP,)) for grant in caller.grants))


async def deployer(world, quota=NO_QUOTA, **fields):
    grants = (Grant(Role.DEPLOYER, (APP,), quota=quota),)
    await put(world.cluster.store, TOKENS, Token(id="t", name="ci", digest="d", grants=grants, **fields))
    return Principal("token:ci", grants, token_id="t")


@scenario
async def test_a_deploy_outlives_its_token_but_not_a_revocation(world):
    app, chain = (
        Releases(world.cluster),
        [service("a", 1), service("b", 1, healthy=["a"]), service("c", 1, healthy=["b"])],
    )
    await app.start(*chain, caller=await deployer(world, expires_at=world.cluster.clock.now() + 0.5))
    await world.until(lambda: "b" in app.numbers)
    await world.cluster.store.update(lambda tx: tx.delete(TOKENS, "t"))
    deploy = await app.finish()
    assert deploy.result is FAILED and app.changes == {"Created": ["app_a", "app_b"], "Not deployed": ["app_c"]}
    assert deploy.message.startswith("app_c: the credential of token:ci, who started the deploy, was revoked")


@scenario
async def test_the_leader_writes_with_the_authors_rights(world):
    app = Releases(world.cluster)
    with pytest.raises(SwarmError, match=r"service app_web: token:ci may not create service app_web.*port"):
        caller = await deployer(world)
        await world.cluster.during(connect(world.cluster, caller).deploys.run(APP, [service("web", 1, port=22)]))
    assert not app.numbers
    viewer = Principal("viewer", (Grant(Role.VIEWER, (APP,)),))
    (listed,) = await connect(world.cluster, viewer).deploys.list(APP)
    assert "port" not in repr(listed) and not listed.run.token_id
    await world.cluster.wait(70)
    assert not app.deploys


@scenario
async def test_no_one_else_stages_specs_for_an_admins_deploy(world):
    admin, other = connect(world.cluster).deploys, connect(world.cluster, await deployer(world)).deploys
    begun = await admin.steps.begin(APP, await admin.steps.ticket(), ["app_web"])
    with pytest.raises(SwarmError, match="did not begin this deploy") as raised:
        await other.steps.commit(begun, [service("web", 1, port=22)])
    assert raised.value.code is Code.PERMISSION_DENIED


@scenario
async def test_a_deploy_that_is_never_committed_changes_nothing_and_leaves_nothing(world):
    app = await deployed(world, *release(1))
    await app.start_and_kill(release(2), calls=3)
    assert len(world.cluster.store.view().all(STAGED_SERVICES)) == 3
    await world.cluster.wait(STAGING_TIMEOUT_S + 5)
    assert (await app.finish()).result is DeployResult.INTERRUPTED and set(app.numbers.values()) == {1}


@scenario
async def test_heartbeats_keep_a_slow_client_alive_across_an_election(world):
    app, steps = await deployed(world, service("web", 1)), connect(world.cluster).deploys.steps
    begun = await steps.begin(APP, await steps.ticket(), ["app_web"])
    async with steps.staging(begun):
        await world.cluster.wait(2 * STAGING_TIMEOUT_S)
        await world.cluster.elect_leader()
        await world.cluster.wait(2 * STAGING_TIMEOUT_S)
        await steps.commit(begun, [service("web", 2)])
    assert (await app.finish()).result is SUCCEEDED


@scenario
async def test_a_stack_over_the_limits_is_refused_and_leaves_nothing(world):
    app, deploys = await deployed(world, service("web", 1)), connect(world.cluster).deploys
    with pytest.raises(SwarmError, match="501 services, and one deploy takes 500 at most"):
        await deploys.run(APP, [service(f"s{index}", 1) for index in range(MAX_STAGED_SERVICES + 1)])
    large = service("s", 1).spec
    large = replace(large.task, container=replace(large.task.container, env=(f"A={'x' * 100_000}",)))
    with pytest.raises(SwarmError, match="exceed 16 MiB in total"):
        await deploys.run(APP, [service(f"s{index}", 1, task=large) for index in range(170)])
    assert (await app.finish()).result is FAILED and app.numbers == {"web": 1}


@scenario
async def test_a_removed_service_waits_for_every_successor_that_has_its_data(world):
    app = await deployed(world, service("old", 1, volume="data", port=8081))
    await app.start(service("a", 2, port=8081), service("new", 2, fate="-latecrash", volume="data"), prune=True)
    await world.until(lambda: not app.latest.is_active, lambda: not app.running >= {"app_old", "app_new"})
    assert app.numbers == {"old": 1}


@scenario
async def test_a_removed_service_returns_even_if_its_successors_rollback_fails(world):
    app = await deployed(world, service("web", 1), service("old", 1, volume="data"))
    await app.start(service("web", 2, volume="data", fate="-crash"), prune=True)
    for worker in world.cluster.workers.values():
        worker.refused_versions.add(("app_web", service("web", 1).spec.task.container.image))
    deploy = await app.finish()
    assert deploy.result is FAILED and deploy.message.endswith("still failing: app_web")
    assert app.numbers == {"web": 1, "old": 1} and world.cluster.serving("app_old")


@pytest.mark.parametrize("prune", [True, False])
@scenario
async def test_a_second_bad_attempt_at_a_rename_still_returns_to_the_old_service(world, prune):
    app = await deployed(world, service("old", 1, volume="data"))
    await app.start(service("new", 2, fate="-latecrash", volume="data"), prune=True)
    await world.cluster.wait(10)
    await app.start(service("new", 3, fate="-crash", volume="data"), prune=prune)
    await world.until(lambda: not app.latest.is_active, lambda: not app.running >= {"app_old", "app_new"})
    assert [deploy.result.label for deploy in app.deploys[1:]] == ["superseded", "rolled back"]
    assert app.numbers == {"old": 1}


@scenario
async def test_a_deploy_of_an_unchanged_service_leaves_the_running_deploy_its_undo(world):
    app = await deployed(world, *release(1), service("docs", 1))
    await app.start(service("docs", 1), *release(2, web="-latecrash"))
    await app.start_partial(service("docs", 2))
    await world.until(lambda: not any(deploy.is_active for deploy in app.deploys))
    assert app.numbers == {"db": 1, "web": 1, "worker": 1, "docs": 2}


@scenario
async def test_a_rollback_by_hand_undoes_a_running_deploy(world):
    app = await deployed(world, *release(1))
    await app.start(*release(2))
    assert not (await run_command(world.cluster, "service", "rollback", "-d", "app_web")).has_failed
    assert (await app.finish()).result is ROLLED_BACK
    assert app.changes == {"Rolled back": ["app_web", "app_worker"]} and set(app.numbers.values()) == {1}


@scenario
async def test_an_undo_leaves_the_database_alone_until_its_migration_has_ended(world):
    app = await deployed(world, service("db", 1, volume="data"))
    await app.start(service("db", 2, volume="data"), service("migrate", 2, healthy=["db"], mode=JOB))
    await world.until(lambda: "app_migrate" in app.running)
    await connect(world.cluster).operations.cancel("deploy/app/2")
    await world.cluster.wait(10)
    assert app.numbers["db"] == 2 and app.latest.run.waits_for.startswith("waits for the running job app_migrate")
    await world.cluster.call(ADMIN, "RemoveService", ref="app_migrate")
    await app.finish()
    assert app.numbers == {"db": 1}


@scenario
async def test_a_migration_that_makes_its_database_unhealthy_is_not_interrupted(world):
    app = await deployed(world, service("db", 1, volume="data"))
    await app.start(service("db", 1, volume="data"), service("migrate", 2, healthy=["db"], mode=JOB))
    await world.until(lambda: "app_migrate" in app.running)
    (task,) = world.tasks_of("app_db")
    busy = replace(task, ready=False, health_action=HealthAction.KEEP, is_last_resort=True)
    await world.cluster.store.update(lambda tx: tx.update(TASKS, busy))
    await app.start(service("db", 2, volume="data"), service("migrate", 2, healthy=["db"], mode=JOB))
    await world.cluster.wait(10)
    assert world.cluster.store.view().get(TASKS, task.id).is_unhealthy
    assert app.numbers["db"] == 1


@scenario
async def test_a_deploy_replaces_a_stuck_job_once_the_user_has_removed_it(world):
    app = await deployed(world, service("web", 1))
    await app.start(service("migrate", 2, mode=JOB), service("web", 1))
    await world.until(lambda: "app_migrate" in app.running)
    await app.start_partial(service("migrate", 3, mode=JOB))
    assert app.numbers["migrate"] == 2
    await world.cluster.call(ADMIN, "RemoveService", ref="app_migrate")
    await world.cluster.wait(1)
    assert app.numbers["migrate"] == 3


@pytest.mark.parametrize(("quota", "replicas", "expected"), [(3, 3, {"web": 2}), (3, 9, None), (2, 9, None)])
@scenario
async def test_pruned_services_make_way_for_a_quota(world, quota, replicas, expected):
    app = await deployed(world, service("a", 1), service("b", 1), service("web", 1))
    caller = await deployer(world, quota=Quota(replicas=quota))
    deploy = await app.deploy(service("web", 2, mode=ServiceMode(replicas=replicas)), prune=True, caller=caller)
    assert (deploy.result is SUCCEEDED) == bool(expected)
    assert app.numbers == (expected or {"a": 1, "b": 1, "web": 1}) or "still changed" in deploy.message


async def store_secret(world, data):
    secrets, spec = connect(world.cluster).secrets, SecretSpec(name="app_key", labels={STACK_LABEL: APP}, data=data)
    for row in world.cluster.store.view().find(SECRETS, "name", "app_key"):
        return (await secrets.update(row.id, spec)).secret.payload
    return (await secrets.create(spec)).payload


def with_secret(desired, payload=""):
    task = desired.spec.task
    container = replace(task.container, secrets=(FileReference("app_key", payload=payload),))
    return replace(desired, spec=replace(desired.spec, task=replace(task, container=container)))


@scenario
async def test_an_undo_leaves_a_service_whose_resolved_spec_was_unchanged(world):
    await store_secret(world, b"1")
    app = await deployed(world, with_secret(service("api", 1)), service("web", 1))
    await app.deploy(with_secret(service("api", 2)), service("web", 2))
    await app.deploy(with_secret(service("api", 2)), service("web", 3, fate="-crash"))
    assert app.numbers == {"api": 2, "web": 2}


@scenario
async def test_a_waiting_deploy_keeps_a_rotation(world):
    def stack(number):
        web = service("web", number, release=RolloutPolicy(canary_tasks=1))
        return web, with_secret(service("z", number, healthy=["web"]), first)

    first = await store_secret(world, b"1")
    app = await deployed(world, *stack(1))
    await app.start(*stack(2))
    await world.cluster.wait(40)
    second = await store_secret(world, b"2")
    await world.cluster.call(ADMIN, "ControlUpdate", ref="app_web", action=RolloutAction.PROMOTE)
    assert (await app.finish()).result is SUCCEEDED
    assert [one.payload for one in world.cluster.service("app_z").spec.task.container.secrets] == [second]


@scenario
async def test_a_deploy_creates_nothing_in_a_stack_that_is_being_removed(world):
    app = await deployed(world, service("keep", 1), service("z", 1))
    await app.start(service("web", 2), service("late", 2, healthy=["web"]), service("z", 2))
    await world.cluster.call(ADMIN, "RemoveService", ref="app_z")
    await world.cluster.wait(20)
    assert (await app.finish()).message == "app_z was removed" and app.numbers == {"keep": 1, "web": 2}


@scenario
async def test_a_migration_that_keeps_failing_undoes_the_deploy(world):
    app = await deployed(world, service("worker", 1), service("web", 1))
    migrate = service("migrate", 2, fate="-crash", mode=JOB)
    deploy = await app.deploy(service("worker", 2), migrate, service("web", 2, healthy=["migrate"]))
    assert "keeps failing" in deploy.message and deploy.ended_at - deploy.created_at < 90
    assert app.numbers == {"worker": 1, "migrate": 2, "web": 1}


def random_release(rng, number):
    """Return a release in which services come and go, are renamed, exchange a port, and may be bad."""

    def fate():
        return rng.choice(["-crash", "-latecrash"]) if rng.random() < 0.15 else ""

    web, holder = rng.choice(["web", "web", "site"]), rng.choice(["api", "worker"])
    services = [
        service("db", number if rng.random() < 0.2 else 1, volume="data", is_built=False),
        service(web, number, fate=fate(), healthy=["db"], host="app.example", volume="media"),
        *(
            service(short, number, fate=fate(), after=[web], port=8081 if short == holder else 0)
            for short in ("api", "worker")
            if rng.random() < 0.85
        ),
    ]
    return rng.sample(services, len(services))


@pytest.mark.parametrize("seed", range(6))
@scenario
async def test_every_deploy_ends_on_one_release_or_reports_what_differs(world, seed):
    """Clients die at any call, and leaders after any step."""
    rng, cluster = random.Random(seed), world.cluster
    app = await deployed(world, service("db", 1, volume="data", is_built=False))
    for number in range(2, 7):
        before, services, count = app.images, random_release(rng, number), len(app.deploys)
        await app.start_and_kill(services, rng.choice([1, 2, 3, 4, 4, 4, 5, 9]), prune=True)
        if len(app.deploys) == count or app.latest.is_staging:
            assert app.images == before
            continue
        steps = 0
        while app.latest.is_active:
            steps, has_stepped = len(app.latest.run.events), len(app.latest.run.events) > steps
            if has_stepped and rng.random() < 0.5:
                await cluster.elect_leader()
            await cluster.wait(0.5)
            assert cluster.clock.now() < app.latest.created_at + 900, app.latest
        await app.finish()
        app.check_outcome(before, services)


@scenario
async def test_a_deploy_of_the_reverted_file_ends_the_issue_of_a_failed_update(world):
    app = await deployed(world, *release(1))
    for _ in range(2):
        assert (await app.deploy(*release(2, web="-crash"))).result is ROLLED_BACK
        assert Condition.UPDATE_FAILED in await world.conditions()
        assert (await app.deploy(*release(1))).result is SUCCEEDED
        assert Condition.UPDATE_FAILED not in await world.conditions()


@scenario
async def test_a_deploy_can_be_canceled_before_its_commit(world):
    app, steps = await deployed(world, service("web", 1)), connect(world.cluster).deploys.steps
    begun = await steps.begin(APP, await steps.ticket(), ["app_web"])
    assert "preparing" in (await run_command(world.cluster, "operation", "ls")).output
    assert (await run_command(world.cluster, "operation", "cancel", "deploy/app/2")).output.startswith("Canceled")
    with pytest.raises(SwarmError, match="canceled it; it had changed nothing"):
        await steps.commit(begun, [service("web", 2)])
    assert ((await app.finish()).result, app.numbers) == (FAILED, {"web": 1})


@scenario
async def test_a_first_deploy_waits_for_the_backend_of_a_failing_proxy_and_says_so(world):
    app, cluster = Releases(world.cluster), world.cluster
    await app.use_safe_defaults()
    for worker in cluster.workers.values():
        worker.start_faults = {f"{APP}_proxy": "smoke test"}
    await app.start(backend("api", 1, fate="-slowserver"), service("proxy", 1, after=["api"], host="app.example"))
    await cluster.wait(SLOW_START_S - 1)
    verdict = cluster.service(f"{APP}_proxy").current_verdict
    assert verdict.message == f"waiting for {APP}_api, which it depends on, to listen on a port"
    for worker in cluster.workers.values():
        worker.start_faults = {}
    assert (await app.finish()).result is SUCCEEDED

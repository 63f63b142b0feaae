"""`stack copy-data`: the stack `app` gets the data of the stack `prod`."""

from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.policy.drill import isolated_stacks, isolation_gap
from swarmpy.manager.store.tables import CLUSTERS, NETWORKS, SERVICES, TASKS, TOKENS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model import features
from swarmpy.model.access.users import Grant, Role, Token
from swarmpy.model.networking.network import Network, NetworkSpec
from swarmpy.model.spec.rollout import RolloutPolicy, UpdateHook
from swarmpy.model.spec.service_spec import (
    STACK_LABEL,
    Mount,
    NetworkAttachment,
    Placement,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import MountType, TaskState
from swarmpy.model.storage.backup import BackupState
from swarmpy.model.storage.volume_transfer import TransferStep
from swarmpy.model.workload.hook import HookState
from swarmpy.model.workload.service import Service
from swarmpy.rpc.convert import to_proto
from swarmpy.rpc.policy import PACKAGE, policy_of
from tests.sim import test_updates
from tests.sim.production.cluster import NODE_NAMES
from tests.sim.production.model import ADMIN, image
from tests.sim.production.stack_copies import PROD, Copies, run_hooks
from tests.sim.production.stack_releases import APP, service
from tests.sim.production.stacks import migration, worker
from tests.sim.production.terminal import connect, run_command
from tests.sim.production.worker import LOCAL_DISK
from tests.sim.test_backups import BY_HAND, BackupWorld
from tests.sim.test_updates import (
    DATA,
    FAILED,
    FILES,
    SUCCEEDED,
    db,
    well_known,
    with_container,
    with_task,
)
from tests.support.store import put

HOOK = RolloutPolicy(before_update=UpdateHook(command=("sleep", "3")))
COMMAND = ("stack", "copy-data", "--from", PROD, APP)


class World(BackupWorld):
    def __init__(self, cluster, model) -> None:
        self.cluster, self.model, self.target = cluster, model, cluster.backup_store
        *_, self.other, self.third = NODE_NAMES


scenario = partial(test_updates.scenario, world_type=World, has_shop=False)


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


def web(**fields):
    return service("web", 1, after=["db"], volume="files", **{"backup": BY_HAND} | fields)


def on(desired, node):
    return with_task(desired, placement=Placement(constraints=(f"node.id=={node}",)))


def site(path, node, backup=BY_HAND):
    mounts = (Mount(type=MountType.BIND, source=path, target="/data"),)
    return on(with_container(service("web", 1, backup=backup), mounts=mounts), node)


async def two_stacks(world, *services, production=()) -> Copies:
    app = Copies(world.cluster)
    await run_hooks(world.cluster)
    await app.use_safe_defaults()
    await world.add_target()
    await app.deploy_production(*(production or services))
    assert (await app.deploy(*services)).result is SUCCEEDED
    return app


def isolated(world):
    return isolated_stacks(world.cluster.store.view())


@pytest.mark.parametrize("kills_leaders", [False, True])
@scenario
async def test_only_confined_tasks_see_the_copy_and_the_migrations_run_first(world, kills_leaders):
    services = well_known(db()), migration(1, after=["db"]), web(release=HOOK), worker(1, "-quits")
    app = await two_stacks(world, *services, production=(db(), web()))
    cluster, seen = world.cluster, set()
    production, before = cluster.serving("prod_db") + cluster.serving("prod_web"), list(app.contents(DATA))
    first_hook = cluster.service("app_web").hook_run
    await app.start_copy()
    while (deploy := app.latest).is_active:
        app.check_confinement()
        if deploy.restore.step is TransferStep.COPYING:
            assert cluster.serving("app_web") and not isolated(world)
        elif app.has_copy(FILES) and "app_web" in app.running:
            assert cluster.service("app_web").hook_run.state is HookState.SUCCEEDED
        state = deploy.run.events, deploy.restore, tuple((each.step, each.is_staged) for each in cluster.transfers())
        if kills_leaders and state not in seen:
            seen.add(state)
            await cluster.elect_leader()
        await cluster.wait(0.5)
    assert deploy.result is SUCCEEDED, deploy.message
    assert app.has_copy(DATA) and app.has_copy(FILES) and cluster.serving("app_web")
    assert cluster.service("app_web").hook_run.job_id != first_hook.job_id
    assert len(cluster.service("app_migrate").runs) == 2 and cluster.service("app_worker").spec_version == 2
    assert app.contents(f"{DATA}.replaced")[: len(before)] == before
    assert cluster.serving("prod_db") + cluster.serving("prod_web") == production
    assert not any(process.is_confined for process in production)
    assert not {condition for condition in await world.conditions() if "update" in condition or "rollback" in condition}

    await world.run("app_db")
    assert (await world.listing())[DATA] is BackupState.OK and len(world.target.points["prod_data"]) == 1
    owners = {name: records[-1].owner for (_, name), records in world.target.records.items() if records}
    assert (owners[DATA], owners["prod_data"]) == (APP, PROD)


@scenario
async def test_the_isolation_outlasts_the_stack_until_an_admin_ends_it(world):
    app = await two_stacks(world, db(), web())
    await app.copy()
    for name in app.images:
        await connect(world.cluster).services.remove(name)
    await world.cluster.wait(20)
    for number in (1, 2):
        await app.deploy(db(), web(), service("mailer", number))
    await connect(world.cluster).services.rollback_stack(APP)
    await world.cluster.wait(30)
    (mailer,) = world.cluster.serving("app_mailer")
    assert mailer.is_confined
    rows = (await run_command(world.cluster, "stack", "ls")).output.splitlines()
    assert [row.split()[::2] for row in rows[:3]] == [["NAME", "ISOLATED"], [APP, "true"], [PROD, "false"]]
    stranger = Principal("token:ci", (Grant(Role.DEPLOYER, (PROD,)),), "t")
    assert not (await world.cluster.call(stranger, "GetCluster")).cluster.isolated_stacks

    methods = ("Restores/CopyStack", "Control/UpdateCluster")
    assert {policy_of(PACKAGE + method).role for method in methods} == {Role.ADMIN}
    assert (await run_command(world.cluster, "stack", "end-isolation", APP)).status == 0
    await world.cluster.wait(5)
    assert world.cluster.serving("app_mailer") == [mailer] and not mailer.is_confined
    assert "is not isolated" in (await run_command(world.cluster, "stack", "end-isolation", APP)).output


@scenario
async def test_the_command_lists_its_effects_and_asks(world):
    cache, extra = service("cache", 1, volume="cache"), service("search", 1, volume="index", backup=BY_HAND)
    staging = well_known(db()), web(host="staging.example", release=HOOK), cache
    app = await two_stacks(world, *staging, production=(db(), web(), extra))
    for name, stack in (("ci", "a*"), ("other", PROD)):
        token = Token(id=name, name=name, digest=name, grants=(Grant(Role.DEPLOYER, (stack,)),))
        await put(world.cluster.store, TOKENS, token)
    result = await run_command(world.cluster, *COMMAND)
    assert result.status == 1 and app.latest.restore is None
    for text in (
        "is REPLACED by prod_data of",
        "app_cache stays as it is",
        "prod_index is not copied",
        "app_db gets the users and passwords of prod",
        "run again: app_web\n",
        "have access to app: token ci (deployer)\n",
        "served at staging.example",
        "app reaches nothing outside the swarm",
        "pass --yes",
    ):
        assert text in result.output
    assert "Nothing was copied" in (await run_command(world.cluster, *COMMAND, answer="n")).output
    assert "app is NOT isolated" in (await run_command(world.cluster, *COMMAND, "--no-isolation", "--yes")).output
    assert (await app.finish()).result is SUCCEEDED and app.has_copy(DATA) and not isolated(world)


@scenario
async def test_a_time_chooses_earlier_backups_and_the_target_needs_no_backups(world):
    app = await two_stacks(world, web(backup=None), db(), production=(web(), db()))
    at = world.cluster.clock.now()
    await world.cluster.wait(5)
    await world.run("prod_web")
    assert (await app.copy(at=at)).result is SUCCEEDED
    first, later = world.saved("prod_files", 0), world.saved("prod_files")
    assert app.contents(FILES)[: len(first)] == first and later[-1] not in app.contents(FILES)
    assert world.cluster.service("app_web").spec.backup is None


@scenario
async def test_directories_are_matched_by_their_mounts(world):
    staging, production = f"{LOCAL_DISK}staging", f"{LOCAL_DISK}prod"
    world.cluster.disks.contents |= {(world.other, staging): [-1], (world.third, production): [-2]}
    app = await two_stacks(world, site(staging, world.other), production=[site(production, world.third)])
    assert (await app.copy()).result is SUCCEEDED
    assert [app.contents(path)[0] for path in (staging, production, f"{staging}.replaced")] == [-2, -2, -1]


@scenario
async def test_a_directory_that_production_uses_is_refused(world):
    app = await two_stacks(world, db(), site(f"{LOCAL_DISK}uploads", world.other, backup=None))
    with pytest.raises(SwarmError, match=f"prod_web mounts {LOCAL_DISK}uploads too"):
        await app.start_copy(isolate=False, force=True)


@scenario
async def test_a_way_out_is_refused_and_later_keeps_its_task_from_starting(world):
    mailer = with_task(service("mailer", 1), networks=(NetworkAttachment(target="host"),))
    app = await two_stacks(world, db(), mailer)
    with pytest.raises(SwarmError, match=r"app_mailer: .* host's network cannot be isolated.*--no-isolation"):
        await app.start_copy()
    await app.deploy(db(), prune=True)
    await app.copy()
    await app.start(db(), mailer)
    await world.cluster.wait(10)
    (task,) = world.cluster.store.view().find(TASKS, "service_id", world.cluster.service("app_mailer").id)
    assert task.state is TaskState.PENDING and "end-isolation app" in task.pending_reason
    await connect(world.cluster).cluster.end_isolation(APP)
    assert (await app.finish()).result is SUCCEEDED


@pytest.mark.parametrize(
    ("owner", "is_joined", "is_shared"), [(APP, False, False), (APP, True, True), ("", False, True)]
)
@scenario
async def test_a_network_that_another_stack_can_use_is_a_way_out(world, owner, is_joined, is_shared):
    await world.cluster.stop_leader()
    store, spec = world.cluster.store, TaskSpec(networks=(NetworkAttachment(target="net"),))
    await put(store, NETWORKS, Network(id="net", spec=NetworkSpec(name="mail", labels={STACK_LABEL: owner})))
    if is_joined:
        await put(store, SERVICES, Service(id="relay", spec=ServiceSpec(name="relay", task=spec)))
    assert isolation_gap(store.view(), APP, spec) == ("a task on the shared network mail" if is_shared else "")


@scenario
async def test_no_other_service_may_join_the_network_of_an_isolated_stack(world):
    app, client = await two_stacks(world, db()), connect(world.cluster)
    await app.copy()
    await world.cluster.during(client.networks.create(NetworkSpec(name="mail", labels={STACK_LABEL: APP})))
    own = with_task(service("relay", 1), networks=(NetworkAttachment(target="mail"),)).spec
    outsider = replace(own, name="relay", labels={})
    with pytest.raises(SwarmError, match=r"network mail belongs to the isolated stack app.*end-isolation app"):
        await world.cluster.during(client.services.create(outsider))
    await world.cluster.during(client.services.create(replace(own, labels={STACK_LABEL: APP})))
    await client.cluster.end_isolation(APP)
    await world.cluster.during(client.services.create(outsider))


@scenario
async def test_swapped_stacks_are_refused(world):
    world.target.sizes |= {"prod_data": 10**9, DATA: 10**6}
    app = await two_stacks(world, db())

    async def plan_reverse(**options):
        return await world.cluster.during(connect(world.cluster).backups.plan_stack_copy(APP, PROD, **options))

    with pytest.raises(SwarmError, match="stack app has no backup"):
        await plan_reverse()
    await world.run("app_db")
    with pytest.raises(SwarmError, match="REPLACE the data of prod, but prod_data would shrink"):
        await plan_reverse()
    await app.copy()
    with pytest.raises(SwarmError, match="app is an isolated copy, and prod is not"):
        await plan_reverse()
    await connect(world.cluster).cluster.end_isolation(APP)
    with pytest.raises(SwarmError, match="app has got its data from prod"):
        await plan_reverse()
    assert (await plan_reverse(force=True)).transfers
    assert (await app.copy()).result is SUCCEEDED, "the usual direction never needs --force"


@scenario
async def test_a_failed_restore_changes_nothing(world):
    app = await two_stacks(world, db(), web())
    serving = [world.cluster.serving(name) for name in app.images]
    world.target.refusals["restore"] = precondition("free some space")
    deploy = await app.copy()
    assert deploy.result is FAILED and "repeat `swarmpy stack copy-data --from prod app`" in deploy.message
    assert serving == [world.cluster.serving(name) for name in app.images] and not isolated(world)
    assert not app.has_copy(DATA)
    world.target.refusals.clear()
    assert (await app.copy()).result is SUCCEEDED


@pytest.mark.parametrize("name", ["app_web.before-update", "app_migrate"])
@scenario
async def test_a_failed_migration_fails_the_copy_which_stays_isolated(world, name):
    app = await two_stacks(world, db(), migration(1, after=["db"]), web(release=HOOK), production=(db(), web()))
    for node in world.cluster.workers.values():
        node.refused_versions = {(name, image(1)), (name, f"{image(1)}-quits")}
    deploy = await app.copy()
    assert deploy.result is FAILED and name.partition(".")[0] in deploy.message and "half done" in deploy.message
    await world.cluster.wait(30)
    app.check_confinement()
    for node in world.cluster.workers.values():
        node.refused_versions = set()
    assert (await app.copy()).result is SUCCEEDED


@scenario
async def test_a_task_on_a_node_that_is_cut_off_stops_the_copy_before_the_swap(world):
    app = await two_stacks(world, on(db(), world.other), on(service("mailer", 1), world.third))
    world.cluster.workers[world.third].disconnect(loses_power=False)
    deploy = await app.copy()
    assert deploy.result is FAILED and f"without isolation on node {world.third}" in deploy.message
    await world.cluster.wait(30)
    assert not app.has_copy(DATA) and world.cluster.serving("app_db")


@scenario
async def test_a_service_that_is_created_during_the_copy_is_stopped_too(world):
    app = await two_stacks(world, db())
    await app.start_copy()
    spec = replace(service("mailer", 1).spec, labels={STACK_LABEL: APP})
    await world.cluster.call(ADMIN, "CreateService", spec=to_proto(spec))
    await world.until(lambda: not app.latest.is_active, always=lambda: app.check_confinement() is None)
    await world.until(lambda: world.cluster.serving("app_mailer"))
    app.check_confinement()


@scenario
async def test_bad_requests_are_refused(world):
    app = await two_stacks(world, db())
    backups, store = connect(world.cluster).backups, world.cluster.store
    for source, code in ((APP, Code.INVALID_ARGUMENT), ("typo", Code.NOT_FOUND)):
        with pytest.raises(SwarmError) as raised:
            await backups.plan_stack_copy(source, APP)
        assert raised.value.code is code
    await app.start(db(), service("slow", 1, fate="-slowready"))
    with pytest.raises(SwarmError, match="it is being deployed"):
        await app.start_copy()
    await put(store, CLUSTERS, replace(get_cluster(store.view()), feature_level=features.LAST_LEVEL))
    with pytest.raises(SwarmError, match="once all managers are upgraded"):
        await app.start_copy()

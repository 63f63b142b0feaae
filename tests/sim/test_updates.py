"""The backups before an update of a ready-made image, and the rollback with data."""

import asyncio
import random
from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError, precondition
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.store.tables import TOKENS
from swarmpy.model.access.users import Grant, Role, Token
from swarmpy.model.deploys.deploy_report import describe_changes
from swarmpy.model.deploys.deploy_run import DeployEventKind
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.spec.backup_policy import BackupMode
from swarmpy.model.spec.service_spec import Mount, NetworkAttachment, Placement, ServiceMode
from swarmpy.model.states import ModeKind, MountType, TaskState
from swarmpy.model.storage.engines import DATABASE_LABEL
from swarmpy.model.storage.restore_test import RESTORE_TEST_LABEL
from swarmpy.model.storage.volume_transfer import TransferStep
from swarmpy.rpc.convert import to_proto
from swarmpy.rpc.policy import PACKAGE, policy_of
from tests.sim import test_transfers
from tests.sim.production.model import ADMIN, DATABASE
from tests.sim.production.stack_releases import APP, Releases, service
from tests.sim.production.terminal import connect, run_command
from tests.sim.production.worker import LOCAL_DISK
from tests.sim.test_backups import BY_HAND, DUMP, BackupWorld
from tests.support.store import put

SUCCEEDED, FAILED = DeployResult.SUCCEEDED, DeployResult.FAILED
DATA, FILES = "app_data", "app_files"
GLOBAL = ServiceMode(kind=ModeKind.GLOBAL)
ready_made = partial(service, is_built=False)
# The default ids count upward, so two transfers would have the same short id.
scenario = partial(test_transfers.scenario, world_type=BackupWorld, new_random_bytes=lambda: random.Random(0).randbytes)


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""


def with_task(desired, **fields):
    return replace(desired, spec=replace(desired.spec, task=replace(desired.spec.task, **fields)))


def with_container(desired, **fields):
    return with_task(desired, container=replace(desired.spec.task.container, **fields))


def db(number=1, fate="", backup=DUMP):
    return ready_made("db", number, fate=fate, volume="data", backup=backup)


def well_known(database):
    labels = {**database.spec.labels, DATABASE_LABEL: "PG_VERSION=17"}
    return replace(database, spec=replace(database.spec, labels=labels))


def wiki(number, fate="", **fields):
    return ready_made("wiki", number, fate=fate, after=["db"], **fields)


class Updates(Releases):
    def __init__(self, world) -> None:
        super().__init__(world.cluster)
        self.world, self.target = world, world.target

    def notes(self, kind=DeployEventKind.WARNING) -> str:
        return "\n".join(f"{event.name}: {event.note}" for event in self.latest.run.events if event.kind is kind)

    def on_nodes(self, *services):
        """Give each service a node of its own."""
        nodes = sorted(self.cluster.workers)[-len(services) :]
        placements = (Placement(constraints=(f"node.id=={node}",)) for node in nodes)
        return [with_task(one, placement=placement) for one, placement in zip(services, placements, strict=True)]

    def contents(self, volume=DATA) -> list[int]:
        (found,) = (data for (_, name), data in self.cluster.disks.contents.items() if name == volume and data)
        return found

    def has_returned(self, volume=DATA) -> bool:
        """Whether a volume has the writes of its first backup, and none of the later ones in the replaced data."""
        replaced = [data for (_, name), data in self.cluster.disks.contents.items() if f"{volume}.replaced" in name]
        return bool(replaced) and [one for one in self.contents(volume) if one in replaced[0]] == self.world.saved(
            volume, 0
        )

    def releases_running(self) -> set[tuple[str, str]]:
        processes = (one for worker in self.cluster.workers.values() for one in worker.processes.values())
        running = (one for one in processes if one.is_running and RESTORE_TEST_LABEL not in one.version.labels)
        return {(one.version.name, one.image) for one in running if one.version.name.startswith("app_")}

    async def start_return(self, **options) -> None:
        backups = connect(self.cluster).backups
        plan = await self.cluster.during(backups.plan_stack_restore(APP, **options))
        await self.cluster.during(backups.restore_stack(APP, plan, **options))

    async def return_with_data(self, **options):
        await self.start_return(**options)
        return await self.finish()


async def deployed(world, *services, place=False):
    app = Updates(world)
    await app.use_safe_defaults()
    await world.add_target()
    assert (await app.deploy(*(app.on_nodes(*services) if place else services))).result is SUCCEEDED
    assert not world.target.points[DATA]
    return app


@scenario
async def test_the_way_back_after_an_automatic_rollback_restores_the_first_attempts_backup(world):
    app = await deployed(world, db(), wiki(1), service("web", 1))
    await app.deploy(db(), wiki(1), service("web", 2))
    assert not world.target.points[DATA], "a built image gets no backup"
    for number in (2, 3):
        deploy = await app.deploy(db(), wiki(number, "-crash"), service("web", 2))
        assert deploy.result is DeployResult.ROLLED_BACK and deploy.run.events[0].kind is DeployEventKind.BACKED_UP
        assert "`swarmpy stack rollback --with-data app`" in describe_changes(APP, deploy.run)[-1]
    assert len(world.target.points[DATA]) == 2 and "before deploy 3" in app.notes()
    unrelated, written = world.cluster.serving("app_web"), list(app.contents())
    declined = await run_command(world.cluster, "stack", "rollback", "--with-data", APP)
    assert declined.status == 1 and "app_data LOSES ALL WRITES since" in declined.output and not app.latest.restore
    await run_command(world.cluster, "stack", "rollback", "--with-data", APP, answer="y")  # and it is interrupted
    repeated = await run_command(world.cluster, "stack", "rollback", "--with-data", "-d", APP)
    assert repeated.status == 0 and "already being rolled back" in repeated.output
    assert (await app.finish()).result is SUCCEEDED and app.has_returned()
    assert app.contents(world.transfer.kept[0])[: len(written)] == written
    assert world.cluster.serving("app_web") == unrelated and world.cluster.serving("app_wiki")
    with pytest.raises(SwarmError, match="already rolled back"):
        await app.start_return()
    await app.deploy(db(), wiki(4), service("web", 2))
    assert app.latest.run.restore_point.backups[0].point == world.target.points[DATA][-1]


@pytest.mark.parametrize("kills_leaders", [False, True])
@scenario
async def test_no_image_meets_the_other_versions_data_while_leaders_are_killed(world, kills_leaders):
    def stack(number):
        three = ServiceMode(replicas=3)
        return db(number), wiki(number, volume="files", backup=BY_HAND, mode=three)

    app = await deployed(world, *stack(1), place=True)
    loaders, seen = set(), set()

    async def finish(check):
        """Replace the leader once in each state of the deploy and its transfers."""
        for _ in range(600):
            check()
            if not (deploy := app.latest).is_active:
                return deploy.result
            steps = tuple((one.step, one.is_staged) for one in world.cluster.transfers())
            state = (deploy.number, deploy.run.events, deploy.restore, steps)
            if kills_leaders and state not in seen:
                seen.add(state)
                await world.cluster.stop_leader()
                await world.cluster.elect_leader()
            await world.cluster.wait(0.5)
        pytest.fail(f"stuck: {app.latest}")

    def is_backed_up_first():
        assert app.numbers == {"db": 1, "wiki": 1} or all(world.target.points[one] for one in (DATA, FILES))

    def is_consistent():
        loaders.update(image for name, image in app.releases_running() if ".restore-" in name)
        returned = {app.has_returned(DATA), app.has_returned(FILES)}
        images = {image for name, image in app.releases_running() if ".restore-" not in name}
        expected = {db(1 if True in returned else 2).spec.task.container.image} if len(returned) == 1 else set()
        assert images <= expected

    await app.start_and_kill(app.on_nodes(*stack(2)), calls=4)
    assert await finish(is_backed_up_first) is SUCCEEDED
    await app.start_return()
    assert await finish(is_consistent) is SUCCEEDED, app.latest
    assert app.numbers == {"db": 1, "wiki": 1} and len(world.cluster.serving("app_wiki")) == 3
    assert app.has_returned(DATA) and app.has_returned(FILES) and len(app.latest.restore.transfers) == 2
    assert loaders == {db(1).spec.task.container.image}


@scenario
async def test_a_full_target_changes_nothing_and_one_flag_skips_the_backup(world):
    app = await deployed(world, db(), service("a", 1), wiki(1))
    world.target.refusals["save"] = precondition("no space left on device")
    deploy = await app.deploy(db(), service("a", 2), wiki(2))
    assert deploy.result is FAILED and set(app.numbers.values()) == {1}
    assert "no space left" in deploy.message and "--no-backup" in deploy.message
    assert (await app.deploy(db(), service("a", 2), wiki(2), skip_backup=True)).result is SUCCEEDED
    with pytest.raises(SwarmError, match="no recent deploy of stack app has made a backup"):
        await app.start_return()


@pytest.mark.parametrize("fate", ["-crash", "-latecrash"])
@scenario
async def test_a_database_that_is_down_does_not_block_its_repair_and_keeps_its_first_backup(world, fate):
    app = await deployed(world, db(), wiki(1))
    assert (await app.deploy(db(2, fate), wiki(1))).result is FAILED
    world.target.refusals["save"] = precondition("the dump command exited with code 1")
    assert (await app.deploy(db(3, fate), wiki(1))).result is FAILED
    assert app.numbers["db"] == 3 and "it is down" in app.notes()
    assert (await app.return_with_data()).result is SUCCEEDED
    assert app.numbers == {"db": 1, "wiki": 1} and app.has_returned()
    assert not {one for one in await world.conditions() if "update" in one or "rollback" in one}


@scenario
async def test_a_database_that_is_down_blocks_the_update_of_its_application(world):
    app = await deployed(world, db(), wiki(1))
    await app.deploy(db(2, "-crash"), wiki(1), skip_backup=True)
    await app.start_partial(wiki(2))
    assert "has no running task" in (await app.finish()).message and app.numbers["wiki"] == 1


@scenario
async def test_a_new_proxy_is_not_said_to_migrate_the_data_behind_it(world):
    static = (Mount(type=MountType.VOLUME, source="app_static", target="/static"),)

    def stack(number):
        proxy = with_container(ready_made("proxy", number, after=["wiki"]), mounts=static)
        return well_known(db(backup=None)), with_container(wiki(1), mounts=static), proxy

    app = await deployed(world, *stack(1))
    await app.deploy(*stack(2))
    assert app.latest.result is SUCCEEDED and "may migrate" not in app.notes()


@scenario
async def test_data_without_a_backup_is_named_and_new_backup_settings_count(world):
    uploads = Mount(type=MountType.BIND, source="/srv/uploads", target="/uploads")
    app = await deployed(world, well_known(db(backup=None)), with_container(wiki(1), mounts=(uploads,)))
    await app.deploy(well_known(db(backup=None)), with_container(wiki(2), mounts=(uploads,)))
    assert app.latest.result is SUCCEEDED and "has no backup: app_data, /srv/uploads." in app.notes()
    await app.deploy(well_known(db()), with_container(wiki(3), mounts=(uploads,)))
    assert app.latest.result is SUCCEEDED and "has no backup: /srv/uploads." in app.notes()
    output = (await run_command(world.cluster, "stack", "rollback", "--with-data", APP)).output
    assert "app_data LOSES" in output and "/srv/uploads has no backup from then" in output


@scenario
async def test_a_common_network_counts_as_use_except_for_a_database(world):
    def stack(cache, site):
        files = ready_made("store", 1, volume="files", backup=replace(BY_HAND, mode=BackupMode.LIVE))
        services = (
            db(),
            files,
            with_container(ready_made("cache", 1), image=f"redis:{cache}-8000"),
            ready_made("site", site),
        )
        return [with_task(one, networks=(NetworkAttachment(target="host"),)) for one in services]

    app = await deployed(world, *stack(1, 1))
    await app.deploy(*stack(2, 1))
    assert app.latest.run.restore_point is None
    await app.deploy(*stack(2, 2))
    assert [one.volume for one in app.latest.run.restore_point.backups] == [DATA, FILES]


@scenario
async def test_a_deployer_gets_the_backup_of_its_own_stack_but_no_way_back(world):
    grants = (Grant(Role.DEPLOYER, (APP,)),)
    await put(world.cluster.store, TOKENS, Token(id="t", name="ci", grants=grants))
    deployer, app = Principal("token:ci", grants, "t"), Updates(world)
    await world.add_target()
    await world.change(DATABASE, backup=BY_HAND)
    for number in (1, 2):
        assert (await app.deploy(db(), wiki(number), caller=deployer)).result is SUCCEEDED
    assert {name for name, points in world.target.points.items() if name and points} == {DATA}
    assert policy_of(f"{PACKAGE}Restores/RestoreStack").role is policy_of(f"{PACKAGE}Restores/RestoreVolumes").role


@scenario
async def test_the_backup_is_pinned_until_the_next_update_and_a_missing_one_stops_nothing(world):
    app = await deployed(world, db(), wiki(1))
    for number in (2, 3):
        await app.deploy(db(), wiki(number))
        point = world.target.points[DATA][-1]
        await world.run("app_db")
        assert world.target.pinned[DATA] == [point.id]
    world.target.points[DATA].remove(point)
    with pytest.raises(SwarmError, match=f"backup {point.short_id} of volume app_data has expired.*backup ls app_data"):
        await app.start_return()
    assert app.latest.restore is None


@scenario
async def test_a_restore_without_space_stops_nothing_and_can_be_repeated(world):
    app = await deployed(world, db(), wiki(1, volume="files", backup=BY_HAND), place=True)
    await app.deploy(*app.on_nodes(db(), wiki(2, volume="files", backup=BY_HAND)))
    serving = [world.cluster.serving(name) for name in app.images]
    world.target.refusals["restore"] = precondition("free some space")
    deploy = await app.return_with_data()
    assert deploy.result is FAILED and "free some space; no data or image was changed" in deploy.message
    assert serving == [world.cluster.serving(name) for name in app.images] and app.numbers["wiki"] == 2
    assert not [name for worker in world.cluster.workers.values() for name in worker.volumes if ".incoming" in name]
    world.target.refusals.clear()
    assert (await app.return_with_data()).result is SUCCEEDED and app.has_returned() and app.has_returned(FILES)


@scenario
async def test_later_changes_need_force_and_no_deploy_interrupts_the_way_back(world):
    app = await deployed(world, db(), wiki(1), service("web", 1, after=["db"]))
    await app.deploy(db(), wiki(2), service("web", 1, after=["db"]))
    await app.deploy(db(), wiki(2), service("web", 2, after=["db"]))
    with pytest.raises(SwarmError, match=r"service app_web changed after deploy 2.*--force"):
        await app.start_return()
    await app.start_return(force=True)
    assert not (await run_command(world.cluster, "operation", "cancel", "deploy/app/4")).has_failed
    await world.until(lambda: world.transfer.has_ended)
    assert app.latest.result is FAILED and not app.has_returned() and app.numbers["wiki"] == 2
    await app.start_return(force=True)
    await world.until(lambda: app.latest.restore.step is TransferStep.SWAPPING)
    deploys = connect(world.cluster).deploys
    with pytest.raises(SwarmError, match="is being rolled back with its data"):
        await deploys.run(APP, [db(), wiki(3)])
    assert (await run_command(world.cluster, "operation", "cancel", "deploy/app/5")).has_failed
    assert (await app.finish()).result is SUCCEEDED and set(app.numbers.values()) == {1}


@scenario
async def test_a_failing_migration_job_does_not_run_on_the_restored_data(world):
    def migrate(number, fate=""):
        job = ServiceMode(kind=ModeKind.REPLICATED_JOB, max_concurrent=1, total_completions=1)
        return with_container(ready_made("migrate", number, fate=fate, after=["db"], mode=job), readiness=None)

    async def complete():
        await world.until(lambda: "app_migrate" in app.running)
        for worker in world.cluster.workers.values():
            for process in (one for one in worker.processes.values() if one.version.name == "app_migrate"):
                worker._set_status(process, state=TaskState.COMPLETE, ready=False, exit_code=0)

    app = await deployed(world, db())
    await app.start(db(), migrate(1))
    await complete()
    await app.finish()
    assert (await app.deploy(db(), migrate(2, "-latecrash"))).result is FAILED
    await app.start_return()
    await world.until(app.has_returned)
    await complete()
    assert not any("crash" in image for _, image in app.releases_running())
    assert (await app.finish()).result is SUCCEEDED and app.numbers["migrate"] == 1


@scenario
async def test_the_backup_waits_for_the_last_writes_of_a_service_that_was_scaled_away(world):
    app = await deployed(world, db(), wiki(1), place=True)
    (slow,) = world.nodes_of("app_wiki")
    world.cluster.workers[slow].disconnect(loses_power=False)
    await world.change("app_wiki", mode=ServiceMode(replicas=0))
    await world.cluster.wait(1)
    starting = asyncio.ensure_future(connect(world.cluster).deploys.run(APP, app.on_nodes(db(2), wiki(1)), detach=True))
    await world.cluster.wait(3)
    assert app.latest.run.waits_for == "waits for app_wiki to stop" and ("save", DATA) not in world.target.calls
    world.cluster.workers[slow].is_reachable = True
    await world.cluster.during(starting)
    assert world.target.points[DATA]


@scenario
async def test_the_way_back_creates_a_removed_service_again(world):
    app = await deployed(world, db(), wiki(1), ready_made("worker", 1, after=["db"]))
    before = app.releases_running()
    assert (await app.deploy(db(), wiki(2), prune=True)).result is SUCCEEDED
    assert (await app.return_with_data()).result is SUCCEEDED
    assert app.has_returned() and app.releases_running() == before


@scenario
async def test_a_rollback_without_the_data_names_the_one_with_it(world):
    app = await deployed(world, db(), wiki(1))
    await app.deploy(db(), wiki(2))
    (step,) = await connect(world.cluster).services.rollback_stack(APP)
    assert "`swarmpy stack rollback --with-data app`" in step.warnings[-1]
    assert (await app.return_with_data()).result is SUCCEEDED and app.has_returned()


@scenario
async def test_the_plan_names_an_outside_service_that_mounts_the_volume(world):
    app = await deployed(world, db(), wiki(1))
    await app.deploy(db(), wiki(2))
    beside = Placement(constraints=(f"node.id=={world.nodes_of('app_db')[0]}",))
    reader = with_container(
        db(backup=None), mounts=(Mount(type=MountType.VOLUME, source=DATA, target="/d", read_only=True),)
    )
    spec = replace(with_task(reader, placement=beside).spec, name="reports")
    await world.cluster.call(ADMIN, "CreateService", spec=to_proto(spec))
    await world.until(lambda: world.nodes_of("reports"))
    plan = await world.cluster.during(connect(world.cluster).backups.plan_stack_restore(APP))
    assert plan.stopped == ("app_db", "app_wiki", "reports")


def connected(*services):
    """Outside a deploy, no dependencies are known, so only a network shows who may use a database."""
    return [with_task(one, networks=(NetworkAttachment(target="host"),)) for one in services]


def update(world, desired, caller=ADMIN, **options) -> asyncio.Future:
    """Start to give a service another image, as every client but `stack deploy` does."""
    old = world.cluster.service(desired.spec.name)
    spec = with_container(replace(desired, spec=old.spec), image=desired.spec.task.container.image).spec
    return asyncio.ensure_future(connect(world.cluster, caller).services.update(old, spec, **options))


@pytest.mark.parametrize("kills_leader", [False, True])
@scenario
async def test_a_series_of_single_updates_has_one_way_back(world, kills_leader):
    app, waits = await deployed(world, *connected(db(), wiki(1)), place=True), []
    updating = update(world, wiki(2), show=waits.append)
    await world.until(lambda: ("save", DATA) in world.target.calls)
    assert app.numbers["wiki"] == 1 and not updating.done()
    if kills_leader:
        await world.cluster.stop_leader()
        await world.cluster.elect_leader()
    written = await world.cluster.during(updating)
    assert written.service.spec_version == 2 and "waits for the backup of volume app_data" in waits
    await world.cluster.during(update(world, db(2)))
    await world.until(lambda: app.latest.result is SUCCEEDED)
    assert (await app.return_with_data()).result is SUCCEEDED
    assert app.numbers == {"db": 1, "wiki": 1} and app.has_returned()


@scenario
async def test_a_failed_backup_refuses_a_single_update_and_one_flag_skips_it(world):
    app = await deployed(world, *connected(db(), wiki(1)), place=True)
    world.target.refusals["save"] = precondition("no space left on device")
    command = (
        "service",
        "update",
        "-d",
        "--no-resolve-image",
        "--image",
        wiki(2).spec.task.container.image,
        "app_wiki",
    )
    refused = await run_command(world.cluster, *command)
    assert refused.status == 1 and "no space left" in refused.output and "update --no-backup" in refused.output
    assert app.numbers["wiki"] == 1
    assert (await run_command(world.cluster, *command, "--no-backup")).status == 0 and app.numbers["wiki"] == 2


@pytest.mark.parametrize("meanwhile", ["image", "scale", "deploy", "cancel"])
@scenario
async def test_a_change_during_the_backup_of_a_single_update_wins(world, meanwhile):
    app = await deployed(world, *connected(db(), wiki(1)), place=True)
    first = update(world, wiki(2))
    await world.until(lambda: ("save", DATA) in world.target.calls)
    match meanwhile:
        case "image":
            await world.cluster.during(update(world, wiki(3)))
        case "scale":
            await world.change("app_wiki", mode=ServiceMode(replicas=2))
        case "deploy":
            await app.deploy(*app.on_nodes(*connected(db(), wiki(3))))
        case "cancel":
            await run_command(world.cluster, "operation", "cancel", "deploy/app/2")
    with pytest.raises(SwarmError, match="the update of service app_wiki was not made"):
        await world.cluster.during(first)
    assert app.numbers["wiki"] == (3 if meanwhile in ("image", "deploy") else 1)


@scenario
async def test_a_deployer_and_a_service_outside_stacks_get_the_backup_too(world):
    grants = (Grant(Role.DEPLOYER, (APP,)),)
    await put(world.cluster.store, TOKENS, Token(id="t", name="ci", grants=grants))
    deployer, app = Principal("token:ci", grants, "t"), Updates(world)
    await world.add_target()
    await app.deploy(db(), caller=deployer)
    await world.cluster.during(update(world, db(2), deployer))
    assert len(world.target.points[DATA]) == 1 and app.numbers["db"] == 2
    alone = ready_made("alone", 1, volume="alone", backup=BY_HAND)
    await world.cluster.call(ADMIN, "CreateService", spec=to_proto(alone.spec))
    await world.cluster.wait(15)
    await world.cluster.during(update(world, ready_made("alone", 2)))
    assert len(world.target.points["app_alone"]) == 1 and world.cluster.service("app_alone").spec_version == 2


async def stop_wiki(world) -> None:
    await world.change("app_wiki", mode=ServiceMode(replicas=0))


async def upgrade_database(app, **options) -> None:
    """Deploy only a database that refuses its files."""
    deploys = connect(app.cluster).deploys
    await app.cluster.clock.sleep(0.001)
    begun = await deploys.steps.begin(APP, await deploys.steps.ticket(), ["app_db"], is_partial=True)
    await app.start(db(2, "-crash"), begun=begun, **options)
    assert (await app.finish()).result is FAILED


async def planned_dump(world, **options):
    plan = await world.cluster.during(connect(world.cluster).backups.plan_restore([DATA], **options))
    return plan.transfer.backups[0].point


@scenario
async def test_a_new_database_gets_no_dump_from_before_its_deploy(world):
    app = await deployed(world, db(), wiki(1))
    await world.run("app_db")
    await stop_wiki(world)
    await upgrade_database(app, skip_backup=True)
    (old,) = world.target.points[DATA]
    refused = await run_command(world.cluster, "volume", "restore", "--yes", DATA)
    assert refused.status == 1 and f"deploy its earlier image {db().spec.task.container.image} again" in refused.output
    with pytest.raises(SwarmError, match=f"--backup {old.short_id}"):
        await world.restore(DATA)
    assert not world.cluster.transfers()
    assert await planned_dump(world, backup=old.id) == old == await planned_dump(world, at=world.cluster.clock.now())


@pytest.mark.parametrize("is_stopped_first", [False, True])
@scenario
async def test_a_new_database_gets_only_a_dump_that_was_made_without_writers(world, is_stopped_first):
    app = await deployed(world, db(), wiki(1))
    if is_stopped_first:  # the deploy of the whole stack starts it again
        await stop_wiki(world)
    assert (await app.deploy(db(2, "-crash"), wiki(1))).result is FAILED
    assert "deploy its earlier image again, stop" in "".join(describe_changes(APP, app.latest.run))
    await stop_wiki(world)
    await upgrade_database(app)
    with pytest.raises(SwarmError, match=r"may lack the last writes.*earlier image.*such as app_wiki"):
        await planned_dump(world)
    assert (await app.deploy(db(), wiki(1))).result is SUCCEEDED
    await stop_wiki(world)
    await upgrade_database(app)
    advice = "".join(describe_changes(APP, app.latest.run))
    assert "`swarmpy volume restore app_data`" in advice and "earlier image" not in advice
    assert await planned_dump(world) == world.target.points[DATA][1] == app.latest.run.restore_point.backups[0].point


@scenario
async def test_a_scheduled_dump_during_an_upgrade_leads_to_the_deploys_own(world):
    app = await deployed(world, db(), wiki(1))
    await stop_wiki(world)
    await upgrade_database(app)
    (own,) = world.target.points[DATA]
    world.target.points[DATA].append(replace(own, id="scheduled", run="later", created_at=own.created_at + 1))
    with pytest.raises(SwarmError, match=f"run `swarmpy volume restore --backup {own.short_id} {DATA}`"):
        await planned_dump(world)
    assert await planned_dump(world, backup=own.id) == own


@scenario
async def test_a_database_that_works_with_its_new_image_is_restored_as_usual(world):
    app = await deployed(world, db(), wiki(1))
    assert (await app.deploy(db(2), wiki(1))).result is SUCCEEDED
    assert await planned_dump(world) == world.target.points[DATA][0]


@pytest.mark.parametrize("change", ["volume added", "volume replaced", "volume removed", "backup removed", "stopped"])
@scenario
async def test_the_way_back_undoes_what_came_with_the_image(world, change):
    app = await deployed(world, db(), wiki(1, volume="files", backup=BY_HAND))
    before = {name: world.cluster.service(name).spec.task.container for name in app.images}
    files = wiki(2, volume="files", backup=BY_HAND)
    (mount,) = files.spec.task.container.mounts
    stack = {
        "volume added": (db(), with_container(files, mounts=(mount, replace(mount, source="app_new", target="/new")))),
        "volume replaced": (ready_made("db", 2, volume="data2", backup=DUMP), files),
        "volume removed": (db(), wiki(2)),
        "backup removed": (db(2, backup=None), wiki(2, volume="files")),
        "stopped": (db(), with_container(files, env=("SCHEMA=2",))),
    }[change]
    assert (await app.deploy(*stack)).result is SUCCEEDED
    if change == "stopped":
        await stop_wiki(world)
    assert (await app.return_with_data()).result is SUCCEEDED, app.latest.message
    assert before == {name: world.cluster.service(name).spec.task.container for name in app.images}
    assert app.has_returned() and app.has_returned(FILES)


@scenario
async def test_a_volume_that_two_services_share_is_swapped_with_both_stopped(world):
    def stack(number):
        sharing = wiki(number, volume="files", backup=BY_HAND), ready_made("cron", 1, volume="files")
        return db(), *(Updates(world).on_nodes(one)[0] for one in sharing)

    app = await deployed(world, *stack(1))
    await app.deploy(*stack(2))
    cron = world.cluster.serving("app_cron")
    assert (await app.return_with_data()).result is SUCCEEDED and app.has_returned(FILES)
    assert world.cluster.serving("app_cron") and world.cluster.serving("app_cron") != cron


@scenario
async def test_a_failed_backup_says_that_a_corrected_dump_command_needs_its_own_deploy(world):
    app = await deployed(world, db(), wiki(1))
    corrected = replace(DUMP, dump_command=("save", "--all"))
    world.target.refusals["save"] = precondition("the dump command exited with code 1")
    assert (await app.deploy(db(backup=corrected), wiki(2))).result is FAILED
    assert "deployed backup settings of app_db: deploy the new ones without any new image" in app.latest.message
    assert (await app.deploy(db(backup=corrected), wiki(1))).result is SUCCEEDED


def in_directories(desired, *names):
    mounts = (Mount(type=MountType.BIND, source=f"{LOCAL_DISK}{name}", target=f"/mnt/{name}") for name in names)
    return with_container(desired, mounts=tuple(mounts))


def write_directory(world, name: str, mark: int) -> list[tuple[str, str]]:
    """Replace the files of a directory on each node that runs the stack, and return the keys of those copies."""
    keys = [(node, f"{LOCAL_DISK}{name}") for node in world.nodes_of("app_db")]
    world.disks.contents.update({key: [mark] for key in keys})
    return keys


@pytest.mark.parametrize(
    ("names", "mode"), [(["db"], ServiceMode()), (["db", "db/wal"], ServiceMode()), (["db"], GLOBAL)]
)
@scenario
async def test_the_way_back_restores_directories_too(world, names, mode):
    database = in_directories(ready_made("db", 1, backup=BY_HAND, mode=mode), *names)
    app = await deployed(world, database, wiki(1, volume="files", backup=BY_HAND))
    copies = write_directory(world, "db", -1)
    for number in (2, 3):
        await app.deploy(database, wiki(number, "-crash", volume="files", backup=BY_HAND))
        write_directory(world, "db", -2)
    output = (await run_command(world.cluster, "stack", "rollback", "--with-data", APP)).output
    assert f"directory {LOCAL_DISK}db on " in output and "no backup from then" not in output
    assert (await app.return_with_data()).result is SUCCEEDED and app.has_returned(FILES)
    assert {world.disks.contents[key][0] for key in copies} == {-1}


@scenario
async def test_the_way_back_restores_each_copy_of_a_volume_whose_node_still_exists(world):
    database = ready_made("db", 1, volume="data", backup=BY_HAND, mode=GLOBAL)
    app = await deployed(world, database, wiki(1))
    await app.deploy(database, wiki(2))
    lost, *others = sorted(world.nodes_of("app_db"), reverse=True)
    await world.lose(lost)
    plan = await world.cluster.during(connect(world.cluster).backups.plan_stack_restore(APP))
    assert plan.point.omitted == (f"{DATA}@{lost}",)
    assert (await app.return_with_data()).result is SUCCEEDED
    assert {node for node, name in world.disks.contents if f"{DATA}.replaced" in name} == set(others)

"""Data in a node's directory, under the real orchestrator, scheduler and claim recorder; workers are simulated."""

from contextlib import asynccontextmanager, nullcontext
from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.alerts.backups import backup_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.api.data_overrides import release_claims
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES
from swarmpy.manager.volumes.checks.database_replicas import check_database_replicas
from swarmpy.manager.volumes.data_moves import node_warnings, spec_warnings
from swarmpy.manager.volumes.groups import required_copies
from swarmpy.manager.volumes.location import data_left_behind
from swarmpy.manager.volumes.replica_data import split_data
from swarmpy.manager.volumes.users import only_copies
from swarmpy.model import features
from swarmpy.model.cluster.host_programs import DISK, ProgramFault, ProgramUse
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.states import Availability, Defaults, NodeState, UpdateOrder, VolumeAffinity
from swarmpy.model.storage.services.shared_volumes import GROUP_LABEL, START_NODES_LABEL
from swarmpy.model.storage.unsaved_files import UnsavedFiles
from tests.support.cluster import TaskBehavior
from tests.support.store import put
from tests.support.volume_swarm import PER_SLOT, database, start_on_c, three_nodes
from tests.unit.manager.volumes.test_volume_groups import AWAY, BACK, PREFER, user, where

LOCAL, REMOTE, FILE = "/srv/db", "/mnt/nfs", "/srv/notes.sqlite3"


@asynccontextmanager
async def reporting_swarm(level=features.LEVEL, defaults=Defaults.SAFE):
    async with three_nodes(level, defaults) as swarm:
        await swarm.report_directories({LOCAL: True, REMOTE: False, FILE: False}, files=[FILE])
        yield swarm


def member(name, *mounts, labels=None, **fields):
    """Return a service of the stack that its name starts with."""
    return replace(user(name, *mounts, **fields), labels={STACK_LABEL: name.partition("_")[0], **(labels or {})})


async def stall_disk_of_c(swarm):
    faults = (ProgramFault(DISK, "is stalled", (ProgramUse.DISK,)),)
    row = swarm.store.view().get(NODES, "c")
    await put(swarm.store, NODES, replace(row, description=replace(row.description, program_faults=faults)))
    await swarm.settle()


async def abandon(swarm, name):
    await swarm.store.update(partial(release_claims, name, 0))
    await swarm.settle()


@pytest.mark.parametrize("away", AWAY)
async def test_a_single_replica_waits_for_its_directory_until_it_is_released(away):
    async with reporting_swarm() as swarm:
        await start_on_c(swarm, database(LOCAL))
        await swarm.report_directories({})
        await swarm.deploy(database(f"{LOCAL}/", image="db:2"))
        assert [claim.source for claim in only_copies(swarm.store.view(), "c")] == [LOCAL]
        await swarm.set_node("c", **away)
        assert set(swarm.nodes()) <= {"c"}
        await swarm.set_node("c", **BACK)
        assert swarm.nodes() == ["c"]
        await swarm.set_node("c", **away)
        await abandon(swarm, "db")
        assert swarm.newest().node_id == "a" and data_left_behind(swarm.store.view(), "db")


@pytest.mark.parametrize(
    "spec",
    [
        database(REMOTE),
        database("/srv/unreported"),
        database("/etc/localtime"),
        database("/var/run/docker.sock"),
        database(LOCAL, **PREFER),
        database(LOCAL, volume_affinity=VolumeAffinity.NONE),
        database(LOCAL, replicas=2, max_replicas=2),
    ],
)
async def test_other_services_still_move(spec):
    async with reporting_swarm() as swarm:
        await start_on_c(swarm, spec)
        await swarm.set_node("c", state=NodeState.DOWN)
        assert "a" in swarm.nodes()


@pytest.mark.parametrize(
    ("source", "node"), [(LOCAL, "c"), ("/srv/database", "c"), (REMOTE, "a"), ("/mnt/example.com", "a")]
)
async def test_a_stalled_disk_moves_no_task_away_from_its_directory_or_file(source, node):
    async with reporting_swarm() as swarm:
        await swarm.report_directories({source: source == LOCAL}, files=["/srv/database"])
        await start_on_c(swarm, database(source))
        await stall_disk_of_c(swarm)
        assert swarm.nodes() == [node]


async def test_a_task_leaves_a_stalled_disk_only_once_its_node_has_reported_its_unsaved_files():
    async with reporting_swarm() as swarm:
        await start_on_c(swarm, database(REMOTE))
        swarm.unsaved_files["c"] = None
        await stall_disk_of_c(swarm)
        assert swarm.nodes() == ["c"]
        swarm.unsaved_files["c"] = ()
        await swarm.clock.advance(5)
        await swarm.settle()
        assert swarm.nodes() == ["a"]


@pytest.mark.parametrize(("is_running", "node"), [(True, "c"), (False, "a")])
async def test_a_stalled_disk_moves_no_task_away_from_a_database_outside_its_volumes(is_running, node):
    async with reporting_swarm() as swarm:
        await start_on_c(swarm, database(REMOTE))
        writer = swarm.newest().id if is_running else "an-earlier-task"
        swarm.unsaved_files["c"] = (UnsavedFiles("db", writer, databases=("/app/app.db",)),)
        await stall_disk_of_c(swarm)
        assert swarm.nodes() == [node]


async def test_finalizing_an_upgrade_holds_a_running_replica_without_a_restart():
    async with reporting_swarm(features.LAST_LEVEL, Defaults.DOCKER) as swarm:
        await start_on_c(swarm, database(LOCAL))
        await swarm.finalize()
        await swarm.set_node("c", state=NodeState.DOWN)
        assert len(swarm.tasks("db")) == 1


@pytest.mark.parametrize(("source", "count"), [(LOCAL, 1), ("/etc/localtime", 0), ("/var/log/app", 0)])
async def test_only_data_is_named_when_its_node_is_removed(source, count):
    async with reporting_swarm() as swarm:
        await start_on_c(swarm, database(source))
        view = swarm.store.view()
        assert len(node_warnings(view, view.get(NODES, "c"), None)) == count


@pytest.mark.parametrize(
    ("heir", "node"),
    [
        (member("s_renamed", LOCAL), "c"),
        (member("other_db", LOCAL), "c"),
        (member("s_renamed", LOCAL, constraints=("node.hostname==b",)), ""),
        (member("other_db", LOCAL, constraints=("node.hostname==b",)), "b"),
        (member("other_db", LOCAL, labels={START_NODES_LABEL: "b"}), "b"),
    ],
)
async def test_a_removed_service_passes_its_directory_on(heir, node):
    async with reporting_swarm() as swarm:
        await start_on_c(swarm, member("s_db", LOCAL))
        await swarm.remove("s_db")
        await swarm.deploy(heir)
        assert where(swarm, heir.name) == [node]


async def test_a_directory_that_was_deleted_can_be_abandoned():
    async with reporting_swarm() as swarm:
        await start_on_c(swarm, member("s_db", LOCAL))
        await swarm.remove("s_db")
        swarm.workers.script = lambda task: TaskBehavior.REJECT if task.node_id == "c" else TaskBehavior.SERVE
        await swarm.deploy(member("s_db", LOCAL, labels={START_NODES_LABEL: "b"}), "new")
        assert not swarm.nodes("new")
        await abandon(swarm, "new")
        for _ in range(3):
            await swarm.clock.advance(60)
            await swarm.settle()
        assert swarm.nodes("new") == ["b"]


@pytest.mark.parametrize("source", [LOCAL, REMOTE])
async def test_a_directory_must_be_mounted_until_it_is_abandoned(source):
    def required():
        view, task = swarm.store.view(), swarm.newest()
        return list(required_copies(view, task, view.get(SERVICE_VERSIONS, task.service_version_id)))

    async with reporting_swarm() as swarm:
        await start_on_c(swarm, database(source))
        swarm.workers.script = lambda task: TaskBehavior.REJECT
        await swarm.deploy(database(source, image="db:2"))
        assert required() == [source]
        await abandon(swarm, "db")
        assert required() == []


async def test_risky_changes_to_a_directory_get_the_warnings_of_a_volume():
    async with reporting_swarm() as swarm:
        await start_on_c(swarm, before := database(LOCAL))
        mounts = (replace(before.task.container.mounts[0], target="/other"),)
        task = replace(before.task, container=replace(before.task.container, mounts=mounts))
        spec = replace(before, task=task, update=replace(before.update, order=UpdateOrder.START_FIRST))
        warnings = "\n".join(spec_warnings(swarm.store.view(), spec, before))
        assert f"two tasks write to directory {LOCAL}" in warnings and f"directory {LOCAL} moves from" in warnings


async def test_scaling_down_keeps_the_first_replica():
    async with reporting_swarm() as swarm:
        await start_on_c(swarm, database(LOCAL))
        await swarm.deploy(database(LOCAL, replicas=2))
        await swarm.set_node("c", state=NodeState.DOWN)
        await swarm.deploy(database(LOCAL))
        assert {task.slot for task in swarm.tasks("db") if task.is_wanted} == {1}


async def test_an_update_starts_on_the_node_that_has_its_new_directory():
    async with reporting_swarm() as swarm:
        await start_on_c(swarm, member("s_web", REMOTE))
        for replicas in (1, 3):
            await swarm.deploy(member("s_web", REMOTE, LOCAL, replicas=replicas, labels={START_NODES_LABEL: "b"}))
            assert where(swarm, "s_web") == ["b" * replicas]


async def test_services_that_share_a_directory_start_wait_and_leave_together():
    async with reporting_swarm() as swarm:
        for name, mount in (("s_nginx", f"{LOCAL}:ro"), ("s_app", LOCAL), ("s_cron", f"{LOCAL}/")):
            await swarm.create_service(member(name, mount, replicas=2, labels={GROUP_LABEL: LOCAL}), "")
        await swarm.settle()
        assert where(swarm, "s_nginx", "s_app", "s_cron") == ["aa"] * 3
        await swarm.set_node("a", availability=Availability.DRAIN)
        assert set("".join(where(swarm, "s_nginx", "s_app", "s_cron"))) <= {"a"}
        await abandon(swarm, "s_app")
        assert where(swarm, "s_nginx", "s_app", "s_cron") == ["bb"] * 3


@pytest.mark.parametrize(
    ("first", "second", "node"),
    [
        (LOCAL, member("s_b", LOCAL), "c"),
        (REMOTE, member("s_b", REMOTE), "a"),
        (LOCAL, member("other_b", LOCAL), "c"),
        (LOCAL, member("other_b", f"{LOCAL}:ro"), "c"),
        (LOCAL, user("alone", LOCAL), "c"),
        (LOCAL, member("other_b", LOCAL, constraints=("node.id==b",)), "b"),
        (LOCAL, member("other_b", "/srv"), "a"),
        (LOCAL, member("other_b", f"{LOCAL}/uploads"), "a"),
        (REMOTE, member("other_b", REMOTE), "a"),
        (FILE, member("s_b", f"{FILE}:ro"), "c"),
        (FILE, member("other_b", FILE), "c"),
    ],
)
async def test_a_local_path_attracts_the_services_that_mount_it(first, second, node):
    async with reporting_swarm() as swarm:
        await start_on_c(swarm, member("s_a", first))
        await swarm.deploy(second)
        assert where(swarm, "s_a", second.name) == ["c", node]


async def test_a_reader_of_its_own_nodes_directory_does_not_move_to_another_stacks():
    async with reporting_swarm() as swarm:
        await swarm.deploy(member("other_b", f"{LOCAL}:ro"))
        await start_on_c(swarm, member("s_a", LOCAL))
        await swarm.deploy(member("other_b", f"{LOCAL}:ro", image="v2"))
        assert where(swarm, "other_b") != ["c"] and swarm.nodes("other_b")


async def test_another_stacks_writer_does_not_hold_the_first_one():
    async with reporting_swarm() as swarm:
        await start_on_c(swarm, member("s_a", LOCAL, **PREFER))
        await swarm.deploy(member("other_b", LOCAL))
        await swarm.set_node("c", availability=Availability.DRAIN)
        assert where(swarm, "s_a") == ["a"] and set(swarm.nodes("other_b")) <= {"c"}


@pytest.mark.parametrize(("level", "nodes"), [(features.LEVEL, "ccc"), (features.LAST_LEVEL, "abc")])
async def test_a_writable_file_keeps_replicas_together_once_the_upgrade_is_finalized(level, nodes):
    async with reporting_swarm(level) as swarm:
        await start_on_c(swarm, user("db", FILE))
        await swarm.deploy(user("db", FILE, replicas=3))
        assert where(swarm, "db") == [nodes]


async def test_a_single_replica_waits_for_its_file():
    async with reporting_swarm() as swarm:
        await start_on_c(swarm, database(FILE))
        await swarm.set_node("c", availability=Availability.DRAIN)
        assert f"waits for node c, which has its data (file {FILE})" in swarm.newest().pending_reason
        await abandon(swarm, "db")
        assert swarm.nodes() == ["a"]


@pytest.mark.parametrize(("path", "has_issue"), [(FILE, True), ("/srv/app.conf", False)])
async def test_spread_replicas_keep_their_files_and_only_a_database_is_reported(path, has_issue):
    async with reporting_swarm(features.LAST_LEVEL) as swarm:
        await swarm.report_directories({path: False}, files=[path])
        await swarm.deploy(database(path, replicas=3))
        await swarm.finalize()
        await swarm.deploy(database(path, replicas=3, image="db:2"))
        assert where(swarm, "db") == ["abc"]
        assert bool(split_data(swarm.store.view(), swarm.service("db"))) == has_issue


async def test_a_service_on_several_nodes_stays_spread():
    async with reporting_swarm() as swarm:
        await swarm.deploy(member("s_nginx", f"{LOCAL}:ro", replicas=3))
        await swarm.deploy(member("s_app", LOCAL))
        await swarm.deploy(member("s_nginx", f"{LOCAL}:ro", replicas=3, image="nginx:2"))
        assert where(swarm, "s_nginx") == ["abc"]


@pytest.mark.parametrize(
    ("source", "fields", "counts", "is_refused"),
    [
        (LOCAL, {}, [1], True),
        ("db", {}, [1], True),
        ("db", {}, [1, 0], True),
        ("db", {}, [2], True),
        ("db", {"is_apart": True}, [3, 0], False),
        ("db", {"is_apart": True}, [2], False),
        ("db", {"image": "app"}, [1], False),
        ("db", {"max_replicas": 1}, [1], False),
        ("db", PREFER, [1], False),
        (PER_SLOT, {}, [1], False),
        (REMOTE, {}, [1], False),
    ],
)
async def test_a_database_does_not_get_a_second_replica_by_mistake(source, fields, counts, is_refused):
    fields = {"image": "postgres", **fields}
    is_apart, postgres = fields.pop("is_apart", False), partial(database, source, **fields)
    async with reporting_swarm() as swarm:
        if source == "db":
            for node in "abc":
                await swarm.report_volumes(node, "db")
        for count in counts:
            await (swarm.deploy_apart if is_apart and count else swarm.deploy)(postgres(replicas=count))
        view = swarm.store.view()
        with pytest.raises(SwarmError, match="max_replicas_per_node") if is_refused else nullcontext():
            check_database_replicas(view, view.get(SERVICES, "db"), postgres(replicas=3))


@pytest.mark.parametrize(
    ("spec", "conditions"),
    [
        (database(LOCAL, image="postgres"), ["backup_missing"]),
        (database(LOCAL, image="app"), []),
        (database(REMOTE, image="postgres"), []),
        (database("/srv/app.sqlite3", image="app"), ["backup_missing"]),
        (database("/srv/app.conf", image="app"), []),
        (database("/srv/wiki", image="app"), ["backup_missing"]),
    ],
)
async def test_a_database_in_a_directory_is_reported_to_have_no_backup(spec, conditions):
    async with reporting_swarm() as swarm:
        files = ("/srv/app.sqlite3", "/srv/app.conf")
        directories = {LOCAL: True, REMOTE: False, "/srv/wiki": True} | dict.fromkeys(files, False)
        await swarm.report_directories(directories, files, ["/srv/wiki"])
        await swarm.deploy(spec)
        assert [issue.condition for issue in backup_issues(Observations(swarm.store.view(), 0.0))] == conditions

"""Services that share a volume, under the real orchestrator, scheduler and claim recorder; workers are simulated."""

from __future__ import annotations

from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.api.command_runs import run_spec
from swarmpy.manager.api.data_overrides import release_claims
from swarmpy.manager.hooks.jobs import job_spec
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES
from swarmpy.manager.volumes.data_moves import node_warnings, spec_warnings
from swarmpy.manager.volumes.groups import group_of_service
from swarmpy.manager.volumes.replica_data import gathering_notes
from swarmpy.model import features
from swarmpy.model.spec.rollout import UpdateHook
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount, ServiceMode
from swarmpy.model.states import Availability, Defaults, ModeKind, MountType, NodeState, UpdateOrder, VolumeAffinity
from swarmpy.model.storage.services.shared_volumes import GROUP_LABEL, START_NODES_LABEL
from swarmpy.model.storage.volume import OWNER_LABEL
from swarmpy.model.storage.volume_copy import VolumeCopy
from tests.support.cluster import TaskBehavior
from tests.support.store import put
from tests.support.volume_swarm import NFS, PER_SLOT, database, start_on_c, three_nodes

safe_swarm = partial(three_nodes, defaults=Defaults.SAFE)
AWAY = [{"availability": Availability.DRAIN}, {"state": NodeState.DOWN}]
BACK = {"availability": Availability.ACTIVE, "state": NodeState.READY}
PREFER = {"volume_affinity": VolumeAffinity.PREFER}
TMPFS = {"type": "tmpfs", "device": "tmpfs"}


def user(name, *volumes, options=None, start_nodes=None, mount_labels=None, **fields):
    """Return a service that mounts volumes, each `NAME` or `NAME:ro`; `fields` are those of `database`."""
    spec = database(name=name, **fields)
    mounts = tuple(
        Mount(
            type=MountType.BIND if text.startswith("/") else MountType.VOLUME,
            source=text.removesuffix(":ro"),
            target=f"/{number}",
            read_only=text.endswith(":ro"),
            driver_options=options or {},
            labels=mount_labels or {},
        )
        for number, text in enumerate(volumes)
    )
    labels = (
        {} if start_nodes is None else {STACK_LABEL: "s", GROUP_LABEL: "media,s_certs", START_NODES_LABEL: start_nodes}
    )
    return replace(spec, labels=labels, task=replace(spec.task, container=replace(spec.task.container, mounts=mounts)))


app, nginx = partial(user, "app", "media"), partial(user, "nginx", "media:ro")


async def deploy_all(swarm, *specs):
    for spec in specs:
        await swarm.deploy(spec)


async def fill_once(swarm, volume="media"):
    """Run a job that writes to a volume on node c, and exits."""
    job = replace(user("init", volume), mode=ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1))
    swarm.workers.script = lambda task: TaskBehavior.COMPLETE if task.service_id == "init" else TaskBehavior.SERVE
    await start_on_c(swarm, job)
    assert not swarm.running("init")


def where(swarm, *names):
    return ["".join(sorted(swarm.nodes(name))) for name in names]


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize(
    ("first", "second", "options"),
    [("m", "m:ro", {}), ("m:ro", "m", {}), ("m", "m", {}), ("m:ro", "m:ro", {}), ("m", "m", TMPFS)],
)
async def test_sharers_start_and_stay_on_one_node(first, second, options, order):
    async with safe_swarm() as swarm:
        await start_on_c(swarm, user("one", first, options=options))
        for image in ("v1", "v2"):
            await swarm.deploy(user("two", second, options=options, replicas=2, image=image, order=order, memory=40))
            await swarm.deploy(user("one", first, options=options, image=image, order=order))
            assert where(swarm, "one", "two") == ["c", "cc"]
        assert not any(task.volume_warning for name in ("one", "two") for task in swarm.tasks(name))


async def test_a_chain_that_is_created_at_once_gets_one_node():
    async with safe_swarm() as swarm:
        for spec in (user("b", "x:ro", "y:ro"), user("a", "x", replicas=2), user("c", "y"), user("other", "z")):
            await swarm.create_service(spec)
        await swarm.settle()
        assert where(swarm, "a", "b", "c", "other") == ["aa", "a", "a", "b"]


@pytest.mark.parametrize(
    ("volume", "fields"),
    [("m", {"volume_affinity": VolumeAffinity.NONE}), ("m", {"options": NFS}), (PER_SLOT, {}), ("/srv/m", {})],
)
async def test_these_mounts_tie_no_services_together(volume, fields):
    async with safe_swarm() as swarm:
        await deploy_all(swarm, user("one", volume, options=fields.get("options")), user("two", volume, **fields))
        assert where(swarm, "one", "two") == ["a", "b"]


async def test_a_global_service_is_no_member():
    async with safe_swarm() as swarm:
        await deploy_all(swarm, replace(nginx(), mode=ServiceMode(kind=ModeKind.GLOBAL)), app(replicas=2, **PREFER))
        assert where(swarm, "nginx", "app") == ["abc", "ab"]


async def test_a_volume_that_turns_out_to_be_on_a_file_server_ends_the_group():
    async with safe_swarm() as swarm:
        await swarm.deploy(app())
        await swarm.report_volumes("a")
        await swarm.deploy(nginx(replicas=3))
        assert where(swarm, "nginx") == ["abc"]


async def test_a_deployer_cannot_join_another_stack_by_naming_its_volume():
    async with safe_swarm() as swarm:
        await swarm.deploy(app(mount_labels={OWNER_LABEL: "shop"}))
        await swarm.deploy(nginx(mount_labels={STACK_LABEL: "shop_eu"}))
        await swarm.deploy(user("external", "media:ro"))
        assert where(swarm, "app", "nginx", "external") == ["a", "b", "a"]


@pytest.mark.parametrize(("start_nodes", "expected"), [("", "aaa"), ("b,c", "bbb"), ("gone", "aaa"), (None, "abc")])
async def test_the_label_of_a_deploy_places_the_first_member_for_those_to_come(start_nodes, expected):
    async with safe_swarm() as swarm:
        await swarm.deploy(app(replicas=3, start_nodes=start_nodes, **PREFER))
        assert where(swarm, "app") == [expected]


@pytest.mark.parametrize("is_removed", [False, True])
async def test_the_label_joins_the_ends_of_a_chain_before_its_link_exists(is_removed):
    async with safe_swarm() as swarm:
        await start_on_c(swarm, user("certbot", "s_certs", start_nodes=""))
        if is_removed:
            await swarm.remove("certbot")
        await swarm.deploy(app(start_nodes=""))
        assert where(swarm, "app") == ["c"]


async def test_the_hook_of_a_reader_runs_with_the_data_or_waits_for_room():
    async with safe_swarm() as swarm:
        await start_on_c(swarm, app(memory=60))
        await swarm.deploy(nginx(replicas=0, memory=60))
        await swarm.deploy(job_spec(swarm.service("nginx"), UpdateHook(command=("check",))), "hook")
        assert swarm.newest("hook").pending_reason.startswith("waits for node c, where it shares volume media")
        await swarm.deploy(app(memory=10))
        assert swarm.newest("hook").node_id == "c"


async def test_a_new_group_gets_a_node_that_suits_its_stopped_members():
    async with safe_swarm() as swarm:
        await deploy_all(swarm, nginx(replicas=0, constraints=("node.id==c",)), app())
        assert where(swarm, "app") == ["c"]


async def test_a_reader_that_is_created_first_finds_the_data_of_a_removed_stack():
    async with safe_swarm() as swarm:
        await start_on_c(swarm, app())
        await swarm.remove("app")
        await swarm.deploy(nginx(replicas=2))
        await swarm.deploy(app(replicas=2), "again")
        assert where(swarm, "nginx", "again") == ["cc", "cc"]


async def test_a_reader_that_runs_apart_moves_only_when_it_is_replaced():
    async with three_nodes() as swarm:
        await swarm.deploy_apart(app(), nginx())
        assert len(swarm.tasks("app")) == len(swarm.tasks("nginx")) == 1
        assert where(swarm, "app", "nginx") == ["a", "b"]
        await swarm.deploy(nginx(image="v2"))
        assert where(swarm, "nginx") == ["a"]


async def test_writers_with_data_on_different_nodes_stay_there_with_a_warning():
    async with three_nodes() as swarm:
        await swarm.deploy_apart(app(), user("worker", "media"))
        await deploy_all(swarm, user("worker", "media", image="v2"), app(image="v2"))
        assert where(swarm, "app", "worker") == ["a", "b"]
        (warning,) = spec_warnings(swarm.store.view(), swarm.service("app").spec, app())
        assert "the nodes a, b each have their own data" in warning


@pytest.mark.parametrize("away", AWAY)
async def test_a_group_leaves_a_lost_node_together_and_does_not_split_when_it_returns(away):
    async with safe_swarm() as swarm:
        writer, worker = partial(app, **PREFER), user("worker", "media", **PREFER)
        await deploy_all(swarm, writer(replicas=3, start_nodes=""), nginx(), worker, writer(replicas=2))
        await swarm.set_node("a", **away)
        assert where(swarm, "app", "nginx", "worker") == ["bb", "b", "b"]
        assert swarm.service("app").data_left_behind.old_node == "a"
        await swarm.set_node("a", **BACK)
        await swarm.deploy(writer(replicas=3, image="v2"))
        assert where(swarm, "app", "nginx", "worker") == ["bbb", "b", "b"]


@pytest.mark.parametrize("away", AWAY)
async def test_a_reader_waits_until_the_writer_has_started_elsewhere(away):
    async with safe_swarm() as swarm:
        await deploy_all(swarm, app(**PREFER), nginx())
        swarm.workers.script = lambda task: TaskBehavior.PREPARING if task.service_id == "app" else TaskBehavior.SERVE
        await swarm.set_node("a", **away)
        reason = "waits for node a, or for a service that writes to volume media to start on another"
        assert swarm.newest("nginx").pending_reason == reason
        swarm.workers.script = lambda task: TaskBehavior.SERVE
        await swarm.settle()
        assert where(swarm, "app", "nginx") == ["b", "b"]


@pytest.mark.parametrize("away", AWAY)
async def test_one_member_that_requires_its_node_keeps_the_whole_group_there(away):
    async with safe_swarm() as swarm:
        await deploy_all(swarm, app(volume_affinity=VolumeAffinity.REQUIRE), nginx(), user("worker", "media"))
        await swarm.set_node("a", **away)
        names = ("app", "nginx", "worker")
        assert {task.node_id for name in names for task in swarm.tasks(name)} <= {"a", ""}
        with pytest.raises(SwarmError, match=r"nginx\.1 follows the services that write to volume media"):
            await swarm.store.update(partial(release_claims, "nginx", 0))
        await swarm.store.update(partial(release_claims, "app", 0))
        await swarm.settle()
        assert where(swarm, *names) == ["b", "b", "b"]


@pytest.mark.parametrize("away", AWAY)
async def test_replicas_that_share_the_only_copy_wait_for_it_and_are_released_together(away):
    async with safe_swarm() as swarm:
        await deploy_all(swarm, app(replicas=2, start_nodes=""), nginx())
        await swarm.set_node("a", **away)
        assert {task.node_id for name in ("app", "nginx") for task in swarm.tasks(name)} <= {"a", ""}
        assert await swarm.store.update(partial(release_claims, "app", 0)) == [1, 2]
        await swarm.settle()
        assert where(swarm, "app", "nginx") == ["bb", "b"]


async def test_a_writer_waits_for_the_only_node_on_which_its_reader_may_run():
    async with safe_swarm() as swarm:
        await deploy_all(swarm, app(), nginx(constraints=("node.id==a",)))
        await swarm.set_node("a", availability=Availability.DRAIN)
        assert swarm.newest("app").pending_reason.startswith("waits for node a, which has its data (volume media)")


async def test_a_client_waits_for_the_node_of_the_database_whose_socket_it_shares():
    async with safe_swarm() as swarm:
        client, db = user("client", "socket", options=TMPFS), database(volume_affinity=VolumeAffinity.REQUIRE)
        container = replace(db.task.container, mounts=db.task.container.mounts + client.task.container.mounts)
        await deploy_all(swarm, replace(db, task=replace(db.task, container=container)), client)
        await swarm.set_node("a", availability=Availability.DRAIN)
        reason = "waits for node a, where it shares volume socket: the node is drained"
        assert swarm.newest("client").pending_reason == reason
        await swarm.set_node("a", **BACK)
        assert where(swarm, "db", "client") == ["a", "a"]


@pytest.mark.parametrize("away", AWAY)
async def test_a_reader_waits_for_what_a_finished_job_has_written_until_it_is_released(away):
    async with safe_swarm() as swarm:
        await fill_once(swarm)
        await swarm.deploy(nginx())
        assert where(swarm, "nginx") == ["c"]
        node = swarm.store.view().get(NODES, "c")
        drained = replace(node, spec=replace(node.spec, availability=Availability.DRAIN))
        expected = "nginx will not run, because the data that it shares (volume media) stays on node c"
        assert expected in node_warnings(swarm.store.view(), node, drained)
        await swarm.set_node("c", **away)
        assert {task.node_id for task in swarm.tasks("nginx")} <= {"c", ""}
        assert await swarm.store.update(partial(release_claims, "nginx", 0)) == [1]
        await swarm.settle()
        task = swarm.newest("nginx")
        assert (task.node_id, task.volume_warning) == ("a", "its shared volume media has its data on node c")


async def test_a_writer_does_not_leave_the_data_that_a_finished_job_has_written_for_its_group():
    async with safe_swarm() as swarm:
        await fill_once(swarm, "certs")
        await deploy_all(swarm, user("nginx", "media:ro", "certs:ro"), app())
        await swarm.set_node("c", availability=Availability.DRAIN)
        assert swarm.newest("app").pending_reason.startswith("waits for node c, which has its data (volume media)")
        await swarm.set_node("c", **BACK)
        assert where(swarm, "app", "nginx") == ["c", "c"]


async def test_a_reader_keeps_running_on_a_node_that_is_only_cut_off():
    async with safe_swarm() as swarm:
        await deploy_all(swarm, app(volume_affinity=VolumeAffinity.REQUIRE), nginx())
        before = swarm.running("nginx")
        await swarm.set_node("a", state=NodeState.DOWN)
        await swarm.set_node("a", **BACK)
        assert swarm.running("nginx") == before


async def test_a_task_waits_while_other_services_fill_its_groups_node():
    async with safe_swarm() as swarm:
        filler = user("filler", memory=90, constraints=("node.id==a",))
        await deploy_all(swarm, app(), filler, nginx(memory=20))
        reason = "waits for node a, where it shares volume media: insufficient resources"
        assert swarm.newest("nginx").pending_reason == reason
        await swarm.remove("filler")
        assert where(swarm, "nginx") == ["a"]


@pytest.mark.parametrize(
    ("reader", "nodes", "problem"),
    [
        (nginx(constraints=("node.id==b",)), "", "it cannot run on node a, which has the data"),
        (nginx(constraints=("node.id==b",), **PREFER), "b", "it cannot run on node a, which has the data"),
        (nginx(replicas=2, max_replicas=1), "ab", "its limit of 1 per node spreads its 2 replicas"),
        (nginx(replicas=2, memory=60), "a", "together they reserve more than node a has"),
        (user("nginx", "media", memory=80), "", "together they reserve more than node a has"),
        (nginx(constraints=("service!=app",)), "b", "its constraint service!=app keeps it away from app"),
    ],
)
async def test_what_does_not_fit_beside_its_data_waits_unless_it_asks_for_a_copy(reader, nodes, problem):
    async with safe_swarm() as swarm:
        await deploy_all(swarm, app(memory=30), reader)
        assert where(swarm, "nginx") == [nodes]
        (warning,) = spec_warnings(swarm.store.view(), reader, None)
        if "b" in nodes:
            (apart,) = (task for task in swarm.running("nginx") if task.node_id == "b")
            assert apart.volume_warning == "its shared volume media has its data on node a"
            assert problem in warning and "so they will see different files" in warning
        else:
            assert swarm.newest("nginx").pending_reason.startswith("waits for node a, where it shares volume media")
            assert f"{problem}, so a task that does not fit will wait" in warning


async def test_services_that_are_created_at_once_and_do_not_fit_get_one_volume():
    async with safe_swarm() as swarm:
        for name in ("one", "two"):
            await swarm.create_service(user(name, "media", memory=60))
        await swarm.settle()
        assert sorted(where(swarm, "one", "two")) == ["", "a"]


async def test_writers_do_not_follow_a_new_constraint_away_from_their_shared_data():
    async with safe_swarm() as swarm:
        await deploy_all(swarm, nginx(), app(replicas=2), app(replicas=2, constraints=("node.id==b",)))
        assert swarm.nodes("app") == ["a", "a"]
        assert any("volume move media" in task.pending_reason for task in swarm.tasks("app"))


async def test_a_replica_whose_own_data_is_elsewhere_gets_no_empty_copy_of_a_shared_volume():
    async with safe_swarm() as swarm:
        await start_on_c(swarm, user("worker", "queue"))
        await deploy_all(swarm, app(), user("worker", "queue", "media"))
        assert "(volume queue), which is apart from its other data" in swarm.newest("worker").pending_reason
        await swarm.store.update(partial(release_claims, "worker", 0))
        await swarm.settle()
        assert where(swarm, "worker", "app") == ["a", "a"] and ("media", "c") not in swarm.claims()


async def test_a_reader_that_ran_apart_before_the_upgrade_still_restarts():
    async with three_nodes(features.LAST_LEVEL) as swarm:
        await deploy_all(swarm, app(memory=60), nginx(memory=60))
        await swarm.finalize()
        await swarm.deploy(nginx(memory=60, image="v2"))
        assert [task.spec_version for task in swarm.running("nginx")] == [2]


def of_stack(stack, spec):
    return replace(spec, labels={STACK_LABEL: stack})


@pytest.mark.parametrize("away", AWAY)
async def test_another_stacks_reader_follows_a_writer_and_does_not_hold_it(away):
    async with safe_swarm() as swarm:
        await start_on_c(swarm, of_stack("s", app(**PREFER)))
        pinned = user("pinned", "media:ro", constraints=("node.id==c",))
        await deploy_all(swarm, of_stack("t", nginx(replicas=2)), of_stack("u", pinned))
        assert where(swarm, "nginx", "pinned") == ["cc", "c"]
        await swarm.set_node("c", **away)
        (node,) = swarm.nodes("app")
        assert node != "c" and where(swarm, "nginx") == [node * 2]


async def test_another_stacks_reader_does_not_gather_the_writers_of_a_log_volume():
    spec = app(replicas=3)
    mounts = (replace(spec.task.container.mounts[0], target="/var/log/app"),)
    spec = replace(spec, task=replace(spec.task, container=replace(spec.task.container, mounts=mounts)))
    async with safe_swarm() as swarm:
        await deploy_all(swarm, of_stack("t", nginx()), of_stack("s", spec))
        assert where(swarm, "app") == ["abc"]


async def test_another_stack_cannot_abandon_the_data_of_a_stopped_writer():
    async with safe_swarm() as swarm:
        await deploy_all(swarm, of_stack("s", app()), of_stack("t", nginx()), of_stack("s", app(replicas=0)))
        await swarm.set_node("a", availability=Availability.DRAIN)
        with pytest.raises(SwarmError, match="follows the services that write to volume media"):
            await swarm.store.update(partial(release_claims, "nginx", 0))


async def test_several_replicas_on_one_node_get_a_note_and_no_warning():
    async with safe_swarm() as swarm:
        await deploy_all(swarm, app(), nginx(replicas=3))
        assert not spec_warnings(swarm.store.view(), nginx(replicas=3), None)
        (note,) = gathering_notes(swarm.store.view(), nginx(replicas=3), None)
        assert note.startswith("all 3 replicas of nginx run on one node, because they share volume media")


async def test_explain_rebalance_and_run_know_the_group():
    async with safe_swarm() as swarm:
        await start_on_c(swarm, app())
        await swarm.deploy(nginx(replicas=3))
        view, service = swarm.store.view(), swarm.service("nginx")
        (version,) = view.find(SERVICE_VERSIONS, "service_id", "nginx")
        verdicts = swarm.scheduler.explain(version, on_each_node=False)
        obstacle = ("the services that share volume media belong on node c",)
        assert [(one.obstacles, one.is_next) for one in verdicts] == [(obstacle, False), (obstacle, False), ((), True)]
        assert swarm.scheduler.plan_moves(service).note.endswith("the services that share the volume media")
        await swarm.deploy(nginx(replicas=0))
        assert run_spec(swarm.store.view(), swarm.service("nginx"), 0, ["ls"]).task.placement.constraints == (
            "node.id==c",
        )


async def test_the_index_of_volumes_follows_updates_and_removals():
    async with safe_swarm() as swarm:
        await deploy_all(swarm, app(), user("nginx", "media:ro", "certs:ro"), user("certbot", "certs"))
        assert set(group_of_service(swarm.store.view(), swarm.service("app")).services) == {"app", "nginx", "certbot"}
        await swarm.deploy(nginx())
        assert set(group_of_service(swarm.store.view(), swarm.service("app")).services) == {"app", "nginx"}
        await swarm.remove("nginx")
        assert group_of_service(swarm.store.view(), swarm.service("app")) is None


@pytest.mark.parametrize("specs", [[app()], [app(), nginx()], [nginx(), app()], [app(start_nodes="a"), nginx()]])
@pytest.mark.parametrize("is_empty", [False, True])
async def test_first_task_goes_to_a_volume_that_was_created_beforehand(specs, is_empty):
    """The report of a volume that has just been filled may still say that it is empty."""
    async with safe_swarm() as swarm:
        await swarm.report_copies("b", **({} if is_empty else {"media": VolumeCopy(created_at=2.0, is_empty=True)}))
        await swarm.report_copies("c", media=VolumeCopy(created_at=1.0, is_empty=is_empty))
        await deploy_all(swarm, *specs)
        assert where(swarm, *(spec.name for spec in specs)) == ["c"] * len(specs)


@pytest.mark.parametrize(
    ("fields", "nodes"),
    [
        ({"constraints": ("node.id==b",)}, "b"),
        ({"replicas": 3}, "ccc"),
        ({"replicas": 3, "max_replicas": 3}, "abc"),
        ({"volume_affinity": VolumeAffinity.NONE}, "a"),
    ],
)
async def test_volume_that_was_created_beforehand_overrides_no_setting(fields, nodes):
    async with safe_swarm() as swarm:
        await swarm.report_copies("c", media=VolumeCopy(created_at=1.0))
        await swarm.deploy(app(**fields))
        assert where(swarm, "app") == [nodes]


async def test_scaling_back_to_one_replica_keeps_the_first_although_it_is_not_running():
    async with safe_swarm() as swarm:
        await swarm.deploy(app())
        await put(swarm.store, SERVICES, replace(swarm.service("app"), has_safe_defaults=True))  # as the API does
        await swarm.deploy(app(replicas=2))
        swarm.workers.script = lambda task: TaskBehavior.PREPARING if task.slot == 1 else TaskBehavior.SERVE
        await swarm.end_task(next(task.id for task in swarm.running("app") if task.slot == 1))
        await swarm.settle()
        assert [task.slot for task in swarm.running("app")] == [2]
        await swarm.deploy(app())
        assert {task.slot for task in swarm.tasks("app") if task.is_wanted} == {1}


async def test_a_released_writer_does_not_leave_a_group_whose_other_data_is_missing():
    async with safe_swarm() as swarm:
        await swarm.report_copies("a", media=VolumeCopy(created_at=1.0), certs=VolumeCopy(created_at=2.0))
        await deploy_all(swarm, app(), user("nginx", "media:ro", "certs:ro"), user("certbot", "certs"))
        await swarm.report_copies("a")
        await swarm.set_node("a", availability=Availability.DRAIN)
        await swarm.store.update(partial(release_claims, "certbot", 0))
        await swarm.settle()
        assert not swarm.newest("certbot").node_id

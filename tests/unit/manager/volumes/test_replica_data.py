"""Replicas and services that write to the same data, under the real control loops; workers are simulated."""

from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.manager.alerts.split_data import for_split_data
from swarmpy.manager.api.data_overrides import acknowledge_data
from swarmpy.manager.store.tables import SERVICES
from swarmpy.manager.volumes.data_moves import spec_warnings
from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.spec.service_spec import EndpointSpec, Mount, PortSpec
from swarmpy.model.states import Defaults, MountType, NodeState, UpdateOrder, VolumeAffinity
from swarmpy.model.storage.services.shared_volumes import (
    LOCAL_PATHS_LABEL,
    START_NODES_LABEL,
    gathering_mounts,
)
from tests.support.volume_swarm import NFS, PER_SLOT, database, start_on_c, three_nodes
from tests.unit.manager.volumes.test_directories import LOCAL, REMOTE, abandon, member, reporting_swarm
from tests.unit.manager.volumes.test_volume_groups import AWAY, BACK, where

web = partial(database, "uploads", name="web", image="web:1", replicas=3)
LOGS_AND_CACHES = ("/app/logs", "/app/tmp/", "/root/.cache", "/var/cache/x", "/var/log/a/b", "/tmp/x", "/run/x")
DATA_BELOW_SUCH_NAMES = ("/app/tmp/uploads", "/srv/logs/archive", "/app/cache/originals")


def with_mounts(spec, *mounts):
    return replace(spec, task=replace(spec.task, container=replace(spec.task.container, mounts=mounts)))


def split_issue(swarm):
    view = swarm.store.view()
    return for_split_data(view, view.get(SERVICES, "web"))


@pytest.mark.parametrize("defaults", Defaults)
@pytest.mark.parametrize("order", UpdateOrder)
async def test_replicas_start_and_stay_on_one_node(defaults, order):
    async with three_nodes(defaults=defaults) as swarm:
        await start_on_c(swarm, web(replicas=1))
        for image, replicas in (("web:1", 3), ("web:2", 3), ("web:2", 0), ("web:3", 4)):
            await swarm.deploy(web(image=image, replicas=replicas, order=order))
            assert where(swarm, "web") == ["c" * replicas]
        assert split_issue(swarm) is None


@pytest.mark.parametrize(
    ("spec", "nodes"),
    [
        (web(), "aaa"),
        (web(constraints=("node.id!=a",)), "bbb"),
        (web(volume_affinity=VolumeAffinity.REQUIRE), "aaa"),
        (web(max_replicas=2), "abc"),
        (web(preferences=("spread=node.id",)), "abc"),
        (web(preferences=("spread=node.labels.zone",)), "abc"),
        (web(constraints=("service!=web",)), "abc"),
        (web(volume_affinity=VolumeAffinity.PREFER), "abc"),
        (web(volume_affinity=VolumeAffinity.NONE), "abc"),
        (web(options=NFS), "abc"),
        (with_mounts(web(), *web().task.container.mounts, Mount(MountType.VOLUME, PER_SLOT, "/own")), "abc"),
        (with_mounts(web(), Mount(MountType.VOLUME, "site", "/site", read_only=True)), "abc"),
        *((with_mounts(web(), Mount(MountType.VOLUME, "v", path)), "abc") for path in LOGS_AND_CACHES),
        *((with_mounts(web(), Mount(MountType.VOLUME, "v", path)), "aaa") for path in DATA_BELOW_SUCH_NAMES),
    ],
)
async def test_what_asks_to_spread(spec, nodes):
    async with three_nodes() as swarm:
        await swarm.deploy(spec)
        assert (where(swarm, "web"), split_issue(swarm)) == ([nodes], None)


@pytest.mark.parametrize("away", AWAY)
async def test_replicas_wait_for_their_node_and_leave_it_together(away):
    async with three_nodes() as swarm:
        await start_on_c(swarm, web())
        await swarm.set_node("c", **away)
        await swarm.deploy(web(replicas=4))
        assert set(swarm.nodes("web")) <= {"c"}
        await abandon(swarm, "web")
        await swarm.set_node("c", **BACK)
        await swarm.deploy(web(replicas=5))
        assert where(swarm, "web") == ["aaaaa"]


@pytest.mark.parametrize("change", [{"memory": 40}, {"constraints": ("node.id==a",)}])
async def test_a_replica_that_does_not_fit_waits_instead_of_splitting_the_data(change):
    async with three_nodes() as swarm:
        await start_on_c(swarm, web(replicas=2, memory=change.get("memory", 0)))
        await swarm.deploy(web(**change))
        assert set(swarm.nodes("web")) <= {"c"}
        assert "waits for node c" in swarm.newest("web").pending_reason


async def test_logs_on_other_nodes_do_not_split_a_new_volume():
    logs = Mount(MountType.VOLUME, "logs", "/var/log/web")
    async with three_nodes() as swarm:
        await swarm.deploy(with_mounts(web(), logs))
        await swarm.deploy(with_mounts(web(), logs, *web().task.container.mounts))
        assert len(set(swarm.nodes("web"))) == 1 and len(swarm.nodes("web")) == 3


async def test_a_spread_service_stays_so_with_an_issue_until_a_user_gathers_it():
    async with three_nodes(defaults=Defaults.SAFE) as swarm:
        await swarm.deploy_apart(web(replicas=2))
        assert (where(swarm, "web"), len(swarm.tasks("web"))) == (["ab"], 2)
        assert "the nodes a, b each have their own volume uploads" in split_issue(swarm).cause
        await swarm.deploy(web(image="web:2"))
        assert where(swarm, "web") == ["abc"]

        await swarm.deploy(web(constraints=("node.id==a",)))
        assert (where(swarm, "web"), split_issue(swarm)) == (["aaa"], None)
        await swarm.store.update(partial(acknowledge_data, "web", {}))
        await swarm.deploy(web(replicas=4))
        assert where(swarm, "web") == ["aaaa"]


async def test_a_spread_service_still_fails_over_after_outages_have_put_it_on_one_node():
    async with three_nodes() as swarm:
        await swarm.deploy_apart(web(replicas=2, constraints=("node.id!=c",)))
        for lost, nodes in (("b", "aa"), ("a", "bb")):
            await swarm.set_node(lost, **AWAY[0])
            assert where(swarm, "web") == [nodes]
            await swarm.set_node(lost, **BACK)


async def test_a_preference_for_nodes_replaces_no_task():
    async with three_nodes() as swarm:
        await swarm.deploy(web())
        tasks = [task.id for task in swarm.running("web")]
        await swarm.deploy(web(preferences=("spread=node.id",)))
        assert [task.id for task in swarm.running("web")] == tasks


async def test_replicas_with_a_host_port_get_a_warning_instead():
    spec = replace(web(), endpoint=EndpointSpec(ports=(PortSpec(target=80, published=80, mode=PublishMode.HOST),)))
    async with three_nodes() as swarm:
        (warning,) = spec_warnings(swarm.store.view(), spec, None)
        assert "each needs a node's ports to itself" in warning and not gathering_mounts(spec)


@pytest.mark.parametrize(("path", "nodes"), [(LOCAL, "aaa"), (REMOTE, "abc")])
async def test_a_nodes_report_decides_whether_a_directory_gathers(path, nodes):
    async with reporting_swarm() as swarm:
        for replicas in (1, 3):
            await swarm.deploy(database(path, name="web", replicas=replicas))
        assert where(swarm, "web") == [nodes]


async def test_labels_gather_replicas_before_any_report():
    async with three_nodes() as swarm:
        labels = {LOCAL_PATHS_LABEL: LOCAL, START_NODES_LABEL: "b"}
        await swarm.deploy(replace(database(LOCAL, name="web", replicas=3), labels=labels))
        assert where(swarm, "web") == ["bbb"]


@pytest.mark.parametrize(
    ("first", "second", "node"),
    [
        (LOCAL, f"{LOCAL}/uploads", "c"),
        (LOCAL, "/srv:ro", "c"),
        (LOCAL, f"{LOCAL}2", "a"),
        (LOCAL, "/:ro", "a"),
    ],
)
async def test_nested_paths_are_shared(first, second, node):
    async with reporting_swarm() as swarm:
        await start_on_c(swarm, member("s_one", first))
        await swarm.deploy(member("s_two", second))
        assert where(swarm, "s_one", "s_two") == ["c", node]


async def test_one_path_under_constraints_for_different_nodes_is_two_directories():
    async with reporting_swarm() as swarm:
        await swarm.deploy(member("s_primary", LOCAL, constraints=("node.id==a",)))
        await swarm.set_node("a", state=NodeState.DOWN)
        await swarm.deploy(member("s_standby", LOCAL, constraints=("node.id==b",)))
        assert [(task.node_id, task.volume_warning) for task in swarm.running("s_standby")] == [("b", "")]


@pytest.mark.parametrize(
    ("source", "fields", "waits"),
    [
        ("db", {"options": NFS}, True),
        (REMOTE, {}, True),
        ("db", {"options": NFS, "volume_affinity": VolumeAffinity.PREFER}, False),
        ("db", {"options": NFS, "image": "web"}, False),
    ],
)
async def test_a_database_on_a_file_server_gets_no_second_writer(source, fields, waits):
    async with reporting_swarm() as swarm:
        await start_on_c(swarm, database(source, **{"image": "postgres:17", **fields}))
        await swarm.set_node("c", state=NodeState.DOWN)
        assert ("a" in swarm.nodes()) != waits


async def test_a_local_database_with_dumps_on_a_file_server_needs_no_confirmation():
    dumps, spec = Mount(MountType.VOLUME, "dumps", "/dumps", driver_options=NFS), database(image="postgres:17")
    async with three_nodes() as swarm:
        await swarm.deploy(with_mounts(spec, dumps, *spec.task.container.mounts))
        assert not swarm.store.view().get(SERVICES, "db").at_most_one

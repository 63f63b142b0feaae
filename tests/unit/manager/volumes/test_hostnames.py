"""A replica with data keeps its hostname, and no two tasks on that data have the same."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.manager.volumes import transitions
from swarmpy.manager.volumes.hostnames import claimed_hostname
from swarmpy.manager.volumes.location import locate
from swarmpy.manager.volumes.reports import with_reports
from swarmpy.model.states import Availability, Defaults, TaskState, UpdateOrder, VolumeAffinity
from swarmpy.model.storage.volume_copy import VolumeCopy, VolumeReport
from tests.support.store import put
from tests.support.volume_swarm import PER_SLOT, database, three_nodes


@asynccontextmanager
async def one_node(defaults=Defaults.SAFE):
    async with three_nodes(defaults=defaults) as swarm:
        for name in "bc":
            await swarm.set_node(name, availability=Availability.PAUSE)
        yield swarm


def names(swarm, service_id="db"):
    tasks = sorted(swarm.running(service_id), key=lambda task: task.slot)
    assert tasks
    return [task.hostname or default_task_hostname(task.id) for task in tasks]


@pytest.mark.parametrize("source", ["db", PER_SLOT])
async def test_each_replica_keeps_its_own_name_through_an_update_a_removal_and_a_rename(source):
    async with one_node() as swarm:
        await swarm.deploy(database(source, replicas=2))
        first = names(swarm)
        assert len(set(first)) == 2
        await swarm.deploy(database(source, replicas=2, image="db:2"))
        assert names(swarm) == first
        for old_id, new_id, name in (("db", "second", "db"), ("second", "third", "queue")):
            await swarm.remove(old_id)
            await swarm.deploy(database(source, replicas=2, name=name), new_id)
            assert names(swarm, new_id) == first


async def test_a_replica_without_a_stored_name_passes_on_its_default_one():
    async with one_node() as swarm:
        await swarm.deploy(database(volume_affinity=VolumeAffinity.NONE))
        old = swarm.newest()
        await swarm.deploy(database())
        assert swarm.newest() == old and not old.hostname
        await swarm.deploy(database(image="db:2"))
        assert swarm.newest().hostname == default_task_hostname(old.id)


@pytest.mark.parametrize("fields", [{"volume_affinity": VolumeAffinity.NONE}, {"order": UpdateOrder.START_FIRST}])
async def test_update_gives_a_new_name(fields):
    async with one_node() as swarm:
        await swarm.deploy(database(**fields))
        first = names(swarm)
        await swarm.deploy(database(image="db:2", **fields))
        assert swarm.newest().spec_version == 2 and swarm.newest().hostname not in first


async def test_task_that_outlives_its_failed_successor_names_the_data():
    async with one_node() as swarm:
        await swarm.deploy(database())
        old = swarm.newest()
        failed = replace(old, id="failed", version=0, created_at=old.created_at + 1, hostname="other", exit_code=1)
        await put(swarm.store, TASKS, replace(failed, state=TaskState.FAILED, desired_state=TaskState.SHUTDOWN))
        claim = locate(swarm.store.view(), "db", 1)["db"].own
        assert (claim.task_id, claimed_hostname(swarm.store.view(), claim)) == ("failed", old.hostname)


async def test_services_that_share_a_volume_neither_swap_nor_share_names():
    async with one_node() as swarm:
        before = {}
        for name in ("db", "cron"):
            await swarm.deploy(database(name=name))
            before[name] = names(swarm, name)
        for name in before:
            await swarm.remove(name)
        for name in before:
            await swarm.deploy(database(name=name), f"{name}2")
            assert names(swarm, f"{name}2") == before[name]
        await swarm.remove("cron2")
        for name in ("first", "second"):
            await swarm.deploy(database(name=name))
        assert len({names(swarm, name)[0] for name in ("db2", "first", "second")}) == 3


@pytest.mark.parametrize("is_removed", [False, True])
async def test_a_new_volume_does_not_bring_back_the_claim_and_the_name_of_a_removed_service(is_removed):
    async with one_node() as swarm:
        await swarm.deploy(database())
        void = replace(locate(swarm.store.view(), "db", 1)["db"].own, is_void=True)
        if is_removed:
            await swarm.remove("db")
        reports = {"a": VolumeReport({"db": VolumeCopy(created_at=2000.0)})}
        assert with_reports(swarm.store.view(), void, reports).has_data != is_removed


async def test_volume_that_is_restored_before_any_deploy_names_its_first_replica():
    def restore(tx):
        transitions.hand_over(tx, "db", "", tx.get(NODES, "a"))
        transitions.restore_hostname(tx, "db", "a", "0123456789ab")

    async with one_node() as swarm:
        await swarm.store.update(restore)
        await swarm.deploy(database(replicas=2))
        assert names(swarm).count("0123456789ab") == 1

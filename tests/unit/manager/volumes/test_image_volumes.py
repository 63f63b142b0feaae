"""Tasks that were scheduled before their image volumes were known never get those volumes."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from swarmpy.manager.dispatcher.statuses import TaskStatusBatch, TaskStatusReport, TaskStatusWriter
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.tables import CLUSTERS, SERVICE_VERSIONS, SERVICES, TASKS, VOLUME_CLAIMS
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.states import Runtime, TaskState
from swarmpy.model.storage.image_volumes import volume_name
from swarmpy.model.storage.volume_claim import VolumeClaim
from swarmpy.model.workload.task import Task, TaskStatus
from tests.support.clock import FakeClock, settle
from tests.support.cluster import FakeCluster, run_control_loops, service_spec
from tests.support.store import FakeProposer, put, running_store

NAME = "shop_app"


async def redeploy_on_the_wrong_node(store, replicas):
    """Store a service whose tasks wait on node b, while the data of its removed predecessor is on node a."""
    cluster, spec = FakeCluster(store, FakeClock()), service_spec(NAME, replicas=replicas)
    await put(store, CLUSTERS, Cluster(id="cluster", feature_level=features.LEVEL))
    await cluster.add_nodes("a", "b")
    task = replace(spec.task, runtime=Runtime.CONTAINER)
    await cluster.create_service(replace(spec, labels={STACK_LABEL: "shop"}, task=task))
    await put(store, SERVICES, replace(cluster.service(NAME), has_safe_defaults=True))
    (version,) = store.view().all(SERVICE_VERSIONS)
    await put(store, SERVICE_VERSIONS, replace(version, labels={STACK_LABEL: "shop"}))
    for slot in range(1, replicas + 1):
        source = volume_name("shop", NAME, "/data") + (f"-{slot}" if slot > 1 else "")
        await put(store, VOLUME_CLAIMS, VolumeClaim(source, NAME, slot, source, "a"))
        waiting = Task(
            id=f"t{slot}",
            service_id=NAME,
            spec_version=1,
            slot=slot,
            node_id="b",
            state=TaskState.ASSIGNED,
            desired_state=TaskState.RUNNING,
        )
        await put(store, TASKS, waiting)
    return cluster


@pytest.mark.parametrize("replicas", [1, MAX_CHANGES - 2, 2 * MAX_CHANGES + 50])
async def test_mounts_are_added_only_once_every_misplaced_task_is_stopped(replicas):
    log, is_committed = FakeProposer(), asyncio.Event()
    async with running_store(log) as store:
        cluster = await redeploy_on_the_wrong_node(store, replicas)
        writer, log.hold = TaskStatusWriter(store, cluster.clock), True
        report = TaskStatusReport("t1", TaskStatus(state=TaskState.PREPARING, image_volumes=("/data",)))
        async with run_control_loops(writer):
            await writer.put(TaskStatusBatch("b", [report], is_committed.set))
            await settle()
            while log.in_flight:  # the leader may be lost after any of these entries
                log.commit()
                await settle()
                (version,) = store.view().all(SERVICE_VERSIONS)
                assert not (version.task.container.mounts and any(task.is_wanted for task in cluster.tasks(NAME)))
        assert is_committed.is_set() and [mount.target for mount in version.task.container.mounts] == ["/data"]

"""The health policy that workers are sent, and the traffic of tasks whose check fails or cannot run."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.manager.dispatcher.endpoints import EndpointSet
from swarmpy.manager.policy.health import health_policy, is_being_judged
from swarmpy.manager.store.tables import CLUSTERS, NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.endpoints import decoder
from swarmpy.model.networking.network import NetworkAddress
from swarmpy.model.spec.service_spec import ContainerSpec, Mount, NetworkAttachment, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import HealthAction, ModeKind, MountType, NodeState, Runtime, TaskState, UpdateState
from swarmpy.model.workload.health_policy import HealthPolicy
from swarmpy.model.workload.service import Service, ServiceVersion, UpdateStatus
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import VerdictState, VersionVerdict
from swarmpy.worker.dataplane.endpoints import EndpointTable
from tests.support.dispatcher_harness import run_dispatcher
from tests.support.store import put, running_store

GOOD = VersionVerdict(1, VerdictState.GOOD)
HEALTHY = Task(id="a", service_id="s", spec_version=1, slot=1, node_id="n", state=TaskState.RUNNING, ready=True)
UNHEALTHY = replace(HEALTHY, ready=False, health_action=HealthAction.REPLACE, is_last_resort=True)
UNCHECKED = replace(HEALTHY, is_last_resort=True)


def service(image="web", volume="", networks=(), **fields) -> Service:
    mounts = (Mount(type=MountType.VOLUME, source=volume, target="/data"),) if volume else ()
    task = TaskSpec(runtime=Runtime.CONTAINER, container=ContainerSpec(image=image, mounts=mounts), networks=networks)
    return Service(id="s", spec=ServiceSpec(name="web", task=task, **fields), has_safe_defaults=True, verdict=GOOD)


async def store_service(store, row: Service) -> None:
    await put(store, CLUSTERS, Cluster(id="c", feature_level=features.LEVEL))
    await put(store, SERVICES, row)
    await put(store, SERVICE_VERSIONS, ServiceVersion("s.1", "s", 1, "web", row.spec.task))


@pytest.mark.parametrize(
    ("row", "facts"),
    [
        (service(), {"may_overlap": True}),
        (service(at_most_one=True), {}),
        (service(networks=(NetworkAttachment(target="host"),)), {}),
        (service(volume="uploads"), {"recovery_s": 600}),
        (service("postgres"), {"may_overlap": True}),
        (service("postgres", "data"), {"is_only_database": True, "recovery_s": 600}),
        (service("postgres", "d{{.Task.Slot}}", mode=ServiceMode(replicas=3)), {"is_member": True, "recovery_s": 600}),
        (service(kill_unhealthy=True), None),
        (service(mode=ServiceMode(kind=ModeKind.REPLICATED_JOB)), None),
        (replace(service(), has_safe_defaults=False), {"may_overlap": True}),
    ],
)
async def test_policy(row, facts):
    async with running_store() as store:
        await store_service(store, row)
        expected = None if facts is None else HealthPolicy(is_restarted=True, tolerates_missing_program=True, **facts)
        assert health_policy(store.view(), row, replace(HEALTHY, has_listened=True)) == expected


@pytest.mark.parametrize(
    ("image", "exit_code", "recovery_s"),
    [("postgres", 0, 0), ("postgres", 137, 600), ("postgres", None, 600), ("web", 137, 0)],
)
async def test_judged_version_recovers_only_a_database_after_an_unclean_stop(image, exit_code, recovery_s):
    row = replace(service(image, "data"), verdict=None)
    async with running_store() as store:
        await store_service(store, row)
        await put(store, TASKS, replace(HEALTHY, id="old", state=TaskState.SHUTDOWN, pid=7, exit_code=exit_code))
        assert health_policy(store.view(), row, HEALTHY).recovery_s == recovery_s


def test_version_is_judged_only_until_its_first_verdict():
    pending = replace(service(), verdict=VersionVerdict(1))
    assert is_being_judged(pending)
    assert not is_being_judged(replace(pending, had_good_verdict=True))
    assert not is_being_judged(replace(pending, verdict=VersionVerdict(1, VerdictState.BAD)))
    updates = {state: replace(pending, spec_version=2, update_status=UpdateStatus(state)) for state in UpdateState}
    assert {state for state, row in updates.items() if is_being_judged(row)} == {UpdateState.NONE, UpdateState.UPDATING}


async def test_policy_is_sent_again_after_a_verdict(tmp_path):
    async with run_dispatcher(tmp_path) as harness:
        store = harness.store
        await store_service(store, replace(service(mode=ServiceMode(replicas=2)), verdict=None))
        async with harness.worker() as worker:
            assert (await worker.next("assignments")).tasks[0].health.is_judged
            await put(store, SERVICES, replace(store.view().get(SERVICES, "s"), verdict=GOOD))
            health = (await worker.next("assignments")).tasks[0].health
    assert (health.is_judged, health.may_overlap) == (False, True)


async def test_starting_last_resort_is_reached_only_on_its_networks():
    starting = replace(UNHEALTHY, state=TaskState.STARTING, networks=(NetworkAddress("front", "10.0.1.2"),))
    async with running_store() as store:
        await put(store, NODES, Node(id="n", state=NodeState.READY, data_addr="192.0.2.1"))
        await put(store, TASKS, starting)
        await put(store, TASKS, replace(starting, id="b", is_last_resort=False))
        await put(store, TASKS, replace(starting, id="c", desired_state=TaskState.SHUTDOWN))
        (encoded,) = EndpointSet(store.view()).updates_since(0)
    table = EndpointTable()
    table.apply(decoder().decode(encoded.data))
    assert ([backend.task_id for backend in table.starting_last_resorts("s")], table.backends("s")) == (["a"], ())


@pytest.mark.parametrize(
    ("first", "second", "serving", "serving_on_older_node"),
    [
        (UNHEALTHY, HEALTHY, "b", "b"),
        (UNHEALTHY, UNHEALTHY, "ab", ""),
        (UNHEALTHY, replace(UNHEALTHY, is_last_resort=False), "a", ""),
        (UNCHECKED, HEALTHY, "b", "ab"),
        (UNCHECKED, UNCHECKED, "ab", "ab"),
    ],
)
async def test_last_resort_gets_traffic_only_if_no_task_is_healthy(first, second, serving, serving_on_older_node):
    async with running_store() as store:
        await put(store, NODES, Node(id="n", state=NodeState.READY, data_addr="192.0.2.1"))
        await put(store, TASKS, first)
        await put(store, TASKS, replace(second, id="b", slot=2))
        (encoded,) = EndpointSet(store.view()).updates_since(0)
    update, table = decoder().decode(encoded.data), EndpointTable()
    table.apply(update)
    assert not table.apply(replace(update, complete=False)).withdrawn
    assert "".join(backend.task_id for backend in table.ready("s")) == serving
    assert "".join(backend.task_id for backend in update.backends) == serving_on_older_node
    assert set(update.removed_backends) == {backend.task_id for backend in update.unhealthy_backends}

"""The ports on which a new task must listen, by the earlier tasks of its service."""

import io

import pytest
from msgspec.structs import replace

from scripts.trial.imitations import CLUSTER
from swarmpy.compose.convert import convert
from swarmpy.compose.files.load import load
from swarmpy.manager.policy.expected_ports import with_expected_ports
from swarmpy.manager.store.tables import SERVICE_VERSIONS, TASKS
from swarmpy.model.networking.endpoints import HostPort, PortHistory, ServicePort, TargetPort
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import ContainerSpec, EndpointSpec, PortSpec, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import ModeKind, Runtime, TaskState
from swarmpy.model.workload.service import Service, ServiceVersion, version_id
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import Baseline
from tests.support.store import put, running_store

NO_HISTORY = PortHistory()


def serving(slot, version, *ports, **fields):
    task = Task(f"{slot}.{version}", "api", version, slot, state=TaskState.RUNNING, ready=True, created_at=version)
    return replace(task, **{"ready_since": 1.0, "has_listened": bool(ports), "listening_ports": ports, **fields})


def stopped(slot, version, *ports, **fields):
    return serving(slot, version, *ports, state=TaskState.SHUTDOWN, ready=False, **fields)


def example_spec(name):
    loaded = load([str(CLUSTER / name)], {"COMPOSE_PROJECT_NAME": "notes"}, stdin=io.StringIO)
    return convert(loaded.document, "notes", directory=loaded.directory, environ=loaded.variables).services[0].spec


async def expect(
    *tasks, images=("a", "b"), ports=(), baseline=None, history=NO_HISTORY, runtime=Runtime.CONTAINER, **spec
):
    """Return the history for a new task in slot 1. It has the last of `images`, of which each is a version."""
    targets = tuple(ServicePort(port.target) for port in ports)
    templates = [TaskSpec(runtime=runtime, container=ContainerSpec(image=image)) for image in images]
    versions = [
        ServiceVersion(
            id=version_id("api", number), service_id="api", number=number, name="api", task=template, ports=targets
        )
        for number, template in enumerate(templates, 1)
    ]
    wanted = ServiceSpec(name="api", task=templates[-1], endpoint=EndpointSpec(ports=ports), **spec)
    service = Service(id="api", spec=wanted, spec_version=len(images), baseline=baseline)
    new = Task("new", "api", len(images), 1)
    async with running_store() as store:
        await put(store, SERVICE_VERSIONS, *versions)
        await put(store, TASKS, new, *tasks)
        return with_expected_ports(store.view(), service, versions[-1], new, history)


@pytest.mark.parametrize(
    ("tasks", "expected"),
    [
        pytest.param([serving(1, 1, 5000, 9100)], (5000, 9100), id="start-first"),
        pytest.param([stopped(1, 1, 5000, node_id="other")], (5000,), id="stop-first"),
        pytest.param([stopped(1, 2, 5000)], (5000,), id="crash"),
        pytest.param([stopped(1, 1, 5000), stopped(1, 2, ready_since=0.0)], (5000,), id="second try"),
        pytest.param([serving(2, 2, 5000, 7000), serving(3, 2, 5000)], (5000,), id="scale-up"),
        pytest.param([serving(1, 1, 5000, 9100), serving(2, 2, 5000)], (5000,), id="one port is gone"),
        pytest.param([serving(1, 1, 5000), serving(2, 2)], (), id="all ports are gone"),
        pytest.param([serving(1, 1, 5000), serving(2, 2, 5001)], (5001,), id="the port has moved"),
        pytest.param([serving(1, 1, 5000, 40123)], (5000,), id="ephemeral"),
        pytest.param([serving(1, 1, 5000, has_listened=False)], (), id="loopback"),
        pytest.param([], (), id="first task"),
    ],
)
async def test_a_task_must_listen_where_the_most_similar_tasks_do(tasks, expected):
    assert (await expect(*tasks)).expected == expected


async def test_a_large_service_waits_once_too():
    old = [serving(slot, 1, 5000, 9100) for slot in range(3, 510)]
    assert (await expect(serving(1, 1, 5000, 9100), serving(2, 2, 5000), *old)).expected == (5000,)


async def test_a_rollback_does_not_wait_for_the_ports_of_the_bad_version():
    assert (await expect(stopped(1, 1, 5000), serving(1, 2, 5001), images="aba")).expected == (5000,)


async def test_a_renamed_service_must_listen_where_the_old_one_did():
    assert (await expect(images="a", baseline=Baseline(ports=(5000,)))).expected == (5000,)


@pytest.mark.parametrize(
    ("ports", "expected"),
    [
        ((), (80, 9100)),
        ((PortSpec(target=80, publish=False),), (80, 9100)),
        ((PortSpec(target=80, published=8080),), (9100,)),
        ((PortSpec(target=81, published=8080),), (9100,)),
    ],
)
async def test_a_target_port_is_expected_unless_it_is_published_or_replaced(ports, expected):
    old = serving(1, 1, 9100, host_ports=(HostPort(80, 20000),))
    assert (await expect(old, ports=ports)).expected == expected


async def test_a_target_port_that_has_gone_is_awaited_by_one_replica_only():
    gone, history = TargetPort(9100), PortHistory(served=(TargetPort(80), TargetPort(9100)))
    tasks = serving(1, 1), serving(2, 2, closed_ports=(gone,))
    assert await expect(*tasks, history=history, runtime=Runtime.PROCESS) == PortHistory((TargetPort(80),), (gone,))


async def test_allowed_regressions_end_the_wait_of_an_update_but_not_that_of_a_restart():
    allowed = Baseline(allows_regressions=True)
    assert await expect(serving(1, 1, 5000), baseline=allowed) == PortHistory(listen_timeout_s=300.0)
    assert (await expect(stopped(1, 2, 5000), baseline=allowed)).expected == (5000,)


@pytest.mark.parametrize(("previous", "expected"), [("compose.yaml", ()), ("single.yaml", (2379, 5432))])
async def test_a_single_database_does_not_wait_for_the_ports_of_the_cluster_that_it_replaces(previous, expected):
    single = example_spec("single.yaml")
    service = Service(id="api", spec=single, previous_spec=example_spec(previous), spec_version=2)
    version = ServiceVersion(id=version_id("api", 2), service_id="api", number=2, name="api", task=single.task)
    async with running_store() as store:
        await put(store, SERVICE_VERSIONS, version)
        await put(store, TASKS, stopped(1, 1, 2379, 5432))
        history = with_expected_ports(store.view(), service, version, Task("new", "api", 2, 1), NO_HISTORY)
    assert history.expected == expected


async def test_the_wait_ends_before_the_deadline():
    assert (await expect(serving(1, 1, 5000), release=RolloutPolicy(deadline_s=40.0))).listen_timeout_s == 20.0


async def test_jobs_and_plain_processes_do_not_wait():
    assert await expect(stopped(1, 1, 5000), mode=ServiceMode(kind=ModeKind.REPLICATED_JOB)) == NO_HISTORY
    assert await expect(stopped(1, 1, 5000), runtime=Runtime.PROCESS) == NO_HISTORY


async def test_a_database_must_listen_unless_its_predecessor_did_not():
    assert (await expect(images=["mariadb"])).awaits_any_port
    assert await expect(stopped(1, 1), images=["mariadb"]) == NO_HISTORY

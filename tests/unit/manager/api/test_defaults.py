"""The swarm's choice of defaults, and the probation that safe defaults give an update's first task."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.manager.policy.probation import MAX_PROBATION_S, with_probation
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.endpoints import HostPort, PortHistory, RedirectScope, SmokeTest, TargetPort
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import EndpointSpec, Mount, OmittedSettings, PortSpec
from swarmpy.model.states import Defaults, MountType, Runtime, TaskState, UpdateOrder
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import Baseline, VerdictState, VersionVerdict
from tests.support.api import api, cluster_update, web_spec
from tests.support.store import put

WEB = replace(web_spec(ports=(PortSpec(target=80, published=8080),)), omitted=OmittedSettings())


async def choose(harness, defaults):
    cluster = get_cluster(harness.store.view())
    spec = replace(cluster.spec, defaults=defaults)
    request = cluster_update(harness.new_id(), cluster.version, spec)
    await harness.servicer.UpdateCluster(request, None)


async def test_switching_applies_to_every_service_and_starts_no_update():
    async with api() as harness:
        created = [await harness.create(WEB)]
        created += [await harness.create(web_spec(f"other{number}")) for number in range(MAX_CHANGES + 5)]
        assert created[0].update_policy.order is UpdateOrder.STOP_FIRST
        await choose(harness, Defaults.SAFE)
        now = [harness.store.view().get(SERVICES, one.id) for one in created]
        assert now[0].update_policy.order is UpdateOrder.START_FIRST
        assert now == [
            replace(old, has_safe_defaults=True, version=new.version) for old, new in zip(created, now, strict=True)
        ]


async def test_a_spec_without_a_choice_keeps_the_stored_one():
    async with api() as harness:
        await choose(harness, Defaults.SAFE)
        await choose(harness, Defaults.UNSPECIFIED)
        assert (await harness.create(WEB)).has_safe_defaults


ROUTE = RouteSpec("*.shop.example", 80, "/api", TlsMode.INTERNAL)
OLD_TASK = {"reference_address": "192.0.2.1", "reference_port": 20000, "is_http": True, "redirects": RedirectScope()}
DATA = (Mount(type=MountType.BIND, source="/srv", target="/srv"),)


def publishing(target, published):
    return EndpointSpec(ports=(PortSpec(target=target, published=published),))


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, SmokeTest(80, **OLD_TASK)),
        (
            {"routes": (ROUTE, replace(ROUTE, path="/api/admin", port=81))},
            replace(
                SmokeTest(80, "www.shop.example", "/api", scheme="https", **OLD_TASK),
                redirects=RedirectScope("/api", ("/api/admin",)),
            ),
        ),
        (
            {"routes": (replace(ROUTE, strip_prefix=True, tls=TlsMode.OFF),)},
            replace(
                SmokeTest(80, "www.shop.example", scheme="http", prefix="/api", **OLD_TASK),
                redirects=RedirectScope("/api", restores_prefix=True),
            ),
        ),
        ({"endpoint": EndpointSpec(ports=(PortSpec(target=81, published=8080),))}, SmokeTest(81, **OLD_TASK)),
        ({"endpoint": EndpointSpec(ports=(PortSpec(target=6379, published=8080),))}, None),
        ({"routes": (replace(ROUTE, backend_tls=True),)}, None),
        (
            {"endpoint": EndpointSpec(ports=(PortSpec(target=80, publish=False),))},
            replace(SmokeTest(80, **OLD_TASK), is_http=False),
        ),
        ({"endpoint": EndpointSpec(ports=(PortSpec(target=7000, publish=False),))}, None),
        ({"omitted": OmittedSettings(update_failure_action=False)}, SmokeTest(80, **OLD_TASK)),
        ({"omitted": None}, SmokeTest(80, **OLD_TASK)),
        ({"routes": (ROUTE,), "release": RolloutPolicy(max_error_ratio=0.1)}, None),
        ({"release": RolloutPolicy(canary_tasks=1)}, SmokeTest(80, **OLD_TASK)),
    ],
)
async def test_only_the_first_new_task_has_a_probation(changes, expected):
    async with api() as harness:
        await choose(harness, Defaults.SAFE)
        service = await harness.create(WEB)
        service = await harness.update(service, replace(WEB, task=web_spec(command="new").task, **changes))
        new = Task(id="new", service_id=service.id, spec_version=2, slot=1, node_id="n", state=TaskState.RUNNING)
        old = replace(new, id="old", spec_version=1, ready=True, host_ports=(HostPort(80, 20000),))

        def history():
            return with_probation(harness.store.view(), service, new, PortHistory())

        assert not history().probation_s, "while nothing serves, a probation would prolong the outage"
        await put(harness.store, NODES, Node(id="n", data_addr="192.0.2.1"))
        await put(harness.store, TASKS, old, new)
        assert history() == PortHistory(probation_s=MAX_PROBATION_S, smoke_test=expected)
        await put(harness.store, TASKS, replace(old, id="proven", spec_version=2, slot=2))
        assert history() == PortHistory()


async def test_a_task_waits_only_for_the_served_ports_that_it_must_keep():
    served = PortHistory(served=(TargetPort(80), TargetPort(9100)))
    async with api() as harness:
        service, task = Service(id="s", spec=WEB, has_safe_defaults=True), Task("new", "s", spec_version=1, slot=1)
        cases = (
            service,
            replace(service, has_safe_defaults=False),
            replace(service, baseline=Baseline(allows_regressions=True)),
        )
        found = [with_probation(harness.store.view(), case, task, served).served for case in cases]
        assert found == [(TargetPort(80),), (TargetPort(80),), ()]


async def test_a_new_service_has_the_smoke_test_of_an_update_if_it_has_a_predecessor():
    async with api() as harness:
        service = Service(id="s", spec=WEB, has_safe_defaults=True, baseline=Baseline(http_status=302))
        history = with_probation(harness.store.view(), service, Task("new", "s", spec_version=1, slot=1), PortHistory())
        assert history.smoke_test.previous_status == 302


def with_data(spec):
    container = replace(spec.task.container, image="app", mounts=DATA)
    return replace(spec, task=replace(spec.task, runtime=Runtime.CONTAINER, container=container))


@pytest.mark.parametrize(
    ("spec", "is_http"),
    [
        (with_data(WEB), True),
        (with_data(replace(WEB, endpoint=publishing(7000, 80))), True),
        (with_data(replace(WEB, endpoint=publishing(7000, 7000))), None),
        (replace(WEB, endpoint=publishing(7000, 7000)), False),
    ],
)
async def test_a_first_version_has_a_smoke_test_until_a_task_has_been_ready(spec, is_http):
    async with api() as harness:
        service = Service(id="s", spec=spec, has_safe_defaults=True)
        task = Task(id="new", service_id="s", spec_version=1, slot=1)
        test = with_probation(harness.store.view(), service, task, PortHistory()).smoke_test
        assert (test and test.is_http) is is_http
        proven = replace(service, verdict=VersionVerdict(1, VerdictState.GOOD))
        assert with_probation(harness.store.view(), proven, task, PortHistory()) == PortHistory()
        await put(harness.store, TASKS, replace(task, id="earlier", state=TaskState.FAILED, ready_since=1.0))
        assert with_probation(harness.store.view(), service, task, PortHistory()) == PortHistory()


async def test_a_restarted_task_inherits_the_status_of_the_stopped_version():
    async with api() as harness:
        await choose(harness, Defaults.SAFE)
        service = await harness.update(await harness.create(WEB), replace(WEB, task=web_spec(command="new").task))
        new = Task(id="new", service_id=service.id, spec_version=2, slot=1, created_at=3.0)
        stopped = replace(new, state=TaskState.FAILED)
        old = replace(stopped, id="old", spec_version=1, created_at=1.0, ready_since=1.0, http_status=302)
        crashed = replace(stopped, id="crashed", created_at=2.0, http_status=404, previous_http_status=200)
        for task, expected in ((old, 302), (crashed, 200)):
            await put(harness.store, TASKS, task)
            test = with_probation(harness.store.view(), service, new, PortHistory()).smoke_test
            assert (test.previous_status, test.reference_port) == (expected, 0)

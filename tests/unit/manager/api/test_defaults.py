"""The swarm's choice of defaults, and the probation that safe defaults give an update's first task."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.manager.policy.probation import MAX_PROBATION_S, with_probation
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model import features
from swarmpy.model.endpoints import HostPort, PortHistory, SmokeTest
from swarmpy.model.node import Node
from swarmpy.model.release import ReleasePolicy
from swarmpy.model.route import RouteSpec, TlsMode
from swarmpy.model.spec import EndpointSpec, OmittedSettings, PortSpec
from swarmpy.model.states import Defaults, TaskState, UpdateOrder
from swarmpy.model.task import Task
from swarmpy.rpc.convert import to_proto
from tests.support.api import api, expect_error, set_feature_level, web_spec
from tests.support.store import put

WEB = replace(web_spec(ports=(PortSpec(target=80, published=8080),)), omitted=OmittedSettings())


async def choose(harness, defaults):
    cluster = get_cluster(harness.store.view())
    spec = to_proto(replace(cluster.spec, defaults=defaults))
    request = pb.UpdateClusterRequest(request_id=harness.new_id(), version=cluster.version, spec=spec)
    await harness.servicer.UpdateCluster(request, None)


async def test_switching_applies_to_every_service_and_starts_no_update():
    async with api() as harness:
        await set_feature_level(harness, features.LEVEL)
        created = [await harness.create(WEB)]
        created += [await harness.create(web_spec(f"other{number}")) for number in range(MAX_CHANGES + 5)]
        assert created[0].update_policy.order is UpdateOrder.STOP_FIRST
        await choose(harness, Defaults.SAFE)
        now = [harness.store.view().get(SERVICES, one.id) for one in created]
        assert now[0].update_policy.order is UpdateOrder.START_FIRST
        assert now == [
            replace(old, has_safe_defaults=True, version=new.version) for old, new in zip(created, now, strict=True)
        ]


async def test_an_older_client_does_not_reset_the_choice():
    async with api() as harness:
        await set_feature_level(harness, features.LEVEL)
        await choose(harness, Defaults.SAFE)
        await choose(harness, Defaults.UNSPECIFIED)
        assert (await harness.create(WEB)).has_safe_defaults


async def test_a_swarm_with_older_managers_stores_nothing_new():
    async with api() as harness:
        await set_feature_level(harness, features.SAFE_DEFAULTS - 1)
        service = await harness.create(WEB)
        assert service.spec.omitted is None
        assert (await harness.update(service, WEB)).spec.omitted is None
        assert "a choice of defaults" in (await expect_error(choose(harness, Defaults.SAFE))).message


ROUTE = RouteSpec("*.shop.example", 80, "/api", TlsMode.INTERNAL)
OLD_TASK = {"reference_address": "192.0.2.1", "reference_port": 20000}


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, SmokeTest(80, **OLD_TASK)),
        ({"routes": (ROUTE,)}, SmokeTest(80, "www.shop.example", "/api", **OLD_TASK)),
        ({"endpoint": EndpointSpec(ports=(PortSpec(target=81, published=8080),))}, SmokeTest(81, **OLD_TASK)),
        ({"endpoint": EndpointSpec(ports=(PortSpec(target=6379, published=8080),))}, None),
        ({"routes": (replace(ROUTE, backend_tls=True),)}, None),
        ({"endpoint": EndpointSpec(ports=(PortSpec(target=80, publish=False),))}, None),
        ({"omitted": OmittedSettings(update_failure_action=False)}, None),
        ({"routes": (ROUTE,), "release": ReleasePolicy(max_error_ratio=0.1)}, None),
    ],
)
async def test_only_the_first_new_task_has_a_probation(changes, expected):
    async with api() as harness:
        await set_feature_level(harness, features.LEVEL)
        await choose(harness, Defaults.SAFE)
        service = await harness.create(WEB)
        service = await harness.update(service, replace(WEB, task=web_spec(command="new").task, **changes))
        new = Task(id="new", service_id=service.id, spec_version=2, slot=1, node_id="n", state=TaskState.RUNNING)
        old = replace(new, id="old", spec_version=1, ready=True, host_ports=(HostPort(80, 20000),))

        def history():
            return with_probation(harness.store.view(), service, new, PortHistory())

        assert history() == PortHistory(), "while nothing serves, a probation would prolong the outage"
        await put(harness.store, NODES, Node(id="n", data_addr="192.0.2.1"))
        await put(harness.store, TASKS, old, new)
        assert history() == PortHistory(probation_s=MAX_PROBATION_S, smoke_test=expected)
        await put(harness.store, TASKS, replace(old, id="proven", spec_version=2, slot=2))
        assert history() == PortHistory()

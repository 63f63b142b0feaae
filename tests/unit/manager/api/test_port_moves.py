"""Routes and published ports that an update moves to another target port: backends, and what status counts."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.manager.alerts.replicas import count_replicas
from swarmpy.manager.certificates.status import route_statuses
from swarmpy.manager.dispatcher.assignments import port_history
from swarmpy.manager.dispatcher.endpoints import EndpointSet
from swarmpy.manager.policy.port_moves import aliases_by_version, port_aliases
from swarmpy.manager.policy.route_tasks import with_ready_tasks
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.cluster.node import Node
from swarmpy.model.deploys.history import MAX_VERSIONS
from swarmpy.model.networking.endpoints import HostPort, TargetPort, Transport, decoder
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.reports.task_counts import count_tasks
from swarmpy.model.spec.service_spec import PortSpec
from swarmpy.model.states import NodeState, TaskState
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.template import target_ports
from tests.support.api import api, web_spec
from tests.support.releases import with_canary
from tests.support.store import put

NODE = Node(id="n", state=NodeState.READY)


def routed(command="serve", ports=(), **targets):
    routes = tuple(RouteSpec(host=f"{host}.test", port=port, tls=TlsMode.OFF) for host, port in targets.items())
    return replace(web_spec(command=command, ports=ports), routes=routes)


async def start_task(harness, service, task_id, **fields):
    """Store a ready task of the service's current version. The host port of each target is 20000 higher."""
    task = Task(
        id=task_id,
        service_id=service.id,
        spec_version=service.spec_version,
        slot=1,
        node_id=NODE.id,
        state=TaskState.RUNNING,
        ready=True,
        ready_since=1.0,
        host_ports=tuple(HostPort(port.target, 20000 + port.target) for port in target_ports(service.spec)),
    )
    await put(harness.store, TASKS, replace(task, **fields))
    return harness.store.view().get(TASKS, task_id)


async def create(harness, spec):
    await put(harness.store, NODES, NODE)
    service = await harness.create(spec)
    await start_task(harness, service, "old")
    return service


def reached(harness, target):
    """Return the port of each task to which load balancers send the traffic for a target port."""
    (encoded,) = EndpointSet(harness.store.view()).updates_since(0)
    backends = decoder().decode(encoded.data).all_backends
    return {one.task_id: port.port - 20000 for one in backends for port in one.ports if port.target == target}


def counted(harness):
    view = harness.store.view()
    return [(one.ready_tasks, one.former_ports) for one in with_ready_tasks(view, route_statuses(view, 0.0))]


@pytest.mark.parametrize(
    ("own", "served", "expected"),
    [
        (routed(a=80), routed(a=81), {81: 80}),
        (routed(a=80), routed(a=80, b=81), {}),
        (routed(a=80, b=81), routed(a=81, b=80), {81: 80, 80: 81}),
        (routed(a=80, b=80), routed(a=80, b=81), {81: 80}),
        (routed(a=80, b=81), routed(a=82, b=82), {}),
        (routed(a=80, b=81), routed(a=81, b=81), {}),
        (routed(ports=(PortSpec(80, 8080),)), routed(ports=(PortSpec(81, 8080),)), {81: 80}),
        (routed(ports=(PortSpec(80, 8080),)), routed(ports=(PortSpec(81, 8081),)), {}),
        (routed(ports=(PortSpec(80, 8080),)), routed(ports=(PortSpec(81, 8080, Transport.UDP),)), {}),
    ],
)
def test_an_alias_needs_exactly_one_former_port(own, served, expected):
    assert {target.port: port.port for target, port in port_aliases(own, served).items()} == expected


async def test_each_task_is_reached_on_the_port_of_its_own_version_also_after_a_rollback():
    async with api() as harness:
        service = await harness.update(await create(harness, routed(a=80)), routed("new", a=81))
        assert (reached(harness, 81), counted(harness)) == ({"old": 80}, [(1, (80,))])
        await start_task(harness, service, "new")
        for _ in ("update", "rollback"):
            assert reached(harness, 80) == reached(harness, 81) == {"old": 80, "new": 81}
            service = await harness.roll_back(service)


async def test_a_move_that_replaces_no_task_takes_effect_at_once():
    async with api() as harness:
        first = await create(harness, routed("first", a=80, b=81))
        service = await harness.update(first, routed(a=80, b=81))
        await start_task(harness, service, "new")
        await harness.update(service, routed(a=81, b=80))
        assert reached(harness, 81) == {"old": 81, "new": 81}


@pytest.mark.parametrize("attempts", [1, MAX_VERSIONS + 2])
async def test_old_tasks_keep_their_port_through_failed_updates_and_an_added_route(attempts):
    async with api() as harness:
        service = await create(harness, routed(a=80))
        for number in range(attempts):
            service = await harness.update(service, routed(f"attempt-{number}", a=81))
        await harness.update(service, routed(f"attempt-{attempts - 1}", a=81, b=82))
        assert (reached(harness, 81), reached(harness, 82)) == ({"old": 80}, {})


async def test_a_replacement_waits_for_the_port_that_a_served_one_has_moved_to():
    async with api() as harness:
        service = await harness.update(await create(harness, routed(a=80)), routed("new", a=81))
        new = await start_task(harness, service, "new", ready=False, ready_since=0.0)
        view = harness.store.view()
        assert TargetPort(81) in port_history(new, view.all(TASKS), aliases_by_version(view, service)).served


async def test_status_counts_only_the_tasks_that_get_requests():
    async with api() as harness:
        service = await harness.update(await create(harness, routed(a=80)), routed(a=80, b=81))
        assert counted(harness) == [(1, ()), (0, ())]
        await start_task(harness, service, "deaf", closed_ports=(TargetPort(81),))
        assert counted(harness) == [(2, ()), (0, ())]
        await start_task(harness, service, "new")
        assert counted(harness) == [(3, ()), (1, ())]

        blue_green = with_canary(harness.store.view().get(SERVICES, service.id), canary_ratio=1.0)
        await put(harness.store, SERVICES, blue_green)
        assert counted(harness) == [(1, ()), (0, ())]
        counts = count_tasks(blue_green, harness.store.view().all(TASKS), lambda _: NODE, tuple)
        assert (counts.running, counts.ready) == (3, 1)
        on_standby = [task for task in harness.store.view().all(TASKS) if task.id != "old"]
        assert count_replicas(blue_green, on_standby, (), 0.0).ready == 0

        await put(harness.store, NODES, replace(NODE, state=NodeState.DOWN))
        assert counted(harness) == [(0, ()), (0, ())]

"""The probation of an update's first new task, during which it gets no traffic. Pure.

An open port does not show that a program without a check works. gunicorn accepts connections before it has loaded the
application, and drops them if that fails. Django loads its views for the first request, and answers a typo in them
with status 500. So the task must stay up for a few seconds and, with safe defaults, pass a smoke test.

That costs nothing while older tasks serve, and is not repeated once a task of the new version is ready.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.manager.policy.port_moves import aliases_by_version
from swarmpy.manager.policy.update_policy import is_trying_new_version
from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.endpoints import AppProtocol, PortHistory, PublishMode, SmokeTest, TargetPort, Transport
from swarmpy.model.service import Service
from swarmpy.model.spec import ServiceSpec
from swarmpy.model.task import Task
from swarmpy.model.urls import NON_HTTP_PORTS

MAX_PROBATION_S: Final = 5.0
_MAX_TASKS: Final = 500
"""In a larger service one bad task gets few requests, and a scan of all tasks for each new one would be slow."""


def with_probation(view: StoreView, service: Service, task: Task, history: PortHistory) -> PortHistory:
    """Return a task's port history with the terms of its probation, if it has one."""
    if not is_trying_new_version(service) or task.spec_version != service.spec_version:
        return history
    if view.count(TASKS, "service_id", service.id) > _MAX_TASKS:
        return history
    serving = [one for one in view.find(TASKS, "service_id", service.id) if one.is_endpoint]
    if not serving or any(one.spec_version == task.spec_version for one in serving):
        return history
    reference = max(serving, key=lambda one: (not one.serves_no_port, one.place))  # it is replaced last
    probation_s = min(service.spec.update.monitor_s, MAX_PROBATION_S)
    return replace(history, probation_s=probation_s, smoke_test=_smoke_test(view, service, reference))


def _smoke_test(view: StoreView, service: Service, reference: Task) -> SmokeTest | None:
    """Return the request to compare with `reference`, unless the user has said how to judge the service's updates."""
    spec, node = service.spec, view.get(NODES, reference.node_id)
    is_default = service.update_policy.failure_action is not spec.update.failure_action
    test = _first_entry_point(spec)
    if not is_default or spec.release.has_limits or spec.release.has_canary or test is None or node is None:
        return None
    target = TargetPort(test.port)
    own = aliases_by_version(view, service).get(reference.spec_version, {}).get(target, target)
    port = next((port for port in reference.host_ports if port.target_port == own), None)
    if port is None:
        return None
    return replace(test, reference_address=port.reached_at(node.data_addr), reference_port=port.port)


def _first_entry_point(spec: ServiceSpec) -> SmokeTest | None:
    """Return a request that a client could send. Ports that expect TLS or a PROXY header are left alone.

    So are the ports of other well-known protocols: Redis logs an HTTP request as an attack.
    """
    has_header = {port.target for port in spec.endpoint.ports if port.proxy_protocol}
    skipped = has_header | {route.port for route in spec.routes if route.backend_tls}
    tests = [
        SmokeTest(route.port, route.host.replace("*", "www"), "/" if route.strip_prefix else route.path)
        for route in spec.routes
    ]
    tests += (
        SmokeTest(port.target)
        for port in spec.endpoint.ports
        if port.publish and port.mode is PublishMode.INGRESS and port.transport is Transport.TCP
        if port.app_protocol is AppProtocol.HTTP or port.target not in NON_HTTP_PORTS
    )
    return next((test for test in tests if test.port not in skipped), None)

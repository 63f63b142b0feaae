"""The probation and the smoke test of a version's first task, during which it gets no traffic. Pure.

An open port does not show that a program without a check works. gunicorn accepts connections before it has loaded the
application, and drops them if that fails. So the task must stay up for a few seconds, which costs nothing while older
tasks serve. Django loads its views for the first request, and answers a typo in them with status 500. So with safe
defaults the task must also pass a smoke test. Neither is repeated once a task of the version is ready.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.policy.baseline import is_unmonitored
from swarmpy.manager.policy.port_moves import aliases_by_version
from swarmpy.manager.policy.served_ports import required_ports
from swarmpy.manager.policy.update_policy import is_trying_new_version
from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.networking.endpoints import (
    WILDCARD_ADDRESS,
    PortHistory,
    PublishMode,
    RedirectScope,
    SmokeTest,
    TargetPort,
    Transport,
)
from swarmpy.model.networking.route import RouteSpec, TlsMode, spread_maintenance
from swarmpy.model.networking.route_options import IDENTITY_HEADERS, split_header
from swarmpy.model.reports.urls import NON_HTTP_PORTS, is_web_port
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.workload.primary import has_primary_check
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.smoke_test import is_server_error, is_working
from swarmpy.model.workload.task import Task

MAX_PROBATION_S: Final = 5.0
_MAX_TASKS: Final = 500
"""In a service with more tasks than this, a new version's task gets traffic without a trial period (probation). One bad
task would get only a small share of the requests, and scanning all tasks for each new task would be slow."""


def with_probation(view: StoreView, service: Service, task: Task, history: PortHistory) -> PortHistory:
    """Return `history` with the task's probation added, if the task needs one.

    During probation, a new version's task gets no traffic until it has stayed up briefly and passed any smoke test.
    """
    served = () if service.allows_regressions else tuple(required_ports(service, history.served)) or history.served
    history = replace(history, served=served)
    is_first = service.spec_version == 1 and not service.was_proven
    if not (is_first or is_trying_new_version(service)) or task.spec_version != service.spec_version:
        return history
    if view.count(TASKS, "service_id", service.id) > _MAX_TASKS:
        return history
    tasks = list(view.find(TASKS, "service_id", service.id))
    if any(
        other.ready_since if is_first else other.is_endpoint
        for other in tasks
        if other.spec_version == task.spec_version
    ):
        return history
    serving = (task for task in tasks if task.is_endpoint)
    # The smoke test compares the new task with a serving task. Prefer the highest slot, which is updated last.
    reference = max(serving, key=lambda task: (not task.serves_no_port, task.slot_id), default=None)
    probation_s = min(service.spec.update.monitor_s, MAX_PROBATION_S) if reference else 0.0
    return replace(history, probation_s=probation_s, smoke_test=_smoke_test(view, service, tasks, reference))


def excused_tasks(view: StoreView, commit: Commit) -> Iterator[Task]:
    """Yield the unready tasks whose smoke test this commit has downgraded to a warning.

    Changing that setting replaces no task, so the existing tasks must be notified.
    """
    for change in commit.changes_to(SERVICES):
        if change.before and change.after and _only_warns(change.after) and not _only_warns(change.before):
            yield from (task for task in view.find(TASKS, "service_id", change.id) if task.is_wanted and not task.ready)


def _only_warns(service: Service) -> bool:
    return service.allows_regressions or is_unmonitored(service.spec)


def _expects_new_headers(service: Service) -> bool:
    """Return whether the new version may rely on request headers that its routes did not add before.

    The smoke test lacks them: it has no user, and goes straight to the task.
    """
    return not _added_headers(service.spec) <= _added_headers(service.previous_spec or service.spec)


def _added_headers(spec: ServiceSpec) -> set[str]:
    identity = (route.auth_headers or IDENTITY_HEADERS for route in spec.routes if route.forward_auth)
    constant = (split_header(entry) for route in spec.routes for entry in route.request_headers)
    return {name for names in identity for name in names} | {name for name, value in constant if value}


def _smoke_test(view: StoreView, service: Service, tasks: Sequence[Task], reference: Task | None) -> SmokeTest | None:
    """Return the smoke test that compares a new task with `reference`; None if the user has set other update checks."""
    spec = service.effective_spec
    is_judged_by_traffic = service.spec_version > 1 and spec.release.has_limits
    may_refuse = spec.mode.kind.is_job or has_primary_check(spec)  # a standby need not serve requests
    test = None if may_refuse or is_judged_by_traffic else first_request(spec)
    if test is None:
        return None
    newest_first = sorted(tasks, key=lambda task: task.created_at, reverse=True)
    statuses = (
        task.http_status
        if task.ready_since and task.spec_version != service.spec_version
        else task.previous_http_status
        for task in newest_first
    )
    previous_status = next(filter(None, statuses), service.baseline.http_status if service.baseline else 0)
    test = replace(
        test, previous_status=previous_status, only_warns=_only_warns(service) or _expects_new_headers(service)
    )
    if service.spec_version > 1:
        test = replace(test, redirects=_redirect_scope(view, service, tasks, test))
    if reference is None:
        return test
    target, node = TargetPort(test.port), view.get(NODES, reference.node_id)
    own = aliases_by_version(view, service).get(reference.spec_version, {}).get(target, target)
    port = next((port for port in reference.host_ports if port.target_port == own), None)
    if port is None or node is None:
        return test
    return replace(test, reference_address=port.reached_at(node.data_addr), reference_port=port.port)


def _redirect_scope(view: StoreView, service: Service, tasks: Sequence[Task], test: SmokeTest) -> RedirectScope:
    """Return the redirects that `test` may follow.

    In a stop-first update, a second try has no old task to compare with. It learns from the first try's statuses that
    a server error is a regression.
    """
    current = (task for task in tasks if task.spec_version == service.spec_version)
    has_worked = any(is_server_error(task.http_status) and is_working(task.previous_http_status) for task in current)
    route = next((route for route in service.spec.routes if test.scheme and route.port == test.port), None)
    if route is None:
        return RedirectScope(has_worked=has_worked)
    others = (other for row in view.all(SERVICES) for other in row.spec.routes if other.host in (route.host, test.host))
    paths = sorted({other.path for other in others if other.path != route.path and route.covers(other.path)})
    return RedirectScope(route.path, tuple(paths), route.strip_prefix and not route.keep_redirects, has_worked)


def first_request(spec: ServiceSpec) -> SmokeTest | None:
    """Return a smoke test request for one of the spec's routes or ports, if any is suitable.

    Ports that expect TLS or a PROXY header are skipped. So are ports that may belong to a database or a broker: Redis
    logs an HTTP request as an attack.
    """
    tests = [route_request(route) for route in spec.routes if not route.redirect_for(route.path)]
    ports = [port for port in spec.endpoint.ports if port.transport is Transport.TCP]
    ingress = [port for port in ports if port.publish and port.mode is PublishMode.INGRESS]
    tests += (SmokeTest(port.target, is_http=True) for port in ingress if is_web_port(port))
    if not mounts_of(spec.task).written:
        tests += (SmokeTest(port.target) for port in ingress if port.target not in NON_HTTP_PORTS)
    # Also try unpublished web ports, which may be behind the user's own proxy.
    tests += (SmokeTest(port.target) for port in ports if is_web_port(port))
    skipped = _wrapped_ports(spec)
    return next((test for test in tests if test.port not in skipped), None)


def entry_point_requests(spec: ServiceSpec) -> dict[str, SmokeTest]:
    """Return a smoke test request for each route and published TCP port, keyed by a name for messages.

    The caller must send a request only if its `is_http` is set.
    """
    routes = [route for route in spread_maintenance(spec.routes) if not route.maintenance]
    tests = {f"route {route.address}": route_request(route) for route in routes}
    for route in routes:  # no task would get this request through the route, so its response proves nothing
        if route.forward_auth or route.redirect_for(route.path):
            tests[f"route {route.address}"] = replace(route_request(route), is_http=False)
    for port in spec.endpoint.ports:
        if port.publish and port.transport is Transport.TCP:
            name = f"published port {port.published}" if port.published else f"port {port.target} of {spec.name}"
            is_bound = port.mode is PublishMode.HOST and port.address not in ("", WILDCARD_ADDRESS)  # such as loopback
            tests[name] = SmokeTest(port.target, is_http=is_web_port(port) and not is_bound)
    skipped = _wrapped_ports(spec)
    return {name: replace(test, is_http=False) if test.port in skipped else test for name, test in tests.items()}


def route_request(route: RouteSpec) -> SmokeTest:
    path, prefix = ("/", route.path.rstrip("/")) if route.strip_prefix else (route.path, "")
    scheme = "http" if route.tls is TlsMode.OFF else "https"
    return SmokeTest(route.port, route.host.replace("*", "www"), path, scheme=scheme, prefix=prefix, is_http=True)


def _wrapped_ports(spec: ServiceSpec) -> set[int]:
    """Return the target ports that expect TLS or a PROXY header."""
    has_header = {port.target for port in spec.endpoint.ports if port.proxy_protocol}
    return has_header | {route.port for route in spec.routes if route.backend_tls}

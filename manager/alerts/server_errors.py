"""The issue of a service whose routes or HTTP ports mostly fail, or fail more often since a release. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from swarmpy.compose.named_hosts import named_hosts
from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.error_streaks import PORTS, ServerErrors
from swarmpy.manager.alerts.findings import Finding, Undecided, new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.replicas import is_in_first_pull
from swarmpy.manager.policy.releases import latest_release, undo_advice
from swarmpy.manager.store.tables import RELEASE_WATCHES, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity
from swarmpy.model.networking.endpoints import AppProtocol
from swarmpy.model.networking.route import spread_maintenance
from swarmpy.model.workload.release_watch import ErrorLimit, ReleaseWatch
from swarmpy.model.workload.service import Service
from swarmpy.util.units import format_rounded_percentage

_MAX_NAMED: Final = 3
_OUTAGE_RATIO: Final = 0.9
_OUTAGES: Final = (Condition.REPLICAS_MISSING, Condition.DATA_MISSING, Condition.CONFIRMATION_AWAITED)


def server_error_issues(observed: Observations, others: Collection[ClusterIssue]) -> Iterator[Finding]:
    """Yield an issue for each service with failing requests, unless an issue in `others` explains them."""
    view, errors = observed.view, observed.server_errors
    broken = {watch.id: watch for watch in view.all(RELEASE_WATCHES) if is_partly_broken(watch)}
    for service in filter(None, (view.get(SERVICES, service_id) for service_id in {*errors, *broken})):
        streaks = errors.get(service.id, ())
        if failing := sorted(row for row in streaks if row.address in served_addresses(service)):
            summary, found = "fails most requests", _for_server_errors(view, service, failing)
            since = observed.now - max(row.duration_s for row in failing)
        elif (watch := broken.get(service.id)) is not None:
            summary, found = "fails more requests since a release", _for_release_errors(view, service, watch)
            since = watch.broken_at
        else:
            if not streaks:
                yield Undecided(service.id, Condition.SERVER_ERRORS)
            continue
        if _is_explained(observed, service, others):
            yield Undecided(service.id, Condition.SERVER_ERRORS)
        else:
            yield new_issue(Condition.SERVER_ERRORS, service, summary, found, Severity.CRITICAL, since=since)


def served_addresses(service: Service) -> set[str]:
    """Return the addresses of the service's routes that are meant to work, and `PORTS` if it has an HTTP port."""
    if not (service.spec.mode.replicas or service.spec.mode.kind.is_global):
        return set()
    served = {route.address for route in spread_maintenance(service.spec.routes) if not route.maintenance}
    return served | {PORTS} if _http_ports(service) else served


def is_partly_broken(watch: ReleaseWatch) -> bool:
    """Return whether a release has broken some requests, but not nearly all.

    A full outage is left to `error_streaks`, which notices its start and its end sooner.
    """
    return any(limit.errors < _OUTAGE_RATIO * limit.requests for limit in watch.exceeded)


def _is_explained(observed: Observations, service: Service, issues: Iterable[ClusterIssue]) -> bool:
    """Return whether the service, or one that its environment names, is down or has not been up yet."""
    hosts = set(named_hosts(service.spec))
    needed = {service.name, *hosts, *(f"{service.stack}_{host}" for host in hosts if service.stack)}
    services = (other for name in needed for other in observed.view.find(SERVICES, "name", name))
    return any(_awaits_first_pull(observed, other) for other in services) or any(
        issue.condition in _OUTAGES and issue.severity == Severity.CRITICAL and issue.name in needed for issue in issues
    )


def _awaits_first_pull(observed: Observations, service: Service) -> bool:
    tasks = observed.view.find(TASKS, "service_id", service.id)
    is_pulling = any(is_in_first_pull(observed.view, service, task, observed.now) for task in tasks)
    return is_pulling and not any(task.is_endpoint for task in tasks)


def _for_server_errors(view: StoreView, service: Service, failing: Sequence[ServerErrors]) -> IssueAdvice:
    watch = view.get(RELEASE_WATCHES, service.id)
    release = watch.release if watch is not None and watch.exceeded else latest_release(view, service)
    cause = f"{_describe_failures(service, failing)}; the last change was {release.summary}"
    undo = undo_advice(view, service.stack, release)
    return IssueAdvice(cause, f"read `swarmpy service logs {service.name}`; if that change is the cause, {undo}")


def _for_release_errors(view: StoreView, service: Service, watch: ReleaseWatch) -> IssueAdvice:
    usual = format_rounded_percentage(watch.exceeded[0].usual_ratio)
    cause = f"{_describe_failures(service, watch.exceeded)}, against {usual} before {watch.release.summary}"
    undo = undo_advice(view, service.stack, watch.release)
    return IssueAdvice(cause, f"read `swarmpy service logs {service.name}`; to undo that release, {undo}")


def _describe_failures(service: Service, failing: Sequence[ServerErrors | ErrorLimit]) -> str:
    counts = [
        f"{row.errors} of {row.requests} requests to {_label(service, row.address)}" for row in failing[:_MAX_NAMED]
    ]
    more = f", and those to {len(failing) - _MAX_NAMED} more routes," if len(failing) > _MAX_NAMED else ""
    return f"{', '.join(counts)}{more} got a 5xx status or no response"


def _http_ports(service: Service) -> list[int]:
    return [port.published or port.target for port in service.endpoint.ports if port.app_protocol is AppProtocol.HTTP]


def _label(service: Service, address: str) -> str:
    if address != PORTS:
        return f"route {address}"
    return f"port {' or '.join(map(str, _http_ports(service)[:_MAX_NAMED]))}"

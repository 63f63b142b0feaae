"""The issue of a service whose routes or HTTP ports mostly fail. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from swarmpy.compose.named_hosts import named_hosts
from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.error_streaks import PORTS, ServerErrors
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity
from swarmpy.model.networking.endpoints import AppProtocol
from swarmpy.model.workload.service import Service

_MAX_NAMED: Final = 3
_OUTAGES: Final = (Condition.REPLICAS_MISSING, Condition.DATA_MISSING, Condition.CONFIRMATION_AWAITED)


def still_served(service: Service, failing: Iterable[ServerErrors]) -> list[ServerErrors]:
    """Return the failing routes and ports that the service still has, and that are meant to work."""
    if not (service.spec.mode.replicas or service.spec.mode.kind.is_global):
        return []
    served = {route.address for route in service.spec.routes if not route.maintenance}
    return sorted(row for row in failing if row.address in served or (row.address == PORTS and _http_ports(service)))


def is_explained(service: Service, issues: Iterable[ClusterIssue]) -> bool:
    """Return whether another issue explains the errors: the service is down, or one that its environment names is."""
    hosts = set(named_hosts(service.spec))
    needed = {service.name, *hosts, *(f"{service.stack}_{host}" for host in hosts if service.stack)}
    return any(
        issue.condition in _OUTAGES and issue.severity == Severity.CRITICAL and issue.name in needed for issue in issues
    )


def for_server_errors(service: Service, failing: Sequence[ServerErrors]) -> IssueAdvice:
    counts = [f"{row.errors} of {row.requests} requests to {_label(service, row)}" for row in failing[:_MAX_NAMED]]
    more = f", and those to {len(failing) - _MAX_NAMED} more routes," if len(failing) > _MAX_NAMED else ""
    cause = f"{', '.join(counts)}{more} got a 5xx status or no response"
    undo = f"stack rollback {service.stack}" if service.stack else f"service rollback {service.name}"
    fix = f"read `swarmpy service logs {service.name}`; if the last change is the cause, run `swarmpy {undo}`"
    return IssueAdvice(cause, fix)


def _http_ports(service: Service) -> list[int]:
    return [port.published or port.target for port in service.endpoint.ports if port.app_protocol is AppProtocol.HTTP]


def _label(service: Service, row: ServerErrors) -> str:
    if row.address != PORTS:
        return f"route {row.address}"
    return f"port {' or '.join(map(str, _http_ports(service)[:_MAX_NAMED]))}"

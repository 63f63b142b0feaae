"""The issues of ports that were left open to public clients, because they were open before. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.policy.port_access import allow_edit, exposed_databases
from swarmpy.manager.policy.remedies import allow_port
from swarmpy.manager.store.tables import SERVICES
from swarmpy.manager.store.view import cluster_level
from swarmpy.model import features
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.deploys.port_rules import database_ports
from swarmpy.model.deploys.restrictions import open_twins
from swarmpy.model.networking.port_sources import ANY, PRIVATE
from swarmpy.model.spec.service_spec import PortSpec
from swarmpy.model.workload.service import Service


def open_port_issues(observed: Observations) -> Iterator[ClusterIssue]:
    """Yield an issue for a service's first such port of each kind. The next port follows once that one has a list."""
    is_finalized = cluster_level(observed.view) > features.LAST_LEVEL  # COMPAT(0.11.0)
    for service in observed.view.all(SERVICES):
        databases = exposed_databases(observed.view, service)
        for port in databases[:1]:
            summary = f"has the database port {port.published or port.target} open to anyone"
            yield new_issue(Condition.DATABASE_PORT_OPEN, service, summary, _advice(service, port))
        twins = open_twins(service.spec) if is_finalized and service.spec.routes else {}
        closed = set(database_ports(service.spec)) - set(databases) if twins else ()
        for port in [port for port in twins if port not in closed][:1]:
            summary = (
                f"lets anyone bypass the restricted route {twins[port].address} on port {port.published or port.target}"
            )
            yield new_issue(Condition.ROUTE_BYPASSED, service, summary, _advice(service, port))


def _advice(service: Service, port: PortSpec) -> IssueAdvice:
    edit = allow_edit(service.spec, port, PRIVATE, has_file=False)
    if service.stack:
        edit = f"{allow_edit(service.spec, port, PRIVATE, has_file=True)} (if Docker's tools deploy it, {edit})"
    return IssueAdvice(
        "it was published by Docker or by an earlier release, and may have public clients",
        f"to close it to them, {edit}; to keep it open, put their addresses or `{ANY}` in place of `{PRIVATE}`",
        # The next deploy of a stack would undo a command.
        () if service.stack else tuple(allow_port(service.name, port, to) for to in (PRIVATE, ANY)),
    )

"""The issue of a database port that was left open to public clients, because it was open before. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.manager.policy.port_access import allow_edit, exposed_databases
from swarmpy.manager.policy.remedies import allow_port
from swarmpy.manager.store.tables import SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity, issue_key
from swarmpy.model.networking.port_sources import ANY, PRIVATE


def open_port_issues(view: StoreView) -> Iterator[ClusterIssue]:
    """Yield an issue for the first such port of each service. The next port follows once that one has a list."""
    for service in view.all(SERVICES):
        for port in exposed_databases(view, service)[:1]:
            edit = allow_edit(service.spec, port, PRIVATE, has_file=False)
            if service.stack:
                edit = f"{allow_edit(service.spec, port, PRIVATE, has_file=True)} (if Docker's tools deploy it, {edit})"
            yield ClusterIssue(
                key=issue_key(Condition.DATABASE_PORT_OPEN, service.id),
                severity=Severity.WARNING.value,
                kind="service",
                object_id=service.id,
                name=service.name,
                summary=f"service {service.name} has the database port {port.published or port.target} open to anyone",
                cause="it was published by Docker or by an earlier release, and may have such clients",
                fix=f"to close it to them, {edit}; to keep it open, put their "
                f"addresses or `{ANY}` in place of `{PRIVATE}`",
                # The next deploy of a stack would undo a command.
                remedies=() if service.stack else tuple(allow_port(service.name, port, to) for to in (PRIVATE, ANY)),
                condition=Condition.DATABASE_PORT_OPEN.value,
            )

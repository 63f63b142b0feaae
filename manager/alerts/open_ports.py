"""The issue of a database port that was left open to public clients, because it was open before. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.policy.port_access import allow_edit, exposed_databases
from swarmpy.manager.policy.remedies import allow_port
from swarmpy.manager.store.tables import SERVICES
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.networking.port_sources import ANY, PRIVATE


def open_port_issues(observed: Observations) -> Iterator[ClusterIssue]:
    """Yield an issue for the first such port of each service. The next port follows once that one has a list."""
    for service in observed.view.all(SERVICES):
        for port in exposed_databases(observed.view, service)[:1]:
            edit = allow_edit(service.spec, port, PRIVATE, has_file=False)
            if service.stack:
                edit = f"{allow_edit(service.spec, port, PRIVATE, has_file=True)} (if Docker's tools deploy it, {edit})"
            found = IssueAdvice(
                "it was published by Docker or by an earlier release, and may have such clients",
                f"to close it to them, {edit}; to keep it open, put their addresses or `{ANY}` in place of `{PRIVATE}`",
                # The next deploy of a stack would undo a command.
                () if service.stack else tuple(allow_port(service.name, port, to) for to in (PRIVATE, ANY)),
            )
            summary = f"has the database port {port.published or port.target} open to anyone"
            yield new_issue(Condition.DATABASE_PORT_OPEN, service, summary, found)

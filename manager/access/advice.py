"""Issues as a user sees them: the fix says who must act if the user's role is not enough. Pure."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.manager.access.caller import Principal
from swarmpy.model.access.users import Role
from swarmpy.model.alerts.issues import ClusterIssue
from swarmpy.model.workload.service import Service

_LIMITS: Final = {
    Role.VIEWER: "as a viewer, ask an operator or a deployer for logs and changes",
    Role.LOG_READER: "as a log reader, ask an operator or a deployer for changes",
    Role.OPERATOR: "as an operator, ask a deployer to change the spec",
}


def issue_for(caller: Principal, issue: ClusterIssue, service: Service | None) -> ClusterIssue:
    """Return an issue with a fix that the caller can follow. `service` is None for a node's issue."""
    if caller.is_admin or not issue.fix:
        return issue
    if service is None:
        return replace(issue, fix=f"this needs an admin: {issue.fix}")
    role = caller.role_on(service.stack)
    return replace(issue, fix=f"{issue.fix} ({_LIMITS[role]})") if role in _LIMITS else issue

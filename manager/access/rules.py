"""The role that each RPC needs. A method that is not listed is refused to every user but admins."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from swarmpy.model.access import Role

PACKAGE: Final = "/swarmpy.api.v1."


@dataclass(frozen=True, slots=True)
class MethodRule:
    """The permission for one method.

    Attributes:
        role: the caller needs it on some stack to make the call, and on the stack of each object that the call names.
            None admits every authenticated caller.
        action: completes "may not ..." in an error message.
        restores: the method takes no spec, and only restores one that the service had before.
    """

    role: Role | None
    action: str
    restores: bool = False


def _each(
    role: Role | None, action: str, service: str, methods: str, *, restores: bool = False
) -> dict[str, MethodRule]:
    return {f"{PACKAGE}{service}/{name}": MethodRule(role, action, restores) for name in methods.split()}


RULES: Final[Mapping[str, MethodRule]] = {
    **_each(None, "identify itself", "Access", "WhoAmI"),
    **_each(None, "manage its own tokens", "Access", "ListTokens RevokeToken"),
    **_each(None, "log in", "Sso", "GetLoginSettings Login"),
    **_each(None, "check a manager's health", "Health", "Check"),
    **_each(Role.VIEWER, "view the cluster", "Control", "GetCluster GetConsensus ListNodes GetNode ListIssues Watch"),
    **_each(Role.VIEWER, "view services", "Control", "GetService ListServices ExplainService GetServiceHistory"),
    **_each(Role.VIEWER, "view tasks", "Control", "GetTask ListTasks"),
    **_each(Role.VIEWER, "view networks", "Control", "GetNetwork ListNetworks"),
    **_each(Role.VIEWER, "view configs and secrets", "Control", "GetConfig ListConfigs GetSecret ListSecrets"),
    **_each(Role.VIEWER, "view events", "EventHistory", "ListEvents FollowDetailedEvents"),
    **_each(Role.VIEWER, "view routes", "Routes", "ListRoutes GetInternalRoot"),
    **_each(Role.VIEWER, "view stats", "Stats", "ListServiceStats ListNodeStats ListTaskStats GetStatsHistory"),
    **_each(Role.OPERATOR, "read logs", "Control", "Logs"),
    **_each(Role.OPERATOR, "resolve names in tasks", "Control", "AskNameServer"),
    **_each(Role.OPERATOR, "update services", "Control", "UpdateService RestartService RebalanceService ControlUpdate"),
    **_each(Role.OPERATOR, "stop members while others are missing", "Control", "ProceedService"),
    **_each(Role.OPERATOR, "acknowledge data that was left behind", "Control", "AcknowledgeData"),
    **_each(Role.OPERATOR, "roll back services", "Control", "RollbackService RollbackStack", restores=True),
    **_each(Role.DEPLOYER, "create services", "Control", "CreateService CheckSpec"),
    **_each(Role.DEPLOYER, "remove services", "Control", "RemoveService"),
    **_each(Role.DEPLOYER, "start tasks without their volumes", "Control", "ReleaseService"),
    **_each(Role.DEPLOYER, "renew certificates", "Routes", "ForceRenewal"),
    **_each(Role.DEPLOYER, "change networks", "Control", "CreateNetwork RemoveNetwork"),
    **_each(Role.DEPLOYER, "change configs", "Control", "CreateConfig UpdateConfig RemoveConfig"),
    **_each(Role.DEPLOYER, "change secrets", "Control", "CreateSecret UpdateSecret RemoveSecret"),
    **_each(Role.DEPLOYER, "run commands in tasks", "TaskAccess", "Exec"),
    **_each(Role.DEPLOYER, "forward ports to tasks", "TaskAccess", "Dial"),
    **_each(Role.DEPLOYER, "copy files to or from tasks", "Containers", "CopyIn CopyOut"),
    **_each(Role.DEPLOYER, "inspect the containers of tasks", "Containers", "Get"),
    **_each(Role.ADMIN, "manage users", "Access", "CreateUser GetUser ListUsers UpdateUser RemoveUser"),
    **_each(Role.ADMIN, "manage single sign-on", "Sso", "AddIssuer ListIssuers UpdateIssuer RemoveIssuer"),
    **_each(Role.ADMIN, "read the audit log", "Audit", "ReadAudit"),
    **_each(Role.ADMIN, "create tokens", "Access", "CreateToken"),
    **_each(Role.ADMIN, "change tokens", "Access", "UpdateToken"),
    **_each(Role.ADMIN, "manage alerts", "Alerts", "AddReceiver ListReceivers RemoveReceiver TestReceiver"),
    **_each(Role.ADMIN, "change the cluster's settings", "Control", "UpdateCluster"),
    **_each(Role.ADMIN, "manage join tokens", "Control", "GetJoinTokens RotateJoinToken AddJoinToken"),
    **_each(Role.ADMIN, "manage the cluster's keys", "Control", "RotateRoot GetUnlockKey RotateUnlockKey"),
    **_each(Role.ADMIN, "change nodes", "Control", "UpdateNode RemoveNode GetNodeImpact"),
    **_each(Role.ADMIN, "save a snapshot", "Control", "SaveSnapshot"),
}

NODE_API_RULE: Final = MethodRule(Role.ADMIN, "use a node's containers, images, volumes or local networks")
NODE_API_SERVICES: Final = frozenset({"Containers", "Images", "LocalNetworks", "LocalNode", "Volumes"})
"""Services of a single node, which managers relay through tunnels. Their methods default to `NODE_API_RULE`."""

INTERNAL_SERVICES: Final = frozenset(
    {
        "Attachments",
        "AuditWriter",
        "CA",
        "Dispatcher",
        "Membership",
        "Payloads",
        "Raft",
        "ServiceImages",
        "SessionWriter",
        "TunnelBroker",
        "Tunnels",
    }
)
"""Services that nodes call on managers. No user may call them, not even an admin."""

_UNLISTED_RULE: Final = MethodRule(Role.ADMIN, "make this call")


def service_of(method: str) -> str:
    """Return `Service` for `/package.Service/Method`."""
    return method.removeprefix(PACKAGE).partition("/")[0]


def rule_for(method: str) -> MethodRule:
    return RULES.get(method) or (NODE_API_RULE if service_of(method) in NODE_API_SERVICES else _UNLISTED_RULE)

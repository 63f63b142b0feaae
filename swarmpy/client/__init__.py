"""The Python client: typed calls to a node and to its cluster's managers.

The client handles request ids, deadlines, retries, pagination and the error messages for an unreachable node. It
connects to the sockets in the state directory (`run/control.sock`, `run/node.sock`) or, through a context, over SSH or
to the user port. It takes and returns `swarmpy.model` structs; protobuf messages stay inside this package.

    async with Client.connect() as client:
        written = await client.services.create(spec)
        await client.converge(written.service)

`BlockingClient` runs the same coroutines for programs without an event loop. "API stability" in
docs/reference/client.md says which names are public.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from swarmpy.client.blocking import BlockingClient
    from swarmpy.client.client import Client
    from swarmpy.client.log_lines import LogBatch, LogLine, MissingNode, PurgedLogs
    from swarmpy.client.progress import Progress
    from swarmpy.client.results import (
        Change,
        Changes,
        ClusterInfo,
        Consensus,
        ConsensusMember,
        FormerUnlockKey,
        Initialised,
        Joined,
        NodeInfo,
        ObjectKind,
        Recovered,
        RootCertificate,
        Tokens,
        UnlockKeys,
        UpdatedConfig,
        UpdatedSecret,
    )
    from swarmpy.client.selection import (
        ConfigFilter,
        NetworkFilter,
        NodeFilter,
        SecretFilter,
        ServiceFilter,
        TaskFilter,
    )
    from swarmpy.client.service_results import ListedService, Rebalanced, ServiceStatus, ServiceWriteResult, Written
    from swarmpy.errors import Code, SwarmError
    from swarmpy.model.access import Grant, Quota, Role
    from swarmpy.model.alerts import AlertMute, MuteKind, ReceiverKind, ReceiverStatus
    from swarmpy.model.autoscaling import AutoscalingPolicy
    from swarmpy.model.backup import BackupWork
    from swarmpy.model.backup_policy import BackupMode, BackupPolicy
    from swarmpy.model.backup_target import TargetCredentials
    from swarmpy.model.config import ConfigSpec
    from swarmpy.model.deploy_run import DesiredService
    from swarmpy.model.issues import ClusterIssue, Remedy
    from swarmpy.model.mesh import MeshSpec
    from swarmpy.model.network import NetworkSpec
    from swarmpy.model.node import NodeSpec
    from swarmpy.model.operation import Operation, OperationKind
    from swarmpy.model.ping import PingResult, PingStatus
    from swarmpy.model.release import ReleasePolicy
    from swarmpy.model.rollout import RolloutPolicy, UpdateHook
    from swarmpy.model.route import AcmeDnsSpec, EdgeSpec, ProxyProtocolSpec, RouteSpec, TlsMode
    from swarmpy.model.route_status import RouteListing
    from swarmpy.model.secret import SecretSpec
    from swarmpy.model.spec import (
        ContainerSpec,
        EndpointSpec,
        Healthcheck,
        NetworkAttachment,
        Placement,
        PortSpec,
        Resources,
        RestartPolicy,
        ServiceMode,
        ServiceSpec,
        TaskSpec,
        UpdateConfig,
    )
    from swarmpy.model.sso import IssuerKind, IssuerSpec, SsoRule
    from swarmpy.model.states import ModeKind, Runtime, TaskState
    from swarmpy.reasons import Reason

__all__ = [
    "AcmeDnsSpec",
    "AlertMute",
    "AutoscalingPolicy",
    "BackupMode",
    "BackupPolicy",
    "BackupWork",
    "BlockingClient",
    "Change",
    "Changes",
    "Client",
    "ClusterInfo",
    "ClusterIssue",
    "Code",
    "ConfigFilter",
    "ConfigSpec",
    "Consensus",
    "ConsensusMember",
    "ContainerSpec",
    "DesiredService",
    "EdgeSpec",
    "EndpointSpec",
    "FormerUnlockKey",
    "Grant",
    "Healthcheck",
    "Initialised",
    "IssuerKind",
    "IssuerSpec",
    "Joined",
    "ListedService",
    "LogBatch",
    "LogLine",
    "MeshSpec",
    "MissingNode",
    "ModeKind",
    "MuteKind",
    "NetworkAttachment",
    "NetworkFilter",
    "NetworkSpec",
    "NodeFilter",
    "NodeInfo",
    "NodeSpec",
    "ObjectKind",
    "Operation",
    "OperationKind",
    "PingResult",
    "PingStatus",
    "Placement",
    "PortSpec",
    "Progress",
    "ProxyProtocolSpec",
    "PurgedLogs",
    "Quota",
    "Reason",
    "Rebalanced",
    "ReceiverKind",
    "ReceiverStatus",
    "Recovered",
    "ReleasePolicy",
    "Remedy",
    "Resources",
    "RestartPolicy",
    "Role",
    "RolloutPolicy",
    "RootCertificate",
    "RouteListing",
    "RouteSpec",
    "Runtime",
    "SecretFilter",
    "SecretSpec",
    "ServiceFilter",
    "ServiceMode",
    "ServiceSpec",
    "ServiceStatus",
    "ServiceWriteResult",
    "SsoRule",
    "SwarmError",
    "TargetCredentials",
    "TaskFilter",
    "TaskSpec",
    "TaskState",
    "TlsMode",
    "Tokens",
    "UnlockKeys",
    "UpdateConfig",
    "UpdateHook",
    "UpdatedConfig",
    "UpdatedSecret",
    "Written",
]

_EXPORTS_BY_MODULE: Final = {
    "swarmpy.client.blocking": "BlockingClient",
    "swarmpy.client.client": "Client",
    "swarmpy.client.log_lines": "LogBatch LogLine MissingNode PurgedLogs",
    "swarmpy.client.progress": "Progress",
    "swarmpy.client.results": (
        "Change Changes ClusterInfo Consensus ConsensusMember FormerUnlockKey Initialised Joined NodeInfo ObjectKind "
        "Recovered RootCertificate Tokens UnlockKeys UpdatedConfig UpdatedSecret"
    ),
    "swarmpy.client.selection": "ConfigFilter NetworkFilter NodeFilter SecretFilter ServiceFilter TaskFilter",
    "swarmpy.client.service_results": "ListedService Rebalanced ServiceStatus ServiceWriteResult Written",
    "swarmpy.errors": "Code SwarmError",
    "swarmpy.reasons": "Reason",
    "swarmpy.model.access": "Grant Quota Role",
    "swarmpy.model.alerts": "AlertMute MuteKind ReceiverKind ReceiverStatus",
    "swarmpy.model.autoscaling": "AutoscalingPolicy",
    "swarmpy.model.backup": "BackupWork",
    "swarmpy.model.backup_policy": "BackupMode BackupPolicy",
    "swarmpy.model.backup_target": "TargetCredentials",
    "swarmpy.model.config": "ConfigSpec",
    "swarmpy.model.deploy_run": "DesiredService",
    "swarmpy.model.issues": "ClusterIssue Remedy",
    "swarmpy.model.operation": "Operation OperationKind",
    "swarmpy.model.ping": "PingResult PingStatus",
    "swarmpy.model.mesh": "MeshSpec",
    "swarmpy.model.network": "NetworkSpec",
    "swarmpy.model.node": "NodeSpec",
    "swarmpy.model.release": "ReleasePolicy",
    "swarmpy.model.rollout": "RolloutPolicy UpdateHook",
    "swarmpy.model.route": "AcmeDnsSpec EdgeSpec ProxyProtocolSpec RouteSpec TlsMode",
    "swarmpy.model.route_status": "RouteListing",
    "swarmpy.model.secret": "SecretSpec",
    "swarmpy.model.spec": (
        "ContainerSpec EndpointSpec Healthcheck NetworkAttachment Placement PortSpec Resources RestartPolicy "
        "ServiceMode ServiceSpec TaskSpec UpdateConfig"
    ),
    "swarmpy.model.sso": "IssuerKind IssuerSpec SsoRule",
    "swarmpy.model.states": "ModeKind Runtime TaskState",
}


if not TYPE_CHECKING:  # type checkers use the imports above

    def __getattr__(name: str) -> object:
        """Import a public name on first use; most programs and all commands need only a few of them."""
        for module, names in _EXPORTS_BY_MODULE.items():
            if name in names.split():
                found = globals()[name] = getattr(importlib.import_module(module), name)
                return found
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

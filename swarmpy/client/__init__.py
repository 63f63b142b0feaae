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
    from swarmpy.client.blocking import BlockingClient as BlockingClient
    from swarmpy.client.client import Client as Client
    from swarmpy.client.containers import FileChange as FileChange
    from swarmpy.client.containers import FileStat as FileStat
    from swarmpy.client.containers import Pull as Pull
    from swarmpy.client.containers import WaitFor as WaitFor
    from swarmpy.client.images import FileTree as FileTree
    from swarmpy.client.images import FoundImage as FoundImage
    from swarmpy.client.images import PulledImage as PulledImage
    from swarmpy.client.images import RemovedImages as RemovedImages
    from swarmpy.client.local_networks import KnownNetworks as KnownNetworks
    from swarmpy.client.log_lines import LogBatch as LogBatch
    from swarmpy.client.log_lines import LogLine as LogLine
    from swarmpy.client.log_lines import MissingNode as MissingNode
    from swarmpy.client.log_lines import PurgedLogs as PurgedLogs
    from swarmpy.client.node_client import NodeClient as NodeClient
    from swarmpy.client.progress import Progress as Progress
    from swarmpy.client.progress import SlotProgress as SlotProgress
    from swarmpy.client.results import Changes as Changes
    from swarmpy.client.results import Consensus as Consensus
    from swarmpy.client.results import FormerUnlockKey as FormerUnlockKey
    from swarmpy.client.results import Initialised as Initialised
    from swarmpy.client.results import Joined as Joined
    from swarmpy.client.results import ObjectKind as ObjectKind
    from swarmpy.client.results import Recovered as Recovered
    from swarmpy.client.results import Tokens as Tokens
    from swarmpy.client.results import UnlockKeys as UnlockKeys
    from swarmpy.client.results import UpdatedConfig as UpdatedConfig
    from swarmpy.client.results import UpdatedSecret as UpdatedSecret
    from swarmpy.client.running_tasks import RunningTask as RunningTask
    from swarmpy.client.selection import ConfigFilter as ConfigFilter
    from swarmpy.client.selection import NetworkFilter as NetworkFilter
    from swarmpy.client.selection import NodeFilter as NodeFilter
    from swarmpy.client.selection import SecretFilter as SecretFilter
    from swarmpy.client.selection import ServiceFilter as ServiceFilter
    from swarmpy.client.selection import TaskFilter as TaskFilter
    from swarmpy.client.service_results import ListedService as ListedService
    from swarmpy.client.service_results import Rebalanced as Rebalanced
    from swarmpy.client.service_results import ServiceStatus as ServiceStatus
    from swarmpy.client.service_results import ServiceWriteResult as ServiceWriteResult
    from swarmpy.client.service_results import SpecCheck as SpecCheck
    from swarmpy.client.sessions import ContainerSession as ContainerSession
    from swarmpy.client.sso import PendingLogin as PendingLogin
    from swarmpy.client.swarm_images import ImageUpload as ImageUpload
    from swarmpy.client.swarm_images import UploadResult as UploadResult
    from swarmpy.client.task_access import TaskConnection as TaskConnection
    from swarmpy.client.task_access import TaskSession as TaskSession
    from swarmpy.client.transport import ClientTransport as ClientTransport
    from swarmpy.client.users import CreatedBundle as CreatedBundle
    from swarmpy.client.users import CreatedToken as CreatedToken
    from swarmpy.compose.diff.versions import VersionDiff as VersionDiff
    from swarmpy.errors import Code as Code
    from swarmpy.errors import SwarmError as SwarmError
    from swarmpy.model.access.audit import AuditPage as AuditPage
    from swarmpy.model.access.sso import Issuer as Issuer
    from swarmpy.model.access.sso import IssuerKind as IssuerKind
    from swarmpy.model.access.sso import IssuerSpec as IssuerSpec
    from swarmpy.model.access.sso import SsoRule as SsoRule
    from swarmpy.model.access.users import CallerIdentity as CallerIdentity
    from swarmpy.model.access.users import Grant as Grant
    from swarmpy.model.access.users import Quota as Quota
    from swarmpy.model.access.users import Role as Role
    from swarmpy.model.access.users import Token as Token
    from swarmpy.model.access.users import User as User
    from swarmpy.model.alerts.issues import ClusterIssue as ClusterIssue
    from swarmpy.model.alerts.issues import Remedy as Remedy
    from swarmpy.model.alerts.issues import Severity as Severity
    from swarmpy.model.alerts.receivers import AlertMute as AlertMute
    from swarmpy.model.alerts.receivers import MuteKind as MuteKind
    from swarmpy.model.alerts.receivers import ReceiverKind as ReceiverKind
    from swarmpy.model.alerts.receivers import ReceiverStatus as ReceiverStatus
    from swarmpy.model.cluster.cluster import Cluster as Cluster
    from swarmpy.model.cluster.cluster import ClusterSpec as ClusterSpec
    from swarmpy.model.cluster.cluster import JoinTokens as JoinTokens
    from swarmpy.model.cluster.node import DrainImpact as DrainImpact
    from swarmpy.model.cluster.node import Node as Node
    from swarmpy.model.cluster.node import NodeDescription as NodeDescription
    from swarmpy.model.cluster.node import NodeSpec as NodeSpec
    from swarmpy.model.cluster.node_info import NodeInfo as NodeInfo
    from swarmpy.model.cluster.upgrade import Upgrade as Upgrade
    from swarmpy.model.cluster.upgrade import UpgradeAction as UpgradeAction
    from swarmpy.model.cluster.upgrade import UpgradeArchive as UpgradeArchive
    from swarmpy.model.deploys.deploy_run import DesiredService as DesiredService
    from swarmpy.model.deploys.deploy_run import StackObject as StackObject
    from swarmpy.model.deploys.history import HistoryEntry as HistoryEntry
    from swarmpy.model.deploys.history import StackRollbackStep as StackRollbackStep
    from swarmpy.model.deploys.stack_deploy import StackDeploy as StackDeploy
    from swarmpy.model.deploys.stack_plan import DryRunResult as DryRunResult
    from swarmpy.model.deploys.stack_plan import PlanRequest as PlanRequest
    from swarmpy.model.logs.requests import RequestFilter as RequestFilter
    from swarmpy.model.logs.requests import RequestKind as RequestKind
    from swarmpy.model.networking.endpoints import AppProtocol as AppProtocol
    from swarmpy.model.networking.endpoints import PublishMode as PublishMode
    from swarmpy.model.networking.endpoints import Transport as Transport
    from swarmpy.model.networking.mesh import MeshImpact as MeshImpact
    from swarmpy.model.networking.mesh import MeshSpec as MeshSpec
    from swarmpy.model.networking.network import Network as Network
    from swarmpy.model.networking.network import NetworkSpec as NetworkSpec
    from swarmpy.model.networking.ping import PingResult as PingResult
    from swarmpy.model.networking.ping import PingStatus as PingStatus
    from swarmpy.model.networking.route import AcmeDnsSpec as AcmeDnsSpec
    from swarmpy.model.networking.route import EdgeSpec as EdgeSpec
    from swarmpy.model.networking.route import ProxyProtocolSpec as ProxyProtocolSpec
    from swarmpy.model.networking.route import RouteSpec as RouteSpec
    from swarmpy.model.networking.route import TlsMode as TlsMode
    from swarmpy.model.networking.route_options import ForwardAuthSpec as ForwardAuthSpec
    from swarmpy.model.networking.route_options import RateLimitSpec as RateLimitSpec
    from swarmpy.model.networking.route_options import RedirectSpec as RedirectSpec
    from swarmpy.model.networking.route_status import CertificateStatus as CertificateStatus
    from swarmpy.model.networking.route_status import EdgeNodeStatus as EdgeNodeStatus
    from swarmpy.model.networking.route_status import RouteListing as RouteListing
    from swarmpy.model.networking.route_status import RouteStatus as RouteStatus
    from swarmpy.model.reports.event import NodeEvent as NodeEvent
    from swarmpy.model.reports.operation import Operation as Operation
    from swarmpy.model.reports.operation import OperationKind as OperationKind
    from swarmpy.model.reports.results import Change as Change
    from swarmpy.model.reports.results import ClusterInfo as ClusterInfo
    from swarmpy.model.reports.results import ConsensusMember as ConsensusMember
    from swarmpy.model.reports.results import RootCertificate as RootCertificate
    from swarmpy.model.reports.stats import NodeStats as NodeStats
    from swarmpy.model.reports.stats import ServiceStats as ServiceStats
    from swarmpy.model.reports.stats import StatsPoint as StatsPoint
    from swarmpy.model.reports.stats import TaskStats as TaskStats
    from swarmpy.model.reports.usage import ContainerFigures as ContainerFigures
    from swarmpy.model.reports.usage import ContainerProcess as ContainerProcess
    from swarmpy.model.spec.autoscaling import AutoscalingPolicy as AutoscalingPolicy
    from swarmpy.model.spec.backup_policy import BackupMode as BackupMode
    from swarmpy.model.spec.backup_policy import BackupPolicy as BackupPolicy
    from swarmpy.model.spec.config import Config as Config
    from swarmpy.model.spec.config import ConfigSpec as ConfigSpec
    from swarmpy.model.spec.container import ContainerConfig as ContainerConfig
    from swarmpy.model.spec.container import RestartRule as RestartRule
    from swarmpy.model.spec.image import ImageDetail as ImageDetail
    from swarmpy.model.spec.image import LocalImage as LocalImage
    from swarmpy.model.spec.image import PullStep as PullStep
    from swarmpy.model.spec.image import RegisteredImage as RegisteredImage
    from swarmpy.model.spec.rollout import RolloutPolicy as RolloutPolicy
    from swarmpy.model.spec.rollout import UpdateHook as UpdateHook
    from swarmpy.model.spec.secret import Secret as Secret
    from swarmpy.model.spec.secret import SecretSpec as SecretSpec
    from swarmpy.model.spec.service_spec import ContainerSpec as ContainerSpec
    from swarmpy.model.spec.service_spec import DeviceMapping as DeviceMapping
    from swarmpy.model.spec.service_spec import EndpointSpec as EndpointSpec
    from swarmpy.model.spec.service_spec import FileDefaults as FileDefaults
    from swarmpy.model.spec.service_spec import FileReference as FileReference
    from swarmpy.model.spec.service_spec import Healthcheck as Healthcheck
    from swarmpy.model.spec.service_spec import Isolation as Isolation
    from swarmpy.model.spec.service_spec import LogDriver as LogDriver
    from swarmpy.model.spec.service_spec import Mount as Mount
    from swarmpy.model.spec.service_spec import NetworkAttachment as NetworkAttachment
    from swarmpy.model.spec.service_spec import OmittedSettings as OmittedSettings
    from swarmpy.model.spec.service_spec import Placement as Placement
    from swarmpy.model.spec.service_spec import PortSpec as PortSpec
    from swarmpy.model.spec.service_spec import Resources as Resources
    from swarmpy.model.spec.service_spec import RestartPolicy as RestartPolicy
    from swarmpy.model.spec.service_spec import Schedule as Schedule
    from swarmpy.model.spec.service_spec import ServiceMode as ServiceMode
    from swarmpy.model.spec.service_spec import ServiceSpec as ServiceSpec
    from swarmpy.model.spec.service_spec import TaskSpec as TaskSpec
    from swarmpy.model.spec.service_spec import Ulimit as Ulimit
    from swarmpy.model.spec.service_spec import UpdateConfig as UpdateConfig
    from swarmpy.model.spec.swarm_image import ImageBlob as ImageBlob
    from swarmpy.model.spec.swarm_image import SwarmImage as SwarmImage
    from swarmpy.model.spec.swarm_image import SwarmImageStatus as SwarmImageStatus
    from swarmpy.model.states import Availability as Availability
    from swarmpy.model.states import ConcurrencyPolicy as ConcurrencyPolicy
    from swarmpy.model.states import EndpointMode as EndpointMode
    from swarmpy.model.states import FailureAction as FailureAction
    from swarmpy.model.states import ModeKind as ModeKind
    from swarmpy.model.states import MountType as MountType
    from swarmpy.model.states import NamespaceMode as NamespaceMode
    from swarmpy.model.states import NetworkDriver as NetworkDriver
    from swarmpy.model.states import NodeRole as NodeRole
    from swarmpy.model.states import PlacementStrategy as PlacementStrategy
    from swarmpy.model.states import RestartCondition as RestartCondition
    from swarmpy.model.states import Runtime as Runtime
    from swarmpy.model.states import TaskState as TaskState
    from swarmpy.model.states import UpdateOrder as UpdateOrder
    from swarmpy.model.states import VolumeAffinity as VolumeAffinity
    from swarmpy.model.storage.backup import BackupPoint as BackupPoint
    from swarmpy.model.storage.backup import BackupSource as BackupSource
    from swarmpy.model.storage.backup import BackupStatus as BackupStatus
    from swarmpy.model.storage.backup import BackupWork as BackupWork
    from swarmpy.model.storage.backup import LostData as LostData
    from swarmpy.model.storage.backup import SavedBackup as SavedBackup
    from swarmpy.model.storage.backup_files import BackupFile as BackupFile
    from swarmpy.model.storage.backup_files import BackupPiece as BackupPiece
    from swarmpy.model.storage.backup_files import PathRestore as PathRestore
    from swarmpy.model.storage.backup_files import RestoredFiles as RestoredFiles
    from swarmpy.model.storage.backup_guard import BackupGuard as BackupGuard
    from swarmpy.model.storage.backup_guard import BackupHold as BackupHold
    from swarmpy.model.storage.backup_target import BackupTarget as BackupTarget
    from swarmpy.model.storage.backup_target import RepositoryAccess as RepositoryAccess
    from swarmpy.model.storage.backup_target import TargetAccess as TargetAccess
    from swarmpy.model.storage.backup_target import TargetCredentials as TargetCredentials
    from swarmpy.model.storage.host_paths import PathLocations as PathLocations
    from swarmpy.model.storage.restore_point import StackCopyPlan as StackCopyPlan
    from swarmpy.model.storage.restore_point import StackRestorePlan as StackRestorePlan
    from swarmpy.model.storage.unsaved_files import UnsavedDatabase as UnsavedDatabase
    from swarmpy.model.storage.volume import LocalVolume as LocalVolume
    from swarmpy.model.storage.volume_transfer import TransferPlan as TransferPlan
    from swarmpy.model.storage.volume_transfer import VolumeTransfer as VolumeTransfer
    from swarmpy.model.workload.attachment import ContainerAttachment as ContainerAttachment
    from swarmpy.model.workload.rollout_status import RolloutAction as RolloutAction
    from swarmpy.model.workload.service import RegistryAuth as RegistryAuth
    from swarmpy.model.workload.service import Service as Service
    from swarmpy.model.workload.service import ServiceVersion as ServiceVersion
    from swarmpy.model.workload.service import SourceRevision as SourceRevision
    from swarmpy.model.workload.task import Task as Task
    from swarmpy.model.workload.verdict import NodeVerdict as NodeVerdict
    from swarmpy.reasons import Reason as Reason
    from swarmpy.util.clock import Clock as Clock

    __all__: list[str]

_EXPORTS_BY_MODULE: Final = {
    "swarmpy.client.blocking": "BlockingClient",
    "swarmpy.client.client": "Client",
    "swarmpy.client.containers": "FileChange FileStat Pull WaitFor",
    "swarmpy.client.images": "FileTree FoundImage PulledImage RemovedImages",
    "swarmpy.client.local_networks": "KnownNetworks",
    "swarmpy.client.log_lines": "LogBatch LogLine MissingNode PurgedLogs",
    "swarmpy.client.node_client": "NodeClient",
    "swarmpy.client.progress": "Progress SlotProgress",
    "swarmpy.client.results": (
        "Changes Consensus FormerUnlockKey Initialised Joined ObjectKind Recovered Tokens UnlockKeys UpdatedConfig "
        "UpdatedSecret"
    ),
    "swarmpy.client.running_tasks": "RunningTask",
    "swarmpy.client.selection": "ConfigFilter NetworkFilter NodeFilter SecretFilter ServiceFilter TaskFilter",
    "swarmpy.client.service_results": "ListedService Rebalanced ServiceStatus ServiceWriteResult SpecCheck",
    "swarmpy.client.sessions": "ContainerSession",
    "swarmpy.client.sso": "PendingLogin",
    "swarmpy.client.swarm_images": "ImageUpload UploadResult",
    "swarmpy.client.task_access": "TaskConnection TaskSession",
    "swarmpy.client.transport": "ClientTransport",
    "swarmpy.client.users": "CreatedBundle CreatedToken",
    "swarmpy.util.clock": "Clock",
    "swarmpy.errors": "Code SwarmError",
    "swarmpy.model.access.users": "CallerIdentity Grant Quota Role Token User",
    "swarmpy.model.alerts.receivers": "AlertMute MuteKind ReceiverKind ReceiverStatus",
    "swarmpy.model.workload.attachment": "ContainerAttachment",
    "swarmpy.model.access.audit": "AuditPage",
    "swarmpy.model.spec.autoscaling": "AutoscalingPolicy",
    "swarmpy.model.storage.backup_files": "BackupFile BackupPiece PathRestore RestoredFiles",
    "swarmpy.model.storage.backup": "BackupPoint BackupSource BackupStatus BackupWork LostData SavedBackup",
    "swarmpy.model.spec.backup_policy": "BackupMode BackupPolicy",
    "swarmpy.model.storage.backup_guard": "BackupGuard BackupHold",
    "swarmpy.model.storage.backup_target": "BackupTarget RepositoryAccess TargetAccess TargetCredentials",
    "swarmpy.model.cluster.cluster": "Cluster ClusterSpec JoinTokens",
    "swarmpy.model.spec.config": "Config ConfigSpec",
    "swarmpy.model.spec.container": "ContainerConfig RestartRule",
    "swarmpy.model.deploys.deploy_run": "DesiredService StackObject",
    "swarmpy.model.deploys.stack_deploy": "StackDeploy",
    "swarmpy.model.deploys.stack_plan": "DryRunResult PlanRequest",
    "swarmpy.model.networking.endpoints": "AppProtocol PublishMode Transport",
    "swarmpy.model.reports.event": "NodeEvent",
    "swarmpy.model.deploys.history": "HistoryEntry StackRollbackStep",
    "swarmpy.model.storage.host_paths": "PathLocations",
    "swarmpy.model.spec.image": "ImageDetail LocalImage PullStep RegisteredImage",
    "swarmpy.model.alerts.issues": "ClusterIssue Remedy Severity",
    "swarmpy.model.networking.mesh": "MeshImpact MeshSpec",
    "swarmpy.model.networking.network": "Network NetworkSpec",
    "swarmpy.model.cluster.node": "DrainImpact Node NodeDescription NodeSpec",
    "swarmpy.model.cluster.node_info": "NodeInfo",
    "swarmpy.model.reports.operation": "Operation OperationKind",
    "swarmpy.model.networking.ping": "PingResult PingStatus",
    "swarmpy.model.storage.restore_point": "StackCopyPlan StackRestorePlan",
    "swarmpy.model.reports.results": "Change ClusterInfo ConsensusMember RootCertificate",
    "swarmpy.model.spec.rollout": "RolloutPolicy UpdateHook",
    "swarmpy.model.workload.rollout_status": "RolloutAction",
    "swarmpy.model.networking.route": "AcmeDnsSpec EdgeSpec ProxyProtocolSpec RouteSpec TlsMode",
    "swarmpy.model.logs.requests": "RequestFilter RequestKind",
    "swarmpy.model.networking.route_options": "ForwardAuthSpec RateLimitSpec RedirectSpec",
    "swarmpy.model.networking.route_status": "CertificateStatus EdgeNodeStatus RouteListing RouteStatus",
    "swarmpy.model.spec.secret": "Secret SecretSpec",
    "swarmpy.model.workload.service": "RegistryAuth Service ServiceVersion SourceRevision",
    "swarmpy.model.spec.service_spec": (
        "ContainerSpec DeviceMapping EndpointSpec FileDefaults FileReference Healthcheck Isolation LogDriver Mount "
        "NetworkAttachment OmittedSettings Placement PortSpec Resources RestartPolicy Schedule ServiceMode "
        "ServiceSpec TaskSpec Ulimit UpdateConfig"
    ),
    "swarmpy.model.access.sso": "Issuer IssuerKind IssuerSpec SsoRule",
    "swarmpy.model.states": (
        "Availability ConcurrencyPolicy EndpointMode FailureAction ModeKind MountType NamespaceMode NetworkDriver "
        "NodeRole PlacementStrategy RestartCondition Runtime TaskState UpdateOrder VolumeAffinity"
    ),
    "swarmpy.model.reports.stats": "NodeStats ServiceStats StatsPoint TaskStats",
    "swarmpy.model.spec.swarm_image": "ImageBlob SwarmImage SwarmImageStatus",
    "swarmpy.model.workload.task": "Task",
    "swarmpy.model.storage.unsaved_files": "UnsavedDatabase",
    "swarmpy.model.cluster.upgrade": "Upgrade UpgradeAction UpgradeArchive",
    "swarmpy.model.reports.usage": "ContainerFigures ContainerProcess",
    "swarmpy.model.workload.verdict": "NodeVerdict",
    "swarmpy.model.storage.volume": "LocalVolume",
    "swarmpy.model.storage.volume_transfer": "TransferPlan VolumeTransfer",
    "swarmpy.reasons": "Reason",
    "swarmpy.compose.diff.versions": "VersionDiff",
}

if not TYPE_CHECKING:  # type checkers use the imports above
    _MODULES: Final = {name: module for module, names in _EXPORTS_BY_MODULE.items() for name in names.split()}
    __all__ = list(_MODULES)

    def __getattr__(name: str) -> object:
        """Import a public name on first use; most programs and all commands need only a few of them."""
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        found = globals()[name] = getattr(importlib.import_module(_MODULES[name]), name)
        return found

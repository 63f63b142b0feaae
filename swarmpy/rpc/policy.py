"""The policy of every RPC: who may call it, with which role, where it runs and how it is audited. Pure.

The gateway, the managers' interceptors and a worker's proxy for reads all consult this one table. For example,

    "RemoveService": Policy(Runs.LEADER, Role.DEPLOYER, "remove services")

means that the gateway forwards the call, a worker's certificate is refused, a user must be a deployer of the service's
stack, a follower relays it to the leader, and the rows that it changes are audited.

A method without a row is refused to everyone, including the local admin. A node has the last word on the calls that
managers relay to it: see `worker/session/tunnels/policy.py`.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.access.users import Role

PACKAGE: Final = "/swarmpy.api.v1."
ANONYMOUS_CREDENTIAL: Final = "anonymous"
"""The placeholder credential that the gateway sends for a method that needs no login (`Users.ANYONE`)."""


class Runs(enum.Enum):
    """Where a call to a manager is executed."""

    HERE = enum.auto()  # on this manager, at once; the handler waits for a quorum or the leader if it needs to
    # On this manager, unless the calling node asks it to relay the call to a leader that the node cannot reach. The
    # peer of a relayed call is the relaying manager, so the handler must get the calling node from the metadata.
    HERE_OR_RELAYED = enum.auto()
    READ = enum.auto()  # here, after a read barrier unless the caller accepts a stale read
    LEADER = enum.auto()  # writes, and reads of state that only the leader has
    LEADER_UNLESS_STALE = enum.auto()  # reads that are more complete on the leader
    NODE = enum.auto()  # on the node that the call names, through a tunnel


class Users(enum.Enum):
    """The users who may make a call.

    This does not apply to the local admin, who may call every method that the local socket serves.
    """

    NONE = enum.auto()  # not even admins
    AUTHENTICATED = enum.auto()
    ANYONE = enum.auto()  # no credential is needed; must be unary


class Nodes(enum.Enum):
    """The nodes that may make a call on a manager's network port. Such a call has the local admin's rights."""

    NONE = enum.auto()
    MANAGERS = enum.auto()  # certificate and store must both say manager; lets followers relay to the leader
    RAFT_PEERS = enum.auto()  # managers, judged by certificate alone, since a new manager's store is still empty
    READERS = enum.auto()  # managers; with `cluster-reads` also workers, whose response is redacted; must be unary
    ALL = enum.auto()


class Audit(enum.Enum):
    """What the audit log records about a call. Denied calls and failed writes are recorded in addition."""

    CHANGES = enum.auto()  # the rows that the call changes in the store, if any
    CALL = enum.auto()  # the call itself, before it runs
    FIRST_CALL = enum.auto()  # like CALL, but identical calls soon after the first get no record of their own
    OUTCOME = enum.auto()  # the call and its result, once it has ended; a user's call also before it runs


@dataclass(frozen=True, slots=True)
class Policy:
    """The policy of one method.

    Attributes:
        role: the role that a user needs, or None. The user must have it on at least one stack, and on the stack of each
            object that the call names.
        action: completes "may not ..." in an error message.
        restores: the method takes no new spec, and only returns a service to an earlier spec.
        user_port: whether remote users can call the method through the gateway.
    """

    runs: Runs
    role: Role | None
    action: str
    users: Users = Users.AUTHENTICATED
    nodes: Nodes = Nodes.MANAGERS
    audit: Audit = Audit.CHANGES
    restores: bool = False
    user_port: bool = True


def _between_nodes(runs: Runs, nodes: Nodes) -> Policy:
    return Policy(runs, None, "make this call", users=Users.NONE, nodes=nodes, user_port=False)


def _on_node(role: Role, action: str, audit: Audit = Audit.CALL) -> Policy:
    return Policy(Runs.NODE, role, action, nodes=Nodes.NONE, audit=audit)


_CHANGE_NODE: Final = _on_node(Role.ADMIN, "use a node's containers, images, volumes or local networks", Audit.OUTCOME)
_VIEW_NODE: Final = replace(_CHANGE_NODE, audit=Audit.CHANGES)
_UPGRADE_NODE: Final = _on_node(Role.ADMIN, "upgrade the cluster", Audit.FIRST_CALL)
_TRANSFER_ON_NODE: Final = _on_node(Role.ADMIN, "move, export or import volumes")

_SERVICES: Final[Mapping[str, Mapping[str, Policy]]] = {
    "Control": {
        "GetCluster Watch": Policy(Runs.READ, Role.VIEWER, "view the cluster"),
        "GetConsensus": Policy(Runs.HERE, Role.VIEWER, "view the cluster"),  # must work without a quorum
        "ListUnsavedDatabases": Policy(Runs.LEADER_UNLESS_STALE, Role.VIEWER, "view the cluster"),
        "ListIssues": Policy(Runs.LEADER_UNLESS_STALE, Role.VIEWER, "view the cluster"),
        "GetNode ListNodes": Policy(Runs.READ, Role.VIEWER, "view the cluster", nodes=Nodes.READERS),
        "GetService ListServices": Policy(Runs.READ, Role.VIEWER, "view services", nodes=Nodes.READERS),
        "GetServiceHistory": Policy(Runs.READ, Role.VIEWER, "view services"),
        "ExplainService": Policy(Runs.LEADER, Role.VIEWER, "view services"),
        "GetTask ListTasks": Policy(Runs.READ, Role.VIEWER, "view tasks", nodes=Nodes.READERS),
        "GetNetwork ListNetworks": Policy(Runs.READ, Role.VIEWER, "view networks", nodes=Nodes.READERS),
        "GetConfig ListConfigs GetSecret ListSecrets": Policy(Runs.READ, Role.VIEWER, "view configs and secrets"),
        "AskNameServer": Policy(Runs.LEADER, Role.OPERATOR, "resolve names in tasks"),
        "UpdateService RestartService": Policy(Runs.LEADER, Role.OPERATOR, "update services"),
        "RebalanceService ControlUpdate": Policy(Runs.LEADER, Role.OPERATOR, "update services"),
        "ProceedService": Policy(Runs.LEADER, Role.OPERATOR, "stop members while others are missing"),
        "AcknowledgeData": Policy(Runs.LEADER, Role.OPERATOR, "acknowledge data that was left behind"),
        "RollbackService RollbackStack": Policy(Runs.LEADER, Role.OPERATOR, "roll back services", restores=True),
        "CheckSpec": Policy(Runs.READ, Role.OPERATOR, "deploy services, which needs the deployer role, or scale them"),
        "CreateService": Policy(Runs.LEADER, Role.DEPLOYER, "create services"),
        "RunCommand": Policy(Runs.LEADER, Role.DEPLOYER, "run commands with a service's settings"),
        "RemoveService": Policy(Runs.LEADER, Role.DEPLOYER, "remove services"),
        "ReleaseService": Policy(Runs.LEADER, Role.DEPLOYER, "start tasks without their volumes"),
        "CreateNetwork SetNetworkIpv6 RemoveNetwork": Policy(Runs.LEADER, Role.DEPLOYER, "change networks"),
        "CreateConfig UpdateConfig RemoveConfig": Policy(Runs.LEADER, Role.DEPLOYER, "change configs"),
        "CreateSecret UpdateSecret RemoveSecret": Policy(Runs.LEADER, Role.DEPLOYER, "change secrets"),
        "UpdateCluster": Policy(Runs.LEADER, Role.ADMIN, "change the cluster's settings"),
        "GetJoinTokens": Policy(Runs.READ, Role.ADMIN, "manage join tokens", audit=Audit.CALL),
        "RotateJoinToken AddJoinToken": Policy(Runs.LEADER, Role.ADMIN, "manage join tokens"),
        "GetUnlockKey": Policy(Runs.READ, Role.ADMIN, "manage the cluster's keys", audit=Audit.CALL),
        "RotateRoot RotateUnlockKey": Policy(Runs.LEADER, Role.ADMIN, "manage the cluster's keys"),
        "GetNodeImpact GetDrainImpact": Policy(Runs.READ, Role.ADMIN, "change nodes"),
        "UpdateNode RemoveNode SetNodeAbsence": Policy(Runs.LEADER, Role.ADMIN, "change nodes"),
        "GetRebootImpact": Policy(Runs.READ, Role.ADMIN, "reboot nodes"),
        "RebootNodes CancelReboots": Policy(Runs.LEADER, Role.ADMIN, "reboot nodes"),
        "GetMeshImpact": Policy(Runs.READ, Role.ADMIN, "convert the swarm to the mesh"),
        "ConvertToMesh": Policy(Runs.LEADER, Role.ADMIN, "convert the swarm to the mesh"),
        "SaveSnapshot": Policy(Runs.READ, Role.ADMIN, "save a snapshot", audit=Audit.CALL),
    },
    "Deploys": {
        "ListDeploys WaitDeploy": Policy(Runs.READ, Role.VIEWER, "view deploys"),
        "GetDeployTicket BeginDeploy StageDeploy CommitDeploy EndDeploy": Policy(
            Runs.LEADER, Role.DEPLOYER, "deploy stacks"
        ),
    },
    "Access": {
        "WhoAmI": Policy(Runs.READ, None, "identify itself"),
        "ListTokens": Policy(Runs.READ, None, "manage its own tokens"),
        "RevokeToken": Policy(Runs.LEADER, None, "manage its own tokens"),
        "GetUser ListUsers": Policy(Runs.READ, Role.ADMIN, "manage users"),
        "CreateUser UpdateUser RemoveUser": Policy(Runs.LEADER, Role.ADMIN, "manage users"),
        "CreateToken": Policy(Runs.LEADER, Role.ADMIN, "create tokens"),
        "UpdateToken": Policy(Runs.LEADER, Role.ADMIN, "change tokens"),
    },
    "Sso": {
        "GetLoginSettings Login": Policy(Runs.READ, None, "log in", users=Users.ANYONE),
        "ListIssuers": Policy(Runs.READ, Role.ADMIN, "manage single sign-on"),
        "AddIssuer UpdateIssuer RemoveIssuer": Policy(Runs.LEADER, Role.ADMIN, "manage single sign-on"),
    },
    "Alerts": {
        "ListReceivers": Policy(Runs.LEADER_UNLESS_STALE, Role.ADMIN, "manage alerts"),
        "AddReceiver RemoveReceiver TestReceiver": Policy(Runs.LEADER, Role.ADMIN, "manage alerts"),
        "ListMutes": Policy(Runs.READ, Role.VIEWER, "view mutes"),
        "Mute Unmute": Policy(Runs.LEADER, Role.OPERATOR, "mute alerts"),
    },
    "Upgrades": {
        "GetUpgrade": Policy(Runs.READ, Role.VIEWER, "view the cluster"),
        "StartUpgrade ControlUpgrade": Policy(Runs.LEADER, Role.ADMIN, "upgrade the cluster"),
    },
    "Operations": {
        "ListOperations": Policy(Runs.READ, Role.VIEWER, "view operations"),
        # The handler also checks the role that the operation itself requires (`Operation.role_to_cancel`).
        "CancelOperation": Policy(Runs.LEADER, Role.OPERATOR, "cancel operations"),
    },
    "Backups": {
        "ListBackups": Policy(Runs.READ, Role.VIEWER, "view backups"),
        "ListPoints": Policy(Runs.LEADER, Role.VIEWER, "view backups"),
        "ReadBackup": Policy(Runs.READ, Role.ADMIN, "read the files in backups", audit=Audit.CALL),  # as for an export
        "RunBackups": Policy(Runs.LEADER, Role.OPERATOR, "run backups"),
        "ListTargets": Policy(Runs.READ, Role.ADMIN, "manage backup targets"),
        "AddTarget UpdateTarget RemoveTarget": Policy(Runs.LEADER, Role.ADMIN, "manage backup targets"),
        "AcceptVolume": Policy(Runs.LEADER, Role.ADMIN, "give up backups"),
        "DeleteBackups": Policy(Runs.LEADER, Role.ADMIN, "give up backups", audit=Audit.OUTCOME),  # may change no row
    },
    "Restores": {
        "PlanRestore RestoreVolumes FindLostData AdoptData": Policy(Runs.LEADER, Role.ADMIN, "restore volumes"),
        "RestoreStack": Policy(Runs.LEADER, Role.ADMIN, "roll back a stack with its data"),
        "CopyStack": Policy(Runs.LEADER, Role.ADMIN, "copy a stack's data"),
    },
    "Transfers": {
        "AdoptVolumes": Policy(Runs.LEADER, Role.ADMIN, "adopt volumes"),
        "ListTransfers LocateVolume": Policy(Runs.READ, Role.ADMIN, "move, export or import volumes"),
        "MoveVolume ImportVolume CancelTransfer": Policy(Runs.LEADER, Role.ADMIN, "move, export or import volumes"),
    },
    "SwarmImages": {
        "ListSwarmImages": Policy(Runs.READ, Role.VIEWER, "view images"),
        "BeginUpload CommitUpload": Policy(Runs.LEADER, Role.DEPLOYER, "upload images"),
        "RemoveSwarmImage": Policy(Runs.LEADER, Role.DEPLOYER, "remove images"),
    },
    "Routes": {
        "ListRoutes": Policy(Runs.LEADER_UNLESS_STALE, Role.VIEWER, "view routes"),
        "GetInternalRoot": Policy(Runs.READ, Role.VIEWER, "view routes"),
        "ForceRenewal": Policy(Runs.LEADER, Role.DEPLOYER, "renew certificates"),
    },
    "Stats": {
        "ListServiceStats ListNodeStats ListTaskStats GetStatsHistory": Policy(Runs.LEADER, Role.VIEWER, "view stats"),
    },
    "Adoptions": {
        "GetAdoption SurveyNodes": Policy(Runs.READ, Role.DEPLOYER, "deploy stacks"),
        "SetAdoption": Policy(Runs.LEADER, Role.ADMIN, "adopt Compose projects"),
    },
    "HostPaths": {"LocatePaths": Policy(Runs.READ, Role.DEPLOYER, "look for paths on the nodes")},
    "Ping": {"PingNodes": Policy(Runs.READ, Role.OPERATOR, "test the network between nodes")},
    "Logs": {
        "SearchLogs QuoteLogs": Policy(Runs.LEADER, Role.LOG_READER, "read logs"),
        "PurgeLogs": Policy(Runs.LEADER, Role.ADMIN, "purge logs", audit=Audit.OUTCOME),
    },
    "Audit": {"ReadAudit": Policy(Runs.READ, Role.ADMIN, "read the audit log", nodes=Nodes.NONE)},
    "EventHistory": {
        "ListEvents FollowDetailedEvents": Policy(Runs.HERE, Role.VIEWER, "view events", nodes=Nodes.NONE),
    },
    "Health": {"Check": Policy(Runs.HERE, None, "check a manager's health", nodes=Nodes.ALL, user_port=False)},
    # A node's own API, which managers relay.
    "TaskAccess": {
        "Exec": _on_node(Role.DEPLOYER, "run commands in tasks"),
        "Dial": _on_node(Role.DEPLOYER, "forward ports to tasks", Audit.FIRST_CALL),  # one call per connection
    },
    "Containers": {
        "Get": _on_node(Role.DEPLOYER, "inspect the containers of tasks", Audit.CHANGES),
        "CopyIn CopyOut": _on_node(Role.DEPLOYER, "copy files to or from tasks"),
        "List Stats Events Top Diff Logs": _VIEW_NODE,
        "Create Start Stop Restart Kill Pause Unpause Rename Update Remove": _CHANGE_NODE,
        "Connect Disconnect Commit": _CHANGE_NODE,
        "Wait Attach": replace(_CHANGE_NODE, audit=Audit.CALL),
    },
    "Images": {"List Get": _VIEW_NODE, "Pull Push Tag Remove Prune Load Save Login Resolve Tags Search": _CHANGE_NODE},
    "Volumes": {
        "List Get": _VIEW_NODE,
        "Create Remove Prune": _CHANGE_NODE,
        "ListOfStack": _on_node(Role.DEPLOYER, "remove a stack's volumes", Audit.CHANGES),
        "RemoveOfStack": _on_node(Role.DEPLOYER, "remove a stack's volumes", Audit.OUTCOME),
    },
    "NodeBackups": {  # the leader calls all of these but FetchState, which nodes refuse when a manager relays it
        "SaveVolumes VerifyBackup RestoreFiles LoadDump FetchState": replace(
            _on_node(Role.ADMIN, "run a node's backups", Audit.CHANGES), user_port=False
        ),
    },
    "VolumeData": {
        "Export Import": _TRANSFER_ON_NODE,
        # The leader calls these.
        "Prepare Send Receive Swap SetAside": replace(_TRANSFER_ON_NODE, audit=Audit.CHANGES, user_port=False),
    },
    "NodeImageCopies": {
        "WriteBlob": _on_node(Role.DEPLOYER, "upload images", Audit.CHANGES),  # only the stored upload is audited
        "PrepareUpload VerifyUpload HoldImage ReadCopy RestoreBlob": replace(  # the leader calls these
            _on_node(Role.ADMIN, "manage a node's copies of images", Audit.CHANGES), user_port=False
        ),
    },
    "LocalNetworks": {"List Get": _VIEW_NODE, "Create Remove": _CHANGE_NODE},
    "NodeReleases": {
        "CheckUpload UploadArchive DiscardArchive": _UPGRADE_NODE,
        "StageRelease SwitchRelease PruneReleases": replace(_UPGRADE_NODE, user_port=False),  # the leader calls these
    },
    "NodeAdoptions": {
        "InspectProject PullImage SaveImage TakeOver": _on_node(Role.ADMIN, "adopt Compose projects"),
        # HandBack is not audited before it runs, so that it works on a full disk. The change to the stored adoption is
        # audited instead.
        "HandBack": _on_node(Role.ADMIN, "adopt Compose projects", Audit.CHANGES),
        "SurveyNode": replace(_on_node(Role.ADMIN, "survey a node", Audit.CHANGES), user_port=False),  # managers only
    },
    "NodePaths": {  # called only by managers
        "FindPaths": replace(_on_node(Role.ADMIN, "look for paths on a node", Audit.CHANGES), user_port=False),
    },
    "NodePing": {  # called only by managers
        "MeasurePaths": replace(_on_node(Role.ADMIN, "have a node send probes", Audit.CHANGES), user_port=False),
    },
    "Machine": {"Reboot": replace(_on_node(Role.ADMIN, "reboot nodes"), user_port=False)},  # the leader calls it
    "LocalNode": {
        "Info": replace(_VIEW_NODE, user_port=False),  # the gateway responds to it itself
        "Init Join Leave StopTasks ForceNewCluster Unlock Reconnect Restore": replace(_CHANGE_NODE, user_port=False),
    },
    # Calls between nodes. The handlers of the calls that workers may make must limit each worker to what its own tasks
    # need.
    "Dispatcher": {"Session Beat AnnounceRestart": _between_nodes(Runs.HERE_OR_RELAYED, Nodes.ALL)},
    "CA": {"RenewCertificate": _between_nodes(Runs.HERE, Nodes.ALL)},
    "ServiceImages": {"InUse Expired": _between_nodes(Runs.LEADER, Nodes.ALL)},
    "ImageDirectory": {"LocateImage AuthorizeRead ReportBlobs": _between_nodes(Runs.LEADER, Nodes.ALL)},
    "ImagePeer": {"ReadBlob": _between_nodes(Runs.HERE, Nodes.NONE)},  # served by workers, not by managers
    "Tunnels": {"SendResponses ReceiveRequests": _between_nodes(Runs.HERE_OR_RELAYED, Nodes.ALL)},
    "Payloads": {"GetPayload": _between_nodes(Runs.READ, Nodes.ALL)},
    "Attachments": {"Attach KeepAttached": _between_nodes(Runs.LEADER, Nodes.ALL)},
    "Membership": {"JoinManagers LeaveManagers AdmitNode": _between_nodes(Runs.LEADER, Nodes.MANAGERS)},
    "ManagerLinks": {"ProbeManagers": _between_nodes(Runs.HERE, Nodes.MANAGERS)},
    "TunnelBroker": {"RequestTunnel": _between_nodes(Runs.HERE, Nodes.MANAGERS)},
    "AuditWriter": {"AppendAudit": _between_nodes(Runs.HERE, Nodes.MANAGERS)},
    "TokenUseWriter": {"StoreTokenUses": _between_nodes(Runs.HERE, Nodes.MANAGERS)},
    "SessionWriter": {"StoreSession": _between_nodes(Runs.HERE, Nodes.MANAGERS)},
    "Raft": {"Stream InstallSnapshot": _between_nodes(Runs.HERE, Nodes.RAFT_PEERS)},
}
"""The policies of each gRPC service's methods. An inner key is one or more method names, separated by spaces."""

_ROWS: Final = [
    (f"{PACKAGE}{service}/{name}", policy)
    for service, rows in _SERVICES.items()
    for names, policy in rows.items()
    for name in names.split()
]
POLICIES: Final[Mapping[str, Policy]] = dict(_ROWS)
"""The policy of each `/package.Service/Method`."""
assert len(POLICIES) == len(_ROWS), "a method has two rows"

_UNCLASSIFIED: Final = _between_nodes(Runs.HERE, Nodes.NONE)


def policy_of(method: str) -> Policy:
    """Return the policy of `/package.Service/Method`. An unlisted method gets one that admits no user and no node."""
    return POLICIES.get(method, _UNCLASSIFIED)


def require_policy(method: str) -> Policy:
    """Return the policy of `/package.Service/Method`. Raises PERMISSION_DENIED if it has no row."""
    if method not in POLICIES:
        message = f"{method} has no access policy on this manager, so no one may call it: upgrade the manager"
        raise SwarmError(Code.PERMISSION_DENIED, message)
    return POLICIES[method]

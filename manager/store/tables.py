"""The store's schema: one typed constant per table.

Defining a table here is all that a stored type needs. The log, snapshots, watches, access control, the audit log and
the feature gate of the API take what they need from its `Table`. Table numbers appear in the log and are never reused.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, Final, Generic, Protocol, TypeVar

from swarmpy.model.access.audit import AuditLogHead, AuditRecord
from swarmpy.model.access.join_token import LimitedJoinToken
from swarmpy.model.access.sso import Issuer
from swarmpy.model.access.users import Role, Token, TokenUse, User
from swarmpy.model.alerts.receivers import Alert, AlertMute, AlertReceiver
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node, NodeSilences
from swarmpy.model.cluster.state_history import NewerState, StateHistory
from swarmpy.model.cluster.upgrade import Upgrade
from swarmpy.model.deploys.adoption import Adoption, AdoptionAttempt
from swarmpy.model.deploys.deploy_run import StagedService
from swarmpy.model.deploys.history import DeployRecord, HistoryEntry
from swarmpy.model.deploys.stack_deploy import StackDeploy
from swarmpy.model.networking.certificate import Certificate, DnsZone, IssuerKey
from swarmpy.model.networking.network import Network
from swarmpy.model.networking.route_handover import RouteHandover
from swarmpy.model.spec.config import Config
from swarmpy.model.spec.payloads import Payload
from swarmpy.model.spec.secret import Secret
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.spec.swarm_image import SwarmImage
from swarmpy.model.storage.backup import BackupStatus
from swarmpy.model.storage.backup_target import BackupTarget
from swarmpy.model.storage.services.shared_volumes import shareable_volumes
from swarmpy.model.storage.volume_claim import VolumeClaim, slot_key
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.model.workload.release_watch import ReleaseWatch
from swarmpy.model.workload.service import Service, ServiceVersion
from swarmpy.model.workload.task import Task


class Row(Protocol):
    """The fields of every stored object. The store sets `version` to the revision that wrote it."""

    @property
    def id(self) -> str: ...
    @property
    def version(self) -> int: ...


T = TypeVar("T", bound=Row)


@dataclass(frozen=True, slots=True)
class IndexDefinition(Generic[T]):
    """Definition of an index on a key derived from the row. `normalize` is applied to lookup keys.

    With `slot`, the index has two levels: a second index named `slot` finds rows by `<key>/<slot>` at no extra
    memory cost. One container per slot would be too expensive with a million tasks.
    """

    name: str
    key: Callable[[T], str]
    unique: bool = False
    normalize: Callable[[str], str] | None = None
    slot: Callable[[T], int | str] | None = None


@dataclass(frozen=True, slots=True)
class MultiIndexDefinition(Generic[T]):
    """Definition of an index in which a row has any number of distinct keys."""

    name: str
    keys: Callable[[T], Sequence[str]]


class Scope(enum.Enum):
    """The owner of a table's rows, which decides who may read and write them. Admins may always do both."""

    STACK = enum.auto()  # owned by the stack in `spec.labels`: its viewers read rows, and its deployers write them
    SERVICE = enum.auto()  # like STACK, for the stack of the service `service_id`; operators may write too
    PUBLIC = enum.auto()  # every user may read the rows, so handlers must remove any secret keys
    ADMIN = enum.auto()
    CUSTOM = enum.auto()  # like ADMIN, with exceptions in `stacks.py`, `visibility.py` or `roles.py` of `access/`


@dataclass(frozen=True, slots=True)
class StackOwner(Generic[T]):
    """An access rule for a table whose rows belong to stacks. `stack_of` returns the stack of a row.

    That stack's viewers may read the row, and users with the role `writer` in the stack may write it.

    If `stack_of` returns None, the row belongs to the cluster, and the table's `Scope` applies to it.
    """

    stack_of: Callable[[T], str | None]
    writer: Role


@dataclass(frozen=True, slots=True, eq=False)
class Table(Generic[T]):
    """A table of the store. Defining one adds it to `TABLES`, so only this module may.

    Attributes:
        number: identifies it in the log and in snapshots.
        noun: names a row in messages and audit records.
        owner: overrides `scope` for the rows that name a stack in a field of their own.
        name_field: the field that identifies a row in audit records. If it is missing or empty, the id does.
        is_derived: rows change only as a consequence of another row's change, so the audit log leaves them out.
        shared_texts, shared_values: the fields (strings; other types) whose values repeat across rows and are
            interned; see `state.FieldInterner`.
        level: for a table that the last release lacks, the feature level that introduces it. Below that level, the API
            creates no rows in the table, and control loops must not create any either.
    """

    number: int
    name: str
    noun: str
    row: type[T]
    scope: Scope
    indexes: tuple[IndexDefinition[T], ...] = ()
    multi_indexes: tuple[MultiIndexDefinition[T], ...] = ()
    owner: StackOwner[T] | None = None
    name_field: str = "name"
    is_derived: bool = False
    shared_texts: tuple[str, ...] = ()
    shared_values: tuple[str, ...] = ()
    level: int = 0

    def __post_init__(self) -> None:
        assert all(self.number != other.number for other in _defined), f"the number of {self.name} is taken"
        _defined.append(self)


_defined: Final[list[Table[Any]]] = []
TABLES: Final[Sequence[Table[Any]]] = _defined
"""Every table, in the order of their definitions, which is their order in a snapshot."""


def _by(field: str, *, unique: bool = False) -> IndexDefinition[Any]:
    return IndexDefinition(field, attrgetter(field), unique)


def _by_name(*, unique: bool = True) -> IndexDefinition[Any]:
    return IndexDefinition("name", lambda row: row.name.casefold(), unique, str.casefold)


MANAGERS, WORKERS = "managers", "workers"
"""Keys of the nodes' index `group`."""

_BY_GROUP: Final[IndexDefinition[Node]] = IndexDefinition(
    "group", lambda node: WORKERS if node.manager is None else MANAGERS
)
_BY_NAME_AND_STACK: Final[tuple[IndexDefinition[Any], ...]] = (
    _by_name(),
    IndexDefinition("stack", lambda row: row.spec.labels.get(STACK_LABEL, "").casefold(), normalize=str.casefold),
)

CLUSTERS: Final[Table[Cluster]] = Table(1, "clusters", "cluster", Cluster, Scope.PUBLIC)
NODES: Final[Table[Node]] = Table(2, "nodes", "node", Node, Scope.PUBLIC, (_by_name(unique=False), _BY_GROUP))
SERVICES: Final[Table[Service]] = Table(
    3,
    "services",
    "service",
    Service,
    Scope.STACK,
    _BY_NAME_AND_STACK,
    (MultiIndexDefinition("volume", lambda service: shareable_volumes(service.with_volumes(service.spec))),),
)
SERVICE_VERSIONS: Final[Table[ServiceVersion]] = Table(
    4,
    "service_versions",
    "service version",
    ServiceVersion,
    Scope.SERVICE,
    (_by("service_id"),),
    is_derived=True,
    shared_texts=("service_id",),
)
TASKS: Final[Table[Task]] = Table(
    5,
    "tasks",
    "task",
    Task,
    Scope.SERVICE,
    (
        IndexDefinition("service_id", attrgetter("service_id"), slot=lambda task: task.slot or task.pinned_to),
        _by("node_id"),
    ),
    is_derived=True,
    shared_texts=(
        "service_id",
        "node_id",
        "pinned_to",
        "message",
        "desired_reason",
        "pending_reason",
        "not_ready_reason",
        "status_reason",
    ),
    shared_values=("slot", "version", "created_at", "host_ports", "closed_ports", "pending_causes"),
)
CONFIGS: Final[Table[Config]] = Table(6, "configs", "config", Config, Scope.STACK, _BY_NAME_AND_STACK)
NETWORKS: Final[Table[Network]] = Table(7, "networks", "network", Network, Scope.STACK, _BY_NAME_AND_STACK)
ATTACHMENTS: Final[Table[ContainerAttachment]] = Table(
    8, "attachments", "attachment", ContainerAttachment, Scope.ADMIN, (_by("node_id"),)
)
SECRETS: Final[Table[Secret]] = Table(9, "secrets", "secret", Secret, Scope.STACK, _BY_NAME_AND_STACK)
PAYLOADS: Final[Table[Payload]] = Table(10, "payloads", "payload", Payload, Scope.CUSTOM, is_derived=True)
VOLUME_CLAIMS: Final[Table[VolumeClaim]] = Table(
    11,
    "volume_claims",
    "volume claim",
    VolumeClaim,
    Scope.CUSTOM,
    (
        IndexDefinition("slot", lambda claim: slot_key(claim.service, claim.slot)),
        IndexDefinition("source", lambda claim: slot_key(claim.source, claim.slot)),
        IndexDefinition("volume", attrgetter("source")),
        _by("service"),
        _by("node_id"),
    ),
    shared_texts=("service", "source", "node_id", "node_name", "image"),
)
ALERT_RECEIVERS: Final[Table[AlertReceiver]] = Table(
    12, "alert_receivers", "alert receiver", AlertReceiver, Scope.ADMIN, (_by_name(),)
)
ALERTS: Final[Table[Alert]] = Table(13, "alerts", "alert", Alert, Scope.ADMIN, (_by("receiver_id"),))
CERTIFICATES: Final[Table[Certificate]] = Table(14, "certificates", "certificate", Certificate, Scope.CUSTOM)
ISSUER_KEYS: Final[Table[IssuerKey]] = Table(15, "issuer_keys", "issuer key", IssuerKey, Scope.ADMIN)
SERVICE_HISTORY: Final[Table[HistoryEntry]] = Table(
    16,
    "service_history",
    "earlier version",
    HistoryEntry,
    Scope.SERVICE,
    (_by("service_id"),),
    is_derived=True,
)
DEPLOY_RECORDS: Final[Table[DeployRecord]] = Table(
    17,
    "deploy_records",
    "deploy record",
    DeployRecord,
    Scope.CUSTOM,
    (_by("stack"),),
    is_derived=True,
)
USERS: Final[Table[User]] = Table(18, "users", "user", User, Scope.ADMIN, (_by_name(),))
TOKENS: Final[Table[Token]] = Table(
    19,
    "tokens",
    "token",
    Token,
    Scope.CUSTOM,
    (_by_name(unique=False), _by("digest", unique=True), _by("user_id"), _by("issuer_id")),
)
JOIN_TOKENS: Final[Table[LimitedJoinToken]] = Table(21, "join_tokens", "join token", LimitedJoinToken, Scope.ADMIN)
SSO_ISSUERS: Final[Table[Issuer]] = Table(22, "sso_issuers", "issuer", Issuer, Scope.ADMIN, (_by_name(),))
AUDIT_RECORDS: Final[Table[AuditRecord]] = Table(
    20,
    "audit_records",
    "audit record",
    AuditRecord,
    Scope.ADMIN,
    shared_texts=("user", "token_id", "source", "call", "result"),
)
AUDIT_LOG_HEAD: Final[Table[AuditLogHead]] = Table(23, "audit_log_head", "audit log head", AuditLogHead, Scope.ADMIN)
UPGRADES: Final[Table[Upgrade]] = Table(24, "upgrades", "upgrade", Upgrade, Scope.PUBLIC)
BACKUP_TARGETS: Final[Table[BackupTarget]] = Table(
    25, "backup_targets", "backup target", BackupTarget, Scope.ADMIN, (_by_name(),)
)
BACKUPS: Final[Table[BackupStatus]] = Table(
    26,
    "backups",
    "backup",
    BackupStatus,
    Scope.ADMIN,
    owner=StackOwner(lambda backup: backup.stack if backup.volume else None, Role.OPERATOR),
)
VOLUME_TRANSFERS: Final[Table[VolumeTransfer]] = Table(
    27, "volume_transfers", "volume transfer", VolumeTransfer, Scope.ADMIN
)
SWARM_IMAGES: Final[Table[SwarmImage]] = Table(
    28,
    "swarm_images",
    "swarm image",
    SwarmImage,
    Scope.ADMIN,
    (_by("stack"),),
    owner=StackOwner(attrgetter("stack"), Role.DEPLOYER),
    name_field="id",
)
ALERT_MUTES: Final[Table[AlertMute]] = Table(
    29,
    "alert_mutes",
    "alert mute",
    AlertMute,
    Scope.PUBLIC,  # the mute of a node or of the cluster can affect any stack
    owner=StackOwner(attrgetter("owning_stack"), Role.OPERATOR),
)
TOKEN_USES: Final[Table[TokenUse]] = Table(30, "token_uses", "token use", TokenUse, Scope.ADMIN)
STACK_DEPLOYS: Final[Table[StackDeploy]] = Table(
    31,
    "stack_deploys",
    "deploy",
    StackDeploy,
    Scope.ADMIN,
    (_by("stack"),),
    owner=StackOwner(attrgetter("stack"), Role.DEPLOYER),
    is_derived=True,
)
DNS_ZONES: Final[Table[DnsZone]] = Table(32, "dns_zones", "DNS zone", DnsZone, Scope.ADMIN)
STAGED_SERVICES: Final[Table[StagedService]] = Table(
    33,
    "staged_services",
    "staged service",
    StagedService,
    Scope.ADMIN,
    (_by("deploy_id"),),
    owner=StackOwner(attrgetter("stack"), Role.DEPLOYER),
    is_derived=True,
)
ADOPTIONS: Final[Table[Adoption]] = Table(34, "adoptions", "adoption", Adoption, Scope.ADMIN)
NODE_SILENCES: Final[Table[NodeSilences]] = Table(
    35, "node_silences", "record of silent nodes", NodeSilences, Scope.ADMIN
)
ADOPTION_ATTEMPTS: Final[Table[AdoptionAttempt]] = Table(
    36,
    "adoption_attempts",
    "adoption attempt",
    AdoptionAttempt,
    Scope.ADMIN,
    is_derived=True,
)
STATE_HISTORY: Final[Table[StateHistory]] = Table(
    37, "state_history", "history of the state", StateHistory, Scope.ADMIN
)
NEWER_STATES: Final[Table[NewerState]] = Table(38, "newer_states", "report of newer state", NewerState, Scope.ADMIN)
ROUTE_HANDOVERS: Final[Table[RouteHandover]] = Table(
    39,
    "route_handovers",
    "route hand-over",
    RouteHandover,
    Scope.ADMIN,
    (_by("stack"),),
    owner=StackOwner(attrgetter("stack"), Role.OPERATOR),
    is_derived=True,
)
RELEASE_WATCHES: Final[Table[ReleaseWatch]] = Table(
    40, "release_watches", "release watch", ReleaseWatch, Scope.ADMIN, is_derived=True
)

"""The store's schema: one typed constant per table, with its indexes.

Table numbers appear in the log and are never reused.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, Final, Generic, Protocol, TypeVar

from swarmpy.model.access import Token, User
from swarmpy.model.alerts import Alert, AlertReceiver
from swarmpy.model.attachment import ContainerAttachment
from swarmpy.model.audit import AuditLogHead, AuditRecord
from swarmpy.model.certificate import Certificate, IssuerKey
from swarmpy.model.cluster import Cluster
from swarmpy.model.config import Config
from swarmpy.model.history import DeployRecord, HistoryEntry
from swarmpy.model.join_token import LimitedJoinToken
from swarmpy.model.network import Network
from swarmpy.model.node import Node
from swarmpy.model.payloads import Payload
from swarmpy.model.secret import Secret
from swarmpy.model.service import Service, ServiceVersion
from swarmpy.model.spec import STACK_LABEL
from swarmpy.model.sso import Issuer
from swarmpy.model.task import Task
from swarmpy.model.volume_claim import VolumeClaim, slot_key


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

    With `place`, the index has two levels: a second index named `place` finds rows by `<key>/<place>` at no extra
    memory cost. One container per slot would be too expensive with a million tasks.
    """

    name: str
    key: Callable[[T], str]
    unique: bool = False
    normalize: Callable[[str], str] | None = None
    place: Callable[[T], int | str] | None = None


@dataclass(frozen=True, slots=True, eq=False)
class Table(Generic[T]):
    """A table's name, its number in the log, its row type and its indexes.

    `shared_texts` (strings) and `shared_values` (other types) name fields whose values repeat across rows and are
    interned; see `interning`.
    """

    number: int
    name: str
    noun: str
    row: type[T]
    indexes: tuple[IndexDefinition[T], ...] = ()
    shared_texts: tuple[str, ...] = ()
    shared_values: tuple[str, ...] = ()


MANAGERS, WORKERS = "managers", "workers"
"""Keys of the nodes' index `group`."""

CLUSTERS: Final[Table[Cluster]] = Table(1, "clusters", "cluster", Cluster)
NODES: Final[Table[Node]] = Table(
    2,
    "nodes",
    "node",
    Node,
    (
        IndexDefinition("name", lambda node: node.name.casefold(), normalize=str.casefold),
        IndexDefinition("group", lambda node: WORKERS if node.manager is None else MANAGERS),
    ),
)
_BY_STACK: Final[IndexDefinition[Any]] = IndexDefinition(
    "stack", lambda row: row.spec.labels.get(STACK_LABEL, "").casefold(), normalize=str.casefold
)
SERVICES: Final[Table[Service]] = Table(
    3,
    "services",
    "service",
    Service,
    (IndexDefinition("name", lambda service: service.name.casefold(), unique=True, normalize=str.casefold), _BY_STACK),
)
SERVICE_VERSIONS: Final[Table[ServiceVersion]] = Table(
    4,
    "service_versions",
    "service version",
    ServiceVersion,
    (IndexDefinition("service_id", attrgetter("service_id")),),
    shared_texts=("service_id",),
)
TASKS: Final[Table[Task]] = Table(
    5,
    "tasks",
    "task",
    Task,
    (
        IndexDefinition("service_id", attrgetter("service_id"), place=lambda task: task.slot or task.pinned_to),
        IndexDefinition("node_id", attrgetter("node_id")),
    ),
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
CONFIGS: Final[Table[Config]] = Table(
    6,
    "configs",
    "config",
    Config,
    (IndexDefinition("name", lambda config: config.name.casefold(), unique=True, normalize=str.casefold), _BY_STACK),
)
NETWORKS: Final[Table[Network]] = Table(
    7,
    "networks",
    "network",
    Network,
    (IndexDefinition("name", lambda network: network.name.casefold(), unique=True, normalize=str.casefold), _BY_STACK),
)
ATTACHMENTS: Final[Table[ContainerAttachment]] = Table(
    8,
    "attachments",
    "attachment",
    ContainerAttachment,
    (IndexDefinition("node_id", attrgetter("node_id")),),
)
SECRETS: Final[Table[Secret]] = Table(
    9,
    "secrets",
    "secret",
    Secret,
    (IndexDefinition("name", lambda secret: secret.name.casefold(), unique=True, normalize=str.casefold), _BY_STACK),
)
PAYLOADS: Final[Table[Payload]] = Table(10, "payloads", "payload", Payload)
VOLUME_CLAIMS: Final[Table[VolumeClaim]] = Table(
    11,
    "volume_claims",
    "volume claim",
    VolumeClaim,
    (
        IndexDefinition("slot", lambda claim: slot_key(claim.service, claim.slot)),
        IndexDefinition("source", lambda claim: slot_key(claim.source, claim.slot)),
        IndexDefinition("service", attrgetter("service")),
        IndexDefinition("node_id", attrgetter("node_id")),
    ),
    shared_texts=("service", "source", "node_id", "node_name"),
)
ALERT_RECEIVERS: Final[Table[AlertReceiver]] = Table(
    12,
    "alert_receivers",
    "alert receiver",
    AlertReceiver,
    (IndexDefinition("name", lambda receiver: receiver.name.casefold(), unique=True, normalize=str.casefold),),
)
ALERTS: Final[Table[Alert]] = Table(
    13, "alerts", "alert", Alert, (IndexDefinition("receiver_id", attrgetter("receiver_id")),)
)
CERTIFICATES: Final[Table[Certificate]] = Table(14, "certificates", "certificate", Certificate)
ISSUER_KEYS: Final[Table[IssuerKey]] = Table(15, "issuer_keys", "issuer key", IssuerKey)
SERVICE_HISTORY: Final[Table[HistoryEntry]] = Table(
    16, "service_history", "earlier version", HistoryEntry, (IndexDefinition("service_id", attrgetter("service_id")),)
)
DEPLOY_RECORDS: Final[Table[DeployRecord]] = Table(
    17, "deploy_records", "deploy record", DeployRecord, (IndexDefinition("stack", attrgetter("stack")),)
)
USERS: Final[Table[User]] = Table(
    18,
    "users",
    "user",
    User,
    (IndexDefinition("name", lambda user: user.name.casefold(), unique=True, normalize=str.casefold),),
)
TOKENS: Final[Table[Token]] = Table(
    19,
    "tokens",
    "token",
    Token,
    (
        IndexDefinition("name", lambda token: token.name.casefold(), normalize=str.casefold),
        IndexDefinition("digest", attrgetter("digest"), unique=True),
        IndexDefinition("user_id", attrgetter("user_id")),
        IndexDefinition("issuer_id", attrgetter("issuer_id")),
    ),
)
AUDIT_RECORDS: Final[Table[AuditRecord]] = Table(
    20, "audit_records", "audit record", AuditRecord, shared_texts=("user", "token_id", "source", "call", "result")
)
AUDIT_LOG_HEAD: Final[Table[AuditLogHead]] = Table(23, "audit_log_head", "audit log head", AuditLogHead)
JOIN_TOKENS: Final[Table[LimitedJoinToken]] = Table(21, "join_tokens", "join token", LimitedJoinToken)
SSO_ISSUERS: Final[Table[Issuer]] = Table(
    22,
    "sso_issuers",
    "issuer",
    Issuer,
    (IndexDefinition("name", lambda issuer: issuer.name.casefold(), unique=True, normalize=str.casefold),),
)

TABLES: Final[tuple[Table[Any], ...]] = (
    CLUSTERS,
    NODES,
    SERVICES,
    SERVICE_VERSIONS,
    TASKS,
    CONFIGS,
    NETWORKS,
    ATTACHMENTS,
    SECRETS,
    PAYLOADS,
    VOLUME_CLAIMS,
    ALERT_RECEIVERS,
    ALERTS,
    CERTIFICATES,
    ISSUER_KEYS,
    SERVICE_HISTORY,
    DEPLOY_RECORDS,
    USERS,
    TOKENS,
    JOIN_TOKENS,
    SSO_ISSUERS,
    AUDIT_RECORDS,
    AUDIT_LOG_HEAD,
)

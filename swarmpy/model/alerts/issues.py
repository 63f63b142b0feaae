"""Cluster issues: what is wrong right now, with its cause and fix."""

import enum
import shlex
from typing import Any, Final

from msgspec.structs import asdict

from swarmpy.model.base import Model

_MAX_SERVICES_SHOWN: Final = 20


class Severity(enum.StrEnum):
    """CRITICAL means that something is down; WARNING that it is degraded or at risk."""

    CRITICAL = "critical"
    WARNING = "warning"


class Condition(enum.StrEnum):
    """The type of an issue. The values are stored and sent to webhooks, so they must never be renamed."""

    NODE_DOWN = "node_down"
    NODE_REJOINED = "node_rejoined"
    NODE_LEFT = "node_left"
    NODE_CLONED = "node_cloned"
    NODE_OUTDATED = "node_outdated"
    NETWORK_SUSPECTED = "network_suspected"
    MANAGER_UNREACHABLE = "manager_unreachable"
    STATE_OUTDATED = "state_outdated"
    DISK_USAGE = "disk_usage"
    MEMORY_USAGE = "memory_usage"
    CLOCK_WRONG = "clock_wrong"
    STATS_MISSING = "stats_missing"
    PORT_UNSERVED = "port_unserved"
    REPLICAS_MISSING = "replicas_missing"
    CONFIRMATION_AWAITED = "confirmation_awaited"
    REPEATED_CRASHES = "repeated_crashes"
    REPEATED_OOM_KILLS = "repeated_oom_kills"
    PORT_CLOSED = "port_closed"
    CHECK_PROGRAM_MISSING = "check_program_missing"
    DATABASE_PORT_OPEN = "database_port_open"
    SERVER_ERRORS = "server_errors"
    UPDATE_FAILED = "update_failed"
    ROLLBACK_FAILED = "rollback_failed"
    ADOPTION_UNFINISHED = "adoption_unfinished"
    UPDATE_WAITING = "update_waiting"
    MEMBER_AWAITED = "member_awaited"
    DATA_LEFT_BEHIND = "data_left_behind"
    DATA_SPLIT = "data_split"
    DATA_MISSING = "data_missing"
    UNSAVED_FILES = "unsaved_files"
    FAILOVER_LOST = "failover_lost"
    DATA_HALF_INITIALIZED = "data_half_initialized"
    SERVICE_EXITED = "service_exited"
    PERMISSION_MISSING = "permission_missing"
    JOB_FAILED = "job_failed"
    JOB_STUCK = "job_stuck"
    JOB_BLOCKED = "job_blocked"
    CERTIFICATE_FAILED = "certificate_failed"
    DNS_PROVIDER_FAILED = "dns_provider_failed"
    ROUTES_UNSERVED = "routes_unserved"
    ROUTES_FAILING = "routes_failing"
    ROUTE_BYPASSED = "route_bypassed"
    USER_PORT_FAILED = "user_port_failed"
    FIREWALL_BLOCKS_TASK_TRAFFIC = "firewall_blocks_task_traffic"
    FIREWALL_NOT_IN_FORCE = "firewall_not_in_force"
    PROGRAM_UNUSABLE = "program_unusable"
    PROGRAM_NEEDS_ATTENTION = "program_needs_attention"
    PEERS_UNREACHABLE = "peers_unreachable"
    SUBNET_OVERLAP = "subnet_overlap"
    MTU_BLACK_HOLE = "mtu_black_hole"
    PACKET_LOSS = "packet_loss"
    CONTROL_LOOP_FAILED = "control_loop_failed"
    CONTROL_LOOP_AWAITED = "control_loop_awaited"
    BACKGROUND_WORK_FAILED = "background_work_failed"
    UPGRADE_PAUSED = "upgrade_paused"
    REBOOT_STUCK = "reboot_stuck"
    OPERATION_WAITING = "operation_waiting"
    MESH_FAILED = "mesh_failed"
    MESH_MISSING = "mesh_missing"
    MESH_IN_USERSPACE = "mesh_in_userspace"
    MESH_CONVERSION_STUCK = "mesh_conversion_stuck"
    BACKUP_FAILED = "backup_failed"
    BACKUP_MISSING = "backup_missing"
    BACKUP_NARROWED = "backup_narrowed"
    BACKUP_OVERDUE = "backup_overdue"
    BACKUP_DIVERGED = "backup_diverged"
    BACKUP_SHRUNK = "backup_shrunk"
    BACKUP_UNVERIFIED = "backup_unverified"
    IMAGE_COPIES_MISSING = "image_copies_missing"
    IMAGE_VANISHED = "image_vanished"
    REGISTRY_LOGIN_REJECTED = "registry_login_rejected"
    TOKEN_EXPIRING = "token_expiring"
    ALERTS_UNDELIVERED = "alerts_undelivered"


class Remedy(Model, frozen=True):
    """A command that resolves a cluster issue.

    `command` has the arguments after `swarmpy`, complete and without placeholders. `description` says what it does, as
    in `cancel the reboots`. `gives_up_data` is true if running the command loses writes or a copy of the data.
    """

    command: tuple[str, ...]
    description: str
    gives_up_data: bool = False

    @property
    def quoted(self) -> str:
        """The command as it appears in an issue's suggested fix: quoted for a shell, and in backticks."""
        return f"`{shlex.join(('swarmpy', *self.command))}`"


class ClusterIssue(Model, frozen=True):
    """A current problem of one node, service, token, backup target, DNS zone, receiver or operation, or of the swarm.

    `key` identifies the issue for as long as it lasts. `kind` is the type of the object: `node`, `service`, `token`,
    `target` for a backup target, `zone`, `receiver`, `operation` for one that concerns the whole cluster, or `swarm`.
    `object_id` and `name` are the object's, and `stack` is a service's. `services` names those that an outage affects.
    `since` is the Unix time at which the issue began, or 0 if unknown. Until the Unix time `muted_until`, it causes no
    alert.

    `summary`, `cause` and `fix` are plain text. `cause` may quote a task's output. `fix` puts commands in backticks.
    `remedies` lists the commands that resolve the issue in structured form, best first. It is empty if only a change
    outside the swarm helps. `severity` and `condition` hold `Severity` and `Condition` values; a newer manager may send
    others.
    """

    key: str
    severity: str
    kind: str
    object_id: str
    name: str
    summary: str
    cause: str = ""
    fix: str = ""
    since: float = 0.0
    condition: str = ""
    stack: str = ""
    services: tuple[str, ...] = ()
    muted_until: float = 0.0
    remedies: tuple[Remedy, ...] = ()

    @property
    def services_text(self) -> str:
        """The affected services as a short list, such as `api, db and 12 more`."""
        hidden = len(self.services) - _MAX_SERVICES_SHOWN
        return ", ".join(self.services[:_MAX_SERVICES_SHOWN]) + (f" and {hidden} more" if hidden > 0 else "")

    def as_document(self) -> dict[str, Any]:
        """Return the issue as a JSON object that has every field, including those at their defaults."""
        return asdict(self) | {"remedies": [asdict(remedy) for remedy in self.remedies]}


def issue_key(condition: Condition, object_id: str) -> str:
    """Return the `key` of an object's issue."""
    return f"{condition}/{object_id}"

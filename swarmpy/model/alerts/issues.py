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
    """The type of an issue. The values are stored and sent to webhooks, so they must never be renamed.

    `make reference` generates the manual's list of issues from this docstring.

    Attributes:
        NODE_DOWN: a node is down. The alert lists the affected services, which get no alerts of their own.
        NODE_REJOINED: a node is down, but its machine has joined again under a new ID.
        NODE_LEFT: a drained worker is down, and is known to be off.
        NODE_CLONED: two machines claim to be the same node, as after cloning a server.
        NODE_OUTDATED: a node runs a release that is too old, and gets no new tasks.
        NETWORK_SUSPECTED: most workers have stopped responding at once, so their tasks are not replaced yet.
        MANAGER_UNREACHABLE: a manager does not respond to the leader, although its node is up.
        STATE_OUTDATED: the managers were restored from an old disk snapshot, and the swarm is halted.
        DISK_USAGE: a node has used more than 85 % of its disk or inodes. The alert ends at 80 %.
        MEMORY_USAGE: a node has less than 15 % and 1.2 GiB of memory available, or evicted a task within ten minutes.
        CLOCK_WRONG: a node's clock is at least a minute off from the other nodes.
        STATS_MISSING: a node that is up has sent no stats for about five minutes, or 90 s if autoscaling needs them.
        PORT_UNSERVED: a node cannot serve a published port.
        REPLICAS_MISSING: a service is short of ready replicas. A first image pull that makes progress has an hour.
        CONFIRMATION_AWAITED: an `at_most_one` service needs `node confirm-off` to start on another node.
        REPEATED_CRASHES: a service's tasks have crashed three times in 30 minutes, at least a minute apart.
        REPEATED_OOM_KILLS: a service's processes were killed for lack of memory three times in 30 minutes.
        PORT_CLOSED: no task listens on a service's port.
        CHECK_PROGRAM_MISSING: a task lacks the program of its health check.
        DATABASE_PORT_OPEN: a database's published port accepts public clients.
        SERVER_ERRORS: most requests to a route or `http` port have failed for two minutes, or more fail since an
            update.
        UPDATE_FAILED: an update was paused or rolled back automatically. A later update or deploy ends the issue.
        ROLLBACK_FAILED: the old version failed in a rollback too, so the service runs the new version again.
        ADOPTION_UNFINISHED: `stack deploy --adopt` was interrupted, and has left the Compose project stopped.
        UPDATE_WAITING: a canary has waited an hour for `service promote`, or a paused update for `service resume`.
        MEMBER_AWAITED: an update or a drain waits for a cluster member, such as an etcd replica, that is not ready.
        DATA_LEFT_BEHIND: a task has started on a node that does not have its data.
        DATA_SPLIT: replicas on several nodes each write to their own copy of one volume.
        DATA_MISSING: a replica waits for data that its node no longer has.
        UNSAVED_FILES: a task writes data outside its volumes.
        FAILOVER_LOST: a task has changed a single project file, so it cannot fail over to another node.
        DATA_HALF_INITIALIZED: a replica's first start on a new volume has failed.
        SERVICE_EXITED: a service without a restart policy has run for a while, and then exited with code 0.
        PERMISSION_MISSING: a service asks for a device or a privilege that no node allows.
        JOB_FAILED: a job's run has failed or timed out, or keeps failing. A completed run ends the issue.
        JOB_STUCK: a scheduled job is stuck.
        JOB_BLOCKED: a job's task waits for a suitable node.
        CERTIFICATE_FAILED: a route's certificate cannot be issued, or one from a secret has less than 14 days left.
        DNS_PROVIDER_FAILED: the daily test of the DNS provider fails.
        ROUTES_UNSERVED: no node serves a service's routes.
        ROUTES_FAILING: a node has a problem with routes, such as port 443 being in use.
        ROUTE_BYPASSED: a port lets anyone bypass a restricted route.
        USER_PORT_FAILED: a manager does not serve the user port.
        FIREWALL_BLOCKS_TASK_TRAFFIC: a node's firewall drops its containers' forwarded packets.
        FIREWALL_NOT_IN_FORCE: the swarm uses `--firewall`, but a node's ufw does not enforce its rules.
        PROGRAM_UNUSABLE: a program that a node needs is missing or broken, or its disk or containerd has failed.
        PROGRAM_NEEDS_ATTENTION: a node's program needs attention, such as a restart after a package update.
        PEERS_UNREACHABLE: two nodes are up, but their probes or overlay traffic have not got through for 30 s.
        SUBNET_OVERLAP: a network's subnet contains a node's address.
        MTU_BLACK_HOLE: full-size packets between two nodes have been lost for 30 s.
        PACKET_LOSS: a link between two nodes has lost 10 % of the test packets for 30 s.
        CONTROL_LOOP_FAILED: one of the leader's control loops has failed in the last six minutes, or hangs for five.
        CONTROL_LOOP_AWAITED: a service cannot make progress without a control loop that fails.
        BACKGROUND_WORK_FAILED: a node's background work keeps failing, or hangs.
        UPGRADE_PAUSED: a node has failed in an upgrade, or has taken three minutes for one step.
        REBOOT_STUCK: a node's reboot has failed, or has made no progress for ten minutes.
        OPERATION_WAITING: an operation has waited ten minutes, or an upgrade has waited an hour to be finalized.
        MESH_FAILED: a node has a problem with the WireGuard mesh, such as a key that another node also uses.
        MESH_MISSING: traffic between nodes is not encrypted, and no admin has declined the mesh.
        MESH_IN_USERSPACE: a node uses `wireguard-go` instead of the kernel's WireGuard.
        MESH_CONVERSION_STUCK: `swarm update --mesh` cannot start, or has made no progress on a node for ten minutes.
        BACKUP_FAILED: a backup fails, is impossible or leaves out data, or expired backups cannot be deleted.
        BACKUP_MISSING: a service without backups has a database on a node.
        BACKUP_NARROWED: a deployer has turned off or reduced a volume's backups.
        BACKUP_OVERDUE: a scheduled backup should have finished an hour ago.
        BACKUP_DIVERGED: a clone of the swarm writes backups to the same target.
        BACKUP_SHRUNK: a volume's latest backup is suddenly empty or tiny.
        BACKUP_UNVERIFIED: a backup cannot be read back, or its restore test fails.
        IMAGE_COPIES_MISSING: a service's swarm image has too few copies.
        IMAGE_VANISHED: a registry no longer has the digest that a service runs.
        REGISTRY_LOGIN_REJECTED: a registry rejects the login that is stored with a service.
        TOKEN_EXPIRING: a token or client certificate has less than 14 days, and less than a third of its lifetime,
            left.
        ALERTS_UNDELIVERED: a message to an alert receiver has been undelivered for a minute, or was dropped.
    """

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

"""Feature levels, which gate what may be stored while managers run different releases.

Every manager decodes every row, and any of them may become the leader. An older one would stop at a table that it does
not know. An unknown field is worse: it would drop that silently the next time it writes the row. So nothing new may be
stored until all managers understand it.

Each manager reports its release's `LEVEL`. The cluster's level is the lowest of those, and never falls. A write that
needs a higher level is rejected, with the advice to upgrade. Here three managers go from level 7 to 8:

    managers   cluster   a route with `sticky`, which needs level 8
    7, 7, 7    7         unknown to all of them
    8, 8, 7    7         rejected by the upgraded ones, whichever leads
    8, 8, 8    8         stored; from now on, no manager can be downgraded

During `swarm upgrade` the cluster's level is held until `--finalize`, so that a rollback stays possible.

Workers do not count, since they store no rows, so each feature must also decide what an older worker does with it.
A level that has been released never changes.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from swarmpy.errors import invalid

LEVEL: Final = 13
"""The feature level of this release."""

LAST_RELEASE: Final = "0.8.0"
"""The only earlier release that may run in a swarm with this one."""

LAST_LEVEL: Final = 12
"""The feature level of `LAST_RELEASE`. Everything that it can store needs no check of the level."""

PROTECTIONS: Final = 13  # COMPAT(0.10.0)
"""Minimum feature level at which the rules for data and health also hold in a swarm with Docker's defaults."""

CONFIGS: Final = 2
"""Minimum feature level for configs."""

NETWORKS: Final = 3
"""Minimum feature level for networks and for services that join them."""

PORTS: Final = 4
"""Minimum feature level for published ports other than plain TCP on every node's data address."""

HOST_PORTS: Final = 6
"""Minimum feature level for services with several host-mode ports for one target port."""

CREDENTIALS: Final = 4
"""Minimum feature level for services with registry credentials."""

ATTACHMENTS: Final = 5
"""Minimum feature level for attaching standalone containers to cluster networks."""

FILES: Final = 6
"""Minimum feature level for services that mount secrets or configs as files."""

PLACEMENT: Final = 6
"""Minimum feature level for a placement strategy, and for constraints that Docker Swarm does not have."""

MOUNTS: Final = 6
"""Minimum feature level for volume drivers other than `local`, and tmpfs options other than `size` and `mode`."""

SECRETS: Final = 6
"""Minimum feature level for secrets."""

RESULTS: Final = 6
"""Minimum feature level for storing only a row's id, not the whole row, as the result that a retried request gets."""

MODES: Final = 6
"""Minimum feature level for service modes other than replicated."""

UNSERVED_PORTS: Final = 6
"""Minimum feature level for recording the published ports that a node cannot serve."""

DRIVER_OPTIONS: Final = 6
"""Minimum feature level for service and network options that only Docker's drivers use."""

LOGS: Final = 6
"""Minimum feature level for remote log drivers, and for log options other than size limits."""

ENCRYPTION: Final = 6
"""Minimum feature level for encrypted networks and their keys."""

MACVLAN: Final = 6
"""Minimum feature level for macvlan networks and for networks with reserved addresses."""

MOVES: Final = 6
"""Minimum feature level for moving tasks between nodes to rebalance them."""

ROOT_ROTATION: Final = 6
"""Minimum feature level for root CA rotation and for recording which root each node trusts."""

AUTOLOCK: Final = 6
"""Minimum feature level for manager autolock."""

CLOSED_PORTS: Final = 7
"""Minimum feature level for recording the target ports on which a task does not listen."""

RETRIES: Final = 7
"""Minimum feature level for recording the revision at which a service's failed slots are retried."""

VOLUME_AFFINITY: Final = 7
"""Minimum feature level for volume claims and volume affinity."""

REGISTRY_TOKENS: Final = 7
"""Minimum feature level for services with a registry bearer token."""

REASONS: Final = 7
"""Minimum feature level for recording a task's `status_reason` and `pending_causes`."""

ALERTS: Final = 7
"""Minimum feature level for alerts and their receivers."""

ROUTES: Final = 7
"""Minimum feature level for routes, their settings and their certificates."""

STAGED_ROLLOUTS: Final = 7
"""Minimum feature level for rollout policies, the stage of a rollout, and service history."""

USERS: Final = 7
"""Minimum feature level for users, their tokens, the user port and the audit log."""

JOIN_TOKEN_LIMITS: Final = 7
"""Minimum feature level for join tokens with a lifetime or a number of uses."""

MEMBER_WAITS: Final = 8
"""Minimum feature level for updates and drains that wait for a missing member, and for overriding that wait.

A member is a replica with a volume of its own.
"""

DATA_LEFT_BEHIND: Final = 8
"""Minimum feature level for recording that a task has started on another node, without its volume's data."""

QUOTAS: Final = 8
"""Minimum feature level for grants with a quota."""

FIREWALL_PROBLEMS: Final = 8
"""Minimum feature level for recording the firewalls that block a node's task traffic."""

CERTIFICATE_RENEWAL: Final = 8
"""Minimum feature level for forced renewals of certificates, and for recording when an ACME order was placed."""

ROUTE_TAKEOVER: Final = 8
"""Minimum feature level for moving a route between the services of a stack in one transaction."""

SOURCE_REVISIONS: Final = 8
"""Minimum feature level for recording the Git commit of a service's version."""

UPGRADES: Final = 8
"""Minimum feature level for upgrades that the managers execute."""

REBOOTS: Final = 8
"""Minimum feature level for reboots that the managers execute."""

BACKUPS: Final = 8
"""Minimum feature level for backup targets, backup policies and the status of backups."""

VOLUME_TRANSFERS: Final = 8
"""Minimum feature level for moving, importing and restoring volumes.

It is also needed to pin a replica to the node with its volume, and to mark a copy of a volume as superseded.
"""

SWARM_IMAGES: Final = 8
"""Minimum feature level for images that are uploaded to the swarm.

A node's `image_port` needs no level, because the node sends it again whenever it connects.
"""

KEPT_LOGS: Final = 8
"""Minimum feature level for the cluster's log settings, and for the log-reader role."""

TASK_FAILURES: Final = 8
"""Minimum feature level for recording a task's OOM kills, and its replica's restart count and failure times."""

RECEIVER_OPTIONS: Final = 8
"""Minimum feature level for an alert receiver's options: its stacks, severities, headers and CA.

It is also needed to record an alert's stack and services.
"""

ALERT_MUTES: Final = 8
"""Minimum feature level for muting alerts."""

TOKEN_USES: Final = 8
"""Minimum feature level for recording when a token was last used."""

MESH: Final = 8
"""Minimum feature level for the WireGuard mesh, and for recording what nodes report about it."""

SAFE_DEFAULTS: Final = 9
"""Minimum feature level for choosing swarmpy's or Docker's defaults, and for recording the settings a spec omits."""

STACK_DEPLOYS: Final = 9
"""Minimum feature level for the order and the history of a stack's deploys."""

PROJECT_FILES: Final = 9
"""Minimum feature level for mounting uploaded project files, and for asking nodes whether a host path exists."""

REMEDIES: Final = 9
"""Minimum feature level for recording the commands that fix the issue behind an alert."""

ARBITER: Final = 9
"""Minimum feature level for canceling the conversion to the mesh, and for the timestamps that order operations."""

PARTIAL_TRIALS: Final = 9
"""Minimum feature level for recording which part of a repository a trial restore has read."""

BACKUP_OWNERS: Final = 9
"""Minimum feature level for recording a backup target's owner and how long it keeps backups of the cluster's state.

It is also needed to mark a backup that is suddenly empty or tiny.
"""

VOLUME_COPIES: Final = 9
"""Minimum feature level for recording which copy of a volume holds a replica's data, and whether it is missing."""

CANCELED_BACKUPS: Final = 9
"""Minimum feature level for recording a request to cancel a backup or a trial restore."""

COMBINED_RESTORES: Final = 9
"""Minimum feature level for restoring a dump and other volumes in one transfer."""

SECRET_VARIABLES: Final = 9
"""Minimum feature level for secrets that set environment variables."""

ACME_DNS: Final = 9
"""Minimum feature level for a DNS provider for ACME, and for recording the state of its zone."""

HEADER_LIMITS: Final = 9
"""Minimum feature level for choosing the size limit of HTTP headers on routes."""

MANAGED_FIREWALLS: Final = 9
"""Minimum feature level for managing the ufw firewall on nodes, and for recording each node's ufw status."""

FORMER_HOSTNAMES: Final = 9
"""Minimum feature level for recording the hostnames that a node has had."""

LOGIN_REGISTRIES: Final = 10
"""Minimum feature level at which every manager reports the registries for which a service has credentials."""

KEPT_HOSTNAMES: Final = 10
"""Minimum feature level for recording the hostname of a replica with data."""

WRITABLE_FILES: Final = 10
"""Minimum feature level for mounting uploaded project files as writable.

It is also needed to record that a user has acknowledged files that a task wrote outside its volumes.
"""

SMOKE_TEST_STATUSES: Final = 10
"""Minimum feature level for recording the HTTP statuses of a task's smoke test."""

DATA_IMAGES: Final = 10
"""Minimum feature level for recording the image that last ran on a replica's data."""

IMAGE_VOLUMES: Final = 10
"""Minimum feature level for the named volumes that are added for an image's `VOLUME` paths.

It also covers recording that a volume hides an image's new files.
"""

OBSERVED_STARTS: Final = 10
"""Minimum feature level for recording whether a task has listened, and how its first start on new data went."""

VERDICTS: Final = 10
"""Minimum feature level for recording the leader's verdict on whether a service's version works."""

LEADER_DEPLOYS: Final = 10
"""Minimum feature level for deploys that the leader carries out."""

MANAGER_PROBES: Final = 10
"""Minimum feature level at which the leader can ask a manager which other managers it can reach."""

UPDATE_BACKUPS: Final = 10
"""Minimum feature level for recording the backups before an update, and for rollbacks with data."""

ADOPTIONS: Final = 10
"""Minimum feature level for adopting Compose projects, and for checking a deploy against existing containers' data."""

ALL_VERDICTS: Final = 11
"""Minimum feature level at which the leader decides for every service whether it works, so that clients need not."""

PROGRAM_FAULTS: Final = 11
"""Minimum feature level for recording the programs that are missing or broken on a node."""

NODE_ABSENCES: Final = 11
"""Minimum feature level for recording since when and why a node is down."""

LOCAL_RESTARTS: Final = 11
"""Minimum feature level for recording the restarts that a node has made without managers."""

RELAYED_SESSIONS: Final = 11
"""Minimum feature level for a follower to relay a node's session, heartbeats and tunnels to the leader."""

BASELINES: Final = 11
"""Minimum feature level for recording what worked before a change, and the ports that a task listens on."""

ENGINE_VOLUMES: Final = 11
"""Minimum feature level at which a known database without a `VOLUME`, such as Redis 8, gets a data volume anyway."""

PROXY_PROTOCOL: Final = 11
"""Minimum feature level for the PROXY protocol on routes, and for recording all addresses of a node."""

FAST_UPLOADS: Final = 11
"""Minimum feature level for swarm images with zstd layers, and for uploading an image in parts."""

ADOPTION_ATTEMPTS: Final = 11
"""Minimum feature level for recording the progress of a Compose project's adoption.

The leader uses that record to notice an abandoned adoption.
"""

EMAIL_RECEIVERS: Final = 11
"""Minimum feature level for receivers that get their alerts by email."""

IPV6: Final = 11
"""Minimum feature level for the IPv6 setting of networks."""

PROJECT_VOLUMES: Final = 12
"""Minimum feature level for volumes in place of a project's directories, and for guarding data in any kind of mount."""

HEALTH_POLICIES: Final = 12
"""Minimum feature level at which a failed health check stops a task only where that can help."""

LOCAL_DIRECTORIES: Final = 12
"""Minimum feature level for recording that a bind mount's source is a directory on its node's own disk."""

SECOND_TRIES: Final = 12
"""Minimum feature level at which a new task that fails gets its second try on another node."""

RUN_VARIABLES: Final = 12
"""Minimum feature level for the environment variables of `service run`."""

CLONES: Final = 12
"""Minimum feature level for recording a node's earlier boots, and the other machines that have its identity."""

STATE_HISTORY: Final = 12
"""Minimum feature level for noticing that a node has seen newer state than the managers have."""

FAULT_EVICTIONS: Final = 12
"""Minimum feature level at which tasks leave a node whose disk or containerd does not work."""

SINGLE_RUNS: Final = 12
"""Minimum feature level at which an awaited job runs once, and a failed deploy ends the retries of its jobs."""

SMOKE_TEST_REDIRECTS: Final = 12
"""Minimum feature level at which the smoke test of an update follows redirects."""

LEVEL_ENV_VAR: Final = "SWARMPY_FEATURE_LEVEL"
"""Environment variable that makes a node act like an older release, for testing upgrades."""


def read_feature_level(environ: Mapping[str, str]) -> int:
    """Return this node's feature level.

    Raises:
        SwarmError: INVALID_ARGUMENT if the environment requests a level that this release does not support.
    """
    text = environ.get(LEVEL_ENV_VAR, "") or str(LEVEL)
    if not text.isdecimal() or not LAST_LEVEL <= int(text) <= LEVEL:
        raise invalid(f"{LEVEL_ENV_VAR}={text}: this release supports feature levels {LAST_LEVEL} to {LEVEL}")
    return int(text)

"""Result types of client calls, other than the model's objects."""

from __future__ import annotations

import enum

from swarmpy.model.base import Model
from swarmpy.model.cluster.cluster import JoinTokens
from swarmpy.model.reports.results import Change as Change
from swarmpy.model.reports.results import ClusterInfo as ClusterInfo
from swarmpy.model.reports.results import ConsensusMember as ConsensusMember
from swarmpy.model.reports.results import NodeInfo as NodeInfo
from swarmpy.model.reports.results import RootCertificate as RootCertificate
from swarmpy.model.spec.config import Config
from swarmpy.model.spec.secret import Secret
from swarmpy.model.states import NodeRole


class FormerUnlockKey(Model, frozen=True):
    """A replaced unlock key, and the names of the managers that still need it because they were offline."""

    unlock_key: str
    nodes: tuple[str, ...]


class UnlockKeys(Model, frozen=True):
    """The managers' unlock keys. `unlock_key` is empty if autolock is off."""

    unlock_key: str = ""
    former: tuple[FormerUnlockKey, ...] = ()


class Consensus(Model, frozen=True):
    """The Raft status as seen by the queried manager.

    `leader_id` is 0 if there is no leader. `log_full` explains why writes are rejected, `problem` why `members` lack
    the leader's details, and `snapshot_problem` why the log is not being compacted. `failing_loops` names the
    failing control loops of this manager and the leader, separated by commas. `upgrade` summarizes an upgrade that has
    not ended, and `reboots` the reboots that are in progress or required.
    """

    node_id: str
    member_id: int
    role: str
    term: int
    leader_id: int
    leader_addr: str
    first_index: int
    last_index: int
    commit_index: int
    applied_index: int
    log_bytes: int
    log_segments: int
    snapshot_index: int
    log_full: str
    feature_level: int
    problem: str
    members: tuple[ConsensusMember, ...] = ()
    snapshot_problem: str = ""
    failing_loops: str = ""
    upgrade: str = ""
    reboots: str = ""


class Tokens(Model, frozen=True):
    """The join tokens, and the manager's address (`host:port`) to join with them."""

    tokens: JoinTokens
    addr: str = ""


class ObjectKind(enum.IntEnum):
    """The kinds of objects that can be watched."""

    ANY = 0
    CLUSTER = 1
    NODE = 2
    SERVICE = 3
    TASK = 4
    CONFIG = 5
    NETWORK = 6
    SECRET = 7


class UpdatedConfig(Model, frozen=True):
    """The result of a config update: the config without its data, the services that get the new data, and warnings."""

    config: Config
    service_ids: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


class UpdatedSecret(Model, frozen=True):
    """The result of a secret update: the secret without its data, the services that get the new data, and warnings."""

    secret: Secret
    service_ids: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


class Changes(Model, frozen=True):
    """The changes up to a store revision, in commit order."""

    revision: int
    changes: tuple[Change, ...] = ()


class Initialised(Model, frozen=True):
    """A new cluster: this node's id, and what a worker needs to join it."""

    node_id: str
    cluster_id: str
    worker_token: str
    addr: str


class Recovered(Model, frozen=True):
    """The result of a recovery with this node as the only manager. `kept` has messages on what was and was not kept."""

    node_id: str
    cluster_id: str
    kept: tuple[str, ...]
    addr: str = ""


class Joined(Model, frozen=True):
    node_id: str
    role: NodeRole

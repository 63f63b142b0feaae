"""The cluster object, a single row with the cluster's settings, root certificate and join tokens."""

from typing import Final

from swarmpy.model.access.settings import DEFAULT_ACCESS, AccessSpec
from swarmpy.model.base import Model
from swarmpy.model.logs.settings import DEFAULT_LOG_SETTINGS, LogSettings
from swarmpy.model.networking.mesh import MeshSpec, MeshStatus
from swarmpy.model.networking.network_keys import KeyRing
from swarmpy.model.networking.route import DEFAULT_EDGE, EdgeSpec
from swarmpy.model.states import Defaults

DEFAULT_ADDR_POOL: Final = "10.0.0.0/8"


class NextRoot(Model, frozen=True):
    """The root CA that replaces the current one once it has issued every node a certificate. See `RootCA`."""

    cert_pem: str = ""
    key_pem: str = ""
    digest: str = ""
    cross_pem: str = ""


class RootCA(Model, frozen=True):
    """The root CA certificate that nodes trust, and its key, in PEM. Only managers see the key.

    `cross_pem` is this root's certificate signed by the previous root, for nodes that still trust the previous root.
    During a rotation, `next` issues node certificates. `rotations` counts the roots that the cluster has generated
    since the original root.
    """

    cert_pem: str = ""
    key_pem: str = ""
    digest: str = ""
    cross_pem: str = ""
    rotations: int = 0
    next: NextRoot | None = None


class JoinTokens(Model, frozen=True):
    """The secrets that admit a node, in the form `SWMTKN-1-<digest of the root CA>-<secret>`."""

    worker: str = ""
    manager: str = ""


class ClusterSpec(Model, frozen=True):
    """The cluster's settings.

    Nodes that have joined or returned receive tasks from other nodes after `rebalance_after_s`. A value of 0 disables
    this, as it does for `remove_dead_managers_after_s`. With `autolock`, a restarted manager needs the unlock key.

    Networks without a subnet get one of `default_addr_mask` bits from `default_addr_pools` (empty:
    `DEFAULT_ADDR_POOL`). Overlay traffic uses the UDP port `data_path_port` (0: the default). These three are fixed
    when the cluster is created.

    With `mesh`, task traffic between nodes goes through WireGuard. An update without it leaves the mesh as it is.

    With `firewall`, every node keeps the swarm's rules in its host's ufw. An update with None changes nothing.

    `defaults` decides a service's omitted update order, failure action and restart policy: swarmpy's safe values or
    Docker's. If it is unspecified, a new cluster gets the safe defaults, an update changes nothing, and a stored
    cluster has Docker's.
    """

    name: str = "default"
    labels: dict[str, str] = {}
    heartbeat_period_s: float = 2.0
    task_history_limit: int = 5
    node_cert_expiry_s: float = 90 * 86400.0
    snapshot_interval: int = 10_000
    keep_old_snapshots: int = 0
    remove_dead_managers_after_s: float = 0.0
    default_addr_pools: tuple[str, ...] = ()
    default_addr_mask: int = 24
    rebalance_after_s: float = 0.0
    autolock: bool = False
    data_path_port: int = 0
    edge: EdgeSpec = DEFAULT_EDGE
    access: AccessSpec = DEFAULT_ACCESS
    logs: LogSettings = DEFAULT_LOG_SETTINGS
    mesh: MeshSpec | None = None
    defaults: Defaults = Defaults.UNSPECIFIED
    firewall: bool | None = None

    @property
    def has_safe_defaults(self) -> bool:
        return self.defaults is Defaults.SAFE


class Cluster(Model, frozen=True):
    """The stored cluster object.

    `feature_level` is the lowest level among the managers; nothing that needs a higher one is written. `next_raft_id`
    is the Raft member id for the next manager. `data_key` encrypts secret data; it is created with the first secret and
    only managers see it. `network_keys` are created with the first encrypted network and sent only to nodes with tasks
    on such networks. `unlock_key` encrypts the managers' data on disk while autolock is on; `former_unlock_keys`,
    oldest first, are kept for managers that do not have it yet.

    The API writes all fields, with these exceptions. The leader's `members` loop and the join handler write
    `feature_level` and `next_raft_id`, its `network keys` loop writes `network_keys`, and its `rotations` loop
    completes rotations of the root CA and the unlock key. `MeshStatus` names its own writers. A recovery writes
    `recovered_at`, and so does the API when an admin accepts older state.

    `finalized_revision` is the store revision at which state from before 0.9.0 was raised to level 13, or else 0. A
    service's directories are backed up once it has been deployed after that. Only 0.9.0 uses `unprotected_until`.

    `is_drill` marks a copy that runs no schedules and confines its tasks. A restore sets it, and the
    API clears it. `isolated_stacks` (feature level 14) have copied data, and their tasks are confined too. The deploy
    that copies the data adds a stack, and only an admin removes it: its volumes outlive its services.
    """

    id: str
    spec: ClusterSpec = ClusterSpec()
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    root_ca: RootCA = RootCA()
    join_tokens: JoinTokens = JoinTokens()
    feature_level: int = 1
    next_raft_id: int = 2
    data_key: bytes = b""
    network_keys: KeyRing = ()
    unlock_key: str = ""
    former_unlock_keys: tuple[str, ...] = ()
    mesh_status: MeshStatus = MeshStatus()
    recovered_at: float = 0.0
    unprotected_until: float = 0.0
    finalized_revision: int = 0
    is_drill: bool = False
    isolated_stacks: tuple[str, ...] = ()

    @property
    def identity(self) -> str:
        """The cluster id plus the time of the last recovery. It distinguishes a recovered swarm from the original."""
        return f"{self.id}.{self.recovered_at * 1000:.0f}" if self.recovered_at else self.id

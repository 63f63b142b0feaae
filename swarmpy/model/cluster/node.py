"""The stored node object: the user's spec, the node's self-description and its status.

This module also answers, for every component, whether a node can be reached and whether it takes new tasks:

    the node is          is_reachable   is_ready   is_in_service   takes_tasks   takes_tasks_now
    ready and active     yes            yes        yes             yes           yes
    restarting           yes            no         yes             yes           no
    cordoned             yes            yes        yes             no            no
    outdated             yes            yes        yes             no            no
    paused or drained    yes            yes        no              no            no
    down                 no             no         no              no            no

If several rows apply, "no" wins. `swarmpy.model.workload.absence` decides what happens to the tasks of a node that is
down.
"""

import enum
from collections.abc import Iterable
from typing import Final, TypeGuard

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.cluster.firewall import FirewallReport
from swarmpy.model.cluster.host_programs import ProgramFault
from swarmpy.model.cluster.reboot import REBOOT_REQUIRED, NodeReboot, RebootStep
from swarmpy.model.cluster.version_order import is_outdated_release
from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.networking.mesh import MeshReport
from swarmpy.model.spec.service_spec import NO_RESOURCES, Resources
from swarmpy.model.states import Availability, NodeRole, NodeState
from swarmpy.util.addresses import is_ip_address, is_private_address

DEVICE_PREFIX: Final = "device:"
"""Prefix of the capability to give containers a device, or all devices in a directory. The path follows."""

VOLUME_DRIVER_PREFIX: Final = "volume-driver:"
"""Prefix of the capability to mount volumes of the named driver. `local` needs none."""

RUNC: Final = "runc"
CRUN: Final = "crun"
DEFAULT_RUNTIME_PREFIX: Final = "default-runtime:"
"""Prefix of the capability that names a node's default runtime, unless that is `runc`."""
RUNTIME_PREFIX: Final = "runtime:"
"""Prefix of the capability to run containers with the named runtime. `runc` needs none."""

RESOURCE_PREFIX: Final = "resource:"
"""Prefix of a named generic resource, such as `resource:gpu=GPU-1a`. The count is in the node's `Resources`."""

LATEST: Final = ":latest"
"""An optional suffix of a driver name, which is ignored."""


class Capability(enum.StrEnum):
    """A feature that a node supports. Tasks are scheduled only on nodes with all the capabilities they need.

    PRIVILEGED: the administrator allows containers that are not isolated from the host.
    ENCRYPTION: encrypted overlay networks.
    MACVLAN: macvlan networks.
    EDGE: serving routes, which needs HAProxy.
    UPGRADE: the node runs from a release archive, so managers can upgrade it. It may still decline.
    REBOOT: managers may reboot the node.
    MESH: taking part in a WireGuard mesh, which needs root, `wg`, and the kernel's module or wireguard-go.
    """

    PROCESS = "process"
    CONTAINER = "container"
    LIMIT_MEMORY = "limit-memory"
    LIMIT_CPU = "limit-cpu"
    LIMIT_PIDS = "limit-pids"
    SWITCH_USER = "switch-user"
    LOW_PORTS = "low-ports"
    DATA_PLANE = "data-plane"
    NETWORK = "network"
    ENCRYPTION = "encryption"
    MACVLAN = "macvlan"
    PRIVILEGED = "privileged"
    EDGE = "edge"
    FORWARD_AUTH = "forward-auth"  # COMPAT(0.11.0): without it, a leader of 0.9.0 closes routes with forward auth
    UPGRADE = "upgrade"
    REBOOT = "reboot"
    MESH = "mesh"


class Platform(Model, frozen=True):
    os: str = ""
    arch: str = ""

    @property
    def machine(self) -> str:
        """The architecture as `uname -m` and release archives spell it."""
        return "aarch64" if self.arch == "arm64" else self.arch


class NodeSpec(Model, frozen=True):
    """The user-defined settings of a node."""

    name: str = ""
    labels: dict[str, str] = {}
    role: NodeRole = NodeRole.WORKER
    availability: Availability = Availability.ACTIVE


class NodeDescription(Model, frozen=True):
    """The description that a node sends when it opens a session.

    `container_runtime` (such as `containerd 1.6.20`) and `storage_driver` are empty if the runtime is missing or
    unresponsive. `subnets` (CIDR) are the host's routed subnets, which cluster networks avoid. `firewall_problems` has
    a message, with its fix, for each firewall on the host that blocks task traffic. `image_port` is where the node
    serves swarm images to other nodes, on its data address; 0 if it cannot. `firewall` is set once the node has
    checked its ufw, in a swarm that manages its firewalls. `program_faults` has the host's programs that are missing or
    broken, whether or not the swarm uses them. `addresses` are those from which the host and its containers can connect
    to other hosts.
    """

    hostname: str = ""
    platform: Platform = Platform()
    resources: Resources = NO_RESOURCES
    engine_labels: dict[str, str] = {}
    engine_version: str = ""
    capabilities: tuple[str, ...] = ()
    container_runtime: str = ""
    storage_driver: str = ""
    subnets: tuple[str, ...] = ()
    firewall_problems: tuple[str, ...] = ()
    image_port: int = 0
    mesh: MeshReport | None = None
    firewall: FirewallReport | None = None
    program_faults: tuple[ProgramFault, ...] = ()
    addresses: tuple[str, ...] = ()

    @property
    def ufw_problem(self) -> str:
        """Why the node's ufw is not in force, with the fix. It applies only if the swarm manages its firewalls."""
        if self.firewall is None and self.is_outdated:
            return f"it runs release {self.engine_version}, which is too old for this swarm: upgrade it"
        return self.firewall.problem if self.firewall else ""

    @property
    def is_outdated(self) -> bool:
        """Whether the node has reported a release that is too old for this swarm.

        It keeps its running tasks, and gets no new ones. A node that has never connected has reported no release.
        """
        return bool(self.engine_version) and is_outdated_release(self.engine_version)


class DrainImpact(Model, frozen=True):
    """The effects that draining a node would have.

    `warnings` says what the drain would interrupt or leave behind. `volumes` lists the local volumes of the replicas on
    that node.
    """

    warnings: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()


class NodeMesh(Model, frozen=True):
    """A node's place in the mesh, written by the leader's mesh loops.

    Attributes:
        address: the node's mesh address, which never changes; empty if it has not been admitted yet.
        public_key: the key that other nodes accept for that address; empty while the node is refused.
        is_active: the node must use `address` as its data address.
        former_address: its data address outside the mesh, while the swarm is being converted.
        problem: why the managers refuse the node, with the fix.
        turn: the progress of the node's switch to the mesh, which goes through the same steps as a reboot. At the step
            REBOOTING, the node changes its address.
    """

    address: str = ""
    public_key: str = ""
    is_active: bool = False
    former_address: str = ""
    problem: str = ""
    turn: NodeReboot | None = None

    def as_required(self) -> "NodeMesh":
        """Return a copy for a node that must use only the mesh: it is active, and no switch is in progress."""
        return msgspec.structs.replace(self, is_active=True, former_address="", turn=None)


class ManagerStatus(Model, frozen=True):
    """A manager's Raft membership, written by the leader's `members` loop and the join handler.

    `raft_id` is its Raft member id and is never reused. A `learner` has no vote until it has caught up.
    """

    raft_id: int = 0
    addr: str = ""
    leader: bool = False
    reachable: bool = False
    learner: bool = False
    feature_level: int = 1


class UnservedPort(Model, frozen=True):
    """A published port that a node cannot serve, with the reason. `address` is the intended bind address."""

    port: int
    transport: Transport = Transport.TCP
    address: str = ""
    reason: str = ""


class NodeSecurity(Model, frozen=True):
    """The certificate and key status that a node reports.

    `issuer` is the digest of the root CA that issued its certificate, and `trusted` that of the root it trusts.
    `expires_at` is the certificate's expiry as a Unix timestamp. `unlock_key` is the id of the key that locks the
    node's manager data on disk, or empty.
    """

    issuer: str = ""
    trusted: str = ""
    expires_at: float = 0.0
    unlock_key: str = ""


class AbsenceCause(enum.StrEnum):
    """Why a node is down.

    SILENT: its heartbeats have stopped. It may still run its tasks.
    NETWORK: its heartbeats stopped together with those of most workers, so the network is the likely cause.
    OFF: it runs no tasks. It has left the swarm, or an admin has confirmed that it is off.
    """

    SILENT = "silent"
    NETWORK = "network"
    OFF = "off"


class NodeAbsence(Model, frozen=True):
    """What the managers know about a node that is down. `since` is the Unix time at which it was marked down."""

    since: float = 0.0
    cause: AbsenceCause = AbsenceCause.SILENT


class CloneState(enum.StrEnum):
    """What an admin has decided about a clone. A clone runs nothing unless it is KEPT.

    A machine is SUSPECTED from the return of an earlier boot until it is heard again, since it may no longer exist.
    """

    SUSPECTED = "suspected"
    UNDECIDED = "undecided"
    REJECTED = "rejected"
    KEPT = "kept"


class NodeClone(Model, frozen=True):
    """A second machine with a node's identity.

    `id` is the boot id that the machine had when it was refused, at the Unix time `since`. The machine stores that id,
    so it is recognized after a reboot.
    """

    id: str
    addr: str = ""
    since: float = 0.0
    state: CloneState = CloneState.UNDECIDED


class NodeSilences(Model, frozen=True):
    """The nodes that are silent but not yet marked down. It is stored so that a new leader can continue the timers.

    `silent_s` is the time for which leaders have not heard from each node. `partitioned` has the nodes that fell silent
    together with most workers.
    """

    id: str
    version: int = 0
    silent_s: dict[str, float] = {}
    partitioned: tuple[str, ...] = ()


class Node(Model, frozen=True):
    """A stored node.

    `spec.role` is the desired role; `manager` is set if the node actually is a manager. `version` is the store revision
    of the last change and `spec_revision` that of the last spec change. An update based on `spec_revision` or later
    does not conflict.

    The API writes `spec`. The dispatcher writes `description`, `state`, `message`, the addresses, `boot_id`,
    `unserved_ports` and `security`. `user_port_problem` is the reason why a manager does not serve the user port.
    The dispatcher also writes `former_hostnames`, case-folded and newest first, which constraints still match.
    `reboot` is set from the request for a reboot until its end. The dispatcher sets `absence` while the node is down,
    and the API changes its cause for an admin; read it through `swarmpy.model.workload.absence`.
    The dispatcher writes `former_boot_ids`, newest first, and adds to `clones`; the API sets their states.

    In a swarm with a mesh, the leader's mesh loops write `mesh`, and the dispatcher writes `observed_addr`, the
    source address of the node's session.
    """

    id: str
    spec: NodeSpec = NodeSpec()
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    description: NodeDescription = NodeDescription()
    state: NodeState = NodeState.UNKNOWN
    message: str = ""
    addr: str = ""
    data_addr: str = ""
    boot_id: str = ""
    manager: ManagerStatus | None = None
    spec_revision: int = 0
    unserved_ports: tuple[UnservedPort, ...] = ()
    security: NodeSecurity | None = None
    user_port_problem: str = ""
    reboot: NodeReboot | None = None
    mesh: NodeMesh | None = None
    observed_addr: str = ""
    former_hostnames: tuple[str, ...] = ()
    absence: NodeAbsence | None = None
    former_boot_ids: tuple[str, ...] = ()
    clones: tuple[NodeClone, ...] = ()

    @property
    def role(self) -> NodeRole:
        """The effective role, as in the node's certificate. A demoted node stays a manager until it has left Raft."""
        return NodeRole.MANAGER if self.manager is not None else self.spec.role

    @property
    def name(self) -> str:
        """The display name: the name in the spec, or else the host name."""
        return self.spec.name or self.description.hostname

    @property
    def outdated_message(self) -> str:
        """The error for a request that needs a node whose release is too old, with the fix; otherwise empty."""
        if not self.description.is_outdated:
            return ""
        return (
            f"node {self.name} runs release {self.description.engine_version}, which is too old for this swarm: "
            "upgrade it as `swarmpy alert issues` describes"
        )

    @property
    def own_addresses(self) -> tuple[str, ...]:
        """The node's two addresses, followed by those of its host's other interfaces."""
        return tuple(dict.fromkeys((self.addr, self.data_addr, *self.description.addresses)))

    @property
    def is_on_mesh(self) -> bool:
        """Whether the node uses its mesh address as its data address, and other nodes accept its key."""
        return self.mesh is not None and bool(self.mesh.public_key) and self.data_addr == self.mesh.address

    @property
    def uses_mesh_device(self) -> bool:
        """Whether the node reports that it uses its mesh address.

        The managers may have no record of the mesh, if they were restored from a snapshot that predates it.
        """
        report = self.description.mesh
        return report is not None and bool(report.address) and report.address == self.data_addr

    @property
    def is_off_mesh(self) -> bool:
        """Whether the node has to be on the mesh but is not. It then has no tasks, endpoints or routes."""
        return self.mesh is not None and self.mesh.is_active and not self.mesh.former_address and not self.is_on_mesh

    @property
    def mesh_problem(self) -> str:
        """Why the node cannot take part in a mesh, with the fix; empty if no problem is known."""
        if self.mesh is not None and self.mesh.problem:
            return self.mesh.problem
        if self.description.mesh is not None and self.description.mesh.problem:
            return self.description.mesh.problem
        capabilities = self.description.capabilities
        # A node without the PROCESS capability is new or shutting down, so a missing MESH capability proves nothing.
        if Capability.MESH in capabilities or Capability.PROCESS not in capabilities:
            return ""
        if self.description.is_outdated:
            return f"it runs release {self.description.engine_version}, which is too old for this swarm: upgrade it"
        return "it cannot run WireGuard: install the package wireguard-tools, and see `swarmpy info` there"

    @property
    def mesh_text(self) -> str:
        """The node's state in the mesh as users see it; empty if the swarm has none."""
        if self.mesh is None:
            return ""
        if self.mesh.turn is not None:
            return "switching" if self.mesh.turn.step is RebootStep.REBOOTING else self.mesh.turn.step.value
        if self.is_on_mesh:
            return "active"
        if self.mesh_problem:
            return "failed"
        if self.is_down:
            return "pending"
        return "prepared" if self.is_prepared_for_mesh and not self.mesh.is_active else "joining"

    @property
    def mesh_message(self) -> str:
        """What the node's switch to the mesh waits for, or else its `mesh_problem`."""
        turn = None if self.mesh is None else self.mesh.turn
        return (turn.message if turn else "") or self.mesh_problem

    @property
    def mesh_endpoints(self) -> tuple[str, ...]:
        """The addresses at which WireGuard peers may reach the node: its own, then the one that managers see."""
        own = () if self.description.mesh is None else self.description.mesh.endpoints
        return tuple(dict.fromkeys(filter(None, (*own, self.observed_addr))))

    @property
    def is_prepared_for_mesh(self) -> bool:
        """Whether the node has been admitted to the mesh, and has set up its device."""
        mesh, report = self.mesh, self.description.mesh
        return mesh is not None and report is not None and bool(mesh.public_key) and report.address == mesh.address

    @property
    def is_down(self) -> bool:
        """Whether the managers have lost contact with the node, so that all it has reported may be out of date."""
        return self.state is NodeState.DOWN

    @property
    def is_ready(self) -> bool:
        """Whether the node is connected, so that it can answer a request now."""
        return self.state is NodeState.READY

    @property
    def is_restarting(self) -> bool:
        """Whether the node's swarmpyd has stopped, left its tasks running, and is expected back."""
        return self.state is NodeState.UNKNOWN

    @property
    def is_unconfirmed(self) -> bool:
        """Whether the swarm was restored from a snapshot, and the node has neither connected nor been marked down."""
        return self.is_restarting and not self.boot_id

    @property
    def status_text(self) -> str:
        """The state as users see it."""
        return "Restarting" if self.is_restarting and not self.is_unconfirmed else self.state.name.title()

    @property
    def reboot_step(self) -> RebootStep | None:
        return None if self.reboot is None else self.reboot.step

    @property
    def maintenance(self) -> NodeReboot | None:
        """The progress of the node's switch to the WireGuard mesh, or else of its reboot. Both affect tasks alike."""
        return (self.mesh and self.mesh.turn) or self.reboot

    @property
    def maintenance_step(self) -> RebootStep | None:
        return None if (maintenance := self.maintenance) is None else maintenance.step

    @property
    def is_cordoned(self) -> bool:
        """Whether maintenance or absence from the mesh keeps new tasks off the node, even if it is set to active."""
        steps = (RebootStep.DRAINING, RebootStep.STOPPING, RebootStep.REBOOTING)
        return self.maintenance_step in steps or self.is_off_mesh

    @property
    def cordon_reason(self) -> str:
        """Why the node is cordoned, as a phrase that completes "the node is ..."; empty if it is not cordoned."""
        if not self.is_cordoned:
            return ""
        if self.is_off_mesh:
            return "not on the mesh"
        return "being rebooted" if self.maintenance is self.reboot else "moving to the mesh"

    @property
    def is_drained(self) -> bool:
        return self.spec.availability is Availability.DRAIN

    @property
    def is_in_service(self) -> bool:
        """Whether long-term plans, such as where data will live, can count on the node. Cordons are temporary."""
        return not self.is_down and self.spec.availability is Availability.ACTIVE

    @property
    def takes_tasks(self) -> bool:
        """Whether a new task can start on the node, at the latest when its swarmpyd has restarted."""
        return self.is_in_service and not self.is_cordoned and not self.description.is_outdated

    @property
    def takes_tasks_now(self) -> bool:
        """Whether the scheduler may assign a task to the node."""
        return self.is_ready and self.takes_tasks

    @property
    def out_of_service_reason(self) -> str:
        """Why `is_in_service` is false, as a word that completes "the node is ..."; otherwise empty."""
        if self.is_in_service:
            return ""
        return "down" if self.is_down else "drained" if self.is_drained else "paused"

    @property
    def no_tasks_reason(self) -> str:
        """Why `takes_tasks` is false, as a phrase that completes "the node is ..."; otherwise empty."""
        outdated = "on a release that is too old" if self.description.is_outdated else ""
        return self.cordon_reason or self.out_of_service_reason or outdated

    @property
    def is_away_for_reboot(self) -> bool:
        """Whether the node is expected to be unreachable."""
        return self.reboot is not None and self.reboot.step is RebootStep.REBOOTING and not self.reboot.is_canceled

    @property
    def requires_reboot(self) -> bool:
        """Whether the node's system asks for a reboot, usually after a kernel update."""
        return REBOOT_REQUIRED in self.description.capabilities

    @property
    def reboot_text(self) -> str:
        """The step of the node's reboot as users see it, or else `required` or ""."""
        return self.reboot.status_text if self.reboot else "required" if self.requires_reboot else ""

    @property
    def may_serve_clients(self) -> bool:
        """Whether the node has a load balancer, gets endpoints and is not down."""
        has_data_plane = Capability.DATA_PLANE in self.description.capabilities
        return not self.is_down and has_data_plane and not self.is_off_mesh


def is_reachable(node: Node | None) -> TypeGuard[Node]:
    """Return whether a node is neither removed (None) nor down. A restarting node counts, since it is back soon."""
    return node is not None and not node.is_down


def client_addresses(node: Node, reported: Iterable[str] = ()) -> tuple[str, ...]:
    """Return the addresses at which clients may reach a node: at least one, and the public IPv4 ones first.

    Behind 1:1 NAT, a node's own address is private, and only its advertised or observed one is public.

    Args:
        reported: further addresses of its interfaces.
    """
    advertised = "" if node.manager is None else node.manager.addr.rpartition(":")[0].strip("[]")
    known = dict.fromkeys(filter(is_ip_address, (node.addr, advertised, *reported, node.observed_addr)))
    return tuple(sorted(known, key=lambda address: ":" in address or is_private_address(address))) or (node.addr,)


def turn_key(node: Node, *, is_leader: bool) -> tuple[bool, bool, bool, str]:
    """Return the key that orders nodes for an operation that handles one node at a time.

    Workers go first, since they are the least risky. The leader goes last, so that leadership changes only once.
    """
    return node.is_down, node.manager is not None, is_leader, node.name


def with_spec(node: Node, spec: NodeSpec, *, revision: int, now_s: float) -> Node:
    """Return the node with a new spec, written by the transaction at `revision`."""
    return msgspec.structs.replace(node, spec=spec, spec_revision=revision, updated_at=now_s)

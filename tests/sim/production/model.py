"""The stack under test, and what its users know and expect of it."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.client.tracker import ProgressTracker
from swarmpy.manager.access.caller import LOCAL_ADMIN, Principal
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.networking.port_sources import ANY
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.networking.route_options import ForwardAuthSpec
from swarmpy.model.spec.secret_variables import variable_reference
from swarmpy.model.spec.service_spec import (
    STACK_LABEL,
    ContainerSpec,
    EndpointSpec,
    FileReference,
    Healthcheck,
    Mount,
    PortSpec,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import MountType, UpdateOrder
from swarmpy.model.workload.service import RegistryAuth, Service
from tests.sim.production.cluster import SimulatedCluster
from tests.sim.production.lineage import Lineage
from tests.sim.production.waiver import Waiver
from tests.sim.production.worker import listening_port

STACK = "shop"
WEB, DATABASE, QUORUM = SERVICE_NAMES = ("shop_web", "shop_db", "shop_etcd")
RENAMED_DATABASE = "shop_postgres"
DATA, MEDIA, CERTS = "shop_data", "shop_media", "shop_certs"
PASSWORD_VARIABLE = "PASSWORD"
SECRET, SITE, REGISTRY = "shop_password", "shop.example", "registry.example"
SITE_PORT, METRICS_PORT = 8080, 9100
"""Published ports. The second has a target of its own, so adding it creates a version."""
OFFICE = ("192.0.2.0/24",)

ADMIN = LOCAL_ADMIN
DEPLOYER = Principal(
    "ci",
    (
        Grant(
            Role.DEPLOYER, (STACK,), (f"port={SITE_PORT}", f"port={METRICS_PORT}", f"host={SITE}", "host=www.example")
        ),
    ),
)
OPERATOR = Principal("on-call", (Grant(Role.OPERATOR, (STACK,)),))


class LiveSettings(NamedTuple):
    """The settings of the web service that only commands of their own change, so that no undo may."""

    replicas: int = 2
    hosts: frozenset[str] = frozenset({SITE})
    is_restricted: bool = False
    published: frozenset[int] = frozenset()
    has_login: bool = False

    @classmethod
    def of(cls, spec: ServiceSpec) -> LiveSettings:
        is_restricted = any(route.allow for route in spec.routes if route.host == SITE)
        hosts = frozenset(route.host for route in spec.routes)
        published = frozenset(port.published for port in spec.endpoint.ports)
        return cls(spec.mode.replicas, hosts, is_restricted, published, any(r.forward_auth for r in spec.routes))

    def applied_to(self, spec: ServiceSpec) -> ServiceSpec:
        """Return the spec with these settings, on the port on which its image listens."""
        port = listening_port(spec.task.container.image)
        restrictions = {"allow": OFFICE, "forward_auth": ForwardAuthSpec(spec.name, port) if self.has_login else None}
        routes = tuple(
            RouteSpec(host, port, tls=TlsMode.INTERNAL, **(restrictions if self.is_restricted and host == SITE else {}))
            for host in sorted(self.hosts)
        )
        targets = {SITE_PORT: port, METRICS_PORT: METRICS_PORT}
        lists = {SITE_PORT: (ANY,), METRICS_PORT: ()}  # a restricted route's target needs a list to be published
        ports = (PortSpec(targets[number], number, allow=lists[number]) for number in sorted(self.published))
        endpoint = EndpointSpec(ports=tuple(ports))
        return replace(spec, mode=ServiceMode(replicas=self.replicas), routes=routes, endpoint=endpoint)


class Undoable(NamedTuple):
    """A service before and after a deploy."""

    before: Service
    after: Service


@dataclass
class Model:
    """Attributes:
    services: the names of the stack's services.
    data_nodes: by volume, the node on which a task last used it.
    excused: volumes that a task may leave behind, because a command warned of it or their node was lost.
    left_behind: services that run without their data, and whose users have not acknowledged that.
    waits: by service, the client that waits for the latest command.
    doomed: the ids of the stack deploys that must never be listed as a success.
    violations: what observers noticed inside the control loops, which must not see an exception.
    payloads: by image, the files that were deployed with it.
    unprotected: the volumes whose services fail over without them.
    gave_up_data: whether any task has started without its newest data.
    waiver: the exceptions from rule 3 that `service proceed` has made.
    is_restoring_state: whether the swarm is just returning to an earlier state.
    undoable: the latest deploy that changed a service, until `stack rollback` has undone it.
    is_build_overtaken: whether a deploy has begun since the slow build started.
    archives: by the id of an import, the last write in its archive.
    corrupt_writes: a task crashes if its volume has one of these. `good_backup` is the id of an earlier backup.
    disturbed: the ids of the transfers that have a reason to fail.
    drained_destinations: the ids of the transfers whose node was drained while they could still go back.
    older_than_restarts: the ids of the transfers that began while no node was to be restarted.
    started, overlapping: how many long operations were started, and how many of them during another.
    """

    live: LiveSettings = field(default_factory=LiveSettings)
    data_nodes: dict[str, str] = field(default_factory=dict)
    excused: set[str] = field(default_factory=set)
    left_behind: set[str] = field(default_factory=set)
    waits: dict[str, ProgressTracker] = field(default_factory=dict)
    doomed: set[str] = field(default_factory=set)
    violations: list[str] = field(default_factory=list)
    services: list[str] = field(default_factory=lambda: list(SERVICE_NAMES))
    payloads: dict[str, list[str]] = field(default_factory=lambda: {image(0): []})
    lineage: Lineage = field(init=False)
    unprotected: set[str] = field(default_factory=set)
    gave_up_data: bool = False
    waiver: Waiver = field(default_factory=lambda: Waiver(QUORUM))
    is_restoring_state: bool = False
    undoable: Undoable | None = None
    is_build_overtaken: bool = False
    archives: dict[str, int] = field(default_factory=dict)
    corrupt_writes: set[int] = field(default_factory=set)
    good_backup: str = ""
    disturbed: set[str] = field(default_factory=set)
    drained_destinations: set[str] = field(default_factory=set)
    older_than_restarts: set[str] = field(default_factory=set)
    started: int = 0
    overlapping: int = 0
    log: list[str] = field(default_factory=list)
    next_number: Callable[[], int] = field(default_factory=lambda: itertools.count(1).__next__)

    @property
    def database(self) -> str:
        return self.services[SERVICE_NAMES.index(DATABASE)]

    def volumes_of(self, cluster: SimulatedCluster, service: str) -> list[str]:
        sources = [mount.source for mount in cluster.service(service).spec.task.container.mounts]
        return [
            one for one in sorted(self.lineage.newest) for source in sources if one.startswith(source.split("{")[0])
        ]

    def users_of(self, cluster: SimulatedCluster, volume: str) -> list[str]:
        """Return the services that stop if a volume is moved."""
        together = set(self.kept_with(volume))
        return [name for name in self.services if together.intersection(self.volumes_of(cluster, name))]

    def kept_with(self, volume: str) -> list[str]:
        """Return the volumes that must be on one node with this one, including itself."""
        return [MEDIA, CERTS] if volume in (MEDIA, CERTS) else [volume]

    def backed_up(self, cluster: SimulatedCluster) -> list[str]:
        return [name for name in self.services if cluster.service(name).spec.backup]

    def update_protection(self, cluster: SimulatedCluster) -> None:
        """Note the volumes that no setting protects now. They stay in the set, since a task may be on its way."""
        for volume in self.lineage.newest.keys() & {DATA, MEDIA, CERTS}:
            specs = [cluster.service(name).spec for name in self.users_of(cluster, volume)]
            if all(spec.task.placement.volume_affinity for spec in specs):
                self.unprotected.add(volume)

    def disturb(self, cluster: SimulatedCluster, volume: str) -> None:
        self.disturbed.update(transfer.id for transfer in cluster.transfers() if volume in transfer.volumes)

    def note_outage(self, cluster: SimulatedCluster, node: str) -> None:
        self.excused.update(cluster.workers[node].volumes)
        self.disturbed.update(one.id for one in cluster.transfers() if node in (one.node_id, one.old_node_id))

    def note_deletion(self, cluster: SimulatedCluster, node: str) -> None:
        """Call this after a fault or a command has deleted volumes on a node."""
        self.left_behind.clear()
        self.disturbed.update(one.id for one in cluster.transfers() if node in (one.node_id, one.old_node_id))

    def note_cancel(self, cluster: SimulatedCluster) -> None:
        """Call this after a command that may have canceled a drain, or a reboot for which a transfer was waiting."""
        self.drained_destinations.clear()
        for worker in (one for one in cluster.workers.values() if one.returns_at):
            self.disturbed.update(
                one.id for one in cluster.transfers() if worker.name in (one.node_id, one.old_node_id)
            )

    def note_start(self, cluster: SimulatedCluster, name: str) -> None:
        self.started += 1
        self.overlapping += bool(cluster.operations().keys() - {name})


def credentials(number: int) -> RegistryAuth:
    return RegistryAuth(REGISTRY, "ci", f"password-{number}")


def image(number: int, port: int = 8000, *, crashes: bool = False) -> str:
    return f"{REGISTRY}/app:{number}-{port}{'-crash' if crashes else ''}"


def initial_spec(name: str) -> ServiceSpec:
    password = FileReference(SECRET) if name == QUORUM else variable_reference(SECRET, PASSWORD_VARIABLE)
    container = ContainerSpec(image=image(0), readiness=Healthcheck(test=("CMD", "check")), secrets=(password,))
    spec = ServiceSpec(name=name, labels={STACK_LABEL: STACK}, task=TaskSpec(container=container))
    if name == WEB:
        return LiveSettings().applied_to(replace(spec, update=UpdateConfig(order=UpdateOrder.START_FIRST)))
    source, replicas = (DATA, 1) if name == DATABASE else ("shop_member{{.Task.Slot}}", 3)
    container = replace(container, mounts=(Mount(type=MountType.VOLUME, source=source, target="/data"),))
    return replace(spec, task=TaskSpec(container=container), mode=ServiceMode(replicas=replicas))

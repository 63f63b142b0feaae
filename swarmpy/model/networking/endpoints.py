"""Service discovery data for each node's data plane: services, their ports and their backends.

The leader's dispatcher derives it from stored objects; it is not stored itself. An update is encoded once
(MessagePack), passes through each worker as opaque bytes, and is decoded only by the data planes.
"""

import enum
from collections.abc import Iterable, Sequence
from functools import cache
from typing import Final

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.networking.mesh import MeshConfig, MeshPeer
from swarmpy.model.networking.network import NetworkAddress, NetworkRow

EPHEMERAL_PORTS: Final = range(32768, 61000)
"""Linux's default range for a socket that asks for any port. The next process is unlikely to get the same port."""
LISTEN_TIMEOUT_S: Final = 300.0
"""How long a new task may take to listen where its predecessor did, unless its service sets a deadline."""
WAKE_TIMEOUT_S: Final = 60
"""How long a client waits for a task of a service that scales to zero, is being updated, or has no primary."""
WAKE_CLIENTS_PER_S: Final = 400
"""The rate at which a node connects waiting clients to a service that has got a task again.

The limit applies to each port separately, and to routes.
"""


class Transport(enum.IntEnum):
    """The transport protocol of a port."""

    TCP = 0
    UDP = 1


class AppProtocol(enum.IntEnum):
    """Whether the load balancer proxies a connection as a byte stream or as HTTP/1.1 messages."""

    TCP = 0
    HTTP = 1


class PublishMode(enum.IntEnum):
    """Where a port is published: on every node through the load balancer, or only on the task's node."""

    INGRESS = 0
    HOST = 1


class _PortSources(Model, frozen=True, kw_only=True):
    """Keeps `allow` out of the positional arguments, where it would come before those of `PortSpec`."""

    allow: tuple[str, ...] = ()


class ServicePort(_PortSources, frozen=True):
    """A service port that the load balancer serves.

    `published` is the port on every node, or 0 if the port is reachable only through the VIP. It is bound to `address`
    on the nodes that have that address, and by default to the node's data address. `proxy_protocol` is the version of
    the PROXY header that passes the client's address to the task, 0 for none. `allow` restricts the clients of the
    published port; see `swarmpy.model.networking.port_sources`.
    """

    target: int
    published: int = 0
    transport: Transport = Transport.TCP
    app_protocol: AppProtocol = AppProtocol.TCP
    mode: PublishMode = PublishMode.INGRESS
    name: str = ""
    address: str = ""
    proxy_protocol: int = 0


WILDCARD_ADDRESS: Final = "0.0.0.0"


def addresses_conflict(first: str, other: str) -> bool:
    """Return whether two bind addresses conflict. An empty one, the node's data address, may conflict with any."""
    return first == other or not {"", WILDCARD_ADDRESS}.isdisjoint((first, other))


def published_ports_conflict(first: ServicePort, other: ServicePort) -> bool:
    """Return whether the published ports of two services conflict.

    Two host-mode ports never conflict, because their tasks are placed on different nodes.
    """
    return (
        0 < first.published == other.published
        and first.transport is other.transport
        and addresses_conflict(first.address, other.address)
        and not PublishMode.HOST is first.mode is other.mode
    )


class TargetPort(Model, frozen=True):
    """A port of a task, as its service's spec names it."""

    port: int
    transport: Transport = Transport.TCP

    def __str__(self) -> str:
        return f"{self.port}/{self.transport.name.lower()}"


class RedirectScope(Model, frozen=True):
    """The redirects that a smoke test follows: those to its own host, for a path that would reach the same service.

    Attributes:
        path: the path of the tested route.
        other_paths: the paths below it that other routes serve.
        restores_prefix: whether the route puts its stripped prefix back into a task's redirects.
        has_worked: an earlier task of this version has found that the previous version's redirects end well.
    """

    path: str = "/"
    other_paths: tuple[str, ...] = ()
    restores_prefix: bool = False
    has_worked: bool = False


class SmokeTest(Model, frozen=True):
    """An HTTP request that tests a new task's `port`. The response is compared with that of an old task.

    Attributes:
        scheme, prefix: what a route would put into `X-Forwarded-Proto` and `X-Forwarded-Prefix`.
        is_http: whether the port is known to speak HTTP. If not, it is tested only if the previous version
            spoke HTTP on it.
        previous_status: the last stored status of the previous version, in case none of its tasks responds.
        only_warns: whether the task becomes ready even if this test fails.
        redirects: set in an update.
    """

    port: int
    host: str = "localhost"
    path: str = "/"
    reference_address: str = ""
    reference_port: int = 0
    scheme: str = ""
    prefix: str = ""
    is_http: bool = False
    previous_status: int = 0
    only_warns: bool = False
    redirects: RedirectScope | None = None

    @property
    def headers(self) -> dict[str, str]:
        """The request's headers, as a task would receive them from a browser."""
        headers = {"Host": self.host, "Accept": "text/html,*/*;q=0.8"}
        if self.scheme:
            headers |= {"X-Forwarded-Proto": self.scheme, "X-Forwarded-For": "192.0.2.1"}
        if self.prefix:
            headers["X-Forwarded-Prefix"] = self.prefix
        return headers


class PortHistory(Model, frozen=True):
    """The target ports on which a task's predecessor did and did not listen. Both are empty for a slot's first task.

    A task without a health check becomes ready only once it has kept running for `probation_s` after opening its ports.
    With or without a health check, the task must also pass `smoke_test`, if that is set.

    A container must also listen on the `expected` TCP ports or, with `awaits_any_port`, on any port. These need not be
    target ports. Its node waits for that for at most `listen_timeout_s`. See `manager/policy/expected_ports.py`.
    """

    served: tuple[TargetPort, ...] = ()
    unused: tuple[TargetPort, ...] = ()
    probation_s: float = 0.0
    smoke_test: SmokeTest | None = None
    expected: tuple[int, ...] = ()
    awaits_any_port: bool = False
    listen_timeout_s: float = 0.0


class HostPort(Model, frozen=True):
    """The host `port` and `address` for one of a task's target ports. An empty address is the node's data address."""

    target: int
    port: int
    transport: Transport = Transport.TCP
    address: str = ""

    @property
    def target_port(self) -> TargetPort:
        return TargetPort(self.target, self.transport)

    def reached_at(self, data_addr: str) -> str:
        """Return the address at which the task's own node reaches this port, given the node's data address."""
        return data_addr if self.address in ("", WILDCARD_ADDRESS) else self.address


def host_mode_ports(host_ports: Iterable[HostPort], ports: Iterable[ServicePort]) -> tuple[HostPort, ...]:
    """Return the task's ports that its service publishes in host mode, which are open to any client.

    The remaining ports are only for traffic from cluster nodes.
    """
    published = {(port.target, port.transport) for port in ports if port.mode is PublishMode.HOST}
    found = [port for port in host_ports if (port.target, port.transport) in published]
    # With a WireGuard mesh, a port that is bound to one address has a second entry without an address. That entry is
    # only for traffic from other nodes, so leave it out.
    bound = {port.target_port for port in found if port.address not in ("", WILDCARD_ADDRESS)}
    return tuple(port for port in found if port.address or port.target_port not in bound)


class ServiceNetwork(Model, frozen=True):
    """A service's attachment to a network. `vip` is its virtual IP there, empty with DNS round-robin.

    The `aliases` resolve to the service on this network only.
    """

    network_id: str
    vip: str = ""
    aliases: tuple[str, ...] = ()


class ServiceEndpoint(Model, frozen=True):
    """A service as seen by DNS and the load balancer's listeners.

    `vip_index` (1..65534) is cluster-wide; each node maps it into its own loopback /16. If `stack` is set,
    `<short>.<stack>.swarm` also resolves to the service. Tasks on a network discover the services that list it in
    `networks`; tasks without a network use `vip_index`.

    `counts_connections` makes the load balancer serve the published ports, since nftables does not count connections.
    With `scales_to_zero`, a client that finds no backend is reported to the leader, and waits up to `WAKE_TIMEOUT_S`.
    `volumes` names the volumes that a prune must skip, because the service needs them even while it has no container.
    In these names, `*` stands for a template placeholder.

    `is_updating` is set while an update or a rollback is under way. Clients then also wait for a backend.

    Services with the same `first_hostname` give their tasks the same hostnames; see `swarmpy.model.workload.hostnames`.

    With `reaches_itself`, each of its tasks reaches itself by the service's names while no task serves them.

    With `masks_clients`, the public IPv4 clients that a node relays appear to tasks as `PUBLIC_CLIENT_ADDRESS`.

    With `has_primary`, all backends but the primary are on standby. Clients wait while there is no primary, and their
    connections to a former primary are closed.
    """

    service_id: str
    name: str
    vip_index: int = 0
    ports: tuple[ServicePort, ...] = ()
    stack: str = ""
    dnsrr: bool = False
    networks: tuple[ServiceNetwork, ...] = ()
    counts_connections: bool = False
    scales_to_zero: bool = False
    volumes: tuple[str, ...] = ()
    first_hostname: str = ""
    is_updating: bool = False
    reaches_itself: bool = False
    masks_clients: bool = False
    has_primary: bool = False

    @property
    def expects_task(self) -> bool:
        """Whether clients should wait for a task, for up to `WAKE_TIMEOUT_S`, when the service has none."""
        return self.scales_to_zero or self.is_updating or self.has_primary


class Backend(Model, frozen=True):
    """A task that service names resolve to (`Task.is_discoverable`). `address` is its node's data address.

    The task has not listened on its `closed_ports` yet. `starting` is true while those ports, or an undeclared port on
    which it is expected to listen, keep the task from being ready.

    Attributes:
        canary: the task runs a version that has not been promoted.
        canary_weight: on a canary, the share of the traffic for all canaries together; 0 shares by task count.
        standby: the task gets none of the service's traffic: it is a withheld canary, or is not the primary.
        analyzed_version: the task's version while a rollout of its service is under analysis, otherwise 0.
        max_latency_s: the response time above which that analysis counts a request as slow; 0 for none.
        autoscaled: the task may have been added to relieve the others, so persistent HTTP connections are spread again.
        node_is_down: the task was kept although its node is down, and may be unreachable. It is used as a last resort.
        is_last_resort: the task's health check fails or cannot run, so it gets traffic only if no other is ready.
        is_unhealthy: the check fails.
    """

    task_id: str
    service_id: str
    slot: int
    node_id: str
    address: str
    ports: tuple[HostPort, ...] = ()
    closed_ports: tuple[TargetPort, ...] = ()
    starting: bool = False
    canary: bool = False
    canary_weight: float = 0.0
    standby: bool = False
    analyzed_version: int = 0
    max_latency_s: float = 0.0
    autoscaled: bool = False
    node_is_down: bool = False
    is_last_resort: bool = False
    is_unhealthy: bool = False


def backends_for(backends: Sequence[Backend], port: TargetPort) -> list[Backend]:
    """Return the backends over which a port is load balanced: those that listen on it.

    A backend that waits for an undeclared port is used only if no other listens, since its server may be a proxy for
    that port. If no backend is known to listen on the port, return all ready backends, since a program may listen where
    probes do not see it.
    """
    listening = [backend for backend in backends if port not in backend.closed_ports]
    preferred = [backend for backend in listening if backend.closed_ports or not backend.starting]
    return preferred or listening or [backend for backend in backends if not backend.starting]


class Neighbour(Model, frozen=True):
    """A task's addresses on cluster networks, from its assignment to a node until it is known to have stopped.

    `node_addr` is its node's data address. Its `Backend` determines whether it receives connections. `hostname` is the
    host name from the service spec, if any, and resolves to this task on its networks.

    With `is_named`, the task's own names (hostname, slot and ID) resolve to it even before it is ready, because members
    of a clustered application must reach each other to become ready. `is_named` is false for a task that is stopping,
    or from which a rollout withholds traffic.

    With `is_last_resort`, the task has yet to pass its health check, and the service's names lead to it on its networks
    while the service has no backend.
    """

    task_id: str
    service_id: str
    slot: int
    node_id: str
    node_addr: str
    addresses: tuple[NetworkAddress, ...] = ()
    hostname: str = ""
    is_named: bool = False
    is_last_resort: bool = False


class TaskHostPorts(Model, frozen=True):
    """A task's host ports. The record exists from their allocation until the task is known to have stopped.

    It exists whether or not the task is ready.
    """

    task_id: str
    node_id: str
    node_addr: str
    ports: tuple[HostPort, ...]


class NodeAddress(Model, frozen=True):
    """A node's data address, which is also the source of its connections to tasks on other nodes.

    If the node is down or its `boot_id` changes, its tasks may have vanished without closing their connections.
    `mesh` is set if the node has been admitted to the mesh. `ipv6_addresses` lists the node's IPv6 addresses, so that
    tasks are blocked from the node's private ports over IPv6 as well as IPv4. `public_addresses` are its other
    public IPv4 addresses, from which it may connect to restricted ports.
    """

    node_id: str
    address: str
    is_down: bool = False
    boot_id: str = ""
    mesh: MeshPeer | None = None
    ipv6_addresses: tuple[str, ...] = ()
    public_addresses: tuple[str, ...] = ()
    guards_processes: bool = False  # COMPAT(0.11.0): without it, 0.9.0 opens the ports of plain processes


class EndpointsUpdate(Model, frozen=True):
    """An endpoint update that covers all changes up to and including store revision `revision`.

    A `complete` update replaces all state. Otherwise `services`, `backends`, `networks`, `neighbours`, `host_ports` and
    `nodes` are added or replaced by id (the task id for a task's rows), and the `removed_*` ids are deleted. Removing a
    service removes its backends. Neighbours remain, even on a removed network. Updates arrive in increasing order of
    `revision`.

    `starting_backends` and `canary_backends` are sent separately from `backends` so that data planes of earlier
    releases, which would treat them as ordinary ones, ignore them. So are `unhealthy_backends`, which are also listed
    as removed for those releases: removals apply first.

    In a swarm with a mesh, `mesh` is set in every update. After the mesh was turned off, complete updates have
    `MeshStatus.retired_key` as `retired_mesh_key`.
    """

    revision: int
    complete: bool = False
    services: tuple[ServiceEndpoint, ...] = ()
    removed_services: tuple[str, ...] = ()
    backends: tuple[Backend, ...] = ()
    removed_backends: tuple[str, ...] = ()
    networks: tuple[NetworkRow, ...] = ()
    removed_networks: tuple[str, ...] = ()
    neighbours: tuple[Neighbour, ...] = ()
    removed_neighbours: tuple[str, ...] = ()
    nodes: tuple[NodeAddress, ...] = ()
    removed_nodes: tuple[str, ...] = ()
    starting_backends: tuple[Backend, ...] = ()
    canary_backends: tuple[Backend, ...] = ()
    host_ports: tuple[TaskHostPorts, ...] = ()
    removed_host_ports: tuple[str, ...] = ()
    mesh: MeshConfig | None = None
    unhealthy_backends: tuple[Backend, ...] = ()
    retired_mesh_key: str = ""

    @property
    def all_backends(self) -> tuple[Backend, ...]:
        return self.backends + self.starting_backends + self.canary_backends + self.unhealthy_backends


ENCODER: Final = msgspec.msgpack.Encoder()


@cache
def decoder() -> msgspec.msgpack.Decoder[EndpointsUpdate]:
    """Return the update decoder. It is created lazily because most importers never decode an update."""
    return msgspec.msgpack.Decoder(EndpointsUpdate)

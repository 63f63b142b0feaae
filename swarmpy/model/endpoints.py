"""What every node's data plane is told: services, their ports, and the backends that may serve them.

Derived by the leader's dispatcher from stored objects, and stored nowhere itself. An update is encoded once
(MessagePack), passes through each worker as opaque bytes, and is decoded only by the data planes.
"""

import enum
from collections.abc import Iterable, Sequence
from functools import cache
from typing import Final

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.network import NetworkAddress, NetworkRow


class Transport(enum.IntEnum):
    """The transport protocol of a port."""

    TCP = 0
    UDP = 1


class AppProtocol(enum.IntEnum):
    """How the balancer treats a connection: as bytes, or as HTTP/1.1 messages with known ends."""

    TCP = 0
    HTTP = 1


class PublishMode(enum.IntEnum):
    """Where a port is published: on every node through the balancer, or on the task's node only."""

    INGRESS = 0
    HOST = 1


class ServicePort(Model, frozen=True):
    """One port of a service that the balancer serves.

    `published` is the port on every node, 0 if the port is reachable through the VIP only. It is on `address`, where a
    node has that; without one it is on the node's data address. `proxy_protocol` is the version of the PROXY header
    that tells the task the client's address, 0 for none.
    """

    target: int
    published: int = 0
    transport: Transport = Transport.TCP
    app_protocol: AppProtocol = AppProtocol.TCP
    mode: PublishMode = PublishMode.INGRESS
    name: str = ""
    address: str = ""
    proxy_protocol: int = 0


EVERY_ADDRESS: Final = "0.0.0.0"


HELD_PORT: Final = "another task here still has it"
"""Ends the reason of a task that waits for a port in mode host: it gets the port once that other task has ended."""


def addresses_meet(one: str, other: str) -> bool:
    """Tell whether one port cannot be published on both: no address given is each node's data address, so any."""
    return one == other or not {"", EVERY_ADDRESS}.isdisjoint((one, other))


def services_clash(one: ServicePort, other: ServicePort) -> bool:
    """Tell whether two services cannot both publish what they want to.

    In mode host they can, number by number: their tasks are on different nodes then.
    """
    return (
        0 < one.published == other.published
        and one.transport is other.transport
        and addresses_meet(one.address, other.address)
        and not PublishMode.HOST is one.mode is other.mode
    )


class TargetPort(Model, frozen=True):
    """A port of a task, as its service's spec names it."""

    port: int
    transport: Transport = Transport.TCP

    def __str__(self) -> str:
        return f"{self.port}/{self.transport.name.lower()}"


class PortHistory(Model, frozen=True):
    """The target ports on which a task's predecessor did and did not listen. Both are empty for a slot's first task."""

    served: tuple[TargetPort, ...] = ()
    unused: tuple[TargetPort, ...] = ()


class HostPort(Model, frozen=True):
    """Where a task listens for one target port: `port` on `address`, or on its node's data address if that is empty."""

    target: int
    port: int
    transport: Transport = Transport.TCP
    address: str = ""

    @property
    def target_port(self) -> TargetPort:
        return TargetPort(self.target, self.transport)

    def reached_at(self, data_addr: str) -> str:
        """Return an address at which the task is reached from its own node, whose data address is given."""
        return data_addr if self.address in ("", EVERY_ADDRESS) else self.address


def published_on_node(held: Iterable[HostPort], ports: Iterable[ServicePort]) -> tuple[HostPort, ...]:
    """Return those of a task's ports that its service publishes in mode host, so that anybody may use them.

    By the others the cluster's nodes reach it.
    """
    published = {(port.target, port.transport) for port in ports if port.mode is PublishMode.HOST}
    return tuple(port for port in held if (port.target, port.transport) in published)


class ServiceNetwork(Model, frozen=True):
    """A network that a service is on. `vip` is its virtual address there, empty with round-robin names.

    On this network, and there only, the `aliases` are names of the service like its own.
    """

    network_id: str
    vip: str = ""
    aliases: tuple[str, ...] = ()


class ServiceEndpoint(Model, frozen=True):
    """A service as names and listeners see it.

    `vip_index` (1..65534) is cluster-wide; each node renders it in its own loopback /16.
    `stack` is the stack's name or empty: `<short>.<stack>.swarm` names the service too.
    Tasks on a network find the services that have it in `networks`; tasks on none find them by `vip_index`.
    """

    service_id: str
    name: str
    vip_index: int = 0
    ports: tuple[ServicePort, ...] = ()
    stack: str = ""
    dnsrr: bool = False
    networks: tuple[ServiceNetwork, ...] = ()


class Backend(Model, frozen=True):
    """A task that names resolve to (`Task.is_discoverable`). `address` is its node's data address.

    It has not listened on its `closed_ports` yet. It is `starting` for as long as that keeps it from being ready.
    """

    task_id: str
    service_id: str
    slot: int
    node_id: str
    address: str
    ports: tuple[HostPort, ...] = ()
    closed_ports: tuple[TargetPort, ...] = ()
    starting: bool = False


def backends_for(backends: Sequence[Backend], port: TargetPort) -> list[Backend]:
    """Return the backends over which a port is load balanced: those that listen on it.

    If none is known to, all ready ones are returned, since a program may listen where probes do not see it.
    """
    listening = [backend for backend in backends if port not in backend.closed_ports]
    return listening or [backend for backend in backends if not backend.starting]


class Neighbour(Model, frozen=True):
    """A task that has addresses on networks, from being assigned to a node until it is known to have stopped.

    `node_addr` is its node's data address. Whether it may be given connections is said by its `Backend`.
    `hostname` is what its service's spec has it call itself, if anything: a name of this task on its networks.
    """

    task_id: str
    service_id: str
    slot: int
    node_id: str
    node_addr: str
    addresses: tuple[NetworkAddress, ...] = ()
    hostname: str = ""


class NodeAddress(Model, frozen=True):
    """A node's data address: where it is, and where its connections to other nodes' tasks come from."""

    node_id: str
    address: str


class EndpointsUpdate(Model, frozen=True):
    """A change of the endpoints, up to and including store revision `revision`.

    With `complete` the update replaces everything known; without it, `services`, `backends`, `networks`, `neighbours`
    and `nodes` are added or replaced by id (backends and neighbours: their task's), and the removed ids are withdrawn.
    Withdrawing a service withdraws its backends; neighbours stay, also those on a network that is withdrawn. A complete
    update without nodes is an earlier release's, which does not tell them.
    Updates arrive in rising order of `revision`.

    `starting_backends` are sent apart from `backends` so that data planes of earlier releases, which would treat them
    as ready, ignore them.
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

    @property
    def all_backends(self) -> tuple[Backend, ...]:
        return self.backends + self.starting_backends


ENCODER: Final = msgspec.msgpack.Encoder()


@cache
def decoder() -> msgspec.msgpack.Decoder[EndpointsUpdate]:
    """Return what reads an update; most who know of endpoints never do."""
    return msgspec.msgpack.Decoder(EndpointsUpdate)

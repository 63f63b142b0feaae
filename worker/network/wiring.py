"""Planning of a task's network interfaces and their names. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from ipaddress import IPv4Interface, IPv4Network
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.errors import precondition
from swarmpy.model.base import Model
from swarmpy.model.networking import network
from swarmpy.model.networking.endpoints import HostPort, PublishMode, Transport
from swarmpy.model.networking.network import NetworkRow
from swarmpy.model.spec.container import PortBinding
from swarmpy.model.spec.service_spec import STACK_LABEL, NetworkAttachment
from swarmpy.util.ids import short_id
from swarmpy.worker.assignments import Assignment, TaskNetworkAttachment
from swarmpy.worker.dataplane.protocol import LocalNetworkEndpoint, NodePort, TaskNamespace

if TYPE_CHECKING:
    from swarmpy.worker.network.nft.host_rules import HostPortForward

DNS_PORT: Final = 53
RESOLVER_PORT: Final = 34953
"""The port of the per-task DNS server. Queries are redirected to it, so that the task itself can listen on port 53."""


class NetworkLink(Model, frozen=True):
    """A task's connection to a network: its address there, and the interface name in the task.

    `mac` is a user-specified MAC address. If it is empty, one is derived from the IP address.
    """

    row: NetworkRow
    address: str
    inner: str
    mac: str = ""

    @property
    def interface(self) -> IPv4Interface:
        return IPv4Interface(f"{self.address}/{IPv4Network(self.row.subnet).prefixlen}")


class TaskNetworkConfig(Model, frozen=True):
    """The network configuration of a task that has its own network namespace.

    Attributes:
        way_out: the name of the egress interface to the host; empty if there is none.
        enclosed: all its networks are internal, or it is confined, so the egress interface allows only inbound
            connections.
        is_confined: the swarm is a drill, or the task's stack is isolated.
        servers: the user's upstream DNS servers.
        name_port: the port of the task's DNS server at 127.0.0.11; 0 if it has none. It never changes, so it is 53
            for most tasks that 0.9.0 started.
        local_endpoints: its DNS names on node-local networks (see `TaskNamespace`).
        nicknames: its private DNS aliases for other containers.
        shared: another container uses the namespace and may outlive the task, so links must be deleted explicitly.
        bridged: it is on the node's default bridge, whose containers reach each other over their egress links.
        ports: the ports on all node addresses that are forwarded to it.
        stack: the stack of its service, if any.
        service_id: its service; empty in the records of releases up to 0.6.0.
        ipv6_choices: the `ipv6` setting of each of its networks that has one. It is kept out of the links' rows,
            because it may change, and a link whose row changes is created again.
        node_lacks_ipv4: the node had only IPv6 connectivity to the outside when the task started.
    """

    task_id: str
    links: tuple[NetworkLink, ...] = ()
    way_out: str = ""
    enclosed: bool = False
    servers: tuple[str, ...] = ()
    name_port: int = 0
    local_endpoints: tuple[LocalNetworkEndpoint, ...] = msgspec.field(default=(), name="places")
    nicknames: dict[str, str] = msgspec.field(default_factory=dict)
    shared: bool = False
    bridged: bool = False
    ports: tuple[NodePort, ...] = ()
    stack: str = ""
    service_id: str = ""
    ipv6_choices: dict[str, bool] = msgspec.field(default_factory=dict)
    node_lacks_ipv4: bool = False
    is_confined: bool = False

    @property
    def networks(self) -> tuple[str, ...]:
        return tuple(link.row.id for link in self.links)

    @property
    def local_links(self) -> tuple[NetworkLink, ...]:
        """The links to node-local networks on which the host is the gateway."""
        own = {endpoint.network_id for endpoint in self.local_endpoints}
        return tuple(link for link in self.links if link.row.id in own and link.row.gateway and not link.row.is_lan)

    @property
    def router(self) -> str:
        """The LAN router that is the task's default gateway instead of the node; empty if there is none."""
        lans = (link.row for link in self.links if link.row.is_lan and not link.row.internal)
        return next((row.gateway for row in lans if row.gateway), "")

    @property
    def has_ipv6(self) -> bool:
        """Whether the node forwards IPv6 for the task. That requires the node to forward the task's IPv4 as well."""
        if not self.way_out or self.enclosed or self.router:
            return False
        open_networks = (link.row.id for link in self.links if not link.row.internal)
        choices = [self.ipv6_choices.get(network_id, self.node_lacks_ipv4) for network_id in open_networks]
        return any(choices) if choices else self.node_lacks_ipv4


class TaskPorts(NamedTuple):
    """The host ports that are forwarded (DNAT) to a task.

    Attributes:
        bindings: the host address of each port. If empty, it is the port's own address or the node's data address.
        private: the target ports that only cluster nodes may reach.
    """

    ports: tuple[HostPort, ...] = ()
    bindings: tuple[PortBinding, ...] = ()
    private: Collection[tuple[int, Transport]] = ()


def plan_ports(assignment: Assignment, host_ports: tuple[HostPort, ...]) -> TaskPorts:
    # Host-mode ports are public. Ingress-mode ones are only for the load balancers of cluster nodes.
    private = {(port.target, port.transport) for port in assignment.version.ports if port.mode is PublishMode.INGRESS}
    return TaskPorts(host_ports, assignment.bindings, private)


def with_ipv6_choices(wiring: TaskNetworkConfig, rows: Mapping[str, NetworkRow]) -> TaskNetworkConfig:
    """Return a task's configuration with its networks' `ipv6` settings updated from `rows`."""
    latest = {network_id: rows[network_id].ipv6 for network_id in wiring.networks if network_id in rows}
    choices = {key: choice for key, choice in {**wiring.ipv6_choices, **latest}.items() if choice is not None}
    return wiring if choices == wiring.ipv6_choices else msgspec.structs.replace(wiring, ipv6_choices=choices)


def no_macvlan_parent(_name: str) -> str:
    """Return no macvlan parent. This is the default `parent_of` callback."""
    return ""


def plan_wiring(assignment: Assignment, parent_of: Callable[[str], str] = no_macvlan_parent) -> TaskNetworkConfig:
    """Plan the interfaces of a task that has its own network namespace.

    The task gets one interface per network, in the order of its spec, and then one for egress through the host.

    Args:
        parent_of: returns the macvlan parent interface set by a named node-local configuration, or "".

    Raises:
        SwarmError: FAILED_PRECONDITION if the task has no address on a network in its spec.
    """
    targets = [joined.target for joined in assignment.version.task.networks]
    macs = {joined.target: joined.mac_address for joined in assignment.version.task.networks}
    if network.NONE in targets:
        return TaskNetworkConfig(task_id=assignment.id)
    given = {network.row.id: network for network in assignment.networks}
    links: list[NetworkLink] = []
    for target in targets:
        if network.is_network_mode(target):
            continue
        if target not in given:
            raise precondition(
                f"{assignment.name} has no address on the network {target}: this node is not in a swarm that has "
                "that network; join the swarm, or disconnect the container from the network"
            )
        attachment = given[target]
        parent = parent_of(attachment.row.config_from) if attachment.row.config_from else ""
        row = msgspec.structs.replace(attachment.row, parent=parent or attachment.row.parent, ipv6=None)
        links.append(NetworkLink(row=row, address=attachment.address, inner=f"eth{len(links)}", mac=macs[target]))
    enclosed = bool(links) and network.BRIDGE not in targets and all(link.row.internal for link in links)
    return TaskNetworkConfig(
        task_id=assignment.id,
        links=tuple(links),
        way_out=f"eth{len(links)}",
        enclosed=enclosed or assignment.is_confined,
        is_confined=assignment.is_confined,
        servers=assignment.version.task.container.dns,
        name_port=RESOLVER_PORT,
        local_endpoints=tuple(
            _local_endpoint(assignment, joined, given[joined.target])
            for joined in assignment.version.task.networks
            if joined.target in given and given[joined.target].own
        ),
        nicknames=_link_aliases(assignment.version.task.networks),
        bridged=assignment.local and (not targets or network.BRIDGE in targets),
        stack="" if assignment.local else assignment.version.labels.get(STACK_LABEL, ""),
        service_id="" if assignment.local else assignment.service_id,
        ipv6_choices={key: joined.row.ipv6 for key, joined in given.items() if joined.row.ipv6 is not None},
    )


def _local_endpoint(
    assignment: Assignment, joined: NetworkAttachment, on: TaskNetworkAttachment
) -> LocalNetworkEndpoint:
    """Return a container's address and DNS names on a node-local network, with its own name first."""
    hostname = assignment.version.task.container.hostname or assignment.hostname
    ids = short_id(assignment.id), default_task_hostname(assignment.id)
    names = (assignment.name, *joined.aliases, *ids, *([hostname] if hostname else ()))
    return LocalNetworkEndpoint(
        network_id=on.row.id,
        network=on.row.name,
        subnet=on.row.subnet,
        address=on.address,
        names=tuple(dict.fromkeys(names)),
    )


def _link_aliases(networks: Iterable[NetworkAttachment]) -> dict[str, str]:
    """Return a container's private aliases for other containers, from its `CONTAINER:NAME` links."""
    pairs = (link.partition(":") for joined in networks for link in joined.links)
    return {name.lower(): container for container, _, name in pairs}


def plan_rewiring(old: TaskNetworkConfig, wanted: TaskNetworkConfig) -> TaskNetworkConfig:
    """Adapt `wanted` to a running task: existing interfaces keep their names, and new ones get unused names.

    A task without outbound access does not gain it by leaving its last internal network.
    """
    inner = {link.row.id: link.inner for link in old.links}
    taken = {old.way_out, *inner.values()}
    links = []
    for link in wanted.links:
        name = inner.get(link.row.id) or next(name for n in count() if (name := f"eth{n}") not in taken)
        taken.add(name)
        links.append(msgspec.structs.replace(link, inner=name))
    enclosed = wanted.enclosed or (old.enclosed and not old.is_confined and not links)
    return msgspec.structs.replace(
        wanted,
        links=tuple(links),
        way_out=old.way_out,
        enclosed=enclosed,
        name_port=old.name_port,
        shared=old.shared,
        ports=old.ports,
        node_lacks_ipv4=old.node_lacks_ipv4,
    )


def public_node_ports(published: Iterable[HostPortForward]) -> tuple[NodePort, ...]:
    """Return those of a task's published ports that are public and on all of the node's addresses."""
    public_ports = sorted(port for port in published if port.address.is_unspecified and not port.private)
    return tuple(NodePort(transport=port.transport, port=port.port) for port in public_ports)


def task_namespace(wiring: TaskNetworkConfig, namespace: Path) -> TaskNamespace | None:
    """Return the data plane's DNS registration for a task, or None if the task has no networking."""
    if not wiring.name_port:
        return None
    return TaskNamespace(
        task_id=wiring.task_id,
        netns=str(namespace),
        servers=wiring.servers,
        forward=not wiring.enclosed,
        networks=wiring.networks,
        port=wiring.name_port,
        local_endpoints=wiring.local_endpoints,
        nicknames=wiring.nicknames,
        ports=wiring.ports,
        stack=wiring.stack,
    )

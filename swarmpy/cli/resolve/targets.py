"""Services and standalone containers as DNS sees them: their names, addresses and tasks. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from swarmpy.model.cluster.node import Node, is_reachable
from swarmpy.model.networking.network import PREDEFINED
from swarmpy.model.states import EndpointMode, TaskState, enum_name
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.model.workload.hostnames import first_hostname, task_hostname
from swarmpy.model.workload.primary import find_primary, role_of
from swarmpy.model.workload.rollout_progress import is_canary, is_retired, is_withheld
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.util.ids import short_id


class DnsTargetContainer(NamedTuple):
    """A task or standalone container behind a DNS name.

    Args:
        labels: the DNS labels that select it within its service: its slot or node, its ID, and `canary`.
        addresses: its IP addresses by network ID.
        flaw: why it receives no connections; empty if it receives them.
        hostname: its hostname, if the service sets one.
        is_standby: the service's name does not lead to it: it is a blue-green canary, or is not the primary.
        is_named: on its networks, its hostname and `labels` resolve to it even with a `flaw`, unless they also match a
            ready task.
        is_starting: it has no `flaw`, but is still waiting for a listener on a port.
    """

    name: str
    labels: frozenset[str]
    node: Node | None
    addresses: Mapping[str, str]
    flaw: str = ""
    hostname: str = ""
    is_standby: bool = False
    is_named: bool = False
    is_starting: bool = False

    @property
    def node_name(self) -> str:
        return self.node.name if self.node is not None else ""

    @property
    def is_on_down_node(self) -> bool:
        return self.node is not None and self.node.is_down

    @property
    def node_address(self) -> str:
        return self.node.data_addr if self.node is not None else ""


class DnsTarget(NamedTuple):
    """A service or standalone container that has DNS names.

    Args:
        noun: "service" or "container".
        names: its name and aliases, by network ID.
        vips: its virtual IPs by network ID; empty with DNS round-robin.
        vip_index: the index from which its node-local VIP is derived; 0 if it has none.
        first_hostname: the hostname of its slot 1; see `swarmpy.model.workload.hostnames`.
    """

    noun: str
    name: str
    names: Mapping[str, frozenset[str]]
    stack: str = ""
    vips: Mapping[str, str] = {}
    vip_index: int = 0
    members: tuple[DnsTargetContainer, ...] = ()
    first_hostname: str = ""

    @property
    def title(self) -> str:
        return f"{self.noun} {self.name}"


def service_target(service: Service, tasks: Iterable[Task], nodes: Mapping[str, Node]) -> DnsTarget:
    """Build a `DnsTarget` from a service and its tasks that are running or should be."""
    live_tasks = [task for task in tasks if task.service_id == service.id and (task.is_wanted or task.occupies_node)]
    live_tasks.sort(key=lambda task: (task.slot_id, task.created_at))
    primary = find_primary(live_tasks, nodes.get)
    members = [_task_member(service, task, nodes, role_of(task, primary)) for task in live_tasks]
    if any(
        not (member.flaw or member.is_starting or member.is_standby or member.is_on_down_node) for member in members
    ):
        members = [
            member._replace(flaw=member.flaw or "its node is down") if member.is_on_down_node else member
            for member in members
        ]
    has_vip = service.spec.endpoint.mode is not EndpointMode.DNSRR
    return DnsTarget(
        "service",
        service.name,
        {
            attachment.target: frozenset(name.lower() for name in (service.name, *attachment.aliases))
            for attachment in service.spec.task.networks
            if attachment.target not in PREDEFINED
        },
        service.stack,
        {vip.network_id: vip.address for vip in service.endpoint.vips} if has_vip else {},
        service.endpoint.vip_index if has_vip else 0,
        tuple(members),
        first_hostname(service),
    )


def container_target(row: ContainerAttachment, nodes: Mapping[str, Node]) -> DnsTarget:
    """Build a `DnsTarget` from a standalone container attached to swarm networks."""
    node = nodes.get(row.node_id)
    lost = not is_reachable(node)
    unavailable_reason = "its node is down" if lost else "" if row.running else "it is not running"
    addresses = {address.network_id: address.address for address in row.addresses}
    names = (row.name, row.id, short_id(row.id))
    return DnsTarget(
        "container",
        row.name,
        {network.target: frozenset(name.lower() for name in (*names, *network.aliases)) for network in row.networks},
        members=(DnsTargetContainer(row.name, frozenset({row.id}), node, addresses, unavailable_reason),),
    )


def _task_member(service: Service, task: Task, nodes: Mapping[str, Node], role: str) -> DnsTargetContainer:
    node = nodes.get(task.node_id)
    is_standby = is_canary(service, task) and is_withheld(service, task)
    labels = {task.id} if is_standby else {task.id, str(task.slot_id).lower()}
    flaw = "its version was retired" if is_retired(service, task) else ""
    return DnsTargetContainer(
        f"{service.name}.{task.slot_id}",
        frozenset(labels | {"canary"} if is_canary(service, task) else labels),
        node,
        {network.network_id: network.address for network in task.networks},
        flaw if task.is_discoverable else _unavailable_reason(task),
        task_hostname(service, task, node) if node is not None else "",
        is_standby or role == "standby",
        is_named=task.is_wanted and task.occupies_node and not is_withheld(service, task),
        is_starting=task.is_discoverable and not task.ready and role != "primary",
    )


def _unavailable_reason(task: Task) -> str:
    """Return the reason why a task receives no connections."""
    if task.desired_state > TaskState.RUNNING:
        return f"it is stopping: {task.desired_reason}" if task.desired_reason else "it is stopping"
    if task.state is TaskState.RUNNING:
        return f"it is not ready: {task.not_ready_reason}" if task.not_ready_reason else "it is not ready"
    reason = task.pending_reason or task.not_ready_reason
    return f"it is {enum_name(task.state)}: {reason}" if reason else f"it is {enum_name(task.state)}"

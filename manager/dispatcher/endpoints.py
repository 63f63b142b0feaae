"""The cluster's endpoints, derived from store commits and encoded as updates for the data planes. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import dropwhile
from typing import Final

from swarmpy.manager.dispatcher.containers import backend_of, neighbour_of, service_of
from swarmpy.manager.dispatcher.sent_rows import SentRows
from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.tables import ATTACHMENTS, NETWORKS, NODES, SERVICES, TASKS
from swarmpy.manager.store.view import View
from swarmpy.model.attachment import ContainerAttachment
from swarmpy.model.endpoints import (
    ENCODER,
    Backend,
    EndpointsUpdate,
    Neighbour,
    NodeAddress,
    ServiceEndpoint,
    ServiceNetwork,
)
from swarmpy.model.hostnames import hostname_of
from swarmpy.model.network import PREDEFINED, network_row
from swarmpy.model.node import Node
from swarmpy.model.service import Service
from swarmpy.model.states import EndpointMode
from swarmpy.model.task import Task

KEPT_UPDATES: Final = 256
KEPT_BYTES: Final = 16 * 1024 * 1024


def service_endpoint(service: Service) -> ServiceEndpoint:
    """Return the service's endpoint, as used by DNS and port listeners."""
    vips = {vip.network_id: vip.address for vip in service.endpoint.vips}
    return ServiceEndpoint(
        service_id=service.id,
        name=service.name,
        vip_index=service.endpoint.vip_index,
        ports=service.endpoint.ports,
        stack=service.stack,
        dnsrr=service.spec.endpoint.mode is EndpointMode.DNSRR,
        networks=tuple(
            ServiceNetwork(network_id=one.target, vip=vips.get(one.target, ""), aliases=one.aliases)
            for one in service.spec.task.networks
            if one.target not in PREDEFINED
        ),
    )


def backend(task: Task, node: Node) -> Backend:
    """Return the load balancer backend for a task."""
    return Backend(
        task_id=task.id,
        service_id=task.service_id,
        slot=task.slot,
        node_id=task.node_id,
        address=node.data_addr,
        ports=task.host_ports,
        closed_ports=task.closed_ports,
        starting=not task.ready,
    )


def neighbour(task: Task, node: Node, hostname: str = "") -> Neighbour:
    """Return a task's addresses on its networks, and the node that hosts it."""
    return Neighbour(
        task_id=task.id,
        service_id=task.service_id,
        slot=task.slot,
        node_id=task.node_id,
        node_addr=node.data_addr,
        addresses=task.networks,
        hostname=hostname,
    )


def node_address(node: Node | None) -> NodeAddress | None:
    """Return a node's data address; None if the node is gone or has not reported one."""
    return NodeAddress(node_id=node.id, address=node.data_addr) if node is not None and node.data_addr else None


@dataclass(frozen=True)
class Encoded:
    """An encoded update that brings a data plane from any revision >= `since` to `revision`."""

    since: int
    revision: int
    data: bytes


class EndpointSet:
    """All endpoints there are, and the changes not yet published.

    `revision` is that of the last commit that changed the set; a data plane that has applied it is up to date.
    """

    def __init__(self, view: View) -> None:
        self.revision = view.revision
        self._nodes = {n.id: n for n in view.all(NODES)}
        self._places = SentRows({n.id: told for n in self._nodes.values() if (told := node_address(n)) is not None})
        services = {s.id: service_endpoint(s) for s in view.all(SERVICES)}
        self._hosts = {s.id: s for s in view.all(SERVICES) if s.spec.task.container.hostname}
        self._networks = SentRows({n.id: network_row(n) for n in view.all(NETWORKS) if n.subnet})
        backends: dict[str, Backend] = {}
        neighbours: dict[str, Neighbour] = {}
        for task in view.all(TASKS):
            if (found := self._backend_of(task)) is not None:
                backends[task.id] = found
            if task.networks and (beside := self._neighbour_of(task)) is not None:
                neighbours[task.id] = beside
        self._containers = {row.id: row for row in view.all(ATTACHMENTS)}
        for row in self._containers.values():
            service, ready, place = self._of_container(row)
            services |= {row.id: service} if service is not None else {}
            backends |= {row.id: ready} if ready is not None else {}
            neighbours |= {row.id: place} if place is not None else {}
        self._services, self._backends, self._neighbours = SentRows(services), SentRows(backends), SentRows(neighbours)
        self._published: deque[Encoded] = deque()
        self._published_revision = view.revision
        self._complete: Encoded | None = None

    @property
    def has_pending(self) -> bool:
        every = (self._services, self._backends, self._networks, self._neighbours, self._places)
        return any(told.has_pending for told in every)

    @property
    def published_revision(self) -> int:
        """The latest revision that has been published to sessions."""
        return self._published_revision

    def apply(self, commit: Commit, tasks_of_node: Iterable[Task] = ()) -> None:
        """Apply one commit. `tasks_of_node` are the tasks on nodes whose data address changed in it."""
        changed = False
        for node_change in commit.of(NODES):
            if node_change.after is not None:
                self._nodes[node_change.id] = node_change.after
            else:
                self._nodes.pop(node_change.id, None)
            changed |= self._places.note(node_change.id, node_address(node_change.after))
        for network_change in commit.of(NETWORKS):
            network = network_change.after
            row = network_row(network) if network is not None and network.subnet else None
            changed |= self._networks.note(network_change.id, row)
        for service_change in commit.of(SERVICES):
            service = service_change.after
            self._hosts.pop(service_change.id, None)
            if service is not None and service.spec.task.container.hostname:
                self._hosts[service.id] = service
            endpoint = service_endpoint(service) if service is not None else None
            changed |= self._services.note(service_change.id, endpoint)
        for container_id, container in self._containers_in(commit).items():
            changed |= self._take_container(container_id, container)
        for task_change in commit.of(TASKS):
            before, after = task_change.before, task_change.after
            if (before is not None and before.is_discoverable) or (after is not None and after.is_discoverable):
                changed |= self._backends.note(task_change.id, self._backend_of(after))
            if (before is not None and before.networks) or (after is not None and after.networks):
                changed |= self._neighbours.note(task_change.id, self._neighbour_of(after))
        for task in tasks_of_node:
            changed |= self._backends.note(task.id, self._backend_of(task))
            changed |= self._neighbours.note(task.id, self._neighbour_of(task))
        if changed:
            self.revision = commit.revision

    def publish(self) -> None:
        """Encode the pending changes as one update, for `since` to hand out."""
        if not self.has_pending:
            return
        services, removed_services = self._services.take()
        backends, removed_backends = self._backends.take()
        networks, removed_networks = self._networks.take()
        neighbours, removed_neighbours = self._neighbours.take()
        nodes, removed_nodes = self._places.take()
        update = EndpointsUpdate(
            revision=self.revision,
            services=services,
            removed_services=removed_services,
            backends=tuple(row for row in backends if not row.starting),
            starting_backends=tuple(row for row in backends if row.starting),
            removed_backends=removed_backends,
            networks=networks,
            removed_networks=removed_networks,
            neighbours=neighbours,
            removed_neighbours=removed_neighbours,
            nodes=nodes,
            removed_nodes=removed_nodes,
        )
        self._published.append(Encoded(self._published_revision, self.revision, ENCODER.encode(update)))
        while len(self._published) > KEPT_UPDATES or sum(len(kept.data) for kept in self._published) > KEPT_BYTES:
            self._published.popleft()
        self._published_revision = self.revision
        self._complete = None

    def since(self, revision: int) -> list[Encoded]:
        """Return the updates that bring a data plane from `revision` to `published_revision`, in order.

        An unknown revision gets a complete update. That happens if the data plane is new (0), too far behind, or ahead
        of a store that was restored from a snapshot.
        """
        if revision == self._published_revision:
            return []
        missing = [*dropwhile(lambda update: update.since != revision, self._published)]
        if missing:
            return missing
        if self._complete is None:
            self._complete = self._encode_complete()
        return [self._complete]

    def _encode_complete(self) -> Encoded:
        """Encode the complete set. It includes pending changes, which are harmless to send again later."""
        update = EndpointsUpdate(
            revision=self._published_revision,
            complete=True,
            services=tuple(self._services.rows),
            backends=tuple(row for row in self._backends.rows if not row.starting),
            starting_backends=tuple(row for row in self._backends.rows if row.starting),
            networks=tuple(self._networks.rows),
            neighbours=tuple(self._neighbours.rows),
            nodes=tuple(self._places.rows),
        )
        return Encoded(0, self._published_revision, ENCODER.encode(update))

    def _containers_in(self, commit: Commit) -> dict[str, ContainerAttachment | None]:
        """Return the standalone containers that a commit may affect, through their own row or their node's."""
        nodes = {change.id for change in commit.of(NODES)}
        rows = self._containers.values() if nodes else ()
        found: dict[str, ContainerAttachment | None] = {row.id: row for row in rows if row.node_id in nodes}
        return found | {change.id: change.after for change in commit.of(ATTACHMENTS)}

    def _take_container(self, container_id: str, row: ContainerAttachment | None) -> bool:
        """Add, update or (with None) remove a standalone container; return whether any endpoint changed."""
        self._containers.pop(container_id, None)
        if row is not None:
            self._containers[container_id] = row
        service, ready, place = self._of_container(row)
        changes = (
            self._services.note(container_id, service),
            self._backends.note(container_id, ready),
            self._neighbours.note(container_id, place),
        )
        return any(changes)

    def _of_container(
        self, row: ContainerAttachment | None
    ) -> tuple[ServiceEndpoint | None, Backend | None, Neighbour | None]:
        """Return a standalone container's service, backend and neighbour rows; all None if it or its node is gone."""
        node = self._nodes.get(row.node_id) if row is not None else None
        if row is None or node is None:
            return None, None, None
        return service_of(row, node), backend_of(row, node), neighbour_of(row, node)

    def _backend_of(self, task: Task | None) -> Backend | None:
        if task is None or not task.is_discoverable:
            return None
        node = self._nodes.get(task.node_id)
        return backend(task, node) if node is not None else None

    def _neighbour_of(self, task: Task | None) -> Neighbour | None:
        """Return a task's neighbour row.

        It exists from assignment onwards, because other nodes need it before the task starts.
        """
        if task is None or not task.networks or not task.occupies_node:
            return None
        node = self._nodes.get(task.node_id)
        if node is None:
            return None
        service = self._hosts.get(task.service_id)
        return neighbour(task, node, hostname_of(service, task, node) if service is not None else "")

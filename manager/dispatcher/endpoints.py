"""The cluster's endpoints, derived from store commits and encoded as updates for the data planes. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from itertools import dropwhile
from typing import Final

import msgspec

from swarmpy.manager.dispatcher.containers import container_backend, container_neighbor, container_service
from swarmpy.manager.dispatcher.mesh import mesh_config, mesh_peer
from swarmpy.manager.dispatcher.tracked_rows import EndpointRowChangeTracker
from swarmpy.manager.policy.port_moves import aliases_by_version, with_aliases
from swarmpy.manager.policy.rollout_traffic import is_under_analysis, rollout_backend, traffic_settings
from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.tables import ATTACHMENTS, CLUSTERS, NETWORKS, NODES, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView, find_cluster
from swarmpy.model.cluster.node import Node
from swarmpy.model.deploys.port_rules import served_ports
from swarmpy.model.networking.endpoints import (
    ENCODER,
    Backend,
    EndpointsUpdate,
    Neighbour,
    NodeAddress,
    ServiceEndpoint,
    ServiceNetwork,
    TaskHostPorts,
)
from swarmpy.model.networking.network import PREDEFINED
from swarmpy.model.states import EndpointMode, TaskState
from swarmpy.model.storage.services.shared_volumes import gathering_mounts
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.model.workload.hostnames import first_hostname, task_hostname
from swarmpy.model.workload.network_rows import to_network_row
from swarmpy.model.workload.primary import find_primary, has_primary_check
from swarmpy.model.workload.rollout_progress import is_rolling_out, is_withheld
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.util.addresses import is_ip_address, is_private_address

MAX_HISTORY_UPDATES: Final = 256
MAX_HISTORY_BYTES: Final = 16 * 1024 * 1024
MAX_IPV6_ADDRESSES: Final = 16
"""The most IPv6 addresses that are published for one node. Every other node needs an entry for each combination of
these addresses and the node's private ports.
"""


def service_endpoint(service: Service) -> ServiceEndpoint:
    """Return the service's endpoint, as used by DNS and port listeners."""
    vips = {vip.network_id: vip.address for vip in service.endpoint.vips}
    readiness, has_primary = service.spec.task.container.readiness, has_primary_check(service.spec)
    return ServiceEndpoint(
        service_id=service.id,
        name=service.name,
        vip_index=service.endpoint.vip_index,
        ports=served_ports(service),
        stack=service.stack,
        dnsrr=service.spec.endpoint.mode is EndpointMode.DNSRR,
        networks=tuple(
            ServiceNetwork(
                network_id=attachment.target, vip=vips.get(attachment.target, ""), aliases=attachment.aliases
            )
            for attachment in service.spec.task.networks
            if attachment.target not in PREDEFINED
        ),
        counts_connections=service.counts_connections,
        scales_to_zero=service.scales_to_zero,
        volumes=_volume_patterns(service),
        first_hostname=first_hostname(service),
        # Set for start-first updates too, because they can fall back to stop-first.
        is_updating=is_rolling_out(service),
        # A readiness check may choose a primary, for which a replica must not mistake itself.
        reaches_itself=not has_primary and (readiness is None or readiness.test[:1] in ((), ("NONE",))),
        masks_clients=service.masks_clients,
        has_primary=has_primary and service.desired_replicas > 0,
    )


def _volume_patterns(service: Service) -> tuple[str, ...]:
    """Return the volumes that a prune must skip, because the service needs them even while it has no container."""
    held = {record.source for record in service.holding_mounts()}.union(gathering_mounts(service.effective_spec))
    needed = (volume for volume in service.mounts.volumes if service.scales_to_zero or volume in held)
    return tuple(map(_placeholders_as_wildcard, needed))


def _placeholders_as_wildcard(name: str) -> str:
    prefix, opening, rest = name.partition("{{")
    return f"{prefix}*{rest.rpartition('}}')[2]}" if opening else name


def task_backend(task: Task, node: Node, *, autoscaled: bool = False) -> Backend:
    """Return the load balancer backend for a task."""
    return Backend(
        task_id=task.id,
        service_id=task.service_id,
        slot=task.slot,
        node_id=task.node_id,
        address=node.data_addr,
        ports=task.host_ports,
        closed_ports=task.closed_ports,
        starting=not (task.ready or task.is_last_resort),
        is_last_resort=task.is_last_resort,
        is_unhealthy=task.is_unhealthy,
        autoscaled=autoscaled,
        node_is_down=node.is_down,
    )


def with_role(backend: Backend, *, is_primary: bool) -> Backend:
    """Return the backend of a task with a primary check. The primary gets the traffic whatever its other checks say."""
    if not is_primary:
        return msgspec.structs.replace(backend, standby=True)
    return msgspec.structs.replace(backend, starting=False, is_last_resort=False, is_unhealthy=False)


def task_neighbor(task: Task, node: Node, hostname: str = "", *, withheld: bool = False) -> Neighbour:
    """Return a task's addresses on its networks, and the node that hosts it."""
    is_named = task.is_wanted and not withheld
    is_last_resort = task.is_last_resort and task.primary_claim is None
    return Neighbour(
        task_id=task.id,
        service_id=task.service_id,
        slot=task.slot,
        node_id=task.node_id,
        node_addr=node.data_addr,
        addresses=task.networks,
        hostname=hostname,
        is_named=is_named,
        is_last_resort=is_named and is_last_resort and task.state is TaskState.STARTING and not node.is_down,
    )


def node_address(node: Node | None) -> NodeAddress | None:
    """Return a node's data address; None if the node is gone or has none that other nodes may use."""
    if node is None:
        return None
    peer = mesh_peer(node)
    address = (peer.address if peer else "") if node.is_off_mesh else node.data_addr
    if not address:
        return None
    is_down = node.is_down
    ipv6 = [text for text in node.description.addresses if ":" in text and text != "::1"]
    others = filter(is_ip_address, dict.fromkeys((node.observed_addr, *node.own_addresses)))
    public = [text for text in others if ":" not in text and not (is_private_address(text) or text.startswith("127."))]
    return NodeAddress(
        node_id=node.id,
        address=address,
        is_down=is_down,
        boot_id=node.boot_id,
        mesh=peer,
        ipv6_addresses=tuple(ipv6[:MAX_IPV6_ADDRESSES]),
        public_addresses=tuple(public[:MAX_IPV6_ADDRESSES]),
        guards_processes=True,
    )


def moved_nodes(commit: Commit) -> list[str]:
    """Return the IDs of the nodes whose tasks this commit makes reachable, unreachable, or reachable elsewhere."""
    updates = (change for change in commit.changes_to(NODES) if change.before and change.after)
    return [change.id for change in updates if _reachability(change.before) != _reachability(change.after)]


def _reachability(node: Node | None) -> object:
    return node and (node.data_addr, node.is_off_mesh, node.is_down)


def changed_rollouts(commit: Commit) -> list[str]:
    """Return the IDs of the services whose rollout changes the backends of existing tasks in this commit."""
    changes = commit.changes_to(SERVICES)
    return [
        change.id
        for change in changes
        if change.after and traffic_settings(change.before) != traffic_settings(change.after)
    ]


def _with_backends(update: EndpointsUpdate, backends: Collection[Backend]) -> EndpointsUpdate:
    """Return `update` with these backends.

    Each kind has its own list, so a node sends no traffic to a kind that its release does not know.
    """
    unhealthy = tuple(row for row in backends if row.is_unhealthy)
    backends = [row for row in backends if not row.is_unhealthy]
    return msgspec.structs.replace(
        update,
        backends=tuple(row for row in backends if not row.starting and not row.canary),
        starting_backends=tuple(row for row in backends if row.starting and not row.canary),
        canary_backends=tuple(row for row in backends if row.canary),
        unhealthy_backends=unhealthy,
        removed_backends=(*update.removed_backends, *(row.task_id for row in unhealthy)),
    )


@dataclass(frozen=True)
class EncodedEndpointsUpdate:
    """An encoded update that brings a data plane from any revision >= `updates_since` to `revision`."""

    since: int
    revision: int
    data: bytes


class EndpointSet:
    """The cluster's service endpoints, and the changes to them that have not been published to nodes yet.

    `revision` is that of the last commit that changed the set; a data plane that has applied it is up to date.
    """

    def __init__(self, view: StoreView) -> None:
        self.revision = view.revision
        self._nodes = {n.id: n for n in view.all(NODES)}
        self._cluster = find_cluster(view)
        self._node_addresses = EndpointRowChangeTracker(
            {n.id: entry for n in self._nodes.values() if (entry := node_address(n)) is not None}
        )
        self._mesh = self._published_mesh = mesh_config(self._cluster, self._nodes.values())
        self._peers_only: bytes | None = None
        services = {s.id: service_endpoint(s) for s in view.all(SERVICES)}
        self._services_with_hostname = {s.id: s for s in view.all(SERVICES) if s.spec.task.container.hostname}
        self._networks = EndpointRowChangeTracker({n.id: to_network_row(n) for n in view.all(NETWORKS) if n.subnet})
        self._releasing = {s.id: s for s in view.all(SERVICES) if traffic_settings(s) is not None}
        self._analyzed = {s.id for s in self._releasing.values() if is_under_analysis(s)}
        self._autoscaled = {s.id for s in view.all(SERVICES) if s.spec.follows_load}
        self._port_aliases = {s.id: moves for s in view.all(SERVICES) if (moves := aliases_by_version(view, s))}
        self._claims: dict[str, dict[str, Task]] = {}  # the tasks that claim to be the primary, by service and ID
        for task in (task for task in view.all(TASKS) if task.primary_claim):
            self._track_claim(task, task.claims_primary)
        backends: dict[str, Backend] = {}
        neighbours: dict[str, Neighbour] = {}
        for task in view.all(TASKS):
            if (found := self._backend_of(task)) is not None:
                backends[task.id] = found
            if task.networks and (neighbor_row := self._neighbour_of(task)) is not None:
                neighbours[task.id] = neighbor_row
        self._host_ports = EndpointRowChangeTracker(
            {task.id: ports for task in view.all(TASKS) if (ports := self._host_ports_of(task)) is not None}
        )
        self._containers = {row.id: row for row in view.all(ATTACHMENTS)}
        for row in self._containers.values():
            service, backend_row, container_neighbor_row = self._container_rows(row)
            services |= {row.id: service} if service is not None else {}
            backends |= {row.id: backend_row} if backend_row is not None else {}
            neighbours |= {row.id: container_neighbor_row} if container_neighbor_row is not None else {}
        self._services, self._backends, self._neighbours = (
            EndpointRowChangeTracker(services),
            EndpointRowChangeTracker(backends),
            EndpointRowChangeTracker(neighbours),
        )
        self._published: deque[EncodedEndpointsUpdate] = deque()
        self._published_revision = view.revision
        self._complete: EncodedEndpointsUpdate | None = None

    @property
    def has_pending(self) -> bool:
        tables = (
            self._services,
            self._backends,
            self._networks,
            self._neighbours,
            self._host_ports,
            self._node_addresses,
        )
        return any(entry.has_pending for entry in tables) or self._mesh != self._published_mesh

    @property
    def has_mesh(self) -> bool:
        return self._mesh is not None

    @property
    def has_analysis(self) -> bool:
        """Whether a rollout is under analysis, for which nodes must report requests by version."""
        return bool(self._analyzed)

    @property
    def published_revision(self) -> int:
        """The latest revision that has been published to sessions."""
        return self._published_revision

    def update_port_aliases(self, view: StoreView, commit: Commit) -> list[str]:
        """Record the target ports that a commit renumbers; return the IDs of the services whose backends change."""
        changed = []
        for change in commit.changes_to(SERVICES):
            if change.before and change.after and change.before.spec_revision == change.after.spec_revision:
                continue
            aliases = aliases_by_version(view, change.after) if change.after else {}
            if self._port_aliases.pop(change.id, {}) != aliases:
                changed.append(change.id)
            if aliases:
                self._port_aliases[change.id] = aliases
        return changed

    def apply(self, commit: Commit, moved_tasks: Iterable[Task] = ()) -> None:
        """Apply one commit.

        Args:
            moved_tasks: unchanged tasks whose backends the commit affects: the tasks on the nodes from `moved_nodes`,
                and of the services from `changed_rollouts` and `update_port_aliases`.
        """
        changed = self._apply_nodes(commit)
        for network_change in commit.changes_to(NETWORKS):
            network = network_change.after
            row = to_network_row(network) if network is not None and network.subnet else None
            changed |= self._networks.put(network_change.id, row)
        for service_change in commit.changes_to(SERVICES):
            service = service_change.after
            self._services_with_hostname.pop(service_change.id, None)
            if service is not None and service.spec.task.container.hostname:
                self._services_with_hostname[service.id] = service
            self._track_rollout(service_change.id, service)
            self._autoscaled.discard(service_change.id)
            if service is not None and service.spec.follows_load:
                self._autoscaled.add(service.id)
            endpoint = service_endpoint(service) if service is not None else None
            changed |= self._services.put(service_change.id, endpoint)
        for container_id, container in self._affected_containers(commit).items():
            changed |= self._apply_container(container_id, container)
        changed |= self._apply_tasks(commit, moved_tasks)
        if changed:
            self.revision = commit.revision

    def _apply_nodes(self, commit: Commit) -> bool:
        """Update the nodes and the mesh's settings, and return whether anything changed."""
        changed = False
        node_changes, cluster_changes = commit.changes_to(NODES), commit.changes_to(CLUSTERS)
        for node_change in node_changes:
            if node_change.after is not None:
                self._nodes[node_change.id] = node_change.after
            else:
                self._nodes.pop(node_change.id, None)
            changed |= self._node_addresses.put(node_change.id, node_address(node_change.after))
        for cluster_change in cluster_changes:
            self._cluster = cluster_change.after
        if node_changes or cluster_changes:
            before, self._mesh = self._mesh, mesh_config(self._cluster, self._nodes.values())
            changed |= self._mesh != before
        if changed:
            self._peers_only = None
        return changed

    def _reachable_node(self, node_id: str) -> Node | None:
        """Return a node, or None if it is unknown or has not joined the WireGuard mesh that its traffic must use."""
        node = self._nodes.get(node_id)
        return None if node is None or node.is_off_mesh else node

    def _apply_tasks(self, commit: Commit, moved_tasks: Iterable[Task]) -> bool:
        """Update the rows of tasks, and return whether any changed."""
        changed = self._apply_claims(commit)
        for task_change in commit.changes_to(TASKS):
            before, after = task_change.before, task_change.after
            if (before is not None and before.is_discoverable) or (after is not None and after.is_discoverable):
                changed |= self._backends.put(task_change.id, self._backend_of(after))
            if (before is not None and before.networks) or (after is not None and after.networks):
                changed |= self._neighbours.put(task_change.id, self._neighbour_of(after))
            if (before is not None and before.host_ports) or (after is not None and after.host_ports):
                changed |= self._host_ports.put(task_change.id, self._host_ports_of(after))
        for task in moved_tasks:
            changed |= self._backends.put(task.id, self._backend_of(task))
            changed |= self._neighbours.put(task.id, self._neighbour_of(task))
            changed |= self._host_ports.put(task.id, self._host_ports_of(task))
        return changed

    def _apply_claims(self, commit: Commit) -> bool:
        """Update the tasks that claim to be a primary, and return whether any of their backends changed.

        A claim or a node's state can move the role to or from another task, which the commit has not changed.
        """
        service_ids = set(self._claims if commit.changes_to(NODES) else ())
        for change in commit.changes_to(TASKS):
            if (task := change.after or change.before) is not None and task.primary_claim is not None:
                self._track_claim(task, change.after is not None and task.claims_primary)
                service_ids.add(task.service_id)
        claims = (task for service_id in service_ids for task in self._claims.get(service_id, {}).values())
        changes = [self._backends.put(task.id, self._backend_of(task)) for task in claims]
        return any(changes)

    def _track_claim(self, task: Task, has_claim: bool) -> None:
        claims = self._claims.pop(task.service_id, {})
        claims.pop(task.id, None)
        if has_claim:
            claims[task.id] = task
        if claims:
            self._claims[task.service_id] = claims

    def _is_primary(self, task: Task) -> bool:
        primary = find_primary(self._claims.get(task.service_id, {}).values(), self._nodes.get)
        return primary is not None and primary.id == task.id

    def _track_rollout(self, service_id: str, service: Service | None) -> None:
        self._releasing.pop(service_id, None)
        self._analyzed.discard(service_id)
        if service is not None and traffic_settings(service) is not None:
            self._releasing[service_id] = service
            if is_under_analysis(service):
                self._analyzed.add(service_id)

    def publish(self) -> None:
        """Encode the pending changes as one update, for `updates_since` to hand out."""
        if not self.has_pending:
            return
        services, removed_services = self._services.take_changes()
        backends, removed_backends = self._backends.take_changes()
        networks, removed_networks = self._networks.take_changes()
        neighbours, removed_neighbours = self._neighbours.take_changes()
        host_ports, removed_host_ports = self._host_ports.take_changes()
        nodes, removed_nodes = self._node_addresses.take_changes()
        update = EndpointsUpdate(
            revision=self.revision,
            services=services,
            removed_services=removed_services,
            removed_backends=removed_backends,
            networks=networks,
            removed_networks=removed_networks,
            neighbours=neighbours,
            removed_neighbours=removed_neighbours,
            nodes=nodes,
            removed_nodes=removed_nodes,
            host_ports=host_ports,
            removed_host_ports=removed_host_ports,
            mesh=self._mesh,
        )
        has_lost_mesh = self._mesh is None and self._published_mesh is not None
        self._published_mesh = self._mesh
        update = _with_backends(update, backends)
        self._published.append(EncodedEndpointsUpdate(self._published_revision, self.revision, ENCODER.encode(update)))
        while (
            len(self._published) > MAX_HISTORY_UPDATES
            or sum(len(kept.data) for kept in self._published) > MAX_HISTORY_BYTES
        ):
            self._published.popleft()
        if has_lost_mesh:  # only a complete update tells a node that there is no mesh any more
            self._published.clear()
        self._published_revision = self.revision
        self._complete = None

    def updates_since(self, revision: int) -> list[EncodedEndpointsUpdate]:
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

    def peers_only(self) -> bytes:
        """Return a complete update with only the nodes and the mesh settings. It is cached until they change.

        Its revision is 0, so that a node which has applied it is later sent everything.
        """
        if self._peers_only is None:
            nodes = tuple(self._node_addresses.rows)
            self._peers_only = ENCODER.encode(EndpointsUpdate(revision=0, complete=True, nodes=nodes, mesh=self._mesh))
        return self._peers_only

    def _encode_complete(self) -> EncodedEndpointsUpdate:
        """Encode the complete set. It includes pending changes, which are harmless to send again later."""
        update = EndpointsUpdate(
            revision=self._published_revision,
            complete=True,
            services=tuple(self._services.rows),
            networks=tuple(self._networks.rows),
            neighbours=tuple(self._neighbours.rows),
            nodes=tuple(self._node_addresses.rows),
            host_ports=tuple(self._host_ports.rows),
            mesh=self._mesh,
            retired_mesh_key="" if self._cluster is None else self._cluster.mesh_status.retired_key,
        )
        update = _with_backends(update, self._backends.rows)
        return EncodedEndpointsUpdate(0, self._published_revision, ENCODER.encode(update))

    def _affected_containers(self, commit: Commit) -> dict[str, ContainerAttachment | None]:
        """Return the standalone containers that a commit may affect, through their own row or their node's."""
        nodes = {change.id for change in commit.changes_to(NODES)}
        rows = self._containers.values() if nodes else ()
        found: dict[str, ContainerAttachment | None] = {row.id: row for row in rows if row.node_id in nodes}
        return found | {change.id: change.after for change in commit.changes_to(ATTACHMENTS)}

    def _apply_container(self, container_id: str, row: ContainerAttachment | None) -> bool:
        """Add, update or (with None) remove a standalone container; return whether any endpoint changed."""
        self._containers.pop(container_id, None)
        if row is not None:
            self._containers[container_id] = row
        service, backend_row, container_neighbor_row = self._container_rows(row)
        changes = (
            self._services.put(container_id, service),
            self._backends.put(container_id, backend_row),
            self._neighbours.put(container_id, container_neighbor_row),
        )
        return any(changes)

    def _container_rows(
        self, row: ContainerAttachment | None
    ) -> tuple[ServiceEndpoint | None, Backend | None, Neighbour | None]:
        """Return a standalone container's service, backend and neighbour rows; all None if it or its node is gone."""
        node = self._reachable_node(row.node_id) if row is not None else None
        if row is None or node is None:
            return None, None, None
        return container_service(row, node), container_backend(row, node), container_neighbor(row, node)

    def _backend_of(self, task: Task | None) -> Backend | None:
        if task is None or not task.is_discoverable:
            return None
        node = self._reachable_node(task.node_id)
        if node is None:
            return None
        backend = task_backend(task, node, autoscaled=task.service_id in self._autoscaled)
        if task.primary_claim is not None:
            backend = with_role(backend, is_primary=self._is_primary(task))
        if aliases := self._port_aliases.get(task.service_id):
            backend = with_aliases(backend, aliases.get(task.spec_version, {}))
        service = self._releasing.get(task.service_id)
        return backend if service is None else rollout_backend(service, task, backend)

    def _host_ports_of(self, task: Task | None) -> TaskHostPorts | None:
        if task is None or not task.host_ports or not task.occupies_node:
            return None
        node = self._reachable_node(task.node_id)
        if node is None:
            return None
        return TaskHostPorts(task_id=task.id, node_id=node.id, node_addr=node.data_addr, ports=task.host_ports)

    def _neighbour_of(self, task: Task | None) -> Neighbour | None:
        """Return a task's neighbour row.

        The row holds the task's network addresses and its node. It exists as soon as the task is assigned, because
        other nodes need it before the task starts.
        """
        if task is None or not task.networks or not task.occupies_node:
            return None
        node = self._reachable_node(task.node_id)
        if node is None:
            return None
        service = self._services_with_hostname.get(task.service_id)
        hostname = task_hostname(service, task, node) if service is not None else ""
        releasing = self._releasing.get(task.service_id)
        return task_neighbor(task, node, hostname, withheld=releasing is not None and is_withheld(releasing, task))

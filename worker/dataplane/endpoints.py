"""The endpoint table: services, their backends, and the diff that each update produces. Pure."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter
from types import MappingProxyType
from typing import Final

from swarmpy.model.networking.endpoints import Backend, EndpointsUpdate, ServiceEndpoint
from swarmpy.worker.dataplane.neighbours import NO_NEIGHBOUR_CHANGES, NeighbourChanges, NeighbourTable
from swarmpy.worker.dataplane.reachability import avoided_backends, is_named

_ORDER: Final = attrgetter("slot", "task_id")


@dataclass(frozen=True, slots=True)
class EndpointDiff:
    """The diff produced by one update of the endpoint table.

    Attributes:
        changed: services that are new, modified, or have different backends. Disjoint from `removed`.
        redefined: the subset of `changed` whose own definition is new or modified.
        withdrawn: IDs of tasks that are no longer backends.
        added: IDs of tasks that became backends. A modified backend is neither added nor withdrawn.
        moves: changes to networks and tasks' network attachments.
    """

    changed: frozenset[str] = frozenset()
    redefined: frozenset[str] = frozenset()
    removed: frozenset[str] = frozenset()
    withdrawn: frozenset[str] = frozenset()
    added: frozenset[str] = frozenset()
    moves: NeighbourChanges = NO_NEIGHBOUR_CHANGES

    def __bool__(self) -> bool:
        return self.affects_services or any(self.moves)

    @property
    def affects_services(self) -> bool:
        """Whether any service or backend changed, as opposed to only networks."""
        return bool(self.changed or self.removed or self.withdrawn or self.added)


class EndpointTable:
    """Services by ID, their backends (ordered by slot, then task ID), and tasks' network attachments.

    The table also records which nodes this node cannot reach, either at all or over overlay networks. These local
    observations do not change the revision, and are not part of a snapshot.
    """

    def __init__(self) -> None:
        self.revision = 0
        self.unreachable_nodes: frozenset[str] = frozenset()
        self._blocked_overlays: frozenset[str] = frozenset()
        self.neighbours = NeighbourTable()
        self._services: dict[str, ServiceEndpoint] = {}
        self._backends: dict[str, Backend] = {}
        self._by_service: dict[str, tuple[Backend, ...]] = {}

    @property
    def services(self) -> Mapping[str, ServiceEndpoint]:
        return MappingProxyType(self._services)

    def backends(self, service_id: str) -> tuple[Backend, ...]:
        """Return the backends that get a service's traffic, ordered by slot; () if there are none.

        Backends on nodes that this node cannot reach are left out if others can replace them (see `avoided`). Backends
        on nodes that are down, and last resorts, are left out unless no other backend is ready.
        """
        return _healthiest(self._reachable(service_id))

    def overlay_backends(self, service_id: str) -> tuple[Backend, ...]:
        """Return a service's backends for a client on an overlay network, avoiding nodes that overlays cannot reach."""
        if not self._blocked_overlays or self.has_primary(service_id):
            return self.backends(service_id)
        backends = self._by_service.get(service_id, ())
        avoided = avoided_backends(backends, self.unreachable_nodes | self._blocked_overlays, self.neighbours.rows)
        return _healthiest([backend for backend in backends if backend not in avoided])

    def members(self, service_id: str) -> tuple[Backend, ...]:
        """Return a service's backends, including last resorts and those on nodes that this node cannot reach."""
        return _serving(self._by_service.get(service_id, ()))

    def has_primary(self, service_id: str) -> bool:
        """Return whether a primary check chooses the service's backend."""
        return (service := self._services.get(service_id)) is not None and service.has_primary

    def standbys(self, service_id: str) -> tuple[Backend, ...]:
        """Return a service's backends that have a primary check, and are not the primary."""
        return tuple(
            backend for backend in self._by_service.get(service_id, ()) if backend.standby and not backend.canary
        )

    def starting_last_resorts(self, service_id: str) -> tuple[Backend, ...]:
        """Return the tasks that other tasks may reach while a service has no backend. They have no node address."""
        rows = (row for row in self.neighbours.of_service(service_id) if row.is_last_resort)
        return tuple(Backend(row.task_id, service_id, row.slot, row.node_id, "", starting=True) for row in rows)

    def loops_back(self, service_id: str) -> bool:
        """Return whether the service's own tasks now reach themselves by its names, because no task serves them.

        Otherwise a health check such as `pg_isready -h db` could never pass. A last resort does not count as serving.
        """
        return self._services[service_id].reaches_itself and all(
            backend.node_is_down or backend.is_last_resort for backend in self.members(service_id)
        )

    def avoided(self, service_id: str) -> Sequence[Backend]:
        """Return a service's backends that get no traffic from this node, because it cannot reach their nodes.

        Nothing can replace a primary, so it is avoided only by its own node, once it has given up its claim.
        """
        if not self.unreachable_nodes:
            return ()
        if self.has_primary(service_id):
            return [backend for backend in self.members(service_id) if backend.task_id in self.unreachable_nodes]
        return avoided_backends(self._by_service.get(service_id, ()), self.unreachable_nodes, self.neighbours.rows)

    def _reachable(self, service_id: str) -> Sequence[Backend]:
        backends = self._by_service.get(service_id, ())
        avoided = {backend.task_id for backend in self.avoided(service_id)}
        return [backend for backend in backends if backend.task_id not in avoided] if avoided else backends

    def set_unreachable_nodes(
        self, node_ids: frozenset[str], blocked_overlays: frozenset[str] = frozenset()
    ) -> EndpointDiff:
        """Replace the sets of unreachable nodes, and return which services are affected.

        The nodes in `node_ids` cannot be reached at all. The nodes in `blocked_overlays` can be reached, but not over
        overlay networks.
        """
        changed_nodes = (node_ids ^ self.unreachable_nodes) | (blocked_overlays ^ self._blocked_overlays)
        self.unreachable_nodes, self._blocked_overlays = node_ids, blocked_overlays
        touched = {backend.service_id for backend in self._backends.values() if is_named(backend, changed_nodes)}
        return EndpointDiff(changed=frozenset(touched & self._services.keys()))

    def is_backend(self, task_id: str) -> bool:
        return task_id in self._backends

    def canaries(self, service_id: str) -> tuple[Backend, ...]:
        """Return a service's canary tasks, including standby canaries, which get none of the service's traffic.

        A canary on an unreachable node is left out if other canaries can replace it.
        """
        canaries = [backend for backend in self._by_service.get(service_id, ()) if backend.canary]
        avoided = avoided_backends(canaries, self.unreachable_nodes, self.neighbours.rows)
        return tuple(backend for backend in canaries if backend not in avoided)

    def ready(self, service_id: str) -> tuple[Backend, ...]:
        """Return the backends of a service that are not starting."""
        return tuple(backend for backend in self.backends(service_id) if not backend.starting)

    def snapshot(self) -> EndpointsUpdate:
        """Return the whole table as one complete update."""
        return EndpointsUpdate(
            revision=self.revision,
            complete=True,
            services=tuple(self._services.values()),
            backends=tuple(backend for backend in self._backends.values() if not backend.canary),
            canary_backends=tuple(backend for backend in self._backends.values() if backend.canary),
            networks=tuple(self.neighbours.networks.values()),
            neighbours=tuple(self.neighbours.rows.values()),
        )

    def apply(self, update: EndpointsUpdate) -> EndpointDiff | None:
        """Apply an update and return the diff. Ignore a stale incremental update and return None."""
        if update.complete:
            return self._replace(update)
        if update.revision < self.revision:
            return None
        self.revision = update.revision
        removed = {s for s in update.removed_services if self._services.pop(s, None) is not None}
        removed_task_ids = [b.task_id for s in update.removed_services for b in self._by_service.get(s, ())]
        removed_task_ids += [t for t in update.removed_backends if t in self._backends]
        outgoing = [self._backends.pop(t) for t in dict.fromkeys(removed_task_ids)]
        incoming = [
            b for b in {b.task_id: b for b in update.all_backends}.values() if self._backends.get(b.task_id) != b
        ]
        replaced = [self._backends[b.task_id] for b in incoming if b.task_id in self._backends]
        redefined = {s.service_id for s in update.services if self._services.get(s.service_id) != s}
        self._services.update((s.service_id, s) for s in update.services)
        self._backends.update((b.task_id, b) for b in incoming)
        touched = redefined | self._regroup([*outgoing, *replaced], incoming)
        before = {b.task_id for b in (*outgoing, *replaced)}
        return EndpointDiff(
            changed=frozenset(touched & self._services.keys()),
            redefined=frozenset(redefined),
            removed=frozenset(removed - self._services.keys()),
            withdrawn=frozenset(b.task_id for b in outgoing if b.task_id not in self._backends),
            added=frozenset(b.task_id for b in incoming if b.task_id not in before),
            moves=self.neighbours.apply(update),
        )

    def _regroup(self, outgoing: Sequence[Backend], incoming: Sequence[Backend]) -> set[str]:
        """Update the per-service backend lists, and return the IDs of the affected services."""
        touched = {b.service_id for b in (*outgoing, *incoming)}
        by_service = {service_id: list(self._by_service.pop(service_id, ())) for service_id in touched}
        for backend in outgoing:
            members = by_service[backend.service_id]
            del members[bisect_left(members, _ORDER(backend), key=_ORDER)]
        for backend in incoming:
            insort(by_service[backend.service_id], backend, key=_ORDER)
        self._by_service.update((service_id, tuple(members)) for service_id, members in by_service.items() if members)
        return touched

    def _replace(self, update: EndpointsUpdate) -> EndpointDiff:
        services = {s.service_id: s for s in update.services}
        backends = {b.task_id: b for b in update.all_backends}
        grouped: defaultdict[str, list[Backend]] = defaultdict(list)
        for backend in backends.values():
            grouped[backend.service_id].append(backend)
        by_service = {service_id: tuple(sorted(members, key=_ORDER)) for service_id, members in grouped.items()}
        redefined = frozenset(s for s, endpoint in services.items() if self._services.get(s) != endpoint)
        change = EndpointDiff(
            changed=redefined.union(s for s in services if self._by_service.get(s) != by_service.get(s)),
            redefined=redefined,
            removed=frozenset(self._services.keys() - services.keys()),
            withdrawn=frozenset(self._backends.keys() - backends.keys()),
            added=frozenset(backends.keys() - self._backends.keys()),
            moves=self.neighbours.apply(update),
        )
        self.revision = update.revision
        self._services, self._backends, self._by_service = services, backends, by_service
        return change


def _healthiest(backends: Sequence[Backend]) -> tuple[Backend, ...]:
    serving = _serving(backends)
    healthy = tuple(backend for backend in serving if not backend.is_last_resort)
    return serving if all(backend.starting for backend in healthy) else healthy


def _serving(backends: Sequence[Backend]) -> tuple[Backend, ...]:
    serving = [backend for backend in backends if not backend.standby]
    up = [backend for backend in serving if not backend.node_is_down]
    return tuple(serving if all(backend.starting for backend in up) else up)

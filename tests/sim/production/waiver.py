"""The exceptions from rule 3 that `service proceed` makes: for the update and the operations that are in progress."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.manager.store.tables import TASKS
from swarmpy.model.states import Availability, NodeState
from tests.sim.production.cluster import SimulatedCluster
from tests.sim.production.worker import Process

SLOTS = {1, 2, 3}


class Waiver:
    """What the latest `service proceed` of a service with three members still allows."""

    def __init__(self, service: str) -> None:
        self._service = service
        self._causes: set[str] = set()
        self._returned = set(SLOTS)
        self._absent: set[int] = set()

    def grant(self, cluster: SimulatedCluster) -> None:
        self._causes, self._returned = set(self._in_progress(cluster)), set()
        self._absent = SLOTS - self._ready(cluster)

    def expire(self, cluster: SimulatedCluster) -> None:
        if self._causes:
            self._causes.intersection_update(self._in_progress(cluster))
        if self._returned != SLOTS:
            ready = self._ready(cluster)
            self._returned |= self._absent & ready
            self._absent |= SLOTS - ready

    def members(self, cluster: SimulatedCluster) -> set[int]:
        """Return the members that the command has named, and that have not returned. Backups need not await them."""
        override = cluster.service(self._service).member_override
        return set(override.missing if override else ()) - self._returned

    def covers(self, cluster: SimulatedCluster, process: Process) -> bool:
        """Return whether something that was in progress at the command, and still is, has a reason to stop a task."""
        if not self._causes:
            return False
        service, task = cluster.service(self._service), cluster.store.view().get(TASKS, process.id)
        causes = {f"drain of {process.node}", f"reboot of {process.node}"}
        causes.update(f"transfer {one.id}" for one in cluster.transfers() if set(one.volumes) & set(process.volumes))
        if (mesh := cluster.node(process.node).mesh) and mesh.turn:
            causes.add("conversion")
        if task is not None and task.spec_version != service.spec_version:
            causes.add(f"version {service.spec_version}")
        return not causes.isdisjoint(self._causes)

    def _in_progress(self, cluster: SimulatedCluster) -> Iterator[str]:
        yield from cluster.operations()
        yield f"version {cluster.service(self._service).spec_version}"
        for node in map(cluster.node, cluster.workers):
            if node.spec.availability is Availability.DRAIN:
                yield f"drain of {node.name}"
            if node.reboot:
                yield f"reboot of {node.name}"

    def _ready(self, cluster: SimulatedCluster) -> set[int]:
        return {one.slot for one in cluster.serving(self._service) if cluster.node(one.node).state is NodeState.READY}

"""Chooses a volume transfer's destination: a node on which the scheduler can place the affected replicas. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence

from msgspec.structs import replace

from swarmpy.errors import precondition
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.companions import is_met, needed_services, party
from swarmpy.manager.volumes.transfers import requests
from swarmpy.manager.volumes.transfers.claims import affected_users
from swarmpy.manager.volumes.users import VolumeUser
from swarmpy.model.cluster.constraints import parse
from swarmpy.model.cluster.node import Node
from swarmpy.model.storage.volume_transfer import TransferKind, VolumeTransfer
from swarmpy.model.workload.service import ServiceVersion, version_id
from swarmpy.model.workload.verdict import NodeVerdict


class Destinations:
    """Chooses and validates the destination node of a volume transfer.

    `explain` takes a service version, and returns the scheduler's verdict on each node for that version's next task.
    """

    def __init__(self, explain: Callable[[ServiceVersion], Sequence[NodeVerdict]]) -> None:
        self._explain = explain

    def choose(
        self, view: StoreView, transfer: VolumeTransfer, node_id: str, rank: Callable[[Node], tuple[int, ...]]
    ) -> VolumeTransfer:
        """Return the transfer with its destination node set.

        Args:
            node_id: the destination. If empty, the suitable node with the lowest `rank` is chosen, other than the
                volumes' old node.

        Raises:
            SwarmError: FAILED_PRECONDITION if the given node is unsuitable, or if none is given and no node suits.
        """
        transfer = requests.check(view, _with_node(view, transfer, node_id or self._best_node(view, transfer, rank)))
        if not transfer.is_in_place and (problem := self._scheduling_problem(view, transfer)):
            raise precondition(f"cannot {transfer.kind} volume {transfer.name} to node {transfer.node_name}: {problem}")
        return transfer

    def _best_node(self, view: StoreView, transfer: VolumeTransfer, rank: Callable[[Node], tuple[int, ...]]) -> str:
        problems = []
        others = (node for node in view.all(NODES) if node.id != transfer.old_node_id)
        for node in sorted(others, key=lambda node: (node.maintenance is not None, rank(node), node.name)):
            candidate = requests.with_node_names(view, _with_node(view, transfer, node.id))
            if not (problem := requests.obstacle(view, candidate) or self._scheduling_problem(view, candidate)):
                return node.id
            problems.append(f"{node.name}: {problem}")
        causes = "; ".join(problems[:3]) or "the swarm has no other node"
        raise precondition(f"no node can take volume {transfer.name} ({causes})")

    def _scheduling_problem(self, view: StoreView, transfer: VolumeTransfer) -> str:
        """Return why the scheduler would not assign a replica to the transfer's node; empty if it would.

        Jobs are not checked, because the transfer waits for them to finish.
        """
        users = affected_users(view, transfer)
        coming = {version.name for task, version in users if task.is_wanted}
        if problem := _needed_data_problem(view, transfer, users, coming):
            return problem
        service_ids = sorted({task.service_id for task, _ in users if task.is_wanted and not task.iteration})
        services = filter(None, (view.get(SERVICES, service_id) for service_id in service_ids))
        node = view.get(NODES, transfer.node_id)
        # A cordon is temporary, and the transfer waits for it to end, so allow for that one obstacle.
        passing = int(node is not None and node.is_cordoned and not node.is_off_mesh)
        # Check each service's current version. A task's version may be older, since an update that changes only the
        # placement leaves the task running.
        for version in filter(None, (view.get(SERVICE_VERSIONS, version_id(s.id, s.spec_version)) for s in services)):
            for verdict in self._explain(_without_met_constraints(version, coming)):
                if verdict.node_id == transfer.node_id and len(verdict.obstacles) > passing:
                    return f"{version.name} cannot run there ({', '.join(verdict.obstacles[: 1 + passing])})"
        return ""


def _with_node(view: StoreView, transfer: VolumeTransfer, node_id: str) -> VolumeTransfer:
    """Return the transfer with a destination. A move is extended with all the volumes that must go there too."""
    if transfer.kind is TransferKind.MOVE:
        transfer = replace(transfer, volumes=party(view, transfer.volumes, transfer.old_node_id, node_id).volumes)
    return replace(transfer, node_id=node_id)


def _needed_data_problem(
    view: StoreView, transfer: VolumeTransfer, users: Sequence[VolumeUser], coming: Collection[str]
) -> str:
    """Return a message if a moving task has a `service==` constraint on a replica that must stay; empty otherwise."""
    rules = ((user, rule) for user in users if user.task.is_wanted for rule in needed_services(user.version.task))
    for user, rule in (pair for pair in rules if not is_met(pair[1], coming)):
        for service, _, volumes in party(view, transfer.volumes, transfer.old_node_id, transfer.node_id).replicas:
            if volumes and rule.holds(service.name):
                return (
                    f"{user.name} must run beside {service.name}, which needs volume {', '.join(sorted(volumes))}: get "
                    f"that there too, or give it up with `swarmpy service abandon-data {service.name}`"
                )
    return ""


def _without_met_constraints(version: ServiceVersion, coming: Collection[str]) -> ServiceVersion:
    """Return `version` without the `service==` constraints that are met once the services in `coming` have moved."""
    met, placement = [rule for rule in needed_services(version.task) if is_met(rule, coming)], version.task.placement
    constraints = tuple(text for text in placement.constraints if parse(text) not in met)
    return replace(version, task=replace(version.task, placement=replace(placement, constraints=constraints)))

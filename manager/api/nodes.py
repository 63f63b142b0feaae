"""API operations on nodes: get, list, update and remove."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import InvalidSpecError, SwarmError, precondition
from swarmpy.manager.api.absences import check_no_only_copy_may_run, set_absence
from swarmpy.manager.api.containers import delete_node_attachments
from swarmpy.manager.api.paging import ResultPage, name_filter, read_page
from swarmpy.manager.api.preconditions import check_version
from swarmpy.manager.api.resolve import find_node
from swarmpy.manager.policy.pair_advice import promotion_warnings
from swarmpy.manager.policy.swarm_images import describe_last_copies
from swarmpy.manager.reboots.drain_impact import drain_impact
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, cluster_level
from swarmpy.manager.volumes.data_moves import inherited_claims, node_warnings, replica_data
from swarmpy.manager.volumes.users import only_copies
from swarmpy.model.access.users import LOCAL_USER
from swarmpy.model.allowlist.stack_access import WORKERS_ONLY
from swarmpy.model.cluster.clones import keep_machine
from swarmpy.model.cluster.node import DrainImpact, Node, NodeAbsence, NodeSpec, with_spec
from swarmpy.model.cluster.version_order import version_key
from swarmpy.model.features import LAST_LEVEL, LAST_RELEASE
from swarmpy.model.states import NodeRole
from swarmpy.model.storage.volume import OWNER_LABEL
from swarmpy.model.validate import validate_node_spec
from swarmpy.model.workload.service import Service
from swarmpy.util.clock import Clock

DemotionCheck = Callable[[Node, StoreView], SwarmError | None]
"""Returns the error that prevents demoting a manager node in the current state; None if it can be demoted."""


class NodesApi:
    """Reads, updates and removes nodes."""

    def __init__(self, store: ApiStore, clock: Clock, demotion_blocker: DemotionCheck) -> None:
        self._store = store
        self._clock = clock
        self._demotion_blocker = demotion_blocker

    def get(self, ref: str) -> Node:
        return find_node(self._store.view(), ref)

    def list(self, wanted: pb.NodeFilter, page: pb.Page) -> ResultPage[Node]:
        """Return one page of the nodes that pass the filter."""
        matches_names, roles, availabilities = name_filter(wanted), set(wanted.roles), set(wanted.availabilities)

        def matches(node: Node) -> bool:
            return (
                matches_names(node)
                and (not roles or int(node.spec.role) in roles)
                and (not availabilities or int(node.spec.availability) in availabilities)
            )

        return read_page(self._store.view(), NODES, page, matches)

    def impact(self, ref: str, spec: NodeSpec | None) -> Sequence[str]:
        """Return warnings about the data and services that a node's new spec would affect.

        If `spec` is None, the warnings are about removing the node.
        """
        view = self._store.view()
        node = find_node(view, ref)
        if spec is not None:
            is_promotion = spec.role is NodeRole.MANAGER and node.spec.role is NodeRole.WORKER
            unreachable = promotion_warnings(node) if is_promotion else []
            return [*node_warnings(view, node, replace(node, spec=spec)), *unreachable]
        return [*node_warnings(view, node, None), *filter(None, [describe_last_copies(view, node)])]

    def drain_impact(self, ref: str, *, moves_volumes: bool) -> DrainImpact:
        view = self._store.view()
        return drain_impact(view, find_node(view, ref), moves_volumes=moves_volumes)

    async def update(self, node_id: str, version: int, spec: NodeSpec, request_id: str) -> Node:
        """Replace a node's spec.

        Raises:
            SwarmError: OUT_OF_SEQUENCE if the spec changed since `version`; FAILED_PRECONDITION if demoting the node
                would leave too few managers, or if the node is promoted while it has the data of a deployer's service
                that may run only on workers.
        """
        problems = validate_node_spec(spec)
        if problems:
            raise InvalidSpecError(problems)
        now_s = self._clock.now()

        def change(tx: Transaction) -> Node:
            node = find_node(tx, node_id)
            check_version(f"node {node.name}", version, node.spec_revision)
            if spec.role is NodeRole.WORKER and node.spec.role is NodeRole.MANAGER:
                error = self._demotion_blocker(node, tx)
                if error is not None:
                    raise error
            if spec.role is NodeRole.MANAGER and node.spec.role is NodeRole.WORKER:
                _check_promotion(tx, node)
            return tx.update(NODES, with_spec(node, spec, revision=tx.revision, now_s=now_s))

        return await self._store.update(change, request_id=request_id)

    async def keep_machine(self, ref: str, machine: str, request_id: str) -> Node:
        """Choose which of a node's cloned machines is the node; see `clones.keep_machine`."""
        now_s = self._clock.now()
        return await self._store.update(
            lambda tx: tx.update(NODES, keep_machine(find_node(tx, ref), machine, now_s)), request_id=request_id
        )

    async def set_absence(self, ref: str, absence: NodeAbsence, request_id: str) -> Sequence[str]:
        """Change why a node counts as down; see `absences.set_absence`."""
        now_s = self._clock.now()
        return await self._store.update(lambda tx: set_absence(tx, ref, absence, now_s), request_id=request_id)

    async def remove(self, ref: str, request_id: str, *, force: bool) -> str:
        """Take a node out of the cluster: its certificate is refused from now on. Returns its id.

        Raises:
            SwarmError: FAILED_PRECONDITION for a manager; unless forced, for a node that is not DOWN, has the only
                copy of a replica's data, or may still run a task with `at_most_one`.
        """

        def change(tx: Transaction) -> str:
            node = find_node(tx, ref)
            if node.spec.role is NodeRole.MANAGER:
                raise precondition(f"node {node.name} is a manager and cannot be removed: demote it first")
            if node.role is NodeRole.MANAGER:
                raise precondition(f"node {node.name} is still being demoted: see `swarmpy node ls`, and try again")
            if not node.is_down and not force:
                raise precondition(
                    f"node {node.name} is not down: run `swarmpy swarm leave` on it first, or use --force"
                )
            if not force:
                _check_no_data_is_abandoned(tx, node)
                check_no_only_copy_may_run(tx, node)
            tx.delete(NODES, node.id)
            delete_node_attachments(tx, node.id, MAX_CHANGES - 1)
            return node.id

        removed = await self._store.update(change, request_id=request_id)
        while await self._store.update(lambda tx: delete_node_attachments(tx, removed)):
            pass
        return removed


def _check_no_data_is_abandoned(view: StoreView, node: Node) -> None:
    if claims := [*only_copies(view, node.id), *inherited_claims(view, node.id)]:
        first, more = claims[0], f" and {len(claims) - 1} more" if len(claims) > 1 else ""
        raise precondition(
            f"node {node.name} has the only up-to-date copy of {first.label} of {first.service}.{first.slot}{more}: "
            f"bring the node back and run `swarmpy node drain --move-volumes {node.name}`, restore the data on "
            "another node, or use --force to give it up"
        )
    if images := describe_last_copies(view, node):
        raise precondition(f"{images}: bring the node back, upload the image again, or use --force to give it up")


def _check_promotion(view: StoreView, node: Node) -> None:
    """Refuse a node whose manager could not join, or that has the data of a service that must not run on managers."""
    release = node.description.engine_version
    is_behind = cluster_level(view) > LAST_LEVEL and version_key(release)[:2] == version_key(LAST_RELEASE)[:2]
    if node.description.is_outdated or is_behind:
        raise precondition(
            f"node {node.name} cannot be promoted: its release, {release}, cannot read the swarm's state. Promote "
            "another node, or upgrade it first"
        )
    if node.is_drained:  # its tasks have already left
        return
    for service in filter(_is_confined, view.all(SERVICES)):
        claims = (data.claim for data in replica_data(view, service.spec) if data.claim.node_id == node.id)
        if claim := next(claims, None):
            raise precondition(
                f"node {node.name} cannot be promoted: it has the data of service {service.name} ({claim.label}), "
                "and that service's deployer may not run tasks on managers. Promote another node, or give the deployer "
                f"`--allow managers` and run `swarmpy service update --constraint-rm {WORKERS_ONLY} {service.name}`. "
                "To leave the data behind, drain the node first"
            )


def _is_confined(service: Service) -> bool:
    """Return whether a service probably got its workers-only constraint because a non-admin user deployed it.

    The spec does not record who wrote a constraint, so either of two signs counts. The first is that a remote user
    deployed the current version. The second is that a mount has `OWNER_LABEL`, which non-admins' volumes get and keep
    even after an admin updates the service.
    """
    task = service.spec.task
    by_user = service.origin is not None and service.origin.user not in ("", LOCAL_USER)
    has_owner = any(OWNER_LABEL in mount.labels for mount in task.container.mounts)
    return WORKERS_ONLY in task.placement.constraints and (by_user or has_owner)

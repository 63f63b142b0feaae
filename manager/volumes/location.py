"""The lookup of a replica's data, which the scheduler, backups and transfers share so that they agree. Pure.

Stored claims lag behind the tasks. `locate` therefore merges them with the claims that the slot's tasks imply.
`claims_by` returns only stored rows, including those on outdated copies.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

from swarmpy.errors import SwarmError
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES, TASKS, VOLUME_CLAIMS
from swarmpy.manager.store.view import StoreView, cluster_level
from swarmpy.model import features
from swarmpy.model.cluster.node import Node
from swarmpy.model.placement.desired_slots import explain_placement_mismatch
from swarmpy.model.states import TaskState
from swarmpy.model.storage.image_volumes import replica_source
from swarmpy.model.storage.mount_records import MountRecord, Sharing, mounts_of
from swarmpy.model.storage.mounts import normalize_source
from swarmpy.model.storage.services.shared_volumes import START_NODES_LABEL, listed_in
from swarmpy.model.storage.volume_claim import ANY_SLOT, OtherCopy, VolumeClaim, claim_id, slot_key
from swarmpy.model.workload.hook import hook_job_name, owner_name
from swarmpy.model.workload.placeholders import expand, placeholder_values
from swarmpy.model.workload.service import Service, ServiceVersion
from swarmpy.model.workload.task import Task
from swarmpy.util.template import TemplateStepBudget

_MAX_TEMPLATE_STEPS: Final = 1000
"""Step limit for expanding a template in a mount's source, which happens several times per task."""

Slot: TypeAlias = tuple[str, int]
"""A service's case-folded name and a slot, as in a volume claim."""


@dataclass(frozen=True, slots=True)
class Location:
    """Where a replica's data in one volume or directory is.

    Attributes:
        copies: the claims on the copies that the replica could return to, newest first. The first claim gives the
            data's current node, copy and `state`. The claims may be inherited from another slot.
        history: the slot's own claims, newest first, including those on copies that are gone.
    """

    copies: Sequence[VolumeClaim]
    history: Sequence[VolumeClaim]

    @property
    def own(self) -> VolumeClaim | None:
        """The slot's own claim on the newest copy; None if there is no copy, or the slot has yet to run on it."""
        return next((own for own in self.history if own.has_data and own.node_id == self.copies[0].node_id), None)


def locate(
    view: StoreView, service: str, slot: int, volumes: Collection[str] = (), *, as_of: float = float("inf")
) -> dict[str, Location]:
    """Return where a replica's data is, keyed by each volume or directory that it has written to or will mount.

    A slot without a claim on a volume inherits the claims of removed services, so a renamed service finds its data. A
    single replica also inherits the claims of its service's other slots, as it may have had another number.

    A service that gets an earlier name back continues from its latest claims, not from the claims that it left under
    that name. If all the copies under that name are gone, it inherits the later claims as a new service would.

    Args:
        service: the case-folded name. The service need not exist.
        volumes: the volumes and directories that the replica is about to mount.
        as_of: only tasks created before this wall-clock time count.
    """
    named = view.find(SERVICES, "name", service)
    owners = (*named, *view.find(SERVICES, "name", hook_job_name(service)))  # a hook counts as a task of slot 1
    tasks = (task for owner in owners for task in view.find(TASKS, "slot", f"{owner.id}/{slot}"))
    stored = claims_by(view, "slot", slot_key(service, slot))
    histories: dict[str, list[VolumeClaim]] = {volume: [] for volume in volumes}
    for claim in with_implied(view, stored, (task for task in tasks if task.created_at < as_of)):
        histories.setdefault(claim.source, []).append(claim)
    found = {}
    for source, history in histories.items():
        inherited: list[VolumeClaim] = []
        is_sought = source in volumes or (bool(named) and (history[0].is_node_data or not history[0].is_directory))
        if is_sought and all(claim.used_at < owner.created_at for claim in history for owner in named):
            others = (claim for key in (slot, ANY_SLOT) for claim in claims_by(view, "source", slot_key(source, key)))
            inherited = [claim for claim in others if is_orphaned(view, claim)]
            if history:
                # If the slot has no copy left, inherit all later claims. The claim that linked it to a successor
                # service may have been deleted with its volume.
                has_copy = any(claim.has_data for claim in history)
                later = [] if has_copy else [claim for claim in inherited if claim.used_at > history[0].used_at]
                inherited = _of_successors(history, inherited) + later
            elif not inherited and any(map(has_one_slot, named)):
                inherited = [claim for claim in claims_by(view, "service", service) if claim.source == source]
        inherited = [claim for claim in inherited if may_inherit(view, next(iter(named), None), claim)]
        found[source] = Location(newest_first({claim for claim in (*history, *inherited) if claim.has_data}), history)
    return found


def may_inherit(view: StoreView, heir: Service | None, claim: VolumeClaim) -> bool:
    """Return whether another slot's claim can stand for the data of a service. `heir` is None if it does not exist yet.

    Unrelated stacks use paths such as `/data`, and no command removes a directory's claim. So another stack's directory
    counts only if the service could start on its node anyway.
    """
    if not claim.is_directory:
        return True
    if not is_node_data(view, claim):
        return False
    if heir is None or is_from_stack(claim, heir.stack) or claim.service == heir.name.casefold():
        return True
    node, advised = view.get(NODES, claim.node_id), listed_in(heir.spec, START_NODES_LABEL)
    fits = node is not None and explain_placement_mismatch(heir.spec.task.placement, node) is None
    return fits and (not advised or claim.node_id in advised)


def has_data_rules(view: StoreView) -> bool:
    """COMPAT(0.11.0): the rules of placement that 0.9.0 lacks begin when the upgrade is finalized."""
    return cluster_level(view) >= features.DATA_RULES


def is_node_data(view: StoreView, claim: VolumeClaim) -> bool:
    """COMPAT(0.11.0): `claim.is_node_data`, but a file counts only once the upgrade is finalized."""
    return bool(claim.is_local) or (claim.is_local_file and has_data_rules(view))


def is_from_stack(claim: VolumeClaim, stack: str) -> bool:
    return bool(stack) and claim.service.startswith(f"{stack.casefold()}_")


def newest_claims(view: StoreView, slots: Iterable[Slot], sources: Collection[str]) -> list[VolumeClaim]:
    """Return each slot's own claim on its newest data in each of the volumes or directories, newest first."""
    claims = (found.own for slot in set(slots) for source, found in locate(view, *slot).items() if source in sources)
    return newest_first(filter(None, claims))


def has_stack_claims(view: StoreView, stack: str) -> bool:
    """Return whether a service that is named after a stack has written data, even if it was removed since."""
    return any(claim.service.startswith(f"{stack.casefold()}_") for claim in view.all(VOLUME_CLAIMS))


def claims_by(
    view: StoreView, index: Literal["service", "slot", "volume", "source", "node_id"], key: str
) -> Collection[VolumeClaim]:
    """Return the stored claims that have `key` in an index.

    For the index `slot`, the key is `slot_key(service, slot)`. For `source`, it is `slot_key(volume, slot)`.
    """
    return view.find(VOLUME_CLAIMS, index, key)


def with_implied(view: StoreView, stored: Iterable[VolumeClaim], tasks: Iterable[Task]) -> list[VolumeClaim]:
    """Return the `stored` claims, merged with the claims that `tasks` imply by having run; newest first."""
    claims = {claim.id: claim for claim in stored}
    for claim in (claim for task in tasks for claim in implied_claims(view, task)):
        if claim.id not in claims or claims[claim.id].used_at < claim.used_at:
            claims[claim.id] = claim
    return newest_first(claims.values())


def newest_first(claims: Iterable[VolumeClaim]) -> list[VolumeClaim]:
    return sorted(claims, key=lambda claim: (claim.used_at, claim.id), reverse=True)


def has_one_slot(service: Service) -> bool:
    return max(service.desired_replicas, service.spec.mode.total_completions) <= 1


def has_run(task: Task) -> bool:
    return task.state is TaskState.RUNNING or bool(task.pid) or task.exit_code is not None


def implied_claims(view: StoreView, task: Task) -> Iterator[VolumeClaim]:
    """Yield a volume claim for each local volume or directory that a task has written to by running on its node."""
    version = view.get(SERVICE_VERSIONS, task.service_version_id) if has_run(task) and task.slot else None
    node = view.get(NODES, task.node_id)
    if version is None or node is None:
        return
    service = owner_name(version.name).casefold()
    for source in mounts_by_source(version, task, node):
        key = claim_id(service, task.slot, node.id, source)
        stored = view.get(VOLUME_CLAIMS, key)
        yield VolumeClaim(
            id=key,
            service=service,
            slot=task.slot,
            source=source,
            node_id=node.id,
            node_name=node.name,
            task_id=task.id,
            used_at=task.created_at,
            hostname=task.hostname,
            image=version.task.container.image,
            is_local=None if stored is None else stored.is_local,
            is_local_file=stored is not None and stored.is_local_file,
        )


def is_orphaned(view: StoreView, claim: VolumeClaim) -> bool:
    """Return whether the claim's service was removed."""
    return not view.count(SERVICES, "name", claim.service)


def services_with_data(view: StoreView, node_id: str) -> list[Service]:
    """Return the services that may have data on a node, by name.

    If a removed service has left data there, these are all services, since any of them may inherit it.
    """
    claims = claims_by(view, "node_id", node_id)
    names = {claim.service for claim in claims}
    named = (service for name in names for service in view.find(SERVICES, "name", name))
    has_orphans = any(is_orphaned(view, claim) for claim in claims)
    return sorted(view.all(SERVICES) if has_orphans else named, key=lambda service: service.name)


def data_left_behind(view: StoreView, service_name: str) -> list[VolumeClaim]:
    """Return the claims on data that a service's tasks have left behind, unless that was acknowledged; oldest first."""
    claims = claims_by(view, "service", service_name.casefold())
    return sorted((claim for claim in claims if claim.is_left_behind), key=lambda claim: (claim.left_at, claim.id))


def sibling_claims(view: StoreView, claim: VolumeClaim) -> list[VolumeClaim]:
    """Return the claims, on all nodes, of the same service slot on the same volume or directory as `claim`."""
    claims = claims_by(view, "slot", slot_key(claim.service, claim.slot))
    return [other for other in claims if other.source == claim.source]


def is_awaited(view: StoreView, left: VolumeClaim) -> bool:
    """Return whether a replica waits for data that is marked as left behind, because it is later than its own copy."""
    newest = max(sibling_claims(view, left), key=lambda claim: claim.used_at)
    return newest.other_copy == OtherCopy(left.node_id, is_newer=True) and not newest.is_released


def _of_successors(claims: Sequence[VolumeClaim], others: Sequence[VolumeClaim]) -> list[VolumeClaim]:
    """Return the claims in `others` of the services that have taken over the data in `claims`.

    A service may have taken the data over directly, or from another such successor. A service that only had a volume of
    the same name on another node is not a successor.
    """
    names = {
        claim.service
        for claim in others
        for old in claims
        if claim.node_id == old.node_id and claim.used_at >= old.used_at
    }
    direct = [claim for claim in others if claim.service in names]
    return direct and direct + _of_successors(direct, [claim for claim in others if claim.service not in names])


def mounts_by_source(version: ServiceVersion, task: Task, node: Node) -> dict[str, MountRecord]:
    """Return the local mounts that a task would have on a node, by their source with placeholders filled in."""
    records = (record for record in mounts_of(version.task).local if record.sharing is not Sharing.TASK)
    return {source: record for record in records if (source := expand_source(record, version, task, node))}


def expand_source(record: MountRecord, version: ServiceVersion, task: Task, node: Node) -> str:
    """Return a mount's source with its placeholders filled in; empty if the template is invalid or too costly."""
    source = replica_source(record.mount, task.slot)
    if "{{" not in source:
        return normalize_source(source)
    values = placeholder_values(
        service_id=task.service_id,
        service_name=version.name,
        node_id=node.id,
        hostname=node.description.hostname,
        platform=node.description.platform,
        task_id="",
        task_name="",
        slot_id=task.slot_id,
    )
    try:
        return normalize_source(expand(source, values, version.labels, steps=TemplateStepBudget(_MAX_TEMPLATE_STEPS)))
    except SwarmError:
        return ""

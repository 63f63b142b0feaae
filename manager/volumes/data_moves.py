"""Predictions of which replicas would be separated from their data by a change to a service or a node. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.store.tables import NODES, SERVICES, TASKS, VOLUME_TRANSFERS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.affinity import VolumeNodeAffinity, affinity_of, has_affinity
from swarmpy.manager.volumes.groups import VolumeGroup, group_of_service, volume_group
from swarmpy.manager.volumes.location import claims_by, data_left_behind, is_orphaned, newest_first, services_with_data
from swarmpy.manager.volumes.replica_data import local_directories
from swarmpy.manager.volumes.users import data_nodes
from swarmpy.model.cluster.node import Node, is_reachable
from swarmpy.model.placement.desired_slots import explain_placement_mismatch
from swarmpy.model.spec.service_spec import STACK_LABEL, Placement, ServiceSpec, TaskSpec
from swarmpy.model.states import ModeKind, TaskState, UpdateOrder, VolumeAffinity
from swarmpy.model.storage.changes import renames
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.mounts import is_single_replica, is_system_path
from swarmpy.model.storage.services import colocation
from swarmpy.model.storage.services.shared_volumes import GROUP_LABEL, SPREAD_EDIT, common_mounts, shareable_volumes
from swarmpy.model.storage.volume_claim import VolumeClaim, source_label
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.members import has_members, member_names, missing_members
from swarmpy.model.workload.service import Service, ServiceVersion
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.update_defaults import occupies_node_ports
from swarmpy.registry.reference import is_from_tag

MAX_WARNINGS: Final = 50
_MAX_OTHER_STACKS: Final = 3
_MAX_NEW_SLOTS: Final = 100
"""How many unused slots (with no task and no volume claim) are searched for data that a removed service has left."""


@dataclass(frozen=True, slots=True)
class ReplicaData:
    """The newest data of one replica in one volume or directory.

    If `waits` is true, the replica's task does not start without this data.
    """

    replica: str
    claim: VolumeClaim
    waits: bool
    affinity: VolumeNodeAffinity

    def consequence(self, verb: str = "stays") -> str:
        """Return what happens to the replica if the node with this data cannot run it."""
        where = f"its data ({self.claim.label}) {verb} on node {self.claim.node_name}"
        if self.waits:
            return f"{self.replica} will not run, because {where}"
        has_older = any(c.source == self.claim.source and c != self.claim for c in self.affinity.claims)
        copy = "an older copy or no data" if has_older else "no data"
        unless = (
            " (unless the nodes share that directory)"
            if self.claim.is_directory and not self.claim.is_node_data
            else ""
        )
        return f"{self.replica} will start on another node with {copy}, because {where}{unless}"


def replica_data(view: StoreView, spec: ServiceSpec) -> Iterator[ReplicaData]:
    """Yield the existing data that the replicas of a spec would return to. The spec need not be stored."""
    service, spec = _named(view, spec.name), with_known_volumes(view, spec)
    service_id = "" if service is None else service.id
    version = ServiceVersion(id="", service_id=service_id, number=0, name=spec.name, task=spec.task, labels=spec.labels)
    if spec.mode.kind.is_global or not has_affinity(version):
        return
    group = volume_group(view, version)
    for slot in _slots(view, spec, service_id):
        task = Task(id="", service_id=service_id, spec_version=0, slot=slot)
        affinity = affinity_of(view, task, version)
        binding = affinity.binding if group is None else group.affinity(task).binding
        for claim in affinity.latest:
            if not claim.is_released and (claim in binding or not is_system_path(claim.source)):
                yield ReplicaData(f"{spec.name}.{slot}", claim, claim in binding, affinity)


def data_image(view: StoreView, spec: ServiceSpec, prefix: str = "") -> str:
    """Return the exact image that last ran with the existing volume data that a new service would mount.

    Only images with the same tag as the spec's image count. The result is empty if there is no such image.

    All claims under the service's name are searched, since the spec does not show the volumes that its image declares.

    Args:
        prefix: only the data of services whose names start with this prefix counts.
    """
    claims = [*claims_by(view, "service", spec.name.casefold()), *(data.claim for data in replica_data(view, spec))]
    images = (
        claim.image for claim in newest_first(claims) if claim.has_data and claim.service.startswith(prefix.casefold())
    )
    return next((image for image in images if is_from_tag(image, spec.task.container.image)), "")


def with_known_volumes(view: StoreView, spec: ServiceSpec) -> ServiceSpec:
    """Return `spec` plus the automatic volumes (for its image's `VOLUME` paths) that the stored service has."""
    service = _named(view, spec.name)
    return spec if service is None else service.with_volumes(spec)


def data_ruled_out(view: StoreView, spec: ServiceSpec, confined: ServiceSpec) -> list[str]:
    """Describe the data that the service could no longer reach if `confined` replaced `spec`.

    Such data is on nodes that the placement constraints of `spec` allow, but those of `confined` exclude.
    """

    def is_ruled_out(node_id: str) -> bool:
        node = view.get(NODES, node_id)
        return node is not None and _fits(spec.task.placement, node) and not _fits(confined.task.placement, node)

    if spec.task.placement == confined.task.placement:
        return []
    found = [location for node_id, location in _data_locations(view, spec) if is_ruled_out(node_id)]
    service, mounts = _named(view, spec.name), mounts_of(with_known_volumes(view, spec).task).followed
    if service is not None and spec.mode.kind is ModeKind.GLOBAL and mounts:
        tasks = view.find(TASKS, "service_id", service.id)
        nodes = (view.get(NODES, task.node_id) for task in tasks if task.is_wanted and is_ruled_out(task.node_id))
        found += [f"{mounts[0].source} on node {node.name}" for node in nodes if node is not None]
    return found


def _data_locations(view: StoreView, spec: ServiceSpec) -> Iterator[tuple[str, str]]:
    """Yield the id of each node that has the replicas' newest data or is receiving it, with a description."""
    claims = [data.claim for data in replica_data(view, spec)]
    for claim in claims:
        other = claim.other_copy
        if other is not None and other.is_newer and (holder := view.get(NODES, other.node_id)) is not None:
            yield holder.id, f"{claim.label} on node {holder.name}"
        else:
            yield claim.node_id, claim.location
    # Check the mounts too: a removed or unused volume has no claim until a transfer into that volume is committed.
    sources = {claim.source for claim in claims} | {record.source for record in mounts_of(spec.task).followed}
    for transfer in view.all(VOLUME_TRANSFERS):
        if not (transfer.is_committed or transfer.is_canceled or transfer.error):
            for volume in sorted(sources.intersection(transfer.volumes)):
                yield transfer.node_id, f"volume {volume} on its way to node {transfer.node_name}"


def spec_warnings(view: StoreView, spec: ServiceSpec, before: ServiceSpec | None) -> list[str]:
    """Return what the user should know about the service's data when `spec` replaces `before`."""
    service = _named(view, spec.name)
    group = group_of_service(view, service) if service is not None and service.spec == spec else None
    is_grouped = group is not None or GROUP_LABEL in spec.labels
    warnings = list(_split_warnings(view, spec, shareable_volumes(spec) if is_grouped else ()))
    if before is None or before.task != spec.task or before.mode != spec.mode:
        warnings += _placement_warnings(view, spec, before)
        if service is not None and group is not None and not group.is_single_service:
            warnings += _group_warnings(view, service, group)
    if before is None or before.update.order is not spec.update.order:
        warnings += _second_writer_warnings(view, with_known_volumes(view, spec))
    if before is None:
        warnings += _twin_warnings(view, spec)
    elif before.task != spec.task:
        warnings += _mount_warnings(view, with_known_volumes(view, spec), with_known_volumes(view, before))
        warnings += _target_warnings(view, spec, before)
        if service is not None and spec.update.parallelism and (missing := _missing_members(view, service)):
            warnings.append(f"the update stops no other member until {member_names(spec.name, missing)} is ready")
    return bounded(warnings)


def node_warnings(
    view: StoreView, node: Node, changed: Node | None, *, ignored_services: Collection[str] = ()
) -> list[str]:
    """Return warnings about the data that a change to a node leaves behind, and the services that it stops.

    `changed` is the node after the change, or None if the node is being removed.

    Args:
        ignored_services: the case-folded names of services to leave out.
    """
    warnings: list[str] = []
    # For a removed node, do not promise that the data stays: `node uninstall --volumes` deletes it.
    verb = "is" if changed is None else "stays"
    running = {task.service_id for task in view.find(TASKS, "node_id", node.id) if task.is_wanted}
    affected = running | {service.id for service in services_with_data(view, node.id)}
    for service in sorted(view.all(SERVICES), key=lambda service: service.name):
        name = service.name.casefold()
        if is_helper(name) or name in ignored_services or service.id not in affected:
            continue
        placement = service.spec.task.placement
        if changed is not None and (_keeps_tasks(placement, changed) or not _keeps_tasks(placement, node)):
            continue
        here = [data for data in replica_data(view, service.spec) if data.claim.node_id == node.id]
        is_drain = changed is not None and _fits(placement, changed)
        if service.id in running and not any(data.waits for data in here) and has_no_other_node(view, service, node):
            kept = f"; its data ({here[0].claim.label}) {verb} there" if here else ""
            warnings.append(f"{service.name} will not run, because no node but {node.name} can take it{kept}")
        else:
            warnings += (data.consequence(verb) for data in here)
            warnings += _follower_warnings(view, service, node, verb) if service.id in running and not here else ()
        if service.spec.mode.kind is ModeKind.GLOBAL and service.id in running:
            volumes = (record.volume for record in service.mounts.local if record.volume)
            warnings += (
                f"{service.name} will stop on node {node.name}, which has volume {volume}" for volume in volumes
            )
        if changed is None:
            left = (claim for claim in data_left_behind(view, service.name) if claim.node_id == node.id)
            warnings += (f"{service.name}.{claim.slot} has left earlier data in {claim.location}" for claim in left)
        elif is_drain and service.id in running:
            warnings += _drain_wait_warnings(view, service, node)
    return bounded(warnings)


def inherited_claims(view: StoreView, node_id: str) -> Iterator[VolumeClaim]:
    """Yield the claims of removed services on a node that a service would take over, with that service's name."""
    for service in services_with_data(view, node_id):
        for claim in (data.claim for data in replica_data(view, service.spec)):
            is_inherited = claim.node_id == node_id and is_orphaned(view, claim) and not claim.is_missing
            if is_inherited and node_id in data_nodes(view, claim.source):
                yield replace(claim, service=service.name.casefold())


def _follower_warnings(view: StoreView, service: Service, node: Node, verb: str) -> Iterator[str]:
    group = group_of_service(view, service)
    if group is not None and (claim := group.stranded_data(node.id)):
        yield f"{service.name} will not run, because the data that it shares ({claim.label}) {verb} on node {node.name}"


def _group_warnings(view: StoreView, service: Service, group: VolumeGroup) -> Iterator[str]:
    """Yield warnings about a service that shares a volume with other services. Other stacks' services are not named.

    A stack deploy that labels the service as part of a volume group has already given these warnings. They are repeated
    only if the data is on a node where the group has no task, since the deploy could not see the data of removed
    services.
    """
    others = (other for other in group.services.values() if other.id != service.id and other.stack == service.stack)
    members = [service, *sorted(others, key=lambda other: other.name)]
    with_data = {claim.node_id for claim in group.data if group.is_available(claim)}
    with_tasks = {task.node_id for member in members for task in _tasks(view, member) if task.is_wanted}
    if GROUP_LABEL in service.spec.labels and with_data <= with_tasks:
        return
    specs, nodes = [member.spec for member in members], view.all(NODES)
    for obstacle in colocation.obstacles(specs, nodes, {"": with_data}):
        subject = "it" if obstacle.service == service.name else obstacle.service
        yield f"{subject} shares {group.label} with other services, but {obstacle.describe(specs, nodes)}"


def _drain_wait_warnings(view: StoreView, service: Service, node: Node) -> Iterator[str]:
    tasks = view.find(TASKS, "service_id", service.id)
    here = sorted({task.slot for task in tasks if task.node_id == node.id and task.is_endpoint})
    if not here or node.is_down or not has_members(service.spec):
        return
    missing = _missing_members(view, service)
    if held := here if missing else here[1:]:
        yield (
            f"{member_names(service.name, held)} will keep running on node {node.name} while another member "
            f"({member_names(service.name, missing or here[:1])}) is not ready; to stop it anyway, run "
            f"`swarmpy service proceed {service.name}`"
        )


def _placement_warnings(view: StoreView, spec: ServiceSpec, before: ServiceSpec | None) -> Iterator[str]:
    service = _named(view, spec.name)
    tasks = () if service is None or before is None or before.task != spec.task else _tasks(view, service)
    undisturbed = {(task.slot, task.node_id) for task in tasks if task.is_wanted}
    slots_by_node: dict[str, set[str]] = {}
    for data in replica_data(view, spec):
        replicas = slots_by_node.setdefault(data.claim.node_id, set())
        replicas.add(data.replica)
        if (data.claim.slot, data.claim.node_id) in undisturbed:
            continue
        if obstacle := placement_obstacle(spec.task, view.get(NODES, data.claim.node_id), len(replicas)):
            yield f"{data.consequence()}: {obstacle}"


def placement_obstacle(task: TaskSpec, node: Node | None, replicas: int) -> str:
    """Return why a node cannot run this many replicas, whatever else runs there; empty if it can."""
    if node is None:
        return "the node was removed"
    if not node.is_in_service:
        return f"the node is {node.out_of_service_reason}"
    if 0 < task.placement.max_replicas < replicas:
        return "the node has its maximum of replicas"
    have, need = node.description.resources, task.reservations
    if 0 < have.memory_bytes < need.memory_bytes * replicas or 0 < have.nano_cpus < need.nano_cpus * replicas:
        return "the node is too small for the reservation"
    return explain_placement_mismatch(task.placement, node) or ""


def _mount_warnings(view: StoreView, spec: ServiceSpec, before: ServiceSpec) -> Iterator[str]:
    """Warn about volumes with data that `spec` no longer mounts, or whose node the replicas no longer return to."""
    mounted = {record.source for record in mounts_of(spec.task).all}
    is_untied = spec.task.placement.volume_affinity is VolumeAffinity.NONE
    if not is_untied and all(record.source in mounted for record in mounts_of(before.task).local):
        return
    kept = mounted | {data.claim.source for data in replica_data(view, spec)}
    for data in replica_data(view, before):
        where = data.claim.location
        if data.claim not in data.affinity.reported:
            continue
        if is_untied:
            yield f"with volume affinity none, {data.replica} may start on any node, without its data ({where})"
        elif data.claim.source not in kept:
            yield f"{data.replica} will no longer mount {where}, which has its data"


def _target_warnings(view: StoreView, spec: ServiceSpec, before: ServiceSpec) -> Iterator[str]:
    """Warn about data that is mounted at another path, since the program may still look for it at the old one."""
    in_use = {record.target for record in mounts_of(spec.task).all}
    targets = {record.source: record.target for record in mounts_of(spec.task).local}
    for old in mounts_of(before.task).local:
        is_moved = (source := old.source) in targets and old.target not in in_use
        if is_moved and any(data.claim.source == source for data in replica_data(view, before)):
            yield (
                f"{source_label(source)} moves from {old.target} to {targets[source]}: a program that still uses "
                f"{old.target} starts without its data, and loses what it writes there"
            )


def _second_writer_warnings(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    """Warn if start-first updates would give a volume or a local directory two writers.

    A service with backups is skipped here, because it gets this warning together with its backup warnings.
    """
    is_overlapping = spec.update.order is UpdateOrder.START_FIRST and spec.mode.kind is ModeKind.REPLICATED
    directories = {claim.source for claim in claims_by(view, "service", spec.name.casefold()) if claim.is_local}
    is_default = is_single_replica(spec) and not spec.task.placement.volume_affinity and spec.backup is None
    kept = (record.source for record in mounts_of(spec.task).followed if record.volume or record.source in directories)
    if is_overlapping and is_default and (source := next(kept, "")):
        yield (
            f"with the order start-first, two tasks write to {source_label(source)} during an update, which corrupts "
            "most databases: use stop-first, or set the volume affinity if the program allows that"
        )


def renamed_stack_notes(view: StoreView, spec: ServiceSpec, transfers: Collection[VolumeTransfer]) -> Iterator[str]:
    """Yield a note for each new volume, if the same service in another stack has data in a matching volume.

    The user may have renamed the stack. This is a note and not a warning, because a second copy of a stack, such as one
    for staging, looks exactly the same. A volume that one of `transfers` has filled is not new.
    """
    stack = spec.labels.get(STACK_LABEL)
    if not stack or not (kept := renames.kept_volumes(spec)):
        return
    own = {data.claim.source for data in replica_data(view, spec)}
    own.update(volume for transfer in transfers if transfer.is_committed for volume in transfer.volumes)
    for mount in (record.mount for record in kept if record.is_plain_volume):
        is_of_stack = mount.source.startswith(f"{stack}_") and STACK_LABEL in mount.labels
        is_new = is_of_stack and mount.source not in own and not claims_by(view, "volume", mount.source)
        if is_new and (names := sorted(set(_volumes_in_other_stacks(view, spec, stack, mount.source)))):
            others = " or ".join(names[:_MAX_OTHER_STACKS]) + (" or similar" if names[_MAX_OTHER_STACKS:] else "")
            yield f"volume {mount.source} is new. If you renamed a stack, set its `name` to {others} to keep the data"


def _twin_warnings(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    if not (stack := spec.labels.get(STACK_LABEL)) or not renames.kept_volumes(spec):
        return
    for service in view.all(SERVICES):
        if service.stack not in ("", stack) and (volume := renames.twin_volume(service.spec, spec)):
            yield f"service {service.name} also writes to volume {volume}: if its stack was renamed, remove that stack"


def _volumes_in_other_stacks(view: StoreView, spec: ServiceSpec, stack: str, volume: str) -> Iterator[str]:
    """Yield the matching volumes of other stacks, in case the user has renamed the stack.

    Unrelated stacks often have a `db` with the same image and volume, so the service must have the same environment
    too. That cannot be checked for a removed stack.
    """
    service_suffix, volume_suffix = spec.name.removeprefix(stack), volume.removeprefix(stack)
    for other in view.all(SERVICES):
        if other.stack != stack and other.name == other.stack + service_suffix:
            mounts = other.spec.task.container.mounts if renames.has_same_settings(other.spec, spec) else ()
            yield from (mount.source for mount in mounts if mount.source == other.stack + volume_suffix)


def _split_warnings(view: StoreView, spec: ServiceSpec, on_one_node: Collection[str]) -> Iterator[str]:
    """Warn if replicas that write to the same data cannot be kept on one node. Spread ones have an issue instead."""
    if not occupies_node_ports(spec):
        return
    for source in common_mounts(spec, local_directories(view, spec)):
        if source not in on_one_node:
            yield (
                f"several replicas write to the local {source_label(source)}, but each needs a node's ports to "
                "itself, so replicas on different nodes see different files: publish its ports in ingress mode, use a "
                f"volume on a file server, or set {SPREAD_EDIT} if the copies may differ"
            )


def _slots(view: StoreView, spec: ServiceSpec, service_id: str) -> list[int]:
    """Return the slots that a service with this spec would use. Slots that cannot have data may be left out."""
    tasks = view.find(TASKS, "service_id", service_id)
    count = spec.mode.total_completions if spec.mode.kind.is_job else spec.mode.replicas
    used = sorted({task.slot for task in tasks if task.desired_state is not TaskState.REMOVE})
    if len(used) >= count:
        return used if spec.autoscaling is not None else used[:count]
    unused = sorted(set(range(1, min(count, len(used) + _MAX_NEW_SLOTS) + 1)).difference(used))
    return [*used, *unused[: count - len(used)]]


def _missing_members(view: StoreView, service: Service) -> list[int]:
    """Return the slots of a service's members (replicas with their own volumes) that have no serving task.

    The list is empty if no member is serving at all.
    """

    def is_serving(task: Task) -> bool:
        return task.is_endpoint and is_reachable(view.get(NODES, task.node_id))

    tasks = _tasks(view, service) if has_members(service.spec) else ()
    return sorted(missing_members(service, tasks, is_serving)) if any(map(is_serving, tasks)) else []


def has_no_other_node(view: StoreView, service: Service, node: Node) -> bool:
    placement = service.spec.task.placement
    return not service.spec.mode.kind.is_global and not any(
        other.id != node.id and other.is_ready and other.is_in_service and _fits(placement, other)
        for other in view.all(NODES)
    )


def _keeps_tasks(placement: Placement, node: Node) -> bool:
    return not node.is_drained and _fits(placement, node)


def _fits(placement: Placement, node: Node) -> bool:
    return explain_placement_mismatch(placement, node) is None


def _named(view: StoreView, name: str) -> Service | None:
    return next(iter(view.find(SERVICES, "name", name)), None)


def _tasks(view: StoreView, service: Service) -> Sequence[Task]:
    return list(view.find(TASKS, "service_id", service.id))


def bounded(warnings: list[str]) -> list[str]:
    hidden = len(warnings) - MAX_WARNINGS
    return [*warnings[:MAX_WARNINGS], f"and {hidden} more such warnings"] if hidden > 0 else warnings

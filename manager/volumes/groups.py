"""Volume groups: where the services that share local volumes belong, so that they see the same files. Pure.

A group is derived from the services' mounts, tasks and volume claims, and is not stored. It only guides new tasks, and
a slot's own data comes first, so no running task and no replica with data is moved.

A slot that has written to a shared volume *leads*: its own volume affinity decides whether it may leave the node.
Every other slot *follows*: it goes where the data is. Take `app`, which writes to `media`, and `nginx`, which reads it:

    event                      app                                 nginx
    the first deploy           gets a node that suits both: node1  follows app's task
    an update                  returns to its data                 follows the data
    node1 fails                waits for node1                     waits for node1
    the same, with `prefer`    starts on node2, and reports that   waits until app has run on node2, then follows

So a follower never starts on an empty volume unless a leader has done so, which raises the issue `data_left_behind`.
The group is *tied* to its node, and no leader leaves, unless all leaders have `prefer`. It is also tied if any of its
slots must wait for that node, if no other node suits all its services, or if a shared volume has data but no leader
that runs, as after a job has filled it.

A node's path that services of one stack mount counts as a shared volume. `_is_shared_path` has the conditions.
A service whose own replicas write to one volume or directory is a group by itself; see `replica_data.py`.

Between stacks, membership is one-way. A stack that has no data of its own in a volume or path counts the other stacks'
writers as members, and so follows them. Their own groups do not include it, so it never moves or holds them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from functools import cached_property

from msgspec.structs import replace

from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.affinity import VolumeNodeAffinity, affinity_of, has_affinity, is_rebooting
from swarmpy.manager.volumes.location import (
    claims_by,
    has_data_rules,
    has_run,
    is_from_stack,
    is_node_data,
    is_orphaned,
    may_inherit,
    newest_claims,
    newest_first,
)
from swarmpy.manager.volumes.replica_data import gathered_mounts, is_remote
from swarmpy.manager.volumes.users import next_task
from swarmpy.model.cluster.node import Node
from swarmpy.model.placement.desired_slots import explain_placement_mismatch, is_shutting_down
from swarmpy.model.spec.service_spec import TaskSpec
from swarmpy.model.states import VolumeAffinity
from swarmpy.model.storage.mount_records import MountRecord, mounts_of
from swarmpy.model.storage.mounts import is_system_path
from swarmpy.model.storage.services.shared_volumes import (
    GROUP_LABEL,
    are_kept_apart,
    are_nested,
    can_run_on,
    listed_in,
    may_run_apart,
    shareable_volumes,
    stays_spread,
    writes_to,
)
from swarmpy.model.storage.volume import OWNER_LABEL, owning_stack
from swarmpy.model.storage.volume_claim import VolumeClaim, slot_key, source_label
from swarmpy.model.storage.volume_copy import VolumeCopy
from swarmpy.model.workload.hook import hook_job_name, is_hook_job, owner_name
from swarmpy.model.workload.service import Service, ServiceVersion, version_id
from swarmpy.model.workload.task import Task


class VolumeGroup:
    """The services that share local volumes with one service version. It is valid for as long as its store view.

    Attributes:
        service: the version's service or, for a hook, the service that it belongs to.
        services: all members, by case-folded name.
        shared: the volumes that tie the members together.
        is_single_service: only the replicas of `service` share the volumes. They never run apart from their data.
    """

    def __init__(
        self,
        view: StoreView,
        version: ServiceVersion,
        services: Mapping[str, Service],
        shared: Collection[str],
        *,
        is_single_service: bool = False,
    ) -> None:
        self._view, self._version, self.is_single_service = view, version, is_single_service
        self.services, self.shared = services, frozenset(shared)
        self.service = services[owner_name(version.name).casefold()]
        self._own_volumes = sorted(self.shared.intersection(mounts_of(version.task).shareable))
        self._ties: dict[str, bool] = {}

    @property
    def label(self) -> str:
        """One of the shared volumes or directories that this service mounts, such as `volume media`, for messages."""
        return source_label(self._own_volumes[0])

    @property
    def sharers(self) -> str:
        return "replicas" if self.is_single_service else "services"

    @cached_property
    def allows_copies(self) -> bool:
        """Whether a task that the specs keep from the group's node gets a separate copy elsewhere. If not, it waits."""
        if self.is_single_service:
            return False
        view, spec = self._view, replace(self.service.spec, task=self._version.task)
        return (
            not has_data_rules(view)  # COMPAT(0.11.0)
            or may_run_apart(spec, (member.spec for member in self.services.values()), view.all(NODES))
            or any(_uses_own_copy(view, self.service, source) for source in self._own_volumes)
        )

    @cached_property
    def placed_tasks(self) -> list[Task]:
        """The group's tasks that should be running, are assigned to a node, and mount a shared volume."""

        def mounts_one(task: Task) -> bool:
            version = self._view.get(SERVICE_VERSIONS, task.service_version_id)
            return version is not None and not self.shared.isdisjoint(mounts_of(version.task).shareable)

        return [task for _, task in self._tasks if task.is_wanted and task.node_id and mounts_one(task)]

    @cached_property
    def data(self) -> list[VolumeClaim]:
        """The claims on the data that decides where this service's tasks are placed, newest first.

        That is the data in the shared volumes that this service mounts. If those volumes have no data, it is the data
        in the group's other shared volumes.
        """
        return [claim for claim in self._all_current if claim.source in self._own_volumes] or self._all_current

    def is_available(self, claim: VolumeClaim) -> bool:
        """Return whether new tasks can use the data of a volume claim.

        The claim's node must still have the data, and must accept tasks now or soon. The replica that wrote the data
        must not be leaving that node.
        """
        return not claim.is_missing and not self._is_away(claim.node_id) and not self._is_leaving(claim)

    def homes(self) -> list[set[str]]:
        """Return the candidate nodes for a task that has no data of its own, as sets of node ids, best first."""
        private = [claim for claim in self.claims if claim.service in self.services and claim.source not in self.shared]
        nodes = [claim.node_id for claim in private if not claim.is_released and not self._is_away(claim.node_id)]
        tiers = (
            {claim.node_id for claim in self.data if self.is_available(claim)},
            {claim.node_id for claim in self._all_current if self.is_available(claim)},
            {task.node_id for task in self.placed_tasks},
            set(nodes if self.allows_copies else nodes[:1]),
        )
        return [found for tier in tiers if (found := {node_id for node_id in tier if not self._is_away(node_id)})]

    @cached_property
    def written_nodes(self) -> set[str]:
        """The ids of the nodes that have the shared data, or on which another member is about to write it."""
        writers = {
            member.id: member.spec
            for member in self.services.values()
            if member.id != self.service.id and not self.shared.isdisjoint(_written_sources(member))
        }
        placed = ((writers.get(task.service_id), self._view.get(NODES, task.node_id)) for task in self.placed_tasks)
        starting = {node.id for spec, node in placed if spec and node and can_run_on(spec, node)}
        return {claim.node_id for claim in self.data} or starting

    @cached_property
    def missing_data(self) -> list[VolumeClaim]:
        """The claims in `data` whose volume has no usable copy, for example because its node is away."""
        available = {claim.source for claim in self.data if self.is_available(claim)}
        return [claim for claim in self.data if claim.source not in available]

    def awaited_node(self) -> Node | None:
        """Return the unavailable node that a group without shared data must wait for, if there is such a node.

        A group has no shared data if, for example, its shared volume holds only a database's socket.
        """
        node_ids = () if self.data or self.homes() else sorted({task.node_id for _, task in self._tasks})
        nodes = (self._view.get(NODES, node_id) for node_id in node_ids)
        return next((node for node in nodes if node and self._is_away(node.id) and self._is_tied(node.id)), None)

    def awaits_other_stack(self) -> bool:
        """Return whether a reader must wait until another stack's writer has a node, since that will not follow it."""
        pending = (self.services[name] for (name, _), node_id in self._wanted_slots.items() if not node_id)
        is_reader = self.shared.isdisjoint(_written_sources(self.service))
        return is_reader and any(member.stack != self.service.stack for member in pending) and not self.written_nodes

    def stranded_data(self, node_id: str) -> VolumeClaim | None:
        """Return a claim on any data that only this node has, and that would not move if the node were lost."""
        elsewhere = {claim.source for claim in self.data if claim.node_id != node_id}
        return next(
            (claim for claim in self.data if claim.source not in elsewhere and not self._will_move(claim)), None
        )

    def leads(self, affinity: VolumeNodeAffinity) -> bool:
        """Return whether a slot with this affinity has written to a shared volume."""
        return any(claim.source in self.shared for claim in affinity.claims)

    def affinity(self, task: Task) -> VolumeNodeAffinity:
        """Return a task's volume affinity within the group.

        The task may have to wait for a node that has the group's shared data, even if it has no data of its own there.
        """
        own = affinity_of(self._view, task, self._version)
        claims = tuple(claim for claim in own.latest if not self._is_outdated(claim))
        claims = tuple(claim for claim in claims if claim in own.binding or not is_system_path(claim.source))
        binding = tuple(claim for claim in claims if claim in own.binding)
        binding = binding or tuple(claim for claim in claims if self._holds_back(claim))
        if claims and not self.allows_copies:  # the slot's other data must not draw it away from the shared data
            home = next(iter(self.homes()), ())
            claims = tuple(c for c in claims if c in binding or c.source in self.shared or c.node_id in home)
            if binding and (apart := self._data_apart_from(binding[0].node_id, claims)):
                claims, binding = (apart, *claims), (apart, *binding)
        affinity = VolumeNodeAffinity(claims, binding, own.reported)
        if binding or any(claim.source in self.shared and not claim.is_released for claim in claims):
            return affinity
        awaited = tuple(claim for claim in self.missing_data if not self._will_move(claim))
        # If this slot has written to a shared volume, the user has allowed it to leave its data. It still waits for a
        # node that is away, since leaving without the other writers would split the group.
        if self.leads(affinity):
            awaited = tuple(claim for claim in awaited if self._is_away(claim.node_id))
        return VolumeNodeAffinity(awaited, awaited, awaited) if awaited else affinity

    def required_claims(self, task: Task) -> list[VolumeClaim]:
        """Return the claims on the data without which a task must not start on its node."""
        followed = [claim for claim in self.data if claim.source in self._own_volumes and self._is_tied(claim.node_id)]
        return [*followed, *self.affinity(task).binding]

    def warning(self, task: Task, node_id: str) -> str:
        """Return what `service ps` shows for a task on this node; empty if it misses no data."""
        own = affinity_of(self._view, task, self._version)
        if warning := own.warning(node_id):
            return warning
        for volume in self._own_volumes:
            claims = self._current(volume)
            is_lacking = claims and all(claim.node_id != node_id for claim in claims)
            if is_lacking and not any(claim.source == volume for claim in own.claims):
                return f"its shared {claims[0].label} has its data on node {claims[0].node_name}"
        return ""

    def sharing(self, claims: Collection[VolumeClaim]) -> list[VolumeClaim]:
        """Return the claims of all the group's services on the same shared volumes and nodes as `claims`."""
        copies = {(claim.source, claim.node_id) for claim in claims if claim.source in self.shared}
        return [
            claim for claim in self.claims if (claim.source, claim.node_id) in copies and claim.service in self.services
        ]

    def displaced_with(self, left: VolumeClaim) -> Iterator[VolumeClaim]:
        """Yield the group's other claims on the same volume and node as `left`, whose writer has just left that node.

        Slots that stay with the old copy are skipped. The caller marks the yielded claims as superseded. A job or a
        removed replica that comes back then follows that writer, instead of returning to the old copy.
        """
        for claim in self.claims if left.source in self.shared else ():
            is_same_copy = (claim.source, claim.node_id) == (left.source, left.node_id) and claim.id != left.id
            if not is_same_copy or claim.service not in self.services or self._waits_for(*claim.owner, claim.node_id):
                continue
            if self._is_away(claim.node_id) or not self._is_in_use(claim):
                yield claim
                stored = claims_by(self._view, "slot", slot_key(*claim.owner))
                yield from (other for other in stored if other.source == claim.source and other.used_at < claim.used_at)

    @cached_property
    def claims(self) -> list[VolumeClaim]:
        """Each slot's claim on its newest data in each volume, newest first. Slots of removed services count too."""
        view = self._view
        volumes = self.shared.union(*(service.mounts.shareable for service in self.services.values()))
        stored = (claim for volume in volumes for claim in claims_by(view, "volume", volume))
        slots = [claim.owner for claim in stored if claim.service in self.services or is_orphaned(view, claim)]
        claims = newest_claims(view, (*slots, *((name, task.slot) for name, task in self._tasks)), volumes)
        return [claim for claim in claims if may_inherit(view, self.services.get(claim.service, self.service), claim)]

    def _data_apart_from(self, node_id: str, own: Collection[VolumeClaim]) -> VolumeClaim | None:
        """Return a claim on shared data of which a slot with the claims `own` would get an empty copy on a node."""
        present = {claim.source for claim in own} | {claim.source for claim in self.data if claim.node_id == node_id}
        return next((claim for claim in self.data if claim.source in set(self._own_volumes) - present), None)

    def _current(self, volume: str) -> list[VolumeClaim]:
        return self._current_by_volume.get(volume, [])

    @cached_property
    def _all_current(self) -> list[VolumeClaim]:
        """The current claims on all shared volumes, newest first, except on data that a user has abandoned."""
        return newest_first(claim for volume in self.shared for claim in self._current(volume) if not claim.is_released)

    @cached_property
    def _current_by_volume(self) -> dict[str, list[VolumeClaim]]:
        """For each volume, the claims on its copies that are in use, newest first.

        If no copy of a volume is in use, the result has the claims on the copy that was used last.
        """
        found: dict[str, list[VolumeClaim]] = {}
        for claim in self.claims:
            found.setdefault(claim.source, []).append(claim)
        for volume, claims in found.items():
            claims = [claim for claim in claims if claim.service in self.services] or claims
            in_use = [claim for claim in claims if self._is_in_use(claim)]
            found[volume] = in_use or [claim for claim in claims if claim.node_id == claims[0].node_id]
        return found

    @cached_property
    def _tasks(self) -> list[tuple[str, Task]]:
        """The tasks of the group's services and of their before-update jobs, each with its service's name."""
        view = self._view
        return [
            (name, task)
            for name, member in self.services.items()
            for service in (member, *view.find(SERVICES, "name", hook_job_name(name)))
            for task in view.find(TASKS, "service_id", service.id)
        ]

    @cached_property
    def _wanted_slots(self) -> dict[tuple[str, int], str]:
        """The node id of the newest wanted task in each slot; the id is empty while that task has no node."""
        by_age = sorted(self._tasks, key=lambda pair: pair[1].created_at)
        return {(name, task.slot): task.node_id for name, task in by_age if task.is_wanted}

    def _is_in_use(self, claim: VolumeClaim) -> bool:
        """Return whether the claim's slot has a task that should be running, and still writes to the claimed volume."""
        return claim.owner in self._wanted_slots and writes_to(
            self.services[claim.service].effective_spec, claim.source
        )

    def _is_leaving(self, claim: VolumeClaim) -> bool:
        return self._is_in_use(claim) and self._wanted_slots[claim.owner] not in ("", claim.node_id)

    def _will_move(self, claim: VolumeClaim) -> bool:
        """Return whether a claim's slot may start on another node, where the volume's other users would follow it."""
        return self._is_leaving(claim) or (self._is_in_use(claim) and not self._is_tied(claim.node_id))

    def _is_outdated(self, claim: VolumeClaim) -> bool:
        """Return whether to ignore a claim because the group now uses the shared volume on another node.

        Only two kinds of claims can be ignored: those inherited from another service, and those on data that a user has
        allowed the slot to leave.
        """
        is_own = claim.service == self.service.name.casefold()
        if claim.source not in self.shared or (is_own and not claim.is_released):
            return False
        nodes = {
            other.node_id
            for other in self._current(claim.source)
            if other.service in self.services and not other.is_released
        }
        if claim.is_released:
            nodes = nodes or {task.node_id for task in self.placed_tasks}
        return bool(nodes) and claim.node_id not in nodes

    def _holds_back(self, claim: VolumeClaim) -> bool:
        """Return whether a slot must stay on the node with its shared data, because the group cannot leave that node.

        If its constraints now exclude the node, it may still leave for a separate copy, or for another existing one.
        """
        node = self._view.get(NODES, claim.node_id)
        is_excluded = node is not None and explain_placement_mismatch(self._version.task.placement, node) is not None
        is_excluded &= self.allows_copies or len({other.node_id for other in self._current(claim.source)}) > 1
        is_shared = claim.source in self.shared and (is_node_data(self._view, claim) or not claim.is_directory)
        return is_shared and not claim.is_released and not is_excluded and self._is_tied(claim.node_id)

    def _is_tied(self, node_id: str) -> bool:
        if node_id not in self._ties:
            stored = (claim for name in self.services for claim in claims_by(self._view, "service", name))
            slots = {claim.owner for claim in stored if claim.node_id == node_id}
            slots.update((name, task.slot) for name, task in self._tasks if task.node_id == node_id)
            self._ties[node_id] = (
                any(claim.node_id == node_id and not self._may_leave(claim) for claim in self._all_current)
                or self._is_only_node(node_id)
                or any(self._waits_for(name, slot, node_id) for name, slot in slots)
            )
        return self._ties[node_id]

    def _may_leave(self, claim: VolumeClaim) -> bool:
        """Return whether a running slot has affinity `prefer`, and so may start elsewhere without its shared data."""
        if not self._is_in_use(claim):
            return False
        return self.services[claim.service].spec.task.placement.volume_affinity is VolumeAffinity.PREFER

    def _waits_for(self, name: str, slot: int, node_id: str) -> bool:
        """Return whether a slot of the service `name` must wait for a node because of its own data, group aside."""
        binding = affinity_of(self._view, next_task(self.services[name], slot)).binding
        return any(claim.node_id == node_id for claim in binding)

    def _is_only_node(self, node_id: str) -> bool:
        """Return whether this node, and no other available node, meets every group member's placement rules."""

        def suits_all(node: Node) -> bool:
            placements = (service.spec.task.placement for service in self.services.values())
            return all(explain_placement_mismatch(placement, node) is None for placement in placements)

        node = self._view.get(NODES, node_id)
        others = (node for node in self._view.all(NODES) if node.id != node_id and not self._is_away(node.id))
        return node is not None and suits_all(node) and not any(map(suits_all, others))

    def _is_away(self, node_id: str) -> bool:
        """Return whether a node is removed, down, drained or leaving. A node in a managed reboot does not count."""
        node = self._view.get(NODES, node_id)
        if node is None or is_rebooting(node):
            return node is None
        return node.is_down or node.is_drained or is_shutting_down(node)


def volume_group(view: StoreView, version: ServiceVersion) -> VolumeGroup | None:
    """Return the group of services that share local volumes with a service version, or None if there is no group.

    A before-update job has the group of its service. A service is a group by itself while a deploy has yet to create
    the other services, if it reads data that a removed service or a transfer has left in a volume, or if its replicas
    write to the same data.
    """
    if not version.task.container.mounts:
        return None
    service = next(iter(view.find(SERVICES, "name", owner_name(version.name))), None)
    if service is None or service.spec.mode.kind.is_global:
        return None
    if (group := _group_of_several(view, version, service)) is not None:
        return group
    sources = gathered_mounts(view, replace(service.spec, task=version.task))
    members = {service.name.casefold(): service}
    return VolumeGroup(view, version, members, sources, is_single_service=True) if sources else None


def _group_of_several(view: StoreView, version: ServiceVersion, service: Service) -> VolumeGroup | None:
    if not (mounts := _group_mounts(view, service, version.task)):
        return None
    services, users = _connected(view, service, mounts)
    shared = {volume for volume, count in users.items() if count > 1}
    # A non-admin user can put any volume names in this label. So accept only volumes that the group mounts, and the
    # stack's own local volumes.
    for volume in listed_in(service.spec, GROUP_LABEL):
        if volume in users or (volume.startswith(f"{service.stack}_") and not is_remote(view, volume)):
            shared.add(volume)
    for volume in (name for name in users.keys() & mounts.keys() if mounts[name].mount.read_only):
        if any(claim.has_data and is_orphaned(view, claim) for claim in claims_by(view, "volume", volume)):
            shared.add(volume)
    return None if shared.isdisjoint(mounts) else VolumeGroup(view, version, services, shared)


def group_of_service(view: StoreView, service: Service) -> VolumeGroup | None:
    """Return the group of a service's current version."""
    version = view.get(SERVICE_VERSIONS, version_id(service.id, service.spec_version))
    return None if version is None else volume_group(view, version)


def placement_affinity(view: StoreView, task: Task, version: ServiceVersion | None = None) -> VolumeNodeAffinity:
    """Return the volume affinity that places a task.

    If the task's service shares volumes with other services, the location of their data is considered too.

    Args:
        version: the version that the task would have; by default its own.
    """
    version = version or view.get(SERVICE_VERSIONS, task.service_version_id)
    if version is None:
        return VolumeNodeAffinity()
    group = volume_group(view, version)
    return affinity_of(view, task, version) if group is None else group.affinity(task)


def required_copies(view: StoreView, task: Task, version: ServiceVersion) -> dict[str, VolumeCopy]:
    """Return, by volume name or directory, the copies that a task's node must have before it starts the task.

    A directory's copy has no identity, since the node itself remembers which file system had it.
    """
    group = volume_group(view, version)
    claims = affinity_of(view, task, version).binding if group is None else group.required_claims(task)
    copies = {claim.source: claim.copy for claim in claims if claim.copy is not None and claim.node_id == task.node_id}
    return copies | {claim.source: VolumeCopy() for claim in required_directories(view, task)}


def required_directories(view: StoreView, task: Task) -> list[VolumeClaim]:
    """Return a task's claims on the paths whose disk or file server must be mounted before it starts."""
    version = view.get(SERVICE_VERSIONS, task.service_version_id)
    if version is None or version.task.placement.volume_affinity is VolumeAffinity.PREFER:
        return []
    claims = affinity_of(view, task, version).latest if mounts_of(version.task).binds else ()
    return [claim for claim in claims if claim.is_local is not None and not claim.is_released]


def stays_with_volumes(view: StoreView, version: ServiceVersion) -> bool:
    """Return whether a version's tasks are placed by where their data is: their own, or that in shared volumes."""
    return has_affinity(version) or volume_group(view, version) is not None


def is_held_by_other(view: StoreView, service_name: str, task: Task, claim: VolumeClaim) -> bool:
    """Return whether the claim that `task` waits for belongs to another slot that actively writes to the volume.

    The data can then be abandoned only for that other slot. Another stack's writer counts even while it is stopped.
    """
    name = owner_name(service_name).casefold()
    if claim.service == name and (claim.slot == task.slot or is_hook_job(service_name)):
        return False
    stacks = {service.stack for service in view.find(SERVICES, "name", name)}
    return any(
        writer.stack not in stacks or any(t.is_wanted for t in view.find(TASKS, "slot", f"{writer.id}/{claim.slot}"))
        for writer in view.find(SERVICES, "name", claim.service)
        if writes_to(writer.effective_spec, claim.source)
    )


def _written_sources(service: Service) -> set[str]:
    return {record.source for record in service.mounts.local}


def _uses_own_copy(view: StoreView, service: Service, source: str) -> bool:
    """Return whether a service has run with a volume or path on a node where its writers have never been."""
    nodes = {claim.node_id for claim in claims_by(view, "volume", source)}
    for task in view.find(TASKS, "service_id", service.id) if nodes and source not in _written_sources(service) else ():
        version = view.get(SERVICE_VERSIONS, task.service_version_id)
        if has_run(task) and task.node_id not in nodes and version and source in mounts_of(version.task).shareable:
            return True
    return False


def _followed_writers(view: StoreView, service: Service, record: MountRecord) -> list[Service]:
    """Return the writers outside a service's stack that it follows for a mount. A path must be exactly the same.

    Unrelated stacks use paths such as `/data`. So a path is followed only if the service could start on the writer's
    node anyway, and does not use another node's directory already.
    """
    source = record.source
    claims = [claim for claim in claims_by(view, "volume", source) if claim.has_data]
    if record.volume:
        users = list(view.find(SERVICES, "volume", source))
    elif has_data_rules(view) and not _uses_own_copy(view, service, source):  # COMPAT(0.11.0): `has_data_rules`
        names = {claim.service for claim in claims if may_inherit(view, service, claim)}
        users = [user for name in sorted(names) for user in view.find(SERVICES, "name", name)]
    else:
        return []
    foreign = [user for user in users if user.id != service.id and not _is_peer(service, user, record)]
    own = [claim for claim in claims if _is_own_claim(view, service, claim, record)] if foreign else []
    if not all(claim.is_released for claim in own):
        return []
    abandoned = {claim.node_id for claim in own}
    elsewhere = {claim.service for claim in claims if claim.node_id not in abandoned}
    return [
        user
        for user in foreign
        if (not own or user.name.casefold() in elsewhere)
        and _can_join(user)
        and writes_to(user.effective_spec, source)
        and _is_same_volume(record, user.mounts.shareable[source])
    ]


def _is_peer(service: Service, other: Service, record: MountRecord) -> bool:
    """Return whether two services that share a mount place each other. Outside stacks, they do so only for volumes."""
    return other.id == service.id or (other.stack == service.stack and bool(other.stack or record.volume))


def _is_own_claim(view: StoreView, service: Service, claim: VolumeClaim, record: MountRecord) -> bool:
    named = view.find(SERVICES, "name", claim.service)
    return any(_is_peer(service, other, record) for other in named) if named else is_from_stack(claim, service.stack)


def _group_mounts(view: StoreView, service: Service, task: TaskSpec) -> dict[str, MountRecord]:
    """Return the mounts through which a task of a service may join a group, by source."""
    return {
        source: record
        for source, record in mounts_of(task).shareable.items()
        if record.volume or _is_shared_path(view, service, source) or _followed_writers(view, service, record)
    }


def _is_shared_path(view: StoreView, service: Service, path: str) -> bool:
    """Return whether a bind mount's source keeps the services of a stack together, as a local volume would.

    A node must have reported the path as local: to the deploy, which lists it in the group's label, or for the stack's
    latest claim on it. A path without a claim, which is only read, counts like the paths nested with it.
    """
    others = list(_peers(view, service, path))
    is_local = _is_local(view, service.stack, path)
    if is_local is None:
        is_local = any(_is_local(view, service.stack, source) for _, source in others)
    is_listed = bool(service.stack) and path in listed_in(service.spec, GROUP_LABEL)
    return (is_local or is_listed) and not any(
        stays_spread(other.spec, view.find(TASKS, "service_id", other.id), source) for other, source in others
    )


def _is_local(view: StoreView, stack: str, path: str) -> bool | None:
    claims = (claim for claim in claims_by(view, "volume", path) if is_from_stack(claim, stack))
    latest = max(claims, key=lambda claim: claim.used_at, default=None)
    return None if latest is None else is_node_data(view, latest)


def _peers(view: StoreView, service: Service, source: str) -> Iterator[tuple[Service, str]]:
    """Yield the services of the same stack that mount a volume or see a path, with their own sources."""
    if not source.startswith("/"):
        yield from ((other, source) for other in view.find(SERVICES, "volume", source) if other.stack == service.stack)
        return
    stack = view.find(SERVICES, "stack", service.stack) if service.stack else ()
    for other in (other for other in stack if other.stack == service.stack):
        paths = [path for path in mounts_of(other.spec.task).binds if _is_same_data(path, source)]
        if paths and (other is service or not are_kept_apart(service.spec, other.spec, view.all(NODES))):
            yield from ((other, path) for path in shareable_volumes(other.spec, paths) if path in paths)


def _is_same_data(source: str, other: str) -> bool:
    is_system = is_system_path(source) or is_system_path(other)
    return source == other or (not is_system and are_nested(source, other))


def _connected(
    view: StoreView, service: Service, mounts: Mapping[str, MountRecord]
) -> tuple[dict[str, Service], Counter[str]]:
    """Return `service` and all services linked to it by shared volumes, and how many services mount each volume."""
    own_name = service.name.casefold()
    services, users = {own_name: service}, Counter[str]()
    pending, seen = list(mounts.values()), set()
    label = service.spec.labels.get(GROUP_LABEL)

    def add(other: Service) -> None:
        services[other.name.casefold()] = other
        pending.extend(_group_mounts(view, other, other.effective_spec.task).values())

    for other in view.find(SERVICES, "stack", service.stack) if label and service.stack else ():
        # Include all services with the same group label, since the service that links them may not exist yet.
        if other.spec.labels.get(GROUP_LABEL) == label and other.id != service.id and _can_join(other):
            add(other)
    while pending:
        record = pending.pop()
        if (source := record.source) in seen:
            continue
        seen.add(source)
        if is_remote(view, source):
            continue
        names = {own_name for own in mounts if _is_same_data(own, source)}
        for other, own in _peers(view, service, source):
            name = other.name.casefold()
            if name != own_name and _can_join(other) and _is_same_volume(record, other.mounts.shareable[own]):
                names.add(name)
                if name not in services:
                    add(other)
        followed = {writer.name.casefold(): writer for writer in _followed_writers(view, service, record)}
        services |= followed
        users[source] = len(names | followed.keys())
    return services, users


def _can_join(service: Service) -> bool:
    return not (is_hook_job(service.name) or service.spec.mode.kind.is_global) and bool(service.mounts.shareable)


def _is_same_volume(first: MountRecord, other: MountRecord) -> bool:
    """Return whether two mounts with the same volume name can share the volume.

    They cannot if they belong to different stacks and a user with the deployer role owns one of them. Nodes refuse such
    a mount.
    """
    both = (first.mount.labels, other.mount.labels)
    return len(set(map(owning_stack, both)) - {""}) < 2 or not any(OWNER_LABEL in labels for labels in both)

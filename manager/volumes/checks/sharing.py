"""The review of a stack's services that share local data: its refusals, its warnings, and the labels of its groups."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from hashlib import sha256
from itertools import combinations, product
from typing import NamedTuple

from swarmpy.compose.warning_format import join_words
from swarmpy.manager.access.visibility import may_see
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.data_moves import replica_data
from swarmpy.manager.volumes.location import claims_by
from swarmpy.model.cluster.node import Node
from swarmpy.model.deploys.stack_plan import Finding, Severity
from swarmpy.model.spec.service_spec import NO_RESOURCES, ServiceSpec
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.services import colocation
from swarmpy.model.storage.services.shared_volumes import (
    GROUP_LABEL,
    MAX_START_NODES,
    START_NODES_LABEL,
    SharingServices,
    are_nested,
    can_run_on,
    covers,
    listed_in,
    peak_tasks,
    shareable_volumes,
    sharing_services,
    split_volume_problem,
    split_volumes,
    stays_spread,
    total_reservations,
    writes_to,
)
from swarmpy.model.storage.volume_claim import VolumeClaim, source_label
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task


class SharingReview(NamedTuple):
    """The notes and the labels are by service name. The labels tell the scheduler about services that come later."""

    findings: list[Finding]
    notes: dict[str, str]
    labels: dict[str, dict[str, str]]


async def read_sharing(
    view: StoreView, before: Sequence[Service], after: Sequence[Service], directories: Collection[str]
) -> StackSharing:
    """Copy what the review of a stack's change needs from the store, apart from what is hidden from the caller."""
    old, new = ([service.with_volumes(service.spec) for service in side] for side in (before, after))
    sources = {source for spec in new for source in shareable_volumes(spec, directories)}
    names, writers, tasks = {service.name for service in (*before, *after)}, [], {}
    cpus, memory = Counter[str](), Counter[str]()
    has_reservations = total_reservations(spec for spec in new if shareable_volumes(spec, sources)) != NO_RESOURCES
    for service in list(filter(may_see, view.all(SERVICES))) if sources else ():
        spec = service.with_volumes(service.spec)
        is_writer = any(writes_to(spec, source) for source in sources.intersection(mounts_of(spec.task).shareable))
        if is_writer and service.stack != after[0].stack:
            writers.append(spec)
        if is_writer or service.name in names:
            tasks[service.name] = list(view.find(TASKS, "service_id", service.id))
        if has_reservations and not (service.name in names and shareable_volumes(spec, sources)):
            for task in (task for task in view.find(TASKS, "service_id", service.id) if task.occupies_node):
                cpus[task.node_id] += spec.task.reservations.nano_cpus
                memory[task.node_id] += spec.task.reservations.memory_bytes
        await asyncio.sleep(0)
    awaited = {}
    for service in (service for service in after if sources and claims_by(view, "service", service.name.casefold())):
        claims = (data.claim for data in replica_data(view, service.spec) if data.waits)
        awaited[service.name] = [claim for claim in claims if claim.service == service.name.casefold()]
        await asyncio.sleep(0)
    used = {
        source: {claim.node_id for claim in claims_by(view, "volume", source) if claim.has_data} for source in sources
    }
    return StackSharing(old, new, writers, list(view.all(NODES)), tasks, awaited, directories, used, cpus, memory)


@dataclass(frozen=True)
class StackSharing:
    """A stack's change, with what decides where its shared data is. It reads no store, so a thread can review it.

    Attributes:
        before, after: the stack's specs, with the volumes that the managers add.
        writers: the services of other stacks that write to its volumes or paths.
        tasks, awaited_claims: by service name. The latter are its own claims to whose nodes its replicas return.
        directories: the bind mount sources that are on the nodes' own disks.
        data_nodes: by source, the ids of the nodes that have its data already.
        reserved_nano_cpus, reserved_memory_bytes: by node id, what the services without shared data have reserved.
    """

    before: Sequence[ServiceSpec]
    after: Sequence[ServiceSpec]
    writers: Sequence[ServiceSpec]
    nodes: Sequence[Node]
    tasks: Mapping[str, Sequence[Task]]
    awaited_claims: Mapping[str, Sequence[VolumeClaim]]
    directories: Collection[str]
    data_nodes: Mapping[str, Collection[str]]
    reserved_nano_cpus: Counter[str]
    reserved_memory_bytes: Counter[str]

    def review(self) -> SharingReview:
        review = SharingReview([*self._collapses(), *self._split_volumes(), *self._global_readers()], {}, {})
        for group in sharing_services(self.after, self._shared_directories, self.nodes):
            names, placed = [spec.name for spec in group.specs], self._placed_members(group)
            obstacles = list(colocation.obstacles(group.specs, self.nodes, placed))
            for obstacle in obstacles if len(self.nodes) > 1 else ():
                message = f"{_sharing(group, obstacle.service)}, but {obstacle.describe(group.specs, self.nodes)}"
                review.findings.append(Finding(Severity.STRICT_WARNING, obstacle.service, message))
            review.labels.update(dict.fromkeys(names, self._labels(group, placed)))
            if not obstacles and (note := self._note(group)):
                review.notes.update(dict.fromkeys(names, note))
        return review

    @cached_property
    def _placed(self) -> dict[str, set[str]]:
        """By service name, the ids of the nodes that have its tasks."""
        return {name: {task.node_id for task in tasks if task.is_wanted} - {""} for name, tasks in self.tasks.items()}

    @cached_property
    def _shared_directories(self) -> set[str]:
        """The directories with files that a replicated service writes, unless one uses them on several nodes."""
        written = {path for path in self.directories if any(writes_to(spec, path) for spec in self.after)}
        shared = {path for path in self.directories if any(are_nested(path, other) for other in written)}
        replicated = (spec for spec in self.before if peak_tasks(spec) > 1)
        spread = {
            path
            for spec in replicated
            for path in shared.intersection(mounts_of(spec.task).binds)
            if stays_spread(spec, self.tasks.get(spec.name, ()), path)
        }
        return {path for path in shared if not any(are_nested(path, other) for other in spread)}

    def _collapses(self) -> Iterator[Finding]:
        """Refuse a change that would move a service's running replicas from several nodes to one."""
        followed = {path for path in self.directories if any(writes_to(other, path) for other in self.writers)}
        paths = self._shared_directories | followed
        for spec, source in colocation.newly_held(self.before, self.after, self.writers, paths, self.nodes):
            users = (*self.after, *self.writers)
            if problem := colocation.collapse_problem(spec, source, users, self._placed, self.nodes):
                yield Finding(Severity.ERROR, spec.name, problem)

    def _split_volumes(self) -> Iterator[Finding]:
        """Refuse services that begin to share a volume although their constraints keep them apart.

        Services that have used it already keep their copies, also after `stack rm` or `service rm`.
        """
        deployed = {(spec.name, volume) for spec in self.before for volume in shareable_volumes(spec)}
        users = [(spec, volumes) for spec in self.after if (volumes := set(shareable_volumes(spec)))]
        problems: dict[str, str] = {}
        for (other, other_volumes), (spec, volumes) in combinations(users, 2):
            for volume in split_volumes(spec, other, self.nodes) if volumes & other_volumes else ():
                new = [user for user in (spec, other) if (user.name, volume) not in deployed]
                with_data = [node for node in self.nodes if node.id in self.data_nodes[volume]]
                has_copy = any(can_run_on(user, node) for user, node in product(new, with_data))
                if new and not (has_copy or (len(new) == 2 and self.data_nodes[volume])):
                    partner = other if new[0] is spec else spec
                    problems.setdefault(new[0].name, split_volume_problem(volume, partner.name))
        return (Finding(Severity.ERROR, name, problem) for name, problem in problems.items())

    def _global_readers(self) -> Iterator[Finding]:
        """Warn about each global service that mounts a volume which a replicated service writes."""
        available = colocation.available_nodes(self.nodes)
        for spec in (spec for spec in self.after if spec.mode.kind.is_global):
            for volume in sorted(mounts_of(spec.task).shareable_with()):
                writer = next((other for other in self.after if writes_to(other, volume)), None)
                if writer is not None and not colocation.are_kept_together((spec, writer), available):
                    message = (
                        f"shares volume {volume} with {writer.name}, but it is global, so its tasks on other nodes "
                        "will see different files: remove `mode: global`; if that is intended, set "
                        "`x-swarmpy: {volume_affinity: none}`"
                    )
                    yield Finding(Severity.STRICT_WARNING, spec.name, message)

    def _placed_members(self, group: SharingServices) -> dict[str, set[str]]:
        """Return the nodes of the group's deployed services that already have data, or mount one of its volumes.

        The key "" has the nodes to which members return for the shared data that they wrote earlier.
        """
        names, volumes = {spec.name for spec in group.specs}, set(group.volumes)
        claims = (claim for name in names for claim in self.awaited_claims.get(name, ()) if claim.source in volumes)
        return {"": {claim.node_id for claim in claims}} | {
            spec.name: self._placed.get(spec.name, set())
            for spec in self.before
            if spec.name in names
            if mounts_of(spec.task).local or not volumes.isdisjoint(shareable_volumes(spec, volumes))
        }

    def _note(self, group: SharingServices) -> str:
        """Return the note that several replicas are put on one node, if the deploy adds a service or replicas."""
        specs = group.specs
        replicated = [f"{count} replicas of {spec.name}" for spec in specs if (count := peak_tasks(spec)) > 1]
        if not replicated or colocation.are_kept_together(specs, colocation.available_nodes(self.nodes)):
            return ""
        counts = {spec.name: peak_tasks(spec) for spec in self.before if GROUP_LABEL in spec.labels}
        if all(peak_tasks(spec) <= counts.get(spec.name, 0) for spec in specs):
            return ""
        names, volumes = join_words([spec.name for spec in specs]), _describe(group.volumes)
        return f"all {join_words(replicated)} run on one node, because {names} share {volumes}"

    def _labels(self, group: SharingServices, placed: Mapping[str, Collection[str]]) -> dict[str, str]:
        """Return a group's volumes and, unless every node would do, the nodes on which all its services may start.

        Those are the nodes that already have the group's data or tasks, and otherwise those with enough free capacity.
        """
        labels, available = {GROUP_LABEL: ",".join(group.volumes)}, colocation.available_nodes(self.nodes)
        found = colocation.common_nodes(group.specs, available)
        for spec in group.specs:  # a member's own label lists the nodes that have its bind mount sources
            advised = () if GROUP_LABEL in spec.labels else listed_in(spec, START_NODES_LABEL)
            found = [node for node in found if node.id in advised] or found
        needed = total_reservations(group.specs)
        with_capacity = [node for node in found if covers(*self._free_capacity(node), needed)]
        suitable = colocation.data_nodes(group.specs, found, placed) or with_capacity or found
        if 0 < len(suitable) < len(available):
            # The label lists a limited number of nodes. Order them by a hash, so that in a large swarm each group gets
            # different nodes.
            suitable.sort(key=lambda node: sha256(f"{group.volumes[0]}/{node.id}".encode()).digest())
            labels[START_NODES_LABEL] = ",".join(sorted(node.id for node in suitable[:MAX_START_NODES]))
        return labels

    def _free_capacity(self, node: Node) -> tuple[int, int]:
        have, cpus, memory = node.description.resources, self.reserved_nano_cpus, self.reserved_memory_bytes
        return have.nano_cpus - cpus[node.id], have.memory_bytes - memory[node.id]


def _sharing(group: SharingServices, name: str) -> str:
    """Return a phrase such as "shares volume data with web", about the group's volumes that `name` mounts."""
    mounted = {spec.name: shareable_volumes(spec, group.volumes) for spec in group.specs}
    volumes = [volume for volume in group.volumes if volume in mounted[name]]
    others = [
        other
        for other, own in mounted.items()
        if other != name and any(are_nested(*pair) for pair in product(own, volumes))
    ]
    return f"shares {_describe(volumes)} with {join_words(others)}"


def _describe(volumes: Sequence[str]) -> str:
    if len(volumes) == 1 or any(volume.startswith("/") for volume in volumes):
        return join_words([source_label(volume) for volume in volumes])
    return f"the volumes {join_words(volumes)}"

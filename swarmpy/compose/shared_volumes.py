"""Deploy warnings about services that share local volumes, and labels that guide their first placement."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from itertools import product
from typing import Final

from swarmpy.compose.warning_format import join_words
from swarmpy.model.cluster.node import Node
from swarmpy.model.placement import colocation
from swarmpy.model.placement.shared_volumes import (
    GROUP_LABEL,
    MAX_START_NODES,
    START_NODES_LABEL,
    SharingServices,
    are_nested,
    covers,
    listed_in,
    peak_tasks,
    total_reservations,
)
from swarmpy.model.spec.service_spec import NO_RESOURCES, Resources, ServiceSpec
from swarmpy.model.states import VolumeAffinity
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.volume_claim import source_label

_OPT_OUT: Final = "`x-swarmpy: {volume_affinity: none}`"


@dataclass(frozen=True)
class GroupReview:
    """A group of a stack's services that share local volumes, checked against the swarm's nodes.

    Attributes:
        placed: by service name, the ids of the nodes that have its tasks.
        reserved: by node id, what other services have reserved there.
    """

    group: SharingServices
    nodes: Sequence[Node]
    placed: Mapping[str, Collection[str]]
    reserved: Mapping[str, Resources]

    def warnings(self) -> Iterator[tuple[str, str]]:
        """Yield (service name, warning) for each reason why the managers cannot keep the group on one node."""
        for obstacle in colocation.obstacles(self.group.specs, self.nodes, self.placed):
            name = obstacle.service
            yield name, f"{self._sharing(name)}, but {obstacle.describe(self.group.specs, self.nodes)}"

    def note(self) -> str:
        """Return the notice that several replicas of a service are put on one node; empty if none are."""
        specs = self.group.specs
        replicated = [f"{count} replicas of {spec.name}" for spec in specs if (count := peak_tasks(spec)) > 1]
        if not replicated or colocation.are_kept_together(specs, colocation.available_nodes(self.nodes)):
            return ""
        names, volumes = join_words([spec.name for spec in specs]), _describe(self.group.volumes)
        return f"all {join_words(replicated)} run on one node, because {names} share {volumes}"

    def labels(self) -> dict[str, str]:
        """Return the labels that tell the managers about the whole group before all its services exist."""
        labels, suitable = {GROUP_LABEL: ",".join(self.group.volumes)}, self._suitable_nodes()
        if 0 < len(suitable) < len(colocation.available_nodes(self.nodes)):
            # The label lists a limited number of nodes. Order them by a hash, so that in a large swarm each group gets
            # different nodes.
            suitable.sort(key=lambda node: sha256(f"{self.group.volumes[0]}/{node.id}".encode()).digest())
            labels[START_NODES_LABEL] = ",".join(sorted(node.id for node in suitable[:MAX_START_NODES]))
        return labels

    def _suitable_nodes(self) -> list[Node]:
        """Return the nodes on which all of the group's services may run.

        Prefer the nodes that already have the group's data or tasks, and otherwise those with enough free capacity.
        """
        specs = self.group.specs
        found = colocation.common_nodes(specs, colocation.available_nodes(self.nodes))
        for spec in specs:  # a member's own label lists the nodes that have its bind mount sources
            advised = () if GROUP_LABEL in spec.labels else listed_in(spec, START_NODES_LABEL)
            found = [node for node in found if node.id in advised] or found
        with_data = colocation.data_nodes(specs, found, self.placed)
        return with_data or [node for node in found if self._has_capacity(node)] or found

    def _has_capacity(self, node: Node) -> bool:
        have, taken = node.description.resources, self.reserved.get(node.id, NO_RESOURCES)
        free = (have.nano_cpus - taken.nano_cpus, have.memory_bytes - taken.memory_bytes)
        return covers(*free, total_reservations(self.group.specs))

    def _sharing(self, name: str) -> str:
        """Return a phrase such as "shares volume data with web", about the group's volumes that `name` mounts."""
        mounts = {
            spec.name: mounts_of(spec.task).shareable_with(self.group.volumes).keys() for spec in self.group.specs
        }
        volumes = [volume for volume in self.group.volumes if volume in mounts[name]]
        others = [
            other
            for other, own in mounts.items()
            if other != name and any(are_nested(*pair) for pair in product(own, volumes))
        ]
        return f"shares {_describe(volumes)} with {join_words(others)}"


def global_readers(specs: Sequence[ServiceSpec]) -> Iterator[tuple[ServiceSpec, ServiceSpec, str]]:
    """Yield (global service, writer, warning) if a global service mounts a volume that a replicated service writes."""
    for spec in specs:
        if not spec.mode.kind.is_global or spec.task.placement.volume_affinity is VolumeAffinity.NONE:
            continue
        for volume in sorted(mounts_of(spec.task).shareable_with()):
            mounts = (
                (spec, mounts_of(spec.task).shareable_with().get(volume))
                for spec in specs
                if not spec.mode.kind.is_global
            )
            if writer := next((service for service, mount in mounts if mount is not None and mount.is_written), None):
                warning = (
                    f"shares volume {volume} with {writer.name}, but it is global, so its tasks on other nodes will "
                    f"see different files: remove `mode: global`; if that is intended, set {_OPT_OUT}"
                )
                yield spec, writer, warning


def _describe(volumes: Sequence[str]) -> str:
    if len(volumes) == 1 or any(volume.startswith("/") for volume in volumes):
        return join_words([source_label(volume) for volume in volumes])
    return f"the volumes {join_words(volumes)}"

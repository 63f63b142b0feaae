"""A table row for each service: what it keeps, what happens if its node fails, and how it is updated. Pure.

This module only reports. Each cell comes from the code that makes the actual decision. The manual lists the Compose
keys that change each behavior.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from swarmpy.compose.pull_policy import PullPolicy, keeps_digest
from swarmpy.model.cluster.node import Node
from swarmpy.model.placement.shared_volumes import (
    LOCAL_PATHS_LABEL,
    can_run_on,
    gathering_mounts,
    listed_in,
    shareable_volumes,
    sharing_services,
    writes_to,
)
from swarmpy.model.spec.payloads import writable_archives
from swarmpy.model.spec.service_spec import IMAGE_LABEL, ServiceSpec
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.model.states import FailureAction, UpdateOrder, VolumeAffinity
from swarmpy.model.storage.image_volumes import can_keep_volumes, unnamed_data_paths
from swarmpy.model.storage.mount_records import Locality, MountRecord, Origin, Sharing, mounts_of
from swarmpy.model.storage.mounts import is_system_path
from swarmpy.model.workload.absence import JOB_WAIT_S
from swarmpy.model.workload.service import Service

HEADINGS: Final = ("SERVICE", "KEEPS", "IF ITS NODE FAILS", "UPDATES")
_UNKNOWN_VOLUMES: Final = "any VOLUME of its image"
_WAITS: Final = "waits for it"
_ON_FAILURE: Final = {FailureAction.PAUSE: "pauses on a failure", FailureAction.CONTINUE: "continues on a failure"}


class ServiceBehavior(NamedTuple):
    """A table row that describes a service: the data it keeps, its failover, and how it is updated."""

    name: str
    data: str
    failover: str
    update: str

    def as_document(self) -> dict[str, str]:
        return {"Name": self.name, "Data": self.data, "Failover": self.failover, "Update": self.update}


class StackDirectories(NamedTuple):
    """The bind mount sources that are on the nodes' own disks, and those that keep services together.

    `spread` names the services whose replicas stay on several nodes, although they write to the same data. `writers`
    has the services of other stacks that write to this stack's volumes or paths.
    `with_data` has the project directories in which the stack file names a data directory, such as `./media`.
    """

    local: Collection[str] = ()
    shared: Collection[str] = ()
    spread: Collection[str] = ()
    writers: Collection[Service] = ()
    with_data: Collection[str] = ()


def describe_service(
    service: Service,
    stack: Sequence[Service],
    nodes: Collection[Node],
    pull_policy: PullPolicy,
    declared: Collection[str] | None,
    directories: StackDirectories,
) -> ServiceBehavior:
    """Describe how a service keeps its data, fails over and is updated. The service need not be deployed yet.

    Args:
        stack: all services of its stack, including this one.
        declared: the `VOLUME` paths of its image; None if they are unknown.
    """
    data, update = "; ".join(_data(service, declared)), "; ".join(_update(service, pull_policy))
    return ServiceBehavior(service.name, data, _failover(service, stack, nodes, directories), update)


def _data(service: Service, declared: Collection[str] | None) -> Iterator[str]:
    spec = service.effective_spec
    kept = sorted({record.target for record in _lasting_mounts(spec)}.union(writable_archives(spec.task.container)))
    lost = {record.target for record in mounts_of(spec.task).written if not is_system_path(record.source)}
    unknown = [_UNKNOWN_VOLUMES] if declared is None else []
    if can_keep_volumes(service.spec):
        kept, unknown = kept + unknown, []
    else:
        lost.update(unnamed_data_paths(service.spec.task, declared or ()))
    yield ", ".join(kept) or "nothing"
    if paths := sorted(lost.difference(kept)) + unknown:
        yield f"loses writes to {', '.join(paths)}"


def _lasting_mounts(spec: ServiceSpec) -> list[MountRecord]:
    """Return the writable mounts whose files are kept when a task is replaced."""
    written = (record for record in mounts_of(spec.task).written if not is_system_path(record.source))
    return [
        record for record in written if record.sharing is not Sharing.TASK and record.locality is not Locality.MEMORY
    ]


def _failover(
    service: Service, stack: Sequence[Service], nodes: Collection[Node], directories: StackDirectories
) -> str:
    spec = service.effective_spec
    if waiting := describe_waiting(service, stack, nodes, directories):
        roots = sorted(_unwritten_roots(service, stack).difference(directories.with_data))
        read_only = [_without_roots(other, roots) for other in stack]
        if roots and not describe_waiting(_without_roots(service, roots), read_only, nodes, directories):
            return f"{_WAITS} (mount {', '.join(roots)} with :ro if no task writes there)"
        return waiting
    if spec.mode.kind.is_global:
        return "still runs on the others"
    members, shared = _group(service, stack, nodes, directories)
    is_shared = any(writes_to(member.effective_spec, volume) for member in members for volume in shared)
    moves = f"moves{_describe_moved_data(spec, directories.local, is_shared=is_shared)}"
    if service.at_most_one:
        return f"{moves} once the node is known to be off"
    return f"{moves} after {JOB_WAIT_S / 60:.0f} minutes" if spec.mode.kind.is_job else moves


def describe_waiting(
    service: Service, stack: Sequence[Service], nodes: Collection[Node], directories: StackDirectories
) -> str:
    """Return the table's cell for a service that waits for its node if that fails; empty if it does not wait."""
    spec = service.effective_spec
    members, shared = _group(service, stack, nodes, directories)
    if sum(all(can_run_on(member.spec, node) for member in members) for node in nodes) <= 1:
        return f"{_WAITS} (no other node{' fits' if len(nodes) > 1 else ''})"
    if spec.mode.kind.is_global:
        return ""
    gathering = gathering_mounts(spec, listed_in(spec, LOCAL_PATHS_LABEL))
    if not shared and gathering and service.name not in directories.spread:
        return f"{_WAITS} (all replicas share {_describe_sources(service, gathering)})"
    for source in (source for member in members for source in shareable_volumes(member.spec, directories.local)):
        is_followed = any(writes_to(other.spec, source) and not _may_leave(other.spec) for other in directories.writers)
        if is_followed and not any(writes_to(member.spec, source) for member in members):
            return f"{_WAITS} (follows {source})"
    writers = [member for member in members if any(writes_to(member.effective_spec, volume) for volume in shared)]
    if any(
        member.holding_mounts(directories.local) or (member in writers and not _may_leave(member.spec))
        for member in members
    ):
        own = [volume for volume in shared if volume in mounts_of(spec.task).shareable_with(shared)]
        return f"{_WAITS} (shares {_describe_sources(service, own)})" if own else _WAITS
    return ""


def _group(
    service: Service, stack: Sequence[Service], nodes: Collection[Node], directories: StackDirectories
) -> tuple[list[Service], Sequence[str]]:
    """Return the services that run on one node with this one, itself included, and the volumes that they share."""
    for group in sharing_services([other.with_volumes(other.spec) for other in stack], directories.shared, nodes):
        if service.name in (names := {spec.name for spec in group.specs}):
            return [other for other in stack if other.name in names], group.volumes
    return [service], ()


def _describe_sources(service: Service, sources: Iterable[str]) -> str:
    paths = {found.volume(service.stack): found.root for found in service.sent_directories if found.is_held}
    return ", ".join(paths.get(source, source) for source in sources)


def _unwritten_roots(service: Service, stack: Sequence[Service]) -> set[str]:
    """Return the service's writable project directories that no task has written to, and that have no backups."""
    used = {
        found.root
        for other in stack
        for found in other.sent_directories
        if found.written or found.data_volume or (other.spec.backup and not found.read_only)
    }
    return {found.root for found in service.sent_directories if found.is_held} - used


def _without_roots(service: Service, roots: Collection[str]) -> Service:
    return replace(
        service, sent_directories=tuple(found for found in service.sent_directories if found.root not in roots)
    )


def _describe_moved_data(spec: ServiceSpec, directories: Collection[str], *, is_shared: bool) -> str:
    """Describe what happens to a task's data when the task moves. For a volume plugin, that depends on the plugin."""
    mounts = _lasting_mounts(spec)
    paths = [record for record in mounts if record.origin is Origin.NODE and record.source not in directories]
    if is_shared or any(record.is_on_disk and record not in paths for record in mounts):
        return " without its local data"
    if paths:
        return f" and uses the new node's {paths[0].source}"
    if any(record.locality is Locality.PLUGIN for record in mounts):
        return " with what its plugin provides there"
    return " with its data" if mounts else ""


def _may_leave(spec: ServiceSpec) -> bool:
    return spec.task.placement.volume_affinity is VolumeAffinity.PREFER and not spec.mode.kind.is_job


def _update(service: Service, pull_policy: PullPolicy) -> Iterator[str]:
    spec = service.effective_spec
    if spec.mode.kind.is_job:
        yield "with a new run" if spec.mode.schedule is None else "at its next run"
    else:
        yield _describe_order(spec)
        if spec.update.failure_action in _ON_FAILURE:
            yield _ON_FAILURE[spec.update.failure_action]
    image = spec.task.container.image
    tag = spec.labels.get(IMAGE_LABEL, "")
    if tag and "@" not in tag and not is_swarm_image(image):
        has_data = bool(mounts_of(spec.task).written)
        if keeps_digest(tag, pull_policy, has_data=has_data):
            yield "the image stays until you ask"


def _describe_order(spec: ServiceSpec) -> str:
    if spec.release.has_canary:
        return "with canaries first"
    if spec.update.order is UpdateOrder.START_FIRST:
        return "without a stop"
    if spec.mode.kind.is_global:
        return "with a short stop on each node"
    is_rolling = 0 < spec.update.parallelism < spec.mode.replicas
    return "with a short stop of each replica" if is_rolling else "with a short stop"

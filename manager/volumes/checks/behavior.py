"""The description of a stored service: what it keeps, what happens if its node fails, and how it is updated. Pure.

This module only reports. Each cell reads the rule that decides: the mount records, the scheduler's volume groups, and
the service's effective update settings. The manual lists the Compose keys that change each behavior.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final, NamedTuple

from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.visibility import FilteredView, may_see
from swarmpy.manager.store.tables import NODES, SERVICES, T, Table
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.data_users import stack_services
from swarmpy.manager.volumes.groups import group_of_service
from swarmpy.model.deploys.stack_plan import ServiceBehavior
from swarmpy.model.spec.payloads import writable_archives
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import FailureAction, UpdateOrder, VolumeAffinity
from swarmpy.model.storage.image_volumes import can_keep_volumes, unnamed_data_paths
from swarmpy.model.storage.mount_records import Locality, MountRecord, Origin, Sharing, mounts_of
from swarmpy.model.storage.mounts import is_system_path
from swarmpy.model.storage.services.shared_volumes import GROUP_LABEL, can_run_on, shareable_volumes, writes_to
from swarmpy.model.storage.volume_claim import VolumeClaim
from swarmpy.model.workload.absence import JOB_WAIT_S
from swarmpy.model.workload.members import has_members
from swarmpy.model.workload.primary import has_primary_check
from swarmpy.model.workload.service import Service

_UNKNOWN_VOLUMES: Final = "any VOLUME of its image"
_WAITS: Final = "waits for it"
_ON_FAILURE: Final = {FailureAction.PAUSE: "pauses on a failure", FailureAction.CONTINUE: "continues on a failure"}


class _VisibleServices(FilteredView):
    """The rows that the caller may see, and the volume claims that place those services' tasks."""

    def __init__(self, base: StoreView, stack: str) -> None:
        super().__init__(base, current_caller(), redacted=False)
        self._prefix = f"{stack}_"

    def show(self, table: Table[T], row: T) -> T | None:
        if not isinstance(row, VolumeClaim):
            return super().show(table, row)
        writers = self.base.find(SERVICES, "name", row.service)
        is_left_in_stack = not writers and row.source.startswith(self._prefix)
        return row if is_left_in_stack or any(map(may_see, writers)) else None


class _Group(NamedTuple):
    """What the services that run on one node have in common. A service outside any volume group is alone in one.

    Attributes:
        followed: the shared sources that only another stack writes, and that stay on their node.
        is_written: a member writes to a shared source.
        waits: a member waits for the node, and so do all.
    """

    shared: Collection[str]
    followed: Collection[str]
    is_gathered: bool
    is_written: bool
    waits: bool
    has_other_node: bool


class StackDescriber:
    """Describes the services of one stack, without regard to the stacks that are hidden from the caller.

    Args:
        directories: the bind mount sources that are on the nodes' own disks.
        data_roots: the project directories that are known to have data.
    """

    def __init__(self, view: StoreView, stack: str, directories: Collection[str], data_roots: Iterable[str]) -> None:
        self._view = view if current_caller().is_admin else _VisibleServices(view, stack)
        self._directories, self._groups = directories, dict[str, _Group]()
        self._data_roots = set(data_roots).union(
            found.root
            for service in stack_services(view, stack)
            for found in service.sent_directories
            if found.written or found.data_volume or (service.spec.backup and not found.read_only)
        )

    def describe(self, service: Service, declared: Collection[str] | None) -> ServiceBehavior:
        """`declared` has the `VOLUME` paths of the service's image; None if they are unknown."""
        spec = service.effective_spec
        data, update = "; ".join(_data(service, declared)), "; ".join(_update(spec))
        return ServiceBehavior(data, self._waiting(service) or self._moving(service), update)

    def _group(self, service: Service) -> _Group:
        if service.name in self._groups:
            return self._groups[service.name]
        group = group_of_service(self._view, service)
        shared = sorted(group.shared) if group else []
        users = list(group.services.values()) if group else [service]
        members = [user for user in users if user.stack == service.stack]
        writers = [(user, source) for user in users for source in _written(user) if source in shared]
        written = {source for user, source in writers if user.stack == service.stack}
        staying = {source for user, source in writers if not _may_leave(user.spec)}
        # Readers stay with the data that a removed service has left, since no writer can lead them elsewhere.
        is_left = group is not None and bool({claim.source for claim in group.data} - {source for _, source in writers})
        is_held = any(member.holding_mounts(self._directories) for member in members)
        nodes = [node for node in self._view.all(NODES) if all(can_run_on(member.spec, node) for member in members)]
        described = _Group(
            shared,
            followed=sorted(staying - written),
            is_gathered=group is not None and group.is_single_service,
            is_written=bool(written),
            waits=is_left or is_held or bool(staying & written),
            has_other_node=len(nodes) > 1,
        )
        self._groups |= {member.name: described for member in members}
        return described

    def _waiting(self, service: Service) -> str:
        """Return the cell for a service that waits for its node if that fails; empty if it does not wait."""
        group, spec = self._group(service), service.effective_spec
        if not group.has_other_node:
            return f"{_WAITS} (no other node{' fits' if len(self._view.all(NODES)) > 1 else ''})"
        if group.followed:
            return f"{_WAITS} (follows {next(iter(group.followed))})"
        if spec.mode.kind.is_global or not group.waits:
            return ""
        shared = [source for source in group.shared if source in shareable_volumes(spec, group.shared)]
        if not shared and has_primary_check(spec) and has_members(spec) and spec.mode.replicas > 1:
            return "another member takes over"
        roots = {found.volume(service.stack): found.root for found in service.sent_directories if found.is_held}
        holding = {*shared, *(record.source for record in service.holding_mounts(self._directories))}
        if holding and all(source in roots and roots[source] not in self._data_roots for source in holding):
            paths = ", ".join(sorted(roots[source] for source in holding))
            return f"{_WAITS} (mount {paths} with :ro if no task writes there)"
        names = ", ".join(_project_path(roots[source]) if source in roots else source for source in shared)
        return f"{_WAITS} ({'all replicas share' if group.is_gathered else 'shares'} {names})" if shared else _WAITS

    def _moving(self, service: Service) -> str:
        spec = service.effective_spec
        if spec.mode.kind.is_global:
            return "still runs on the others"
        moves = f"moves{_moved_data(spec, self._directories, is_shared=self._group(service).is_written)}"
        if service.at_most_one:
            return f"{moves} once the node is known to be off"
        return f"{moves} after {JOB_WAIT_S / 60:.0f} minutes" if spec.mode.kind.is_job else moves


def adds_data(service: Service, declared: Collection[str] | None) -> bool:
    """Return whether a new service has data, or may lose some. For `declared`, see `StackDescriber.describe`."""
    spec = service.effective_spec
    # If the image's `VOLUME` paths are unknown, and the swarm would not create volumes for them, assume that the
    # service has data. No node reports those paths later, so the user would never be told.
    may_lose_data = declared is None and not spec.mode.kind.is_job and not can_keep_volumes(service.spec)
    is_written = mounts_of(spec.task).written or writable_archives(spec.task.container)
    unkept = may_lose_data or unnamed_data_paths(service.spec.task, declared or ())
    return bool(is_written or unkept or GROUP_LABEL in spec.labels)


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


def _written(service: Service) -> list[str]:
    spec = service.with_volumes(service.spec)
    return [source for source in mounts_of(spec.task).shareable if writes_to(spec, source)]


def _project_path(root: str) -> str:
    return "the project directory" if root == "." else root


def _moved_data(spec: ServiceSpec, directories: Collection[str], *, is_shared: bool) -> str:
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


def _update(spec: ServiceSpec) -> Iterator[str]:
    if spec.mode.kind.is_job:
        yield "with a new run" if spec.mode.schedule is None else "at its next run"
        return
    if spec.release.has_canary:
        yield "with canaries first"
    elif spec.update.order is UpdateOrder.START_FIRST:
        yield "without a stop"
    elif spec.mode.kind.is_global:
        yield "with a short stop on each node"
    else:
        is_rolling = 0 < spec.update.parallelism < spec.mode.replicas
        yield "with a short stop of each replica" if is_rolling else "with a short stop"
    if spec.update.failure_action in _ON_FAILURE:
        yield _ON_FAILURE[spec.update.failure_action]

"""Whether the replicas of one service run together, because they write to the same local volume or directory. Pure.

Replicas that already have their data on several nodes stay spread: gathering them would hide all copies but one. Take
two replicas that an earlier release has spread:

    event                                    the slots' data                 the service
    the upgrade is finalized                 node1, node2                    stays spread, with the issue `data_split`
    node2 is drained                         node1, node1; one left behind   may spread again
    a user acknowledges the data left there  node1, node1                    is gathered on node1
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.location import claims_by, is_node_data, newest_first
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import TaskState
from swarmpy.model.storage.engines import is_database_path
from swarmpy.model.storage.mount_records import MountRecord, mounts_of
from swarmpy.model.storage.services.shared_volumes import (
    LOCAL_PATHS_LABEL,
    common_mounts,
    gathering_mounts,
    gathering_note,
    listed_in,
    may_run_apart,
    peak_tasks,
    shareable_volumes,
)
from swarmpy.model.storage.volume_claim import VolumeClaim
from swarmpy.model.workload.service import Service


def gathered_mounts(view: StoreView, spec: ServiceSpec) -> dict[str, MountRecord]:
    """Return, by source, the mounts that keep all replicas of a service on one node. The spec need not be stored."""
    mounts = gathering_mounts(spec, local_directories(view, spec))
    if not mounts:
        return {}
    return {} if is_spread(view, spec) else {key: mount for key, mount in mounts.items() if not is_remote(view, key)}


def is_spread(view: StoreView, spec: ServiceSpec) -> bool:
    """Return whether the replicas of a service have separate copies of a common mount's data on several nodes."""
    sources, nodes = common_mounts(spec, local_directories(view, spec)), dict[str, str]()
    claims = _counted_claims(view, spec, sources) if sources else ()
    return any(nodes.setdefault(claim.source, claim.node_id) != claim.node_id for claim in claims)


def split_data(view: StoreView, service: Service) -> list[VolumeClaim]:
    """Return a claim for each node on which running replicas write to their own copy of one common mount."""
    sources = common_mounts(service.effective_spec, local_directories(view, service.spec))
    if not sources:
        return []
    placed = {(task.slot, task.node_id) for task in view.find(TASKS, "service_id", service.id) if task.is_wanted}
    claims = [claim for claim in _counted_claims(view, service.spec, sources) if (claim.slot, claim.node_id) in placed]
    # A file that is on several nodes is usually the same configuration file, mounted without `:ro`.
    claims = [claim for claim in claims if not claim.is_local_file or is_database_path(claim.source)]
    for source in sources:
        if len(copies := {claim.node_id: claim for claim in claims if claim.source == source}) > 1:
            return sorted(copies.values(), key=lambda claim: claim.node_name)
    return []


def gathering_notes(view: StoreView, spec: ServiceSpec, before: ServiceSpec | None) -> list[str]:
    """Return a note if `spec` starts to keep several replicas on one node, and the swarm has other nodes."""

    def holding(spec: ServiceSpec) -> list[str]:
        is_kept = peak_tasks(spec) > 1 and not may_run_apart(spec, (), ()) and not is_spread(view, spec)
        volumes = (volume for volume in shareable_volumes(spec) if is_kept and not is_remote(view, volume))
        shared = (
            volume
            for volume in volumes
            if any(user.name != spec.name for user in view.find(SERVICES, "volume", volume))
        )
        return [*gathered_mounts(view, spec), *shared]

    sources, is_new = holding(spec), before is None or not holding(before)
    return [gathering_note(spec, sources[0])] if sources and is_new and len(view.all(NODES)) > 1 else []


def local_directories(view: StoreView, spec: ServiceSpec) -> set[str]:
    """Return the bind mount sources of a service that are known to be directories or files on the nodes' own disks."""
    if not (paths := mounts_of(spec.task).binds):
        return set()
    claims = (claim for claim in claims_by(view, "service", spec.name.casefold()) if claim.is_local is not None)
    reported = {claim.source: is_node_data(view, claim) for claim in reversed(newest_first(claims))}
    return {path for path in paths if reported.get(path, path in listed_in(spec, LOCAL_PATHS_LABEL))}


def is_remote(view: StoreView, volume: str) -> bool:
    """Return whether a volume is on a file server: a task uses it on a node that has no local volume of that name."""
    tasks = (view.get(TASKS, claim.task_id) for claim in claims_by(view, "volume", volume) if claim.is_void)
    return any(task is not None and task.occupies_node for task in tasks)


def _counted_claims(view: StoreView, spec: ServiceSpec, sources: Collection[str]) -> Iterator[VolumeClaim]:
    """Yield the claims of the service's slots on their newest data, and on data that they have left unacknowledged."""
    claims = [claim for claim in claims_by(view, "service", spec.name.casefold()) if claim.source in sources]
    abandoned = {(claim.source, claim.node_id) for claim in claims if claim.is_released}
    seen: set[tuple[str, int]] = set()
    for claim in newest_first(claim for claim in claims if claim.has_data):
        is_current = (claim.source, claim.slot) not in seen or claim.is_left_behind
        seen.add((claim.source, claim.slot))
        if is_current and (claim.source, claim.node_id) not in abandoned and _has_slot(view, spec, claim.slot):
            yield claim


def _has_slot(view: StoreView, spec: ServiceSpec, slot: int) -> bool:
    scaled = spec.autoscaling.max_replicas if spec.autoscaling else 0
    named = view.find(SERVICES, "name", spec.name)
    tasks = (task for service in named for task in view.find(TASKS, "slot", f"{service.id}/{slot}"))
    is_wanted = slot <= max(spec.mode.replicas, spec.mode.total_completions, scaled)
    return is_wanted or any(task.desired_state is not TaskState.REMOVE for task in tasks)

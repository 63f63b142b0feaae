"""Volume affinity: which node holds a replica's data, and whether its next task must wait for that node. Pure.

A local volume is only a name. A task that starts on another node gets an empty volume of that name, without any error.
Tasks cannot remember where the data is, since they are deleted with their service. So a *claim* records that a slot
wrote to a volume or directory on a node. It is keyed by the service's name rather than its id, to survive `stack rm`.

A slot's claims answer three questions, which are the fields of `VolumeNodeAffinity`: where its next task should go,
whether it may go anywhere else, and what the user is told if it does. Take `db.1` with the setting `prefer`:

    event              claims, newest first   the next task
    it runs on node1   node1                  goes to node1, also after an update or a new deploy
    node1 fails        node1                  starts on node2; the data on node1 is reported as left behind
    node1 returns      node2, node1           stays on node2, which has the latest writes
    node2 fails        node2, node1           waits for node2

A single replica has `require` unless it sets something else. For a bind mount, that takes its node's report that the
path is on its own disk. Any other path is only preferred.

The last row is the exception to `prefer`. Going back to node1 would look like a recovery, but would hide every write
since the first failure, and each further outage would switch copies again. With `require`, the task already waits in
the second row, until the node returns or the user releases the claim. It does so with `prefer` too if the managers are
rebooting the node, or a volume transfer has pinned the claim.

`recorder.py` stores claims, `location.py` looks them up, and `scheduler/data_locality.py` acts on them.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.location import has_one_slot, is_node_data, locate, mounts_by_source, newest_first
from swarmpy.model.cluster.node import Node
from swarmpy.model.placement.desired_slots import is_shutting_down
from swarmpy.model.states import TaskState
from swarmpy.model.storage.mount_records import MountRecord, Origin, mounts_of
from swarmpy.model.storage.mounts import normalize_source
from swarmpy.model.storage.volume_claim import VolumeClaim
from swarmpy.model.workload.hook import is_hook_job, owner_name
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.model.workload.task import Task


@dataclass(frozen=True, slots=True)
class VolumeNodeAffinity:
    """The nodes on which a task should run to find its slot's volume data.

    Attributes:
        claims: the records of where the slot wrote to the volumes and directories that the task mounts, newest first.
        binding: the claims whose node the task must wait for, newest first.
        reported: the claims that cause a warning if the task runs on another node.
    """

    claims: tuple[VolumeClaim, ...] = ()
    binding: tuple[VolumeClaim, ...] = ()
    reported: tuple[VolumeClaim, ...] = ()

    @property
    def node_ids(self) -> list[str]:
        """The nodes to try, best first."""
        return [self.binding[0].node_id] if self.binding else list(dict.fromkeys(c.node_id for c in self.claims))

    @property
    def latest(self) -> list[VolumeClaim]:
        """The claim on the newest data in each volume or directory, newest first."""
        return newest_first({claim.source: claim for claim in reversed(self.claims)}.values())

    @property
    def lacking(self) -> list[VolumeClaim]:
        """The claims that block the task even if their nodes are available.

        Their data is missing, or is on a different node from the slot's newest data. A user has to restore the data or
        release the claim.
        """
        local = [
            claim for claim in self.binding if not claim.is_directory or (claim.is_node_data and claim in self.reported)
        ]
        apart = (claim for claim in local if claim.node_id != self.binding[0].node_id)
        return list(dict.fromkeys((*(claim for claim in self.binding if claim.is_missing), *apart)))

    def left_behind(self, node_id: str) -> list[VolumeClaim]:
        """Return the claims on the newest data that is not on this node. Only claims in `reported` are included."""
        return [claim for claim in self.latest if claim.node_id != node_id and claim in self.reported]

    def warning(self, node_id: str) -> str:
        """Return what `service ps` shows for a task on this node; empty if all the slot's data is there."""
        if gone := next((claim for claim in self.latest if claim.is_missing), None):
            return f"it has started without its data ({gone.label}), which is missing from node {gone.node_name}"
        if left := self.left_behind(node_id):
            return f"its data is on node {left[0].node_name} ({left[0].label})"
        claim = next((claim for claim in self.reported if claim.node_id != node_id and not claim.is_missing), None)
        return "" if claim is None else f"earlier data is on node {claim.node_name} ({claim.label})"


def has_affinity(version: ServiceVersion) -> bool:
    """Return whether tasks of this service version are scheduled on the node that holds their volume data."""
    return bool(mounts_of(version.task).followed)


def affinity_of(
    view: StoreView,
    task: Task,
    version: ServiceVersion | None = None,
    *,
    as_of: float = float("inf"),
    ignores_reboots: bool = False,
) -> VolumeNodeAffinity:
    """Return the volume affinity of a task, based on where its slot's data is.

    Args:
        version: the version that the task would have; by default its own. Neither needs to be stored.
        as_of: only tasks created before this wall-clock time count.
        ignores_reboots: return the affinity that the task would have if no node were being rebooted or converted to the
            mesh.
    """
    version = version or view.get(SERVICE_VERSIONS, task.service_version_id)
    if version is None or not task.slot or not has_affinity(version):
        return VolumeNodeAffinity()
    mounts = dict(_mounted_copies(view, task, version, as_of))
    claims = tuple(newest_first(mounts))
    latest = VolumeNodeAffinity(claims).latest
    setting = version.task.placement.volume_affinity
    service = view.get(SERVICES, task.service_id)
    is_single = service is not None and has_one_slot(service)
    spec = service.spec if service is not None else None

    def binds(claim: VolumeClaim) -> bool:
        is_required = mounts[claim].holds(spec, (mounts[claim].source,) if is_node_data(view, claim) else ())
        is_rebooted = not ignores_reboots and is_rebooting(view.get(NODES, claim.node_id))
        is_awaited = not claim.is_missing and (is_rebooted or would_flip(claim))
        is_tied = is_required or claim.is_pinned or is_awaited
        return claim in latest and not claim.is_released and is_tied

    def would_flip(claim: VolumeClaim) -> bool:
        """Return whether the slot has left a copy of this data behind before, and its current node is away too.

        The slot must then wait. Otherwise outages would move it back and forth between copies that keep diverging.
        """
        has_moved = any(other.is_left_behind and other.source == claim.source for other in claims if other != claim)
        return has_moved and (is_single or mounts[claim].is_slot_volume) and _is_away(view.get(NODES, claim.node_id))

    def is_reported(claim: VolumeClaim) -> bool:
        if claim.is_directory and not setting and not is_node_data(view, claim):
            return False  # the path may well be on a shared file system
        if not (setting or is_single) and mounts[claim].origin is Origin.IMAGE and mounts[claim].is_disposable:
            return False  # the logs or caches of one of several replicas, for which the user has asked for no volume
        # Replicas that share a volume's name also share its contents, so only their latest move is of interest.
        return claim in latest or is_single or mounts[claim].is_slot_volume

    return VolumeNodeAffinity(claims, tuple(filter(binds, claims)), tuple(filter(is_reported, claims)))


def is_rebooting(node: Node | None) -> bool:
    """Return whether a node is only briefly away, for a planned reboot or to join the WireGuard mesh.

    Such a node will take its tasks back. A drained node does not count, because the user wants its tasks to move.
    """
    if node is None or node.is_drained:
        return False
    is_joining_mesh = node.is_off_mesh and not node.is_down
    return is_joining_mesh or (node.maintenance is not None and node.maintenance.has_begun)


def _is_away(node: Node | None) -> bool:
    return node is not None and (not node.is_ready or is_shutting_down(node))


def _mounted_copies(
    view: StoreView, task: Task, version: ServiceVersion, as_of: float
) -> Iterator[tuple[VolumeClaim, MountRecord]]:
    """Yield a (claim, mount) pair for each copy of data that the task would mount if it ran on the copy's node."""
    service = owner_name(version.name).casefold()
    slot = _first_slot(view, service) if is_hook_job(version.name) else task.slot
    mounts = mounts_by_source(version, task, Node(id=""))
    locations = locate(view, service, slot, mounts, as_of=as_of)
    for stored, location in locations.items():
        source = normalize_source(stored)  # releases before 0.8.0 stored a path as it was written
        if source != stored and source in locations and locations[source].history:
            continue
        for claim in location.copies:
            node = view.get(NODES, claim.node_id) or Node(id=claim.node_id)
            if (record := mounts_by_source(version, task, node).get(source)) and record.exemption is None:
                yield claim, record


def _first_slot(view: StoreView, service: str) -> int:
    """Return the lowest slot that a service uses. Scaling down may have removed slot 1, whose data is then stale."""
    tasks = (
        task for named in view.find(SERVICES, "name", service) for task in view.find(TASKS, "service_id", named.id)
    )
    return min((task.slot for task in tasks if task.slot and task.desired_state is not TaskState.REMOVE), default=1)

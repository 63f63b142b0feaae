"""The rules of a drill: a restored copy of a swarm that still runs, and whose jobs and workers have the real secrets.

A drill skips its schedules, and nodes confine its tasks as if all their networks were internal. A task that this would
not confine is not scheduled. Pure.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.manager.store.tables import CLUSTERS, NETWORKS, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, find_cluster, get_cluster
from swarmpy.model.cluster.node import Capability
from swarmpy.model.networking.network import HOST
from swarmpy.model.placement.required_capabilities import needed_permissions
from swarmpy.model.spec.service_spec import TaskSpec
from swarmpy.model.states import Runtime
from swarmpy.model.storage.mount_records import MountRecord, Origin, mounts_of
from swarmpy.model.workload.task import Task

END_COMMAND: Final = "swarmpy swarm update --end-drill"


def is_drill(view: StoreView) -> bool:
    return (cluster := find_cluster(view)) is not None and cluster.is_drill


def end_drill(tx: Transaction) -> None:
    """Let the swarm run its schedules and reach the outside. Does nothing unless it is a drill."""
    if is_drill(tx):
        tx.update(CLUSTERS, replace(get_cluster(tx), is_drill=False))


def waiting_message(view: StoreView, task: Task, spec: TaskSpec) -> str:
    """Return why a drill does not start a task; empty if it does."""
    service = view.get(SERVICES, task.service_id)
    if service is not None and any(run.due_at and run.iteration == task.iteration for run in service.runs):
        return f"this swarm is a drill, which runs no schedules: see `{END_COMMAND}`"
    if way_out := _way_out(view, spec):
        return f"this swarm is a drill, which cannot confine {way_out}: see `{END_COMMAND}`"
    return ""


def _way_out(view: StoreView, spec: TaskSpec) -> str:
    """Return the setting through which a confined task could still reach the outside; empty if it has none."""
    if spec.runtime is Runtime.PROCESS:
        return "a plain process"
    if Capability.PRIVILEGED in needed_permissions(spec.container.isolation):
        return "a privileged container, or one with the host's namespaces"
    for joined in spec.networks:
        if joined.target == HOST:
            return "a task on the host's network"
        if (network := view.get(NETWORKS, joined.target)) is not None and network.spec.is_lan:
            return "a task on a macvlan network"
    return next((f"the mount at {record.target}" for record in mounts_of(spec).all if _leads_outside(record)), "")


def _leads_outside(record: MountRecord) -> bool:
    """Return whether a mount is a socket of the node, or storage that the original swarm may be using."""
    is_socket = record.origin is Origin.NODE and record.source.endswith(".sock")
    return is_socket or (record.is_remote and not record.mount.read_only)

"""The rules of a drill: a restored copy of a swarm that still runs, and whose jobs and workers have the real secrets.

A drill skips its schedules, and nodes confine its tasks as if all their networks were internal. A task that this would
not confine is not scheduled. A stack with a copy of another stack's data is isolated in the same way, but it keeps its
schedules, and may share no network with another stack, whose services could relay its mail. Pure.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.errors import precondition
from swarmpy.manager.store.tables import CLUSTERS, NETWORKS, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, find_cluster, get_cluster
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Capability
from swarmpy.model.networking.network import HOST
from swarmpy.model.placement.required_capabilities import needed_permissions
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec, TaskSpec, cluster_network_ids
from swarmpy.model.states import Runtime
from swarmpy.model.storage.mount_records import MountRecord, Origin, mounts_of
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.model.workload.task import Task

END_COMMAND: Final = "swarmpy swarm update --end-drill"


def is_drill(view: StoreView) -> bool:
    return (cluster := find_cluster(view)) is not None and cluster.is_drill


def end_drill(tx: Transaction) -> None:
    """Let the swarm run its schedules and reach the outside. Does nothing unless it is a drill."""
    if is_drill(tx):
        tx.update(CLUSTERS, replace(get_cluster(tx), is_drill=False))


def isolated_stacks(view: StoreView) -> tuple[str, ...]:
    return () if (cluster := find_cluster(view)) is None else cluster.isolated_stacks


def set_isolation(tx: Transaction, stack: str, *, is_isolated: bool) -> None:
    cluster = get_cluster(tx)
    others = tuple(name for name in cluster.isolated_stacks if name != stack)
    tx.update(CLUSTERS, replace(cluster, isolated_stacks=(*others, stack) if is_isolated else others))


def is_confined(view: StoreView, version: ServiceVersion | None) -> bool:
    """Return whether a version's tasks must reach nothing outside the swarm."""
    return is_drill(view) or (version is not None and version.labels.get(STACK_LABEL) in isolated_stacks(view))


def changes_confinement(before: Cluster, after: Cluster) -> bool:
    return (before.is_drill, before.isolated_stacks) != (after.is_drill, after.isolated_stacks)


def isolation_gap(view: StoreView, stack: str, spec: TaskSpec) -> str:
    """Return the setting through which a confined task could still reach beyond its stack; empty if it has none."""
    for network in filter(None, (view.get(NETWORKS, key) for key in cluster_network_ids(spec.networks))):
        others = (service for service in view.all(SERVICES) if service.stack != stack)
        is_joined = any(network.id in cluster_network_ids(service.spec.task.networks) for service in others)
        if is_joined or network.spec.labels.get(STACK_LABEL) != stack:
            return f"a task on the shared network {network.name}"
    return _way_out(view, spec)


def check_networks(view: StoreView, spec: ServiceSpec) -> None:
    """Raise if a service would join another stack's isolated network, since that stack's tasks are already running."""
    for network in filter(None, (view.get(NETWORKS, key) for key in cluster_network_ids(spec.task.networks))):
        stack = network.spec.labels.get(STACK_LABEL)
        if stack in isolated_stacks(view) and stack != spec.labels.get(STACK_LABEL):
            raise precondition(
                f"network {network.name} belongs to the isolated stack {stack}, which could reach the outside through "
                f"{spec.name}: leave the network out, or run `swarmpy stack end-isolation {stack}`"
            )


def waiting_message(view: StoreView, task: Task, version: ServiceVersion) -> str:
    """Return why a drill or an isolated stack does not start a task; empty if it does."""
    spec, stack = version.task, version.labels.get(STACK_LABEL, "")
    if stack in isolated_stacks(view) and (gap := isolation_gap(view, stack, spec)):
        return f"its stack has copied data, and {gap} cannot be isolated: see `swarmpy stack end-isolation {stack}`"
    if not is_drill(view):
        return ""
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

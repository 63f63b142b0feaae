"""The operations that accept a risk to a service's data: `service abandon-data`, `acknowledge` and `proceed`."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from swarmpy.errors import precondition
from swarmpy.manager.alerts.sent_directories import files_that_end_failover
from swarmpy.manager.alerts.unsaved_files import reported_by_service, unacknowledged_paths, unacknowledged_rescues
from swarmpy.manager.api.resolve import find_service
from swarmpy.manager.operations.waits import Operations
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.volumes import transitions
from swarmpy.manager.volumes.groups import group_of_service, is_held_by_other, placement_affinity, required_directories
from swarmpy.manager.volumes.location import data_left_behind
from swarmpy.model.reports.stats_report import StatsReport
from swarmpy.model.states import TaskState
from swarmpy.model.storage.services.first_start import half_initialized_tasks
from swarmpy.model.storage.unsaved_files import MAX_ACKNOWLEDGED, MAX_ACKNOWLEDGED_RESCUES
from swarmpy.model.workload.service import MemberOverride, Service
from swarmpy.model.workload.task import Task


def release_claims(ref: str, slot: int, tx: Transaction) -> list[int]:
    """Let replicas that wait for the node with their data start elsewhere without the data. Return their slots.

    This releases the volume claims that tie the replicas to that node, as many claims as fit in the transaction. Other
    replicas that share one of the volumes are released too, so that all keep seeing the same files.

    Args:
        slot: the slot to release; 0 for all waiting slots.

    Raises:
        SwarmError: NOT_FOUND; FAILED_PRECONDITION if no such task waits.
    """
    service = find_service(tx, ref)
    tasks = tx.find(TASKS, "service_id", service.id)
    pending = [task for task in tasks if slot in (0, task.slot) and (_is_waiting(tx, task) or _is_rejected(tx, task))]
    released: list[int] = []
    group = group_of_service(tx, service)
    changes, followed = 0, ""
    for task in sorted(pending, key=lambda task: (task.slot, -task.created_at)):
        if task.slot in released:
            continue
        affinity = placement_affinity(tx, task)
        binding = affinity.lacking or list(affinity.binding)
        if not _is_waiting(tx, task):
            binding = [claim for claim in binding if claim.is_node_data] or required_directories(tx, task)
        if held := next((claim for claim in binding if is_held_by_other(tx, service.name, task, claim)), None):
            followed = f"{service.name}.{task.slot} follows the services that write to {held.label}: release those"
            continue
        sharers = [] if group is None else group.sharing(binding)
        binding = list({claim.id: claim for claim in (*sharers, *binding)}.values())[: MAX_CHANGES // 2]
        changes += len(binding)
        if tx.is_full or changes > MAX_CHANGES:
            break
        for claim in binding:
            transitions.release(tx, claim)
        if binding:
            released += sorted(
                {task.slot, *(sharer.slot for sharer in sharers if sharer.service == service.name.casefold())}
            )
    if not released:
        name = f"{service.name}.{slot}" if slot else service.name
        raise precondition(
            followed
            or f"no task of {name} is waiting for the node with its data: see `swarmpy service ps {service.name}`"
        )
    return released


def acknowledge_data(ref: str, reports: Mapping[str, StatsReport], tx: Transaction) -> list[str]:
    """Record that the user accepts a service's abandoned or half-initialized data, and return descriptions of the data.

    This covers as many volumes and directories as fit in the transaction, and the unsaved files and rescues in
    the nodes' `reports`.

    Raises:
        SwarmError: NOT_FOUND; FAILED_PRECONDITION if there is no such data.
    """
    service = find_service(tx, ref)
    claims = data_left_behind(tx, service.name)[: MAX_CHANGES // 2]  # the audit log needs rows too
    reported = reported_by_service(tx, reports).get(service.name.casefold(), ())
    paths = unacknowledged_paths(service, reported)[:MAX_ACKNOWLEDGED]
    rescues = [task.files for task in unacknowledged_rescues(service, reported)][:MAX_ACKNOWLEDGED_RESCUES]
    service, written = _accept_sent_directories(tx, service)
    accepted = [*_accept_half_initialized(tx, service), *written]
    if not claims and not paths and not rescues and not accepted:
        raise precondition(f"service {service.name} has left no data behind: there is nothing to acknowledge")
    for claim in claims:
        transitions.acknowledge(tx, claim)
    if paths or rescues:
        all_paths = (*service.acknowledged_files, *paths)[-MAX_ACKNOWLEDGED:]
        ids = (*service.acknowledged_rescues, *(files.rescue_id for files in rescues))[-MAX_ACKNOWLEDGED_RESCUES:]
        tx.update(SERVICES, msgspec.structs.replace(service, acknowledged_files=all_paths, acknowledged_rescues=ids))
    volumes = (f"the rescued volume {files.volume}" for files in rescues)
    return [*dict.fromkeys(claim.location for claim in claims), *paths, *volumes, *accepted]


def _accept_sent_directories(tx: Transaction, service: Service) -> tuple[Service, list[str]]:
    """End the issues about a service's sent directories. Return the stored service, and their descriptions."""
    if not (reported := files_that_end_failover(tx, service)):
        return service, []
    directories = tuple(
        msgspec.structs.replace(directory, is_acknowledged=True) if directory in reported else directory
        for directory in service.sent_directories
    )
    service = tx.update(SERVICES, msgspec.structs.replace(service, sent_directories=directories))
    return service, [f"what its tasks write in {directory.path}" for directory in reported]


def _accept_half_initialized(tx: Transaction, service: Service) -> list[str]:
    """Accept the volumes that a failed first start left half-initialized. Return their descriptions.

    The task that reported the volumes gets `accepts_data`, so that its node forgets the failed start. The replica's
    next task gets the flag too, since it would otherwise report the volumes again when it starts.
    """
    tasks = tx.find(TASKS, "service_id", service.id)
    found = half_initialized_tasks(tasks)[: MAX_CHANGES // 8]
    for reporter in found:
        for task in tasks:
            if task is reporter or (task.is_wanted and task.slot == reporter.slot):
                tx.update(TASKS, msgspec.structs.replace(task, accepts_data=True))
    return [f"the half initialized volume {name}" for task in found for name in task.half_initialized]


def _is_waiting(tx: Transaction, task: Task) -> bool:
    """Return whether a task has no node yet, or is still assigned to a node that is down."""
    node = tx.get(NODES, task.node_id)
    return task.is_wanted and (task.state is TaskState.PENDING or (node is not None and node.is_down))


def _is_rejected(tx: Transaction, task: Task) -> bool:
    """Return whether a node has rejected the latest attempt to start a slot, as it does if a directory is gone."""
    others = tx.find(TASKS, "slot", task.slot_key) if task.state is TaskState.REJECTED else ()
    tried = (other for other in others if other.state >= TaskState.RUNNING)
    return max(tried, key=lambda other: other.created_at, default=None) == task


def override_member_wait(ref: str, now_s: float, tx: Transaction) -> Service:
    """Let a service's current update and its running operations continue without waiting for missing replicas.

    Raises:
        SwarmError: NOT_FOUND; FAILED_PRECONDITION if nothing waits for a missing replica.
    """
    service = find_service(tx, ref)
    waits = [wait.missing for wait in Operations(tx).member_waits(now_s) if wait.service.id == service.id]
    waits += [] if service.member_wait is None else [service.member_wait.missing]
    if not waits:
        raise precondition(
            f"no update or operation of service {service.name} is waiting for a missing replica, so there is no wait "
            f"to skip: see `swarmpy service ps {service.name}`"
        )
    override = MemberOverride(
        revision=tx.revision,
        updated_at=service.updated_at,
        missing=tuple(sorted(set().union(*waits))),
        created_at=now_s,
    )
    return tx.update(SERVICES, msgspec.structs.replace(service, member_override=override))

"""The operations in progress and what each one holds, derived from the rows that their own loops store. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.operations.arbiter import Hold, Stage
from swarmpy.manager.operations.members import StopRequest, serving_members
from swarmpy.manager.policy import remedies
from swarmpy.manager.store.tables import (
    BACKUPS,
    NODES,
    SERVICE_VERSIONS,
    SERVICES,
    TASKS,
    UPGRADES,
    VOLUME_TRANSFERS,
)
from swarmpy.manager.store.view import StoreView, find_cluster
from swarmpy.manager.volumes.lead_transfers import only_goes_forward
from swarmpy.manager.volumes.location import claims_by
from swarmpy.manager.volumes.users import is_away, mounted_volumes, volume_users
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node
from swarmpy.model.cluster.reboot import NodeReboot, RebootStep
from swarmpy.model.cluster.upgrade import UPGRADE_ID, Upgrade, UpgradeState, UpgradeStep
from swarmpy.model.networking.mesh import MeshPhase
from swarmpy.model.reports.operation import Operation, OperationKind
from swarmpy.model.spec.backup_policy import BackupMode
from swarmpy.model.storage.backup import BackupStatus, BackupWork
from swarmpy.model.storage.volume_transfer import TransferKind, TransferStep, VolumeTransfer
from swarmpy.model.workload.task import Task

_TURN_STAGES: Final = {
    RebootStep.QUEUED: Stage.QUEUED,
    RebootStep.WAITING: Stage.BEGUN,
    RebootStep.DRAINING: Stage.BEGUN,
    RebootStep.STOPPING: Stage.COMMITTED,
    RebootStep.REBOOTING: Stage.COMMITTED,
    RebootStep.RECOVERING: Stage.RECOVERING,
}


@dataclass(frozen=True, slots=True)
class Activity:
    """An operation, with the facts that decide whether it may take its next disruptive step.

    Attributes:
        hold: the nodes, volumes and replicas that the step disrupts.
        later: the hold on the nodes that the operation will handle later.
        stops: the tasks that the step stops or pauses, if the step must wait while other replicas of their services are
            not ready.
    """

    hold: Hold
    later: Hold | None = None
    stops: Sequence[Task] = ()
    request: StopRequest = StopRequest()  # noqa: RUF009  # it is frozen


def activities(view: StoreView) -> Iterator[Activity]:
    """Yield the operations that may block another operation.

    Drains, and backups that have not started, block nothing.
    """
    if (upgrade := view.get(UPGRADES, UPGRADE_ID)) is not None and not upgrade.has_ended:
        yield of_upgrade(upgrade, (entry.node_id for entry in upgrade.waiting))
    if (cluster := find_cluster(view)) is not None and cluster.mesh_status.phase is not MeshPhase.ACTIVE:
        yield of_conversion(view, cluster)
    yield from (of_reboot(view, node, node.reboot) for node in view.all(NODES) if node.reboot is not None)
    yield from (of_transfer(view, transfer) for transfer in view.all(VOLUME_TRANSFERS) if not transfer.has_ended)
    for status in view.all(BACKUPS):
        yield from (of_backup(view, status, work) for work in BackupWork if status.work(work).running_since)


def of_upgrade(upgrade: Upgrade, next_nodes: Iterable[str] = ()) -> Activity:
    """Describe an upgrade as an operation, with the nodes that it reserves. `next_nodes` are about to be upgraded.

    The rollback of an upgrade never waits for another operation, since it may fix the problem that holds up that
    operation.
    """
    operation = Operation(
        id=OperationKind.UPGRADE.value,
        kind=OperationKind.UPGRADE.value,
        subject=upgrade.release_version,
        step=upgrade.state.value,
        since=upgrade.started_at or upgrade.updated_at,
        waiting_since=upgrade.updated_at,
        cancel=remedies.ROLL_BACK_UPGRADE,
    )
    if upgrade.is_paused:
        failed = upgrade.nodes_at(UpgradeStep.FAILED)[0]
        wait = f"waits for an admin, because node {failed.name} has failed: {failed.message}"
        operation = replace(operation, node_id=failed.node_id, waits_for=wait, resume=remedies.RESUME_UPGRADE)
    elif upgrade.state is UpgradeState.UPGRADED:
        operation = replace(
            operation, waits_for="waits to be finalized or rolled back", resume=remedies.FINALIZE_UPGRADE
        )
    elif upgrade.waiting:
        operation = replace(operation, node_id=upgrade.waiting[0].node_id, waits_for=upgrade.waiting[0].message)
    if upgrade.state not in (UpgradeState.UPGRADING, UpgradeState.UPGRADED):
        problem = "it is only removing its files" if upgrade.state.is_final else "it is being rolled back already"
        operation = replace(operation, cancel=None, cancel_problem=problem)
    switching = frozenset(entry.node_id for entry in upgrade.nodes_at(UpgradeStep.SWITCHING, UpgradeStep.RESTORING))
    if upgrade.state is not UpgradeState.UPGRADING or upgrade.is_paused:
        return Activity(Hold(operation, Stage.COMMITTED, switching))
    remaining = frozenset(entry.node_id for entry in upgrade.nodes_at(UpgradeStep.PENDING, UpgradeStep.STAGED))
    hold = Hold(operation, Stage.COMMITTED if switching else Stage.QUEUED, switching or frozenset(next_nodes))
    return Activity(hold, Hold(operation, Stage.QUEUED, remaining))


def of_conversion(view: StoreView, cluster: Cluster) -> Activity:
    """Return the activity of the swarm's conversion to the WireGuard mesh.

    In its preparing phase, the conversion blocks no other operation, since fixing a node may need a reboot.
    """
    status = cluster.mesh_status
    operation = Operation(
        id=OperationKind.CONVERSION.value,
        kind=OperationKind.CONVERSION.value,
        subject="the mesh",
        step=status.phase.value,
        since=status.started_at or cluster.updated_at,
        waits_for=f"waits because {status.problems[0]}" if status.problems else "",
        waiting_since=cluster.updated_at,
        cancel=remedies.CANCEL_CONVERSION,
    )
    meshes = [(node, node.mesh) for node in view.all(NODES) if node.mesh is not None]
    if status.is_canceled:
        wait = "waits to be resumed, since only some nodes are on the mesh"
        problem = "it is canceled already, and the nodes that have switched cannot leave the mesh"
        operation = replace(operation, step="canceled", waits_for=wait, resume=remedies.RESUME_CONVERSION)
        operation = replace(operation, cancel=None, cancel_problem=problem)
    is_switching = status.phase is MeshPhase.SWITCHING and not status.is_canceled
    remaining = frozenset(node.id for node, mesh in meshes if not mesh.is_active)
    later = Hold(operation, Stage.QUEUED, remaining) if is_switching else None
    for node, mesh in meshes:
        if (turn := mesh.turn) is not None:
            step = f"{node.name} {node.mesh_text}"
            operation = replace(operation, node_id=node.id, step=step, waits_for=turn.message, waiting_since=turn.since)
            stage = Stage.QUEUED if turn.step is RebootStep.WAITING else _turn_stage(node, turn)
            return _of_turn(view, operation, node, turn, stage, later)
    return Activity(Hold(operation, Stage.QUEUED if is_switching else Stage.IDLE), later)


def of_reboot(view: StoreView, node: Node, reboot: NodeReboot) -> Activity:
    """Return a reboot's activity.

    A canceled reboot blocks nothing, unless the node may still obey the order to reboot.
    """
    operation = Operation(
        id=f"{OperationKind.REBOOT}/{remedies.node_ref(view, node)}",
        kind=OperationKind.REBOOT.value,
        subject=f"node {node.name}",
        object_id=node.id,
        node_id=node.id,
        step=reboot.status_text,
        since=reboot.since,
        waits_for=reboot.message,
        waiting_since=reboot.since,
        cancel=remedies.CANCEL_REBOOTS,
    )
    if reboot.step is RebootStep.FAILED:
        retry = remedies.retry_reboot(view, node)
        operation = replace(operation, waits_for=f"waits for an admin, because {reboot.message}", resume=retry)
        return Activity(Hold(operation, Stage.RECOVERING))
    stage = _turn_stage(node, reboot)
    if reboot.is_canceled:
        problem = "it is canceled already, and only keeps the node's replicas from starting without their data"
        operation = replace(operation, cancel=None, cancel_problem=problem)
        stage = stage if stage is Stage.COMMITTED else Stage.IDLE
    return _of_turn(view, operation, node, reboot, stage)


def _turn_stage(node: Node, turn: NodeReboot) -> Stage:
    is_given_up = turn.is_canceled and node.is_down
    return Stage.IDLE if is_given_up else _TURN_STAGES[turn.step]


def _of_turn(
    view: StoreView, operation: Operation, node: Node, turn: NodeReboot, stage: Stage, later: Hold | None = None
) -> Activity:
    is_next = turn.step in (RebootStep.WAITING, RebootStep.DRAINING)
    stops = list(view.find(TASKS, "node_id", node.id)) if is_next else []
    hold = Hold(operation, stage, frozenset((node.id,)), members=_member_services(view, stops))
    return Activity(hold, later, stops, StopRequest.of_turn(turn))


def of_transfer(view: StoreView, transfer: VolumeTransfer) -> Activity:
    """Describe a volume transfer as an operation, with the nodes and volumes that it reserves.

    Restores and imports go ahead of queued operations (`Stage.REPAIR`). So does the move of a replica that is not
    serving.
    """
    if transfer.is_test:
        return _of_restore_test(view, transfer)
    volume, is_move = transfer.volumes[0], transfer.kind is TransferKind.MOVE
    owners = (claim.service for claim in claims_by(view, "volume", volume))
    service = next((service for name in sorted(owners) for service in view.find(SERVICES, "name", name)), None)
    problem = transfer_cancel_problem(view, transfer)
    is_swap_failing = transfer.step is TransferStep.SWAPPING and bool(transfer.message)
    operation = Operation(
        id=f"{transfer.kind}/{volume}",
        kind=transfer.kind.value,
        subject=f"volume {transfer.name}",
        object_id=transfer.id,
        node_id=transfer.node_id,
        service="" if service is None else service.name,
        stack="" if service is None else service.stack,
        step=transfer.step.value,
        since=transfer.created_at,
        waits_for=f"waits because {transfer.message}" if is_swap_failing else transfer.message,
        waiting_since=transfer.updated_at,
        cancel=None if problem else remedies.cancel_transfer(transfer),
        cancel_problem=problem,
    )
    nodes = frozenset((transfer.node_id, transfer.old_node_id) if is_move else (transfer.node_id,))
    volumes, sources = frozenset(transfer.volumes), frozenset(backup.volume for backup in transfer.backups)
    if transfer.step is not TransferStep.COPYING:
        # A failing swap does not block a restart of its node: the restart may fix it, and the swap then continues.
        held = frozenset() if is_swap_failing else nodes
        return Activity(Hold(operation, Stage.COMMITTED, held, volumes, sources=sources, deploy_id=transfer.deploy_id))
    users = (user.task for user in volume_users(view, volumes) if user.task.is_wanted and not user.task.iteration)
    stops = [task for task in users if task.node_id in ("", transfer.node_id, transfer.old_node_id)]
    if transfer.deploy_id or transfer.lead_id:
        stops = []  # the rollback of a stack stops its services itself, and a cluster is restored as a whole
    is_repair = not is_move or (bool(stops) and not any(task.is_endpoint for task in stops))
    stage = Stage.REPAIR if is_repair else Stage.QUEUED
    hold = Hold(operation, stage, nodes, volumes, _member_services(view, stops), sources, transfer.deploy_id)
    return Activity(hold, stops=stops, request=StopRequest(at=transfer.created_at))


def _of_restore_test(view: StoreView, transfer: VolumeTransfer) -> Activity:
    name, problem = transfer.backups[0].volume, transfer_cancel_problem(view, transfer)
    status = view.get(BACKUPS, name) or BackupStatus(id=name, volume=name)
    operation = Operation(
        id=(operation_id := f"{OperationKind.TEST}/{name}"),
        kind=OperationKind.TEST.value,
        subject=status.label,
        object_id=transfer.id,
        node_id=transfer.node_id,
        service=status.service,
        stack=status.stack,
        step="running" if transfer.step is TransferStep.COPYING else transfer.step.value,
        since=transfer.created_at,
        cancel=None if problem else remedies.cancel_restore_test(operation_id),
        cancel_problem=problem,
    )
    return Activity(Hold(operation, Stage.BEGUN, sources=frozenset(backup.volume for backup in transfer.backups)))


def transfer_cancel_problem(view: StoreView, transfer: VolumeTransfer) -> str:
    """Return why a transfer cannot be canceled; empty if it can."""
    if only_goes_forward(view, transfer) and not is_away(view, transfer.node_id):
        return f"volume {transfer.name} is being swapped on node {transfer.node_name}, which cannot be canceled"
    return "it is only removing its temporary volumes" if transfer.step is TransferStep.CLEANING else ""


def of_backup(view: StoreView, status: BackupStatus, work: BackupWork) -> Activity:
    """Return the activity of a backup or read-back that is running or due."""
    run, kind = status.work(work), OperationKind(work.value)
    source = status.source or status.volume
    claims = claims_by(view, "volume", source)
    claimed = (claim.node_id for claim in claims if claim.node_name == status.node and not claim.is_superseded)
    named = (node.id for node in view.find(NODES, "name", status.node) if status.source)  # a global task has no claim
    node_id = next(claimed, "") or next(named, "")
    since = run.running_since or (status.updated_at if run.is_requested else run.next_at)
    operation = Operation(
        id=f"{kind}/{status.id}",
        kind=kind.value,
        subject=status.label,
        object_id=status.id,
        node_id=node_id,
        service=status.service,
        stack=status.stack,
        step="running" if run.running_since else "queued",
        since=since,
        waiting_since=since,
        cancel=remedies.cancel_backup(status, work),
    )
    policies = (service.spec.backup for service in view.find(SERVICES, "name", status.service))
    pauses = work is BackupWork.BACKUP and any(
        policy is not None and policy.mode is BackupMode.PAUSE for policy in policies
    )
    node = view.get(NODES, node_id) if pauses else None
    stops = [] if node is None else list(_members_that_mount(view, node, source))
    nodes, volumes = frozenset(filter(None, (node_id,))), frozenset(filter(None, (status.volume, source)))
    stage = Stage.BEGUN if run.running_since else Stage.IDLE
    return Activity(Hold(operation, stage, nodes, volumes, _member_services(view, stops)), stops=stops)


def _members_that_mount(view: StoreView, node: Node, volume: str) -> Iterator[Task]:
    """Yield a node's serving tasks that mount `volume`, among the services whose replicas each have their own volume.

    Only that node's tasks are searched, for speed: this runs for every due backup in every pass.
    """
    for _, tasks in serving_members(view, view.find(TASKS, "node_id", node.id)):
        for task in tasks:
            version = view.get(SERVICE_VERSIONS, task.service_version_id)
            if version is not None and volume in mounted_volumes(version, task, node):
                yield task


def _member_services(view: StoreView, tasks: Iterable[Task]) -> frozenset[str]:
    return frozenset(service.id for service, _ in serving_members(view, tasks))

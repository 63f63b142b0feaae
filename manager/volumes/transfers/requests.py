"""The checks before a transfer is stored or canceled. They are repeated just before it stops any task. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from swarmpy.errors import precondition
from swarmpy.manager.operations import holds
from swarmpy.manager.operations.waits import Operations
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.tables import NODES, SERVICES, VOLUME_TRANSFERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.affinity import affinity_of
from swarmpy.manager.volumes.companions import party, tasks_on
from swarmpy.manager.volumes.data_moves import placement_obstacle
from swarmpy.manager.volumes.groups import VolumeGroup, volume_group
from swarmpy.manager.volumes.location import claims_by, is_orphaned
from swarmpy.manager.volumes.transfers.claims import affected_claims, affected_users, strays
from swarmpy.manager.volumes.users import VolumeUser, claims_on, data_nodes, mounted_volumes
from swarmpy.model.cluster.node import Node, is_reachable
from swarmpy.model.spec.service_spec import Resources
from swarmpy.model.states import Availability, RestartCondition, enum_name
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.services.shared_volumes import covers
from swarmpy.model.storage.volume_transfer import TransferKind, TransferStep, VolumeTransfer

_MAX_ROWS: Final = MAX_CHANGES - 10
"""How many claims and tasks one step may write. The rest of its transaction is for the transfer itself."""


def create(tx: Transaction, transfer: VolumeTransfer, now_s: float) -> VolumeTransfer:
    """Store a new transfer. Raises the errors of `check`."""
    return tx.create(VOLUME_TRANSFERS, replace(check(tx, transfer), created_at=now_s, updated_at=now_s))


def check(view: StoreView, transfer: VolumeTransfer) -> VolumeTransfer:
    """Raise FAILED_PRECONDITION unless a new transfer can start. Return it with its node names filled in."""
    Operations(view).admit(holds.of_transfer(view, transfer))
    named = with_node_names(view, transfer)
    if problem := obstacle(view, named):
        raise precondition(f"cannot {named.kind} volume {named.name} to node {named.node_name}: {problem}")
    return named


def cancel(tx: Transaction, transfer: VolumeTransfer) -> VolumeTransfer:
    """Mark a transfer as canceled. Raises FAILED_PRECONDITION if that could leave its volumes half swapped."""
    if transfer.step in (TransferStep.CLEANING, TransferStep.ENDED):
        return transfer
    if problem := holds.transfer_cancel_problem(tx, transfer):
        raise precondition(f"{problem}: {transfer.message or 'wait a moment'}")
    return tx.update(VOLUME_TRANSFERS, replace(transfer, is_canceled=True))


def obstacle(view: StoreView, transfer: VolumeTransfer) -> str:
    """Return why a transfer cannot stop its tasks and start them on its node, with the fix; empty if it can."""
    node = view.get(NODES, transfer.node_id)
    if node is None:
        return "the node was removed"
    users = [user for user in affected_users(view, transfer) if user.task.is_wanted]
    problems = (
        _node_problems(view, transfer, node),
        _data_problems(view, transfer, len(users)),
        _placement_problems(view, transfer, node),
        *(_user_problems(view, transfer, node, user) for user in users),
        _group_problems(view, transfer, node, users),
    )
    return next((problem for kind in problems for problem in kind), "")


def with_node_names(view: StoreView, transfer: VolumeTransfer) -> VolumeTransfer:
    new, old = node_name(view, transfer.node_id), node_name(view, transfer.old_node_id)
    return replace(transfer, node_name=new, old_node_name=old)


def node_name(view: StoreView, node_id: str) -> str:
    """Return a node's name. If the node was removed, the name is taken from its volume claims."""
    if (node := view.get(NODES, node_id)) is not None:
        return node.name
    return next((claim.node_name for claim in claims_by(view, "node_id", node_id)), node_id)


def _node_problems(view: StoreView, transfer: VolumeTransfer, node: Node) -> Iterator[str]:
    nodes = [node]
    if transfer.kind is TransferKind.MOVE:
        source = view.get(NODES, transfer.old_node_id)
        if not is_reachable(source):
            yield f"node {transfer.old_node_name}, which has the data, is down or removed: bring it back, or restore"
        elif source.id == node.id:
            yield "the data is there already"
        else:
            nodes.append(source)
    if node.is_down:
        yield "the node is down"
    if node.is_unconfirmed:
        yield "it has not connected since the swarm was restored: wait for it, or add another node"
    if node.spec.availability is not Availability.ACTIVE:
        yield f"its availability is {enum_name(node.spec.availability)}: set it to active"
    yield from filter(None, (candidate.outdated_message for candidate in nodes))


def missing_sources(view: StoreView, transfer: VolumeTransfer) -> Iterator[str]:
    """Yield a message for each volume that cannot be moved because its data is lost or outdated on the old node."""
    claims = affected_claims(view, transfer) if transfer.kind is TransferKind.MOVE else ()
    for claim in {claim.source: claim for claim in claims if claim.node_id == transfer.old_node_id}.values():
        if claim.is_missing:
            yield f"node {claim.node_name} no longer has the data of {claim.source}: see `swarmpy alert issues`"


def _data_problems(view: StoreView, transfer: VolumeTransfer, task_count: int) -> Iterator[str]:
    expected = transfer.old_node_name or transfer.node_name
    for volume in () if transfer.restores_node_data else transfer.volumes:
        nodes = data_nodes(view, volume)
        if nodes and (transfer.old_node_id or transfer.node_id) not in nodes:
            yield f"the newest data of {volume} is on node {node_name(view, nodes[0])}, not on {expected}"
    strayed = strays(view, transfer)
    for claim in () if transfer.is_in_place else affected_claims(view, transfer):
        is_own = not is_orphaned(view, claim) and claim.owner not in strayed
        if claim.node_id == transfer.node_id and is_own:
            yield f"{claim.service}.{claim.slot} has its own data in {claim.location}: choose another node"
    yield from missing_sources(view, transfer)
    claims = claims_on(view, transfer.volumes)
    for claim in claims if transfer.kind is TransferKind.MOVE else ():
        if claim.node_id == transfer.node_id and claim.is_left_behind and not is_orphaned(view, claim):
            yield (
                f"{claim.service}.{claim.slot} has left earlier data there, which the move would replace: if you no "
                f"longer need it, run `swarmpy service acknowledge {claim.service}`"
            )
    if 2 * len(claims) + task_count + len(transfer.volumes) > _MAX_ROWS:
        yield "too many replicas share it: give each service a volume of its own"


def _placement_problems(view: StoreView, transfer: VolumeTransfer, node: Node) -> Iterator[str]:
    """Yield a message for each service, running or not, that uses the transferred data but cannot run on `node`."""
    claims = () if transfer.is_in_place else affected_claims(view, transfer)
    for name in sorted({claim.service for claim in claims}):
        replicas = len({claim.slot for claim in claims if claim.service == name})
        for service in view.find(SERVICES, "name", name):
            is_one_off = service.spec.mode.kind.is_job and not service.spec.mode.schedule
            if not is_one_off and (problem := placement_obstacle(service.spec.task, node, replicas)):
                yield f"{service.name} cannot run there ({problem}): choose another node, or update the service first"


def _user_problems(view: StoreView, transfer: VolumeTransfer, node: Node, user: VolumeUser) -> Iterator[str]:
    task, version = user
    service = view.get(SERVICES, task.service_id)
    if service is None or service.spec.mode.kind.is_job or not task.node_id:
        return  # the transfer waits for jobs to finish
    if service.spec.restart.condition is RestartCondition.NONE:
        yield f"the restart condition of {service.name} would not let it start again: change it, or scale it to 0"
    if task.node_id == transfer.node_id:
        return
    if not task.slot:
        yield f"{service.name} is global, so it would not follow the data: stop the service first"
    mounts = mounted_volumes(version, task, view.get(NODES, task.node_id) or node)
    for volume in sorted((mounts.keys() & transfer.volumes) - mounted_volumes(version, task, node).keys()):
        yield f"{user.name} would not follow {volume}, which it names after its node"
    is_stray = task.node_id != transfer.old_node_id
    if transfer.kind is not TransferKind.MOVE and not is_stray:
        return  # in an import or restore, the old node and its other data may be lost anyway
    affinity = affinity_of(view, task)
    for claim in affinity.left_behind(node.id):
        if claim.source not in transfer.volumes and claim.node_id == task.node_id:
            problem = ": choose that node" if is_stray else ", which cannot be moved: put that data in a volume"
            yield f"{user.name} also has data in {claim.location}{problem}"
    is_reader = all(claim.is_directory for claim in affinity.claims) and volume_group(view, version) is None
    for volume, record in (
        sorted(mounts_of(version.task).shareable_with().items()) if is_reader and not is_stray else ()
    ):
        if not record.is_written and volume not in transfer.volumes:
            yield (
                f"{user.name} also reads {volume}, which no replica has written to on that node: move that volume, "
                "with --from, or stop the service first"
            )


def _group_problems(
    view: StoreView, transfer: VolumeTransfer, node: Node, users: Sequence[VolumeUser]
) -> Iterator[str]:
    """Yield the reasons why a move would split the services that belong together."""
    if transfer.kind is not TransferKind.MOVE:
        return
    together = party(view, transfer.volumes, transfer.old_node_id, node.id)
    for volume in together.volumes[len(transfer.volumes) :]:
        yield f"volume {volume} now has to move too: run the command again"
    stopped, seen = {user.task.id for user in users}, set[str]()
    for user in users:
        group = None if user.version.name.casefold() in seen else volume_group(view, user.version)
        if group is not None:
            seen.update(group.services)
            yield from _split_problems(transfer, group, stopped)
    tasks = [*tasks_on(view, node.id), *(user for user in users if user.task.node_id != node.id)]
    reserved = {user.task.slot_key: user.version.task.reservations for user in tasks}.values()
    total = Resources(
        sum(resources.nano_cpus for resources in reserved), sum(resources.memory_bytes for resources in reserved)
    )
    size = node.description.resources
    if len(users) > 1 and not covers(size.nano_cpus, size.memory_bytes, total):
        yield "together, the replicas reserve more than the node has free: choose another node"


def _split_problems(transfer: VolumeTransfer, group: VolumeGroup, stopped: set[str]) -> Iterator[str]:
    staying = {t.service_id for t in group.placed_tasks if t.node_id == transfer.old_node_id and t.id not in stopped}
    for name in sorted(service.name for service in group.services.values() if service.id in staying):
        yield f"{name} shares a volume that has no data to move, so it would stay behind: stop the service first"

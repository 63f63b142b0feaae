"""The cause and the remedies of the issue `data_missing`. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.backups import restore_advice
from swarmpy.manager.policy import remedies
from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.groups import is_held_by_other, placement_affinity
from swarmpy.manager.volumes.users import active_transfer
from swarmpy.model.alerts.issues import Remedy
from swarmpy.model.states import Availability
from swarmpy.model.storage.volume_claim import DataState, VolumeClaim
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason


def for_missing_data(view: StoreView, service: Service, now: float) -> IssueAdvice | None:
    """Return advice for the first replica that waits because its data is missing from its node; None if no replica
    does.

    A replica that only reads a shared volume is skipped, since the issue of the volume's writers covers it.
    """
    if not service.spec.task.container.mounts and not service.has_added_volumes:
        return None
    waiting = (task for task in view.find(TASKS, "service_id", service.id) if waits_for_missing_data(task))
    for task in sorted(waiting, key=lambda task: task.slot):
        lacking = placement_affinity(view, task).lacking
        if own := [claim for claim in lacking if not is_held_by_other(view, service.name, task, claim)]:
            return _advice(view, f"{service.name}.{task.slot}", own, now)
    return None


def waits_for_missing_data(task: Task) -> bool:
    return task.is_wanted and not task.node_id and Reason.DATA_MISSING in task.pending_causes


def _advice(view: StoreView, replica: str, claims: Sequence[VolumeClaim], now: float) -> IssueAdvice:
    causes = "; ".join(
        f"node {claim.node_name} no longer has the newest data of {claim.label}"
        if claim.state is DataState.MISSING
        else f"{claim.label} is on node {claim.node_name}, apart from its other volumes"
        for claim in claims
    )
    if transfer := active_transfer(view, claims[0].source):
        return IssueAdvice(
            f"{replica} waits: {causes}", f"wait for the {transfer.kind}: see `swarmpy volume transfers`"
        )
    abandon_data = remedies.abandon_data_of(replica)
    steps = list[tuple[str, Remedy | None]]()
    for text, remedy in (
        *_steps(view, claims, now),
        (f"to start without that data, a deployer can run {abandon_data.quoted}", abandon_data),
    ):
        steps.append((text, remedy))
        if remedy == abandon_data:  # for a standby, this comes before the steps that would give it outdated data
            break
    fix = "; or ".join(text for text, _ in steps)
    return IssueAdvice(f"{replica} waits: {causes}", fix, tuple(remedy for _, remedy in steps if remedy is not None))


def _steps(view: StoreView, claims: Sequence[VolumeClaim], now: float) -> Iterator[tuple[str, Remedy | None]]:
    """Yield the ways to get the data back, best first. Each is a description, with a command if there is one."""
    volumes, other = sorted({claim.source for claim in claims}), claims[0].other_copy
    holder = None if other is None else view.get(NODES, other.node_id)
    held = sorted(
        {claim.source for claim in claims if holder and claim.other_copy and claim.other_copy.node_id == holder.id}
    )
    if holder is not None and other is not None and other.is_newer:
        use_copy = remedies.use_copies(view, held, holder, is_newer=True)
        yield f"node {holder.name} has a later copy: have an admin run {use_copy.quoted}", use_copy
        return
    if claims[0].is_directory and claims[0].is_outdated:
        yield f"have an admin choose a node's copy with `swarmpy volume adopt --node NODE {claims[0].source}`", None
        return
    if claims[0].state is DataState.MISSING:
        yield f"if a disk of node {claims[0].node_name} is not mounted, mount it, and the replica starts", None
    if (node := view.get(NODES, claims[0].node_id)) is not None and node.spec.availability is not Availability.ACTIVE:
        activate = remedies.activate_node(view, node)
        yield f"to get it back on node {node.name}, first have an admin run {activate.quoted}", activate
    if (restore := restore_advice(view, claims, now)) is not None:
        yield restore.fix, next(iter(restore.remedies), None)
    if holder is not None:
        use_copy = remedies.use_copies(view, held, holder, is_newer=False)
        yield f"to use the other copy on node {holder.name}, which may be outdated, run {use_copy.quoted}", use_copy
    else:
        yield f"if you have a copy, have an admin run `swarmpy volume import {volumes[0]} FILE`", None

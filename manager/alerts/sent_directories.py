"""The issue of a service whose task has turned a project file into data. Pure."""

from __future__ import annotations

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.policy import remedies
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Node
from swarmpy.model.placement.desired_slots import explain_placement_mismatch
from swarmpy.model.storage.sent_directories import SentDirectory
from swarmpy.model.workload.service import Service


def files_that_end_failover(view: StoreView, service: Service) -> list[SentDirectory]:
    """Return the unacknowledged single files that tasks have changed, if nothing else holds the service to its node."""
    changed = [file for file in service.sent_directories if file.target in file.written.values()]
    if not changed or service.spec.mode.kind.is_job or service.spec.backup is not None:
        return []
    task, holding = service.spec.task, {record.target for record in service.holding_mounts()}
    eligible = [node for node in view.all(NODES) if explain_placement_mismatch(task.placement, node) is None]
    if holding != {file.target for file in changed} or len(eligible) < 2 or task.placement.volume_affinity:
        return []
    return [file for file in changed if not file.is_acknowledged]


def lost_failover_advice(view: StoreView, service: Service, file: SentDirectory) -> IssueAdvice:
    node_id = min(file.written)
    node, acknowledge = view.get(NODES, node_id) or Node(id=node_id), remedies.acknowledge_written_files(service.name)
    cause = f"a task has changed {file.path} at {file.target}, so the service waits for node {node.name} if that fails"
    fix = (
        "if it may start elsewhere without what it has written, set `x-swarmpy: {volume_affinity: none}`; otherwise "
        f"give it a `backup`, or have an operator run {acknowledge.quoted}"
    )
    return IssueAdvice(cause, fix, (acknowledge,))

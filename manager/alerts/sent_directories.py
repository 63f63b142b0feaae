"""The issues of a service whose tasks keep data in a sent directory. Pure."""

from __future__ import annotations

import posixpath
from typing import NamedTuple

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.policy import remedies
from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.location import claims_by
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.cluster.node import Node
from swarmpy.model.placement.desired_slots import explain_placement_mismatch
from swarmpy.model.storage.image_volumes import is_sent_volume
from swarmpy.model.storage.mounts import local_mounts
from swarmpy.model.storage.sent_directories import SentDirectory
from swarmpy.model.workload.service import Service


class SentDirectoryIssue(NamedTuple):
    directory: SentDirectory
    condition: Condition
    summary: str
    advice: IssueAdvice


def sent_directory_issues(view: StoreView, service: Service) -> list[SentDirectoryIssue]:
    """Return a service's unacknowledged issues, at most one for each of its sent directories."""
    if service.spec.mode.kind.is_global or service.spec.mode.kind.is_job:
        return []
    directories = (found for found in service.sent_directories if found.written and not found.is_acknowledged)
    issues = (_differing(view, service, found) or _lost_failover(view, service, found) for found in directories)
    return [issue for issue in issues if issue is not None]


def _differing(view: StoreView, service: Service, directory: SentDirectory) -> SentDirectoryIssue | None:
    """Return the issue if a task runs on another node than some of the data, which no volume claim reports."""
    volume = directory.volume(service.stack)
    claimed = {claim.node_id for claim in claims_by(view, "volume", volume)} if directory.is_held else set()
    running = {task.node_id for task in view.find(TASKS, "service_id", service.id) if task.is_wanted and task.node_id}
    for node_id, path in sorted(directory.written.items()):
        node, others = view.get(NODES, node_id), sorted(running - {node_id})
        if node is None or node_id in claimed or not others:
            continue
        other = view.get(NODES, others[0]) or Node(id=others[0])
        cause = (
            f"a task has written {path} in {directory.path} on node {node.name}, but each node has its own copy "
            f"of that directory, and the service also runs on {other.name}; nothing is deleted"
        )
        acknowledge = remedies.acknowledge_written_files(service.name)
        fix = (
            f"add `node.hostname=={node.description.hostname}` to deploy.placement.constraints of the services that "
            f"mount {directory.root}, or mount a volume on a file server at {posixpath.dirname(path)}; `swarmpy volume "
            f"export --node NODE -o files.tar {volume}` saves a node's files. If the copies may differ, set "
            f"`x-swarmpy: {{volume_affinity: none}}`, or have an operator run {acknowledge.quoted}"
        )
        summary = "has different files on different nodes"
        return SentDirectoryIssue(directory, Condition.FILES_DIFFER, summary, IssueAdvice(cause, fix, (acknowledge,)))
    return None


def _lost_failover(view: StoreView, service: Service, directory: SentDirectory) -> SentDirectoryIssue | None:
    """Return the issue if only written files keep a replica from starting on another node."""
    task = service.effective_spec.task
    holding = [mount for mount in local_mounts(task) if service.waits_for(mount)]
    is_cause = any(mount.target == directory.target for mount in holding) and all(map(is_sent_volume, holding))
    eligible = [node for node in view.all(NODES) if explain_placement_mismatch(task.placement, node) is None]
    if not is_cause or len(eligible) < 2 or task.placement.volume_affinity or service.spec.backup is not None:
        return None
    node_id, path = min(directory.written.items())
    node, acknowledge = view.get(NODES, node_id) or Node(id=node_id), remedies.acknowledge_written_files(service.name)
    cause = f"a task has written {path} in {directory.path}, so the service waits for node {node.name} if that fails"
    fix = (
        "if it may start elsewhere without what it has written, set `x-swarmpy: {volume_affinity: none}`; otherwise "
        f"give it a `backup`, or have an operator run {acknowledge.quoted}"
    )
    summary = "is now held to its node by a file that it wrote"
    return SentDirectoryIssue(directory, Condition.FAILOVER_LOST, summary, IssueAdvice(cause, fix, (acknowledge,)))

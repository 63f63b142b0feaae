"""The events that Docker does not have: task failures and health, node outages, rollouts, job runs and alerts. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from typing import Final

from swarmpy.model.alerts.receivers import Alert
from swarmpy.model.cluster.node import Node
from swarmpy.model.cluster.reboot import RebootStep
from swarmpy.model.cluster.upgrade import Upgrade
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.states import TaskState, UpdateState, enum_name
from swarmpy.model.storage.backup import BackupStatus, BackupWork
from swarmpy.model.storage.services.shared_volumes import peak_tasks
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.rollout_progress import describe_rollout, rollout_stage
from swarmpy.model.workload.rollout_status import RolloutStage
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason
from swarmpy.util.units import format_duration

GAP_KIND: Final = "events"
"""The `kind` of the marker for missing events. Its action is `gap`."""
MAX_MESSAGE_LENGTH: Final = 300
MIN_OVERLAP_S: Final = 1.0
"""The shortest overlap of two tasks that is reported. A shorter one may be only clock skew between their nodes."""


def gap_event(at: float, message: str) -> NodeEvent:
    """Return the marker that events before `at` may be missing, for the reason in `message`."""
    return NodeEvent(GAP_KIND, "gap", "", at, {"message": message})


def task_action(before: Task, after: Task) -> tuple[str, str] | None:
    """Return the event action and message for a change of a task, or None if the change is too routine for an event."""
    if after.state is not before.state and after.state.is_stopped:
        if after.state in (TaskState.FAILED, TaskState.REJECTED):
            return "oom" if after.status_reason == Reason.OUT_OF_MEMORY else "fail", after.error or after.message
        return ("lost", "its node has been down for too long") if after.state is TaskState.ORPHANED else None
    if after.oom_kills > before.oom_kills:
        return "oom", "a process was killed for lack of memory"
    if not after.is_wanted:
        return None
    if after.status_reason == Reason.UNHEALTHY and before.status_reason != Reason.UNHEALTHY:
        return "unhealthy", after.not_ready_reason
    if after.ready != before.ready:
        return ("ready", "") if after.ready else ("not-ready", after.not_ready_reason)
    if after.pending_reason and not before.pending_reason and not after.node_id:
        return "pending", after.pending_reason
    return None


def overlap_action(
    service: Service, before: Task, after: Task, slot_tasks: Iterable[Task], returned_at: float
) -> tuple[str, str] | None:
    """Return the event action and message for an ended task that was replaced while its node was down, or None.

    Args:
        slot_tasks: the tasks of its slot, in any job run.
        returned_at: the Unix time at which its node last came up after being down.
    """
    if before.state.is_stopped or not after.state.is_stopped or after.exit_code is None:
        return None  # there is no exit code after a reboot: the node does not know how or when its tasks ended
    successors = (task for task in slot_tasks if after.created_at < task.created_at <= returned_at)
    started = [task for task in successors if task.state is TaskState.RUNNING or task.exit_code is not None]
    has_result = after.state in (TaskState.COMPLETE, TaskState.FAILED)
    if after.iteration and has_result and any(task.iteration == after.iteration for task in started):
        outcome = "completed" if after.state is TaskState.COMPLETE else "failed"
        return "late-result", f"it {outcome} while its node was unreachable; its retry decides the run's result"
    if service.at_most_one or service.spec.mode.kind.is_global or peak_tasks(service.spec) != 1:
        return None
    overlap_s = after.status_at - min((task.ready_since or task.status_at for task in started), default=math.inf)
    if overlap_s < MIN_OVERLAP_S:
        return None
    return "two-copies", (
        f"two copies ran for about {format_duration(round(overlap_s))}, since it kept running while its node was "
        "unreachable; to prevent that, set --at-most-one, or `x-swarmpy.at_most_one` in a stack file"
    )


def task_event(task: Task, action: str, message: str, *, service: str, node: str, at: float) -> NodeEvent:
    """Return a task's event, with the `action` and `message` from `task_action`. `service` and `node` are names."""
    attributes = {
        "name": f"{service}.{task.slot_id}",
        "service": service,
        "service.id": task.service_id,
        "node": node,
        "node.id": task.node_id,
        "exitCode": "" if task.exit_code is None else str(task.exit_code),
        "reason": task.status_reason,
    }
    return _event("task", action, task.id, at, attributes, message)


def alert_events(before: Alert | None, after: Alert) -> Iterator[NodeEvent]:
    """Yield the event for a service's alert that has started or ended."""
    issue = after.issue
    if issue.kind == "service" and (before is None or before.is_firing != after.is_firing):
        action, at = ("firing", after.started_at) if after.is_firing else ("resolved", after.ended_at)
        attributes = {
            "name": issue.name,
            "service.id": issue.object_id,
            "severity": issue.severity,
            "condition": issue.condition,
        }
        yield _event("service", f"alert: {action}", issue.object_id, at, attributes, issue.summary)


def node_events(before: Node, after: Node, at: float) -> Iterator[NodeEvent]:
    """Yield the events for a node that went down or came up, or whose manager's status or reboot changed."""

    def event(action: str, message: str = "") -> NodeEvent:
        return _event("node", action, after.id, at, {"name": after.name}, message)

    if after.is_down != before.is_down:
        yield event("down", after.message) if after.is_down else event("up")
    if before.manager is not None and after.manager is not None:
        if after.manager.reachable != before.manager.reachable:
            yield event("reachable" if after.manager.reachable else "unreachable")
        if after.manager.leader and not before.manager.leader:
            yield event("leader")
    if after.mesh_text != before.mesh_text:
        yield event(f"mesh-{after.mesh_text}", after.mesh_problem)
    was_open = before.reboot is not None and not before.reboot.is_canceled
    if after.reboot is not None and not after.reboot.is_canceled:
        if not was_open or after.reboot.step is not before.reboot_step:
            # Include the message only for a failed reboot. The other messages name services, and a user who may see a
            # node's events may not be allowed to see those services.
            cause = after.reboot.message if after.reboot.step is RebootStep.FAILED else ""
            yield event(f"reboot-{after.reboot.step}", cause)
    elif before.reboot is not None and was_open:
        yield event("reboot-canceled" if after.boot_id in ("", before.reboot.boot_id) else "reboot-completed")


def upgrade_events(before: Upgrade | None, after: Upgrade, at: float) -> Iterator[NodeEvent]:
    """Yield an event for each node that has reached another step, and for the upgrade's own new state."""
    is_new = before is None or before.has_ended
    steps = {} if before is None or is_new else {node.node_id: node.step for node in before.nodes}
    for node in after.nodes:
        if steps.get(node.node_id, node.step) is not node.step:
            attributes = {"name": node.name, "version": after.release_version}
            yield _event("node", f"upgrade-{node.step}", node.node_id, at, attributes, node.message)
    if before is None or is_new or (before.state, before.is_paused) != (after.state, after.is_paused):
        action = "paused" if after.is_paused else after.state.replace(" ", "-")
        yield _event("upgrade", action, after.id, at, {"name": after.release_version}, after.summary)


def transfer_events(before: VolumeTransfer | None, after: VolumeTransfer, at: float) -> Iterator[NodeEvent]:
    """Yield an event for each volume of a transfer that has reached another step, such as `move: stopping`."""
    for volume in after.volumes if before is None or before.step is not after.step else ():
        attributes = {"name": volume, "node": after.node_name, "node.id": after.node_id, "from": after.old_node_name}
        yield _event("volume", f"{after.kind}: {after.status_text}", volume, at, attributes, after.details)


def backup_events(before: BackupStatus, after: BackupStatus, at: float) -> Iterator[NodeEvent]:
    """Yield an event for a backup, a read-back or a restore test that has ended, such as `backup: failed`."""
    attributes = {"name": after.name, "service": after.service, "node": after.node, "target": after.target}
    if after.test and before.test and after.test.tested_at > before.test.tested_at:
        action = f"restore test: {'failed' if after.test_error else 'completed'}"
        yield _event("volume", action, after.id, at, attributes, after.test_error)
    for work in BackupWork:
        status = after.work(work)
        if status.ended_at and status.ended_at != before.work(work).ended_at:
            action = f"{work.label}: {'failed' if status.error else 'completed'}"
            yield _event("volume" if after.volume else "swarm", action, after.id, at, attributes, status.error)


def service_events(before: Service, after: Service, at: float) -> Iterator[NodeEvent]:
    """Yield the events for a service's new rollout state or rollout stage, and for job runs that ended."""
    status = after.update_status
    if status.state not in (before.update_status.state, UpdateState.NONE):
        action = f"rollout: {enum_name(status.state)}"
        yield _event("service", action, after.id, at, {"name": after.name}, status.message)
    hook = after.hook_run
    if hook is not None and hook != before.hook_run:
        attributes = {"name": after.name, "version": str(hook.spec_version), "task": hook.task_id}
        yield _event("service", f"hook: {enum_name(hook.state)}", after.id, at, attributes, hook.message)
    stage = rollout_stage(after)
    is_new_stage = (stage, after.release.spec_version) != (before.release.stage, before.release.spec_version)
    if stage is not RolloutStage.NONE and is_new_stage:
        attributes = {"name": after.name, "version": str(after.spec_version)}
        yield _event("service", f"release: {enum_name(stage)}", after.id, at, attributes, describe_rollout(after))
    if (analysis := after.analysis) is not None and analysis != before.analysis:
        attributes = {"name": after.name, "version": str(analysis.spec_version)}
        yield _event("service", f"analysis: {enum_name(analysis.verdict)}", after.id, at, attributes, analysis.message)
    active = {run.iteration for run in before.runs if run.is_active}
    for run in after.runs:
        if run.iteration in active and not run.is_active:
            attributes = {"name": after.name, "run": str(run.iteration)}
            yield _event("service", f"run: {enum_name(run.state)}", after.id, at, attributes, run.message)


def _event(kind: str, action: str, object_id: str, at: float, attributes: dict[str, str], message: str) -> NodeEvent:
    if len(message) > MAX_MESSAGE_LENGTH:
        message = f"{message[:MAX_MESSAGE_LENGTH]} ..."
    present = {key: value for key, value in (attributes | {"message": message}).items() if value}
    return NodeEvent(kind, action, object_id, at, present)

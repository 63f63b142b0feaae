"""Status badges for services, tasks, nodes and job runs. Pure."""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from swarmpy.dashboard.mirror import ClusterMirror
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.cluster.node import Node
from swarmpy.model.deploys.history import HistoryEntry, VersionOutcome
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.reports.task_waits import find_waits, tasks_to_drain
from swarmpy.model.states import Availability, RunState, TaskState, UpdateState, enum_name
from swarmpy.model.workload.failures import PATTERN_COUNT, SEPARATE_AFTER_S, recent_failures
from swarmpy.model.workload.job import Run
from swarmpy.model.workload.rollout_progress import awaited_action, awaits_promotion, rollout_stage
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason


class BadgeColor(enum.StrEnum):
    """A badge's color, most urgent first. The value is a CSS class."""

    BAD = "bad"
    WARN = "warn"
    BUSY = "busy"
    GOOD = "good"
    IDLE = "idle"


_URGENCY: Final = {tone: rank for rank, tone in enumerate(BadgeColor)}


class Badge(NamedTuple):
    tone: BadgeColor
    label: str

    @property
    def rank(self) -> int:
        """The sort key that puts the most urgent first."""
        return _URGENCY[self.tone]

    @property
    def is_problem(self) -> bool:
        return self.tone in (BadgeColor.BAD, BadgeColor.WARN)


_UPDATE_BADGES: Final = {
    UpdateState.UPDATING: Badge(BadgeColor.BUSY, "Updating"),
    UpdateState.PAUSED: Badge(BadgeColor.BAD, "Update paused"),
    UpdateState.ROLLBACK_STARTED: Badge(BadgeColor.BUSY, "Rolling back"),
    UpdateState.ROLLBACK_PAUSED: Badge(BadgeColor.BAD, "Rollback paused"),
}
_AWAITING_BADGES: Final = {
    RolloutAction.PROMOTE: Badge(BadgeColor.BUSY, "Awaiting promotion"),
    RolloutAction.RESUME: Badge(BadgeColor.BUSY, "Paused by request"),
}
_OUTCOME_COLORS: Final = {
    VersionOutcome.COMPLETED: BadgeColor.GOOD,
    VersionOutcome.IN_PROGRESS: BadgeColor.BUSY,
    VersionOutcome.PAUSED: BadgeColor.WARN,
    VersionOutcome.ROLLED_BACK: BadgeColor.BAD,
    VersionOutcome.SUPERSEDED: BadgeColor.IDLE,
    VersionOutcome.FAILED: BadgeColor.BAD,
}
_DEPLOY_COLORS: Final = {
    DeployResult.IN_PROGRESS: BadgeColor.BUSY,
    DeployResult.SUCCEEDED: BadgeColor.GOOD,
    DeployResult.FAILED: BadgeColor.BAD,
    DeployResult.ROLLED_BACK: BadgeColor.BAD,
    DeployResult.SUPERSEDED: BadgeColor.IDLE,
    DeployResult.INTERRUPTED: BadgeColor.WARN,
}
_RUN_BADGES: Final = {
    RunState.ACTIVE: Badge(BadgeColor.BUSY, "Running"),
    RunState.COMPLETE: Badge(BadgeColor.GOOD, "Complete"),
    RunState.FAILED: Badge(BadgeColor.BAD, "Failed"),
    RunState.REPLACED: Badge(BadgeColor.IDLE, "Replaced"),
}
_HEALTHY: Final = Badge(BadgeColor.GOOD, "Healthy")


def update_badge(service: Service) -> Badge | None:
    """Return the badge of an update that is in progress or paused; None if there is none."""
    if action := awaited_action(service):
        return _AWAITING_BADGES[action]
    if service.update_status.state is UpdateState.UPDATING and rollout_stage(service).has_canaries:
        return Badge(BadgeColor.BUSY, "Canary")
    return _UPDATE_BADGES.get(service.update_status.state)


def update_controls(service: Service) -> list[str]:
    """Return the names of the actions that apply to the service's update now."""
    state = service.update_status.state
    if state not in _UPDATE_BADGES or service.moves:
        return []
    is_paused = state.is_paused
    applies = {
        "promote": awaits_promotion(service),
        "pause": not is_paused,
        "resume": is_paused,
        "abort": state in (UpdateState.UPDATING, UpdateState.PAUSED) and service.previous_spec is not None,
    }
    return [name for name, is_offered in applies.items() if is_offered]


def version_badge(entry: HistoryEntry) -> Badge:
    if entry.number == 1 and entry.outcome is VersionOutcome.COMPLETED:  # a first version has no rollout
        return Badge(BadgeColor.IDLE, "Created")
    return Badge(_OUTCOME_COLORS[entry.outcome], enum_name(entry.outcome).replace("-", " ").capitalize())


def deploy_badge(result: DeployResult) -> Badge:
    return Badge(_DEPLOY_COLORS[result], result.label.capitalize())


def run_badge(run: Run) -> Badge:
    return _RUN_BADGES[run.state]


def service_badge(mirror: ClusterMirror, service: Service, now: float, issues: Iterable[ClusterIssue]) -> Badge:
    """Return the badge of a service, given its own `issues`. An unfinished update hides no outage."""
    if service.spec.mode.kind.is_job:
        if task_waits(mirror, service, now):
            return Badge(BadgeColor.WARN, "Waiting for a node")
        conditions = {issue.condition for issue in issues} if service.runs and service.runs[-1].is_active else set()
        if Condition.JOB_FAILED in conditions:
            return Badge(BadgeColor.BAD, "Failing")
        if Condition.JOB_STUCK in conditions:
            return Badge(BadgeColor.WARN, "Stuck")
        return run_badge(service.runs[-1]) if service.runs else Badge(BadgeColor.IDLE, "Scheduled")
    update, counts = update_badge(service), mirror.counts(service)
    if update is not None and counts.desired and not counts.ready:
        return Badge(BadgeColor.BAD, f"Down, {update.label.lower()}")
    if counts.ready and any(issue.condition == Condition.SERVER_ERRORS for issue in issues):
        return Badge(BadgeColor.BAD, "Failing requests")
    if update is not None:
        return update
    if counts.desired and counts.ready and (failing := _failure_badge(mirror.tasks_of(service.id), now)):
        return failing
    if counts.ready >= counts.desired:
        return _HEALTHY if counts.desired else Badge(BadgeColor.IDLE, "Idle" if service.is_idle else "No replicas")
    starting = sum(_is_starting(task) for task in mirror.tasks_of(service.id))
    if counts.ready + starting >= counts.desired and not service.allocation_problem:
        return Badge(BadgeColor.BUSY, "Starting")
    return Badge(BadgeColor.WARN, "Degraded") if counts.ready else Badge(BadgeColor.BAD, "Down")


def _failure_badge(tasks: Collection[Task], now: float) -> Badge | None:
    """Return the badge of a service whose tasks keep failing, even if they are ready at this moment."""
    failures = recent_failures(tasks, now)
    if failures.keeps_running_out_of_memory:
        return Badge(BadgeColor.WARN, "Out of memory")
    # `keeps_crashing` counts only crashes that are far apart, so check for a fast crash loop separately. Without a
    # health check, a task in such a loop may look ready between its crashes.
    is_looping = len(failures.crashes) >= PATTERN_COUNT and now - failures.crashes[-1] < SEPARATE_AFTER_S
    return Badge(BadgeColor.WARN, "Crashing") if failures.keeps_crashing or is_looping else None


def task_waits(mirror: ClusterMirror, service: Service, now: float) -> dict[str, str]:
    """Return a description of the wait for each task that is waiting for a down node, by task id."""
    waits = find_waits(service, mirror.tasks_of(service.id), mirror.nodes.get, now)
    return {wait.task.id: wait.description for wait in waits}


def _is_starting(task: Task) -> bool:
    """Return whether a task is on its way to becoming ready, with no sign of a problem."""
    is_blocked = task.state <= TaskState.PENDING and bool(task.pending_reason)
    has_problem = task.not_ready_reason and task.status_reason != Reason.NOT_HEALTHY_YET
    return task.is_wanted and not (task.ready or is_blocked or task.restarts or has_problem)


def task_badge(mirror: ClusterMirror, task: Task) -> Badge:
    label = enum_name(task.state).capitalize()
    if task.state in (TaskState.FAILED, TaskState.REJECTED, TaskState.ORPHANED):
        return Badge(BadgeColor.BAD, label)
    if task.state.is_stopped:
        return Badge(BadgeColor.IDLE, label)
    node = mirror.nodes.get(task.node_id)
    if node is not None and node.is_down:
        return Badge(BadgeColor.BAD, "Node down")
    if not task.is_wanted:
        return Badge(BadgeColor.IDLE, "Stopping")
    if task.state is TaskState.RUNNING:
        if task.serves_no_port:
            return Badge(BadgeColor.BAD, "Not listening")
        return Badge(BadgeColor.GOOD, label) if task.ready else Badge(BadgeColor.WARN, "Not ready")
    if task.desired_state is TaskState.READY:
        return Badge(BadgeColor.WARN, "Restarting") if task.restarts else Badge(BadgeColor.BUSY, "Waiting")
    return Badge(BadgeColor.BUSY if _is_starting(task) else BadgeColor.WARN, label)


def node_badge(mirror: ClusterMirror, node: Node) -> Badge:
    if node.is_away_for_reboot or (node.is_cordoned and not node.is_down):
        return Badge(BadgeColor.WARN, (node.reboot.status_text if node.reboot else node.cordon_reason).capitalize())
    if node.is_down:
        return Badge(BadgeColor.BAD, "Down")
    if node.is_restarting:
        return Badge(BadgeColor.WARN, node.status_text)
    if node.spec.availability is Availability.ACTIVE:
        return Badge(BadgeColor.GOOD, "Ready")
    if tasks_to_drain(node, mirror.tasks_on(node.id)):
        return Badge(BadgeColor.BUSY, "Draining")
    return Badge(BadgeColor.IDLE, "Drained" if node.is_drained else "Paused")


def node_role(node: Node) -> str:
    if node.manager is None:
        return enum_name(node.role).capitalize()
    return "Leader" if node.manager.leader else "Manager"


def stack_badge(badges: Iterable[Badge]) -> Badge:
    """Summarize the badges of a stack's services."""
    worst = min(badges, key=lambda badge: badge.rank)
    if worst.is_problem:
        return Badge(worst.tone, "Needs attention")
    return _HEALTHY if worst.tone is BadgeColor.GOOD else worst

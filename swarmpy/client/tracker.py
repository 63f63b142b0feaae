"""Tracking of a service's progress, and of the managers' verdict on its version, from store changes. No I/O."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Final

from msgspec.structs import replace

from swarmpy.client.completion import run_progress, run_to_wait_for
from swarmpy.client.exits import ExitHistory
from swarmpy.client.progress import INITIALIZING, OUTDATED, Progress, SlotProgress, trouble
from swarmpy.client.results import Change
from swarmpy.client.rollout import Rollout, is_stopping
from swarmpy.client.rollout_reports import hook_output, rollback_message, rollout_lines
from swarmpy.model.cluster.host_programs import describe_faults
from swarmpy.model.cluster.node import Node
from swarmpy.model.old_formats import node_absence
from swarmpy.model.placement.desired_slots import desired_node_ids
from swarmpy.model.placement.required_capabilities import blocking_faults
from swarmpy.model.reports.task_waits import find_waits
from swarmpy.model.states import RestartCondition, TaskState, UpdateState
from swarmpy.model.storage.services.first_start import (
    describe_half_initialized,
    half_initialized_fix,
    half_initialized_tasks,
)
from swarmpy.model.workload.members import describe_wait
from swarmpy.model.workload.primary import describe_missing_primary, lacks_primary
from swarmpy.model.workload.retries import describe_given_up, is_retried
from swarmpy.model.workload.rollout_progress import (
    awaited_action,
    awaits_hook,
    awaits_verdict,
    is_retired,
    is_rolling_out,
    is_update_open,
    requested_action,
    rollout_stage,
)
from swarmpy.model.workload.rollout_status import RolloutAction, RolloutStage
from swarmpy.model.workload.run_once import has_finished_a_batch, restart_policy
from swarmpy.model.workload.service import Service, ServiceVersion, UpdateStatus
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.template import lasting_template, target_ports, task_template
from swarmpy.model.workload.verdict import VerdictState

_ROLLED_BACK: Final = frozenset(
    {UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_PAUSED, UpdateState.ROLLBACK_COMPLETED}
)


class ProgressTracker:
    """Tracks one service's progress toward its spec after a create, update or rollback (the "mutation").

    The managers, not this class, decide whether the new version works.

    Args:
        service: as returned by the mutation. Its update status at that time predates the mutation.
        rollback: whether the mutation is itself a rollback, which then does not count as a failure.
        now: the Unix time, to recognize a crash loop that began before this wait.
    """

    def __init__(self, service: Service, *, rollback: bool = False, now: float = math.inf) -> None:
        self._service = service
        self._started_at = now
        self._exits = ExitHistory(now)
        self._previous_status: UpdateStatus = service.update_status
        # A rollback already in progress was not caused by this mutation.
        self._rollback = rollback or service.update_status.state in _ROLLED_BACK
        self._spec_version = service.spec_version
        self._rolled_out = service.spec if is_update_open(service) and not self._rollback else None
        self._submitted_at = service.updated_at
        self._was_paused_by_hand = requested_action(service) is RolloutAction.PAUSE
        self._run = run_to_wait_for(service)
        self._removed = False
        self._earlier_verdict = service.current_verdict
        self._has_waited_for_recovery = False
        self._tasks: dict[str, Task] = {}
        self._nodes: dict[str, Node] = {}
        self._templates: dict[int, ServiceVersion] = {}

    @property
    def service(self) -> Service:
        """The service as it was last seen."""
        return self._service

    def reset(self, service: Service, tasks: Iterable[Task], nodes: Iterable[Node] = ()) -> None:
        """Replace the tracked state. Without `nodes`, a task on a node that is down counts as running."""
        self._nodes = {node.id: node for node in nodes}
        self._service = service
        self._tasks = {task.id: task for task in tasks if task.service_id == service.id}
        self._exits.add_snapshot(service, filter(self._is_submitted, self._tasks.values()))

    def unknown_versions(self) -> dict[int, Task]:
        """Return one live task of each older service version whose task template has not been passed to `learn` yet."""
        return {
            task.spec_version: task
            for task in self._tasks.values()
            if task.is_wanted
            and task.spec_version != self._service.spec_version
            and task.spec_version not in self._templates
        }

    def learn(self, version: ServiceVersion) -> None:
        """Record an older version's task template.

        It shows which old tasks the update keeps running because only their placement settings changed.
        """
        self._templates[version.number] = version

    def apply(self, changes: Iterable[Change]) -> None:
        """Apply store changes, ignoring stale ones and those of other services."""
        for change in changes:
            changed = change.object
            if isinstance(changed, Service) and changed.id == self._service.id:
                self._removed = self._removed or change.removed
                if changed.version >= self._service.version:
                    self._service = changed
            elif isinstance(changed, Task) and changed.service_id == self._service.id:
                self._apply_task(changed, removed=change.removed)
            elif isinstance(changed, Node):
                self._nodes.pop(changed.id, None)
                if not change.removed:
                    self._nodes[changed.id] = changed

    def _apply_task(self, task: Task, *, removed: bool) -> None:
        known = self._tasks.get(task.id)
        if removed:
            self._tasks.pop(task.id, None)
        elif known is None or task.version >= known.version:
            self._tasks[task.id] = task
            if self._is_submitted(task):
                self._exits.add(self._service, task)

    def _is_submitted(self, task: Task) -> bool:
        """Return whether a task runs the version, or for a job belongs to the run, that is being tracked."""
        if self._service.spec.mode.kind.is_job:
            return task.iteration == self._run
        is_latest = self._service.spec_version == self._spec_version
        return task.spec_version == self._spec_version or (is_latest and self._is_current(task))

    @property
    def is_rolled_back(self) -> bool:
        """Whether a rollback has started that this mutation did not ask for."""
        return self._status.state in _ROLLED_BACK and not self._rollback and not self._removed

    @property
    def is_overtaken(self) -> bool:
        """Whether another command has removed the service or replaced the version that this mutation rolls out."""
        return self._removed or (self._is_superseded() and not self.is_rolled_back)

    def follow_rollback(self) -> None:
        """From now on, report the progress of the rollback that has ended this mutation's update."""
        self._rollback, self._rolled_out = True, None

    @property
    def awaits_verdict(self) -> bool:
        """Whether the managers have not yet confirmed that the service's current version works."""
        verdict = self._service.current_verdict
        return verdict is None or verdict.state is not VerdictState.GOOD

    @property
    def awaits_recovery(self) -> bool:
        """Whether the managers had judged the version as bad before this wait began, and it may still recover."""
        verdict = self._service.current_verdict
        is_earlier = verdict is not None and verdict.may_recover and verdict == self._earlier_verdict
        return is_earlier and not self._has_waited_for_recovery

    def end_recovery_wait(self) -> None:
        self._has_waited_for_recovery = True

    def record_exits(self, tasks: Iterable[Task]) -> bool:
        """Record this service's new exits from a list of tasks of any services. Return whether there were any."""
        before = self._exits.count
        own = (task for task in tasks if task.service_id == self._service.id)
        self._exits.add_snapshot(self._service, filter(self._is_submitted, own))
        return self._exits.count > before

    def rollout(self) -> Rollout:
        """Return the tasks and other details from which `progress` is computed, for use in messages."""
        tasks = sorted(self._tasks.values(), key=_recency_key)
        return Rollout(
            service=self._service,
            progress=self.progress(),
            version=self._spec_version,
            new_tasks=tuple(task for task in tasks if self._is_submitted(task)),
            old_tasks=tuple(task for task in tasks if not self._is_submitted(task)),
            outages={task.id: outage for task in tasks if (outage := self._outage(task) or self._node_fault(task))},
            exit_count=self._exits.count,
            last_exits=self._exits.latest,
        )

    def progress(self) -> Progress:
        """Return the service's progress. For a job, it is that of the run that this mutation started."""
        if self._service.spec.mode.kind.is_job and not self._removed:
            progress = run_progress(self._service, self._run, self._tasks.values(), self._nodes.values())
            progress = replace(progress, failure=progress.failure or self._verdict_message())
            return replace(progress, note=note, held_up=note) if (note := self._node_wait()) else progress
        tasks_by_slot, wanted = self._group_by_slot()
        shown = [
            self._slot_progress(slot_id, tasks)
            for slot_id, tasks in sorted(tasks_by_slot.items())
            if self._is_slot_in_use(tasks)
        ]
        done = sum(slot.done for slot in shown)
        # Canaries may be ready in every slot, and a rollout may be rolled back until its last stage has ended.
        has_stage_left = rollout_stage(self._service) is not RolloutStage.NONE or awaits_hook(self._service)
        stopping = self._stopping_tasks({slot.slot_id for slot in shown})
        converged = done == wanted == len(shown) and not has_stage_left and not stopping and not self._keeps_old_tasks()
        note = self._service.allocation_problem or self._node_wait() or describe_wait(self._service)
        if converged and lacks_primary(self._service, self._tasks.values(), self._nodes.get):
            note = note or describe_missing_primary(self._tasks.values())
        at_rest = len(shown) == wanted and all(slot.done or slot.given_up for slot in shown)
        return Progress(
            service_id=self._service.id,
            name=self._service.name,
            wanted=wanted,
            done=done,
            slots=tuple(shown),
            converged=converged,
            verified=converged and not self.awaits_verdict,
            failure=self._half_initialized_message()
            or self._failure_message()
            or (self._given_up_message(shown) if at_rest else "")
            or self._verdict_message(),
            note=note,
            held_up=note
            or trouble(shown)
            or (f"task {stopping[0].slot_id} has not stopped" if stopping and done == wanted else ""),
            release=rollout_lines(self._service),
            awaits=self._awaited_action(has_all_slots=len(shown) >= wanted),
            awaits_hook=awaits_hook(self._service),
            stopping=len(stopping),
        )

    def _keeps_old_tasks(self) -> bool:
        """Return whether an old task serves beside its successor, because the new version has yet to prove itself."""
        return self.is_rolling_out and any(
            task.is_endpoint and not self._is_current(task) and not self._outage(task) for task in self._tasks.values()
        )

    def _stopping_tasks(self, in_use: Collection[SlotId]) -> list[Task]:
        """Return the tasks that still run outside the slots in use, except on nodes that are down and cannot report."""
        return [
            task
            for task in self._tasks.values()
            if is_stopping(task) and task.slot_id not in in_use and not self._outage(task)
        ]

    @property
    def is_rolling_out(self) -> bool:
        """Whether the managers have yet to record the end of the update, even if its tasks are all running."""
        return is_rolling_out(self._service)

    def _awaited_action(self, *, has_all_slots: bool) -> RolloutAction:
        """Return the user action that the update waits for, such as promote or resume.

        The action is reported only once any added replicas are up. A promotion is reported only once the managers have
        also checked the canaries.
        """
        action = awaited_action(self._service)
        if action is RolloutAction.NONE or (action is RolloutAction.PROMOTE and awaits_verdict(self._service)):
            return RolloutAction.NONE
        added = (task for task in self._tasks.values() if task.is_wanted and task.created_at >= self._submitted_at)
        is_starting = any(not (task.is_endpoint or task.pending_reason or task.restarts) for task in added)
        return action if has_all_slots and not is_starting else RolloutAction.NONE

    def _group_by_slot(self) -> tuple[dict[SlotId, list[Task]], int]:
        """Return the service's tasks grouped by slot or node, and the desired number of groups."""
        tasks_by_slot: defaultdict[SlotId, list[Task]] = defaultdict(list)
        for task in self._tasks.values():
            if task.is_wanted or not is_retired(self._service, task):
                tasks_by_slot[task.slot_id].append(task)
        if self._service.spec.mode.kind.is_global:
            # Tasks on other nodes are either being stopped or left alone.
            wanted = desired_node_ids(self._service.spec.task.placement, self._nodes.values())
            return {slot_id: tasks for slot_id, tasks in tasks_by_slot.items() if slot_id.node_id in wanted}, len(
                wanted
            )
        return dict(tasks_by_slot), self._service.desired_replicas

    @property
    def _status(self) -> UpdateStatus:
        """The status of this mutation's update, identified by its start time. Empty until the update has started."""
        now = self._service.update_status
        is_own = now.started_at == self._service.updated_at or now.state in _ROLLED_BACK
        return now if is_own and now != self._previous_status else UpdateStatus()

    def _is_slot_in_use(self, tasks: list[Task]) -> bool:
        """Return whether a slot is in use: it has a live task, is between restarts, or has finished."""
        if any(task.is_wanted for task in tasks):
            return True
        newest = max(tasks, key=_recency_key)
        return newest.desired_state is not TaskState.REMOVE and (
            self._is_final(newest)
            or any(t.spec_version == self._service.spec_version and t.state > TaskState.SHUTDOWN for t in tasks)
        )

    def _is_final(self, newest: Task) -> bool:
        """Return whether a slot's newest task will not be replaced until the service is changed."""
        if newest.is_wanted or newest.desired_state <= TaskState.RUNNING or not self._is_current(newest):
            return False
        if is_retried(newest, self._service):
            return False
        policy = restart_policy(self._service, newest)
        if policy.condition is RestartCondition.NONE:
            return newest.state >= TaskState.STARTING
        completed = newest.state is TaskState.COMPLETE and policy.condition is RestartCondition.ON_FAILURE
        return newest.is_settled and (completed or bool(policy.max_attempts))

    def _slot_progress(self, slot_id: SlotId, tasks: list[Task]) -> SlotProgress:
        serving = [task for task in tasks if task.is_endpoint and self._is_current(task) and not self._outage(task)]
        if any(task.is_wanted and task.spec_version == self._service.spec_version for task in tasks):
            # An older task with the same template is being replaced, since its node no longer meets the placement.
            serving = [task for task in serving if task.spec_version == self._service.spec_version]
        newest = max(serving or tasks, key=_recency_key)
        is_final = not serving and self._is_final(newest)
        done = (bool(serving) and not newest.is_initializing) or (is_final and newest.state is TaskState.COMPLETE)
        done = done or self._is_between_batches(tasks)
        failed = max((t for t in tasks if t.error), key=_recency_key, default=None)
        reason = newest.error or newest.pending_reason or newest.not_ready_reason or newest.port_problem
        retrying = awaits_update = False
        if done:
            reason = newest.warning
        elif newest.is_initializing and newest.is_wanted:
            reason = INITIALIZING
        elif is_final:
            reason = reason or newest.desired_reason or newest.message
        elif not reason and newest.is_wanted and self._outage(newest):
            reason = self._outage(newest)
        elif not reason and not self._is_current(newest):
            reason, awaits_update = OUTDATED, True
        elif not reason and failed is not None and failed.spec_version == newest.spec_version:
            reason, retrying = failed.error, True
        elif not reason and (ended := self._exits.latest_of(slot_id)) is not None and self._is_current(ended):
            reason, retrying = ended.exit_reason, True
        return SlotProgress(
            slot=slot_id.slot,
            state=newest.state,
            done=done,
            given_up=is_final and not done,
            reason=reason,
            retrying=retrying,
            node_id=newest.node_id or slot_id.node_id,
            awaits_update=awaits_update,
            awaits_listener=not done and newest.state is TaskState.RUNNING and bool(newest.closed_ports),
        )

    def _is_between_batches(self, tasks: list[Task]) -> bool:
        """Return whether a slot runs a batch worker that has exited successfully, and is waiting for its restart.

        This applies only to a version that is confirmed to work. Such a slot counts as done, since several batch
        workers are rarely all running at the same time.
        """
        ended = max((task for task in tasks if task.state.is_stopped), key=_recency_key, default=None)
        is_good = (verdict := self._service.current_verdict) is not None and verdict.state is VerdictState.GOOD
        return is_good and ended is not None and self._is_current(ended) and has_finished_a_batch(self._service, ended)

    def _verdict_message(self) -> str:
        """Return the managers' reason for judging the current version as bad; empty if there is none to report.

        If that verdict has ended an update, the update's status carries the message instead.
        """
        service, verdict = self._service, self._service.current_verdict
        if verdict is None or verdict.state is not VerdictState.BAD or is_update_open(service) or self.awaits_recovery:
            return ""
        return f"service {service.name}: {verdict.message}"

    def _outage(self, task: Task) -> str:
        """Return a message if the task's node is down. The task itself still shows its last reported state."""
        node = self._nodes.get(task.node_id)
        return f"node {node.name} is down" if node is not None and node.is_down else ""

    def _node_wait(self) -> str:
        """Describe the first task that waits for a down node. Tasks that wait for their data there are left out."""
        absences = [absence.since for absence in map(node_absence, self._nodes.values()) if absence is not None]
        if not absences:
            return ""
        # This estimate of the current time may be too early. That is harmless: if a task has stopped waiting in the
        # meantime, its state shows that.
        now = max(self._started_at, *absences)
        waits = find_waits(self._service, self._tasks.values(), self._nodes.get, now)
        return next((f"{wait.task_name} {wait.description}" for wait in waits if not wait.is_for_data), "")

    def _node_fault(self, task: Task) -> str:
        """Return a message if a missing or broken program on the task's node keeps the task from becoming ready."""
        if (node := self._nodes.get(task.node_id)) is None or task.ready:
            return ""
        if faults := blocking_faults(node.description.program_faults, self._service.spec.task):
            return f"waits for the repair of node {node.name}, where {describe_faults(faults)}"
        return f"waits for the repair of node {node.name} ({task.not_ready_reason})" if task.has_program_fault else ""

    def _is_current(self, task: Task) -> bool:
        """Return whether a task matches the current spec and is not due to move to another node."""
        if any(move.task_id == task.id for move in self._service.moves):
            return False
        if task.spec_version == self._service.spec_version:
            return True
        version = self._templates.get(task.spec_version)
        return version is not None and _has_same_template(version, self._service)

    def _half_initialized_message(self) -> str:
        task = next(iter(half_initialized_tasks(self._tasks.values())), None)
        if task is None or self._removed or task.slot > self._service.desired_replicas:
            return ""
        cause, fix = (
            describe_half_initialized(self._service, task),
            half_initialized_fix(self._service, task, task.node_id),
        )
        return f"service {self._service.name}: {cause}; {fix}"

    def _failure_message(self) -> str:
        status = self._status
        if self._removed:
            return f"service {self._service.name} was removed"
        if status.state.is_paused:
            if self._was_paused_by_hand and awaited_action(self._service) is RolloutAction.RESUME:
                return ""
            output = hook_output(self._service)
            return f"service {self._service.name}: {status.message or 'the update is paused'}{output}"
        if status.state in _ROLLED_BACK and not self._rollback:
            return (
                rollback_message(self._service, self._spec_version)
                or f"service {self._service.name} was rolled back: {status.message or 'the update failed'}"
            )
        if self._is_superseded():
            name = self._service.name
            return (
                f"service {name}: another command replaced version {self._spec_version} with version "
                f"{self._service.spec_version} during its update: see `swarmpy service history {name}`"
            )
        return ""

    def _is_superseded(self) -> bool:
        """Return whether a later update, with a different task template, has replaced the version being waited for."""
        if self._rolled_out is None or self._service.spec_version <= self._spec_version:
            return False
        return lasting_template(self._rolled_out) != lasting_template(self._service.spec)

    def _given_up_message(self, slots: Iterable[SlotProgress]) -> str:
        """Return the failure message for the first slot whose restart policy has given up, or "" if none has."""
        lost = next((slot for slot in slots if slot.given_up), None)
        return (
            f"service {self._service.name}: {describe_given_up(self._service, lost.slot_id, lost.reason)}"
            if lost
            else ""
        )


def _has_same_template(version: ServiceVersion, service: Service) -> bool:
    """Return whether `version` has the service's task template, ignoring placement. If so, its tasks can stay."""
    ports = target_ports(service.spec, service.kept_ports)
    return task_template(version.task, version.ports) == task_template(service.spec.task, ports)


def _recency_key(task: Task) -> tuple[int, float, int]:
    return (task.spec_version, task.created_at, task.version)

"""The canaries of a rollout: which slots have one, whether they are ready, and whether they have failed.

The state is updated slot by slot, so that an event does not require a scan. A new leader rebuilds it from stored rows.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from heapq import nlargest, nsmallest

from swarmpy.manager.orchestrator.judge import judge_symptom, moves_after_exit
from swarmpy.manager.orchestrator.lanes import has_canary
from swarmpy.manager.orchestrator.service_context import ServiceContext
from swarmpy.manager.policy.baseline import loopback_problem
from swarmpy.manager.policy.update_policy import format_deadline, progress_deadline_s
from swarmpy.model.states import TaskState
from swarmpy.model.workload.failures import all_runs
from swarmpy.model.workload.restart import is_blamed_for_exit
from swarmpy.model.workload.rollout_progress import canary_count, prepare_grace_s
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import VerdictState


@dataclass(frozen=True, slots=True)
class _UnreadyCanary:
    """A canary that is not ready. Its deadline is extended by `grace_s`.

    `since` is when this leader first saw the canary unready, which starts the deadline. It is infinite while the canary
    waits for a missing or broken program on its node to be repaired.
    """

    task: Task | None
    since: float
    grace_s: float = 0.0


class CanarySlots:
    """The slots of a service with canaries. Each is `_vacant`, `_ready`, `_unready`, or cannot have a canary."""

    def __init__(self) -> None:
        self._all: set[SlotId] = set()
        self._vacant: set[SlotId] = set()
        self._ready: set[SlotId] = set()
        self._unready: dict[SlotId, _UnreadyCanary] = {}
        self._crashed: dict[SlotId, Task] = {}

    def __len__(self) -> int:
        """Return the number of canaries."""
        return len(self._ready) + len(self._unready)

    def put(self, context: ServiceContext, slot_id: SlotId, canaries: Sequence[Task] | None) -> float:
        """Record a slot's canary tasks, or forget the slot if `canaries` is None.

        Return the time by which the slot's canary must be ready.
        """
        before = self._unready.pop(slot_id, None)
        self._crashed.pop(slot_id, None)
        for slots in (self._all, self._vacant, self._ready):
            slots.discard(slot_id)
        if canaries is None:
            return math.inf
        self._all.add(slot_id)
        if not has_canary(canaries):
            if not slot_id.node_id or context.versions.fits_placement(slot_id.node_id):
                self._vacant.add(slot_id)
            return math.inf
        task = canaries[-1]
        finding = judge_symptom(context, task)
        context.symptoms.record(finding.symptoms)
        if (crashed := _first_crash(context, canaries)) is not None or finding.state is VerdictState.BAD:
            self._crashed[slot_id] = crashed or task
        if context.nodes.awaits_repair(task):
            self._unready[slot_id] = _UnreadyCanary(task, math.inf)
        elif not context.proof.is_working(task) or context.nodes.is_on_down_node(task):
            is_just_prepared = before is not None and before.grace_s and task.state >= TaskState.READY
            since = context.now if before is None or (is_just_prepared and not task.restarts) else before.since
            since = context.now if since == math.inf else since
            self._unready[slot_id] = _UnreadyCanary(task, since, prepare_grace_s(context.service, task))
        elif context.now < (trusted_at := context.trusted_at(task)):
            self._unready[slot_id] = _UnreadyCanary(task, trusted_at)
        else:
            self._ready.add(slot_id)
        return finding.due_at

    def resize(self, service: Service) -> tuple[list[SlotId], list[SlotId]]:
        """Return the slots in which to start and to stop canaries, to reach the canary count that the service sets."""
        missing = canary_count(service.spec.release, len(self._all)) - len(self)
        if missing >= 0:
            return nsmallest(missing, self._vacant), []
        return [], nlargest(-missing, (*self._ready, *self._unready))

    def mark_started(self, slot_id: SlotId, now: float) -> None:
        self._vacant.discard(slot_id)
        self._unready[slot_id] = _UnreadyCanary(None, now)

    @property
    def are_ready(self) -> bool:
        return not self._unready

    def next_deadline(self, service: Service) -> float | None:
        """Return the earliest wall-clock time by which a canary must be ready."""
        started = min((unready.since + unready.grace_s for unready in self._unready.values()), default=None)
        return None if started is None else started + progress_deadline_s(service)

    def failure(self, service: Service, now: float) -> str:
        """Return why the canaries have failed, or an empty string."""
        if self._all and not self._vacant and not len(self):
            return "no canary can start: no node with a task meets the new placement; update without a canary"
        if self._crashed and len(self._crashed) / len(self) > service.spec.update.max_failure_ratio:
            task = self._crashed[min(self._crashed)]
            problem = (
                task.message if task.lacks_check_program else task.readiness_problem or loopback_problem(service, task)
            )
            detail = problem if task.is_wanted else task.error or task.message
            return _with_detail(f"canary task {task.id} failed", detail)
        deadline_s = progress_deadline_s(service)
        for unready in self._unready.values():
            if unready.task is not None and unready.since + unready.grace_s + deadline_s <= now:
                text = f"canary task {unready.task.id} was not ready within {format_deadline(service)}"
                return _with_detail(text, unready.task.readiness_problem or unready.task.error)
        return ""


def _first_crash(context: ServiceContext, canaries: Sequence[Task]) -> Task | None:
    """Return the first canary that exited since the rollout was last updated or resumed, however long it had run.

    A canary that fails at its start is left out if it gets a second try on another node.
    """
    service = context.service
    revision = max(service.spec_revision, service.retry_revision)
    # A task that was restarted in place has earlier runs. Their `version` is that of the task's row, which keeps
    # changing, so only their timestamps show whether they ended before the update.
    runs = (run for run in all_runs(canaries) if run in canaries or run.status_at >= service.updated_at)
    exited = (task for task in runs if is_blamed_for_exit(task, service.spec.restart))
    return next((task for task in exited if task.version >= revision and not moves_after_exit(context, task)), None)


def _with_detail(text: str, detail: str) -> str:
    return f"{text}: {detail}" if detail else text

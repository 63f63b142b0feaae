"""The orchestrator's control loop: watch, decide, write. All of its in-memory state can be rebuilt from the store."""

from __future__ import annotations

import asyncio
import math
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from functools import partial
from typing import Final, TypeVar

import msgspec
import structlog

from swarmpy.manager.orchestrator.actions import Action, SlotActions
from swarmpy.manager.orchestrator.apply import ServiceChangePlan, apply, with_outcomes
from swarmpy.manager.orchestrator.history import creation_order, tasks_in_slot
from swarmpy.manager.orchestrator.judge import Finding, failed_update, judge_slots, judge_version, needs_findings
from swarmpy.manager.orchestrator.members import MemberGuard
from swarmpy.manager.orchestrator.modes import desired_state
from swarmpy.manager.orchestrator.planner import SlotReconcileResult, reconcile_slot, reconcile_slots, vacate_slot
from swarmpy.manager.orchestrator.progress import NO_STEP, ServiceProgressTracker, ServiceReconcileStep, tracker_for
from swarmpy.manager.orchestrator.service_context import Observations, ServiceContext
from swarmpy.manager.orchestrator.symptoms import SymptomLog
from swarmpy.manager.orchestrator.work_queue import VERDICT, WHOLE_SERVICE, WorkQueue, affects_tasks, may_accept_tasks
from swarmpy.manager.policy.deploy_runs import jobs_of_failed_deploys
from swarmpy.manager.policy.update_policy import is_rollback
from swarmpy.manager.store.commit import Commit, RowChange
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES, SERVICES, STACK_DEPLOYS, TASKS, VOLUME_CLAIMS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.watch import Watch, keep_watching, next_or_deadline
from swarmpy.manager.yielding import Throttle, no_throttle
from swarmpy.model.placement.desired_slots import DesiredSlot, DesiredSlotState
from swarmpy.model.states import TaskState, UpdateState
from swarmpy.model.storage.unsaved_files import UnsavedFiles
from swarmpy.model.storage.volume_claim import VolumeClaim
from swarmpy.model.workload.members import has_members
from swarmpy.model.workload.service import MemberWait, Service
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import VerdictState, VersionVerdict
from swarmpy.util.clock import Clock, ClockJumpDetector, next_poll_time_s
from swarmpy.util.ids import RandomBytes, new_id

T = TypeVar("T")

_YIELD_EVERY: Final = 100
"""Slots reconciled between yields to the event loop; about a millisecond of work."""

_JUDGED_TASKS_PER_S: Final = 10_000
"""Limits how often the verdict on a large service is computed, since each computation reads all its tasks. A service is
large if it has more than `_YIELD_EVERY` tasks."""
_FEW_TASKS: Final = 8
_STARTING_PAUSE_S: Final = 1.0
"""The minimum time between judgments of a service with more than `_FEW_TASKS` tasks, while some have yet to start."""

_log = structlog.get_logger()


class Orchestrator:
    """Keeps a task in every desired slot of each service, restarts tasks that exit, and rolls out updates.

    Run it on the leader only, once the leader has applied everything committed before its term.

    Args:
        is_silent: returns whether a node's heartbeat is overdue.
        is_failing_requests: returns whether a service's reachable replicas are failing requests, by its id.
        unsaved_files: returns the data that a node's tasks have written outside their volumes, by the node's id;
            None if that is unknown.
    """

    def __init__(
        self,
        store: Store,
        *,
        clock: Clock,
        random_bytes: RandomBytes,
        throttle: Throttle = no_throttle,
        is_silent: Callable[[str], bool] = lambda node_id: False,
        is_failing_requests: Callable[[str], bool] = lambda service_id: False,
        unsaved_files: Callable[[str], Sequence[UnsavedFiles] | None] = lambda node_id: (),
    ) -> None:
        self._store = store
        self._throttle, self._is_silent = throttle, is_silent
        self._is_failing_requests, self._unsaved_files = is_failing_requests, unsaved_files
        self._clock = clock
        self._random_bytes = random_bytes
        self._queue = WorkQueue()
        self._progress: dict[str, ServiceProgressTracker] = {}
        self._symptoms: dict[str, SymptomLog] = {}
        self._judged_at: dict[str, float] = {}
        self._task_states: dict[str, Counter[TaskState]] = {}  # of large services, when their judgment was postponed
        self._jumps = ClockJumpDetector(clock)
        self._since = 0.0  # wall-clock time since which the clock has not jumped

    async def run(self) -> None:
        """Run until cancelled. Propagates the store's error when this manager loses leadership."""
        tables = (SERVICES, TASKS, NODES, VOLUME_CLAIMS, STACK_DEPLOYS)
        await keep_watching("orchestrator", self._store, self._reconcile_loop, *tables)

    async def _reconcile_loop(self, watch: Watch) -> None:
        """Reconcile until the wall clock jumps.

        The caller then starts over, as a new leader would, to recompute all timers.
        """
        self._queue = WorkQueue()
        self._progress, self._symptoms, self._judged_at, self._task_states = {}, {}, {}, {}
        self._since = self._clock.now()
        jump_detector = ClockJumpDetector(self._clock)
        await self._queue_all_services()
        while not jump_detector.has_jumped():
            if self._queue:
                await self._throttle()
                await self._reconcile_service(*self._queue.pop(), watch)
                self._handle_commits(watch.drain())
                continue
            commit = await next_or_deadline(watch, self._clock, self._deadline_s())
            if commit is not None:
                self._handle_commits([commit, *watch.drain()])
            self._queue.queue_expired(self._clock.now())
        _log.info("orchestrator_restarted", reason="the wall clock jumped")

    def _deadline_s(self) -> float | None:
        """Return the monotonic time of the earliest timer or of the next check for a wall-clock jump."""
        at = self._queue.timers.next_deadline()
        return None if at is None else next_poll_time_s(self._clock, at)

    async def _queue_all_services(self) -> None:
        """Queue every service, including removed services that still have tasks."""
        view = self._store.view()
        for service in view.all(SERVICES):
            self._queue.service_changed(RowChange(SERVICES, None, service))
        tasks = list(view.all(TASKS))
        for start in range(0, len(tasks), _YIELD_EVERY * 10):
            self._queue.services.update(task.service_id for task in tasks[start : start + _YIELD_EVERY * 10])
            await asyncio.sleep(0)

    def _handle_commits(self, commits: Iterable[Commit]) -> None:
        queue, capacity_added = self._queue, False
        for commit in commits:
            for service_change in commit.changes_to(SERVICES):
                queue.service_changed(service_change)
            queue.services.update(job.id for job in jobs_of_failed_deploys(self._store.view(), commit))
            for task_change in commit.changes_to(TASKS):
                queue.task_changed(task_change)
            for node_change in commit.changes_to(NODES):
                if affects_tasks(node_change.before, node_change.after):
                    self._queue_node_tasks(node_change.id)
                capacity_added |= may_accept_tasks(node_change.before, node_change.after)
                queue.node_changed(node_change)
            # A volume claim that was released, acknowledged or superseded no longer keeps a task on a node that is
            # down.
            capacity_added |= any(map(_may_untie_task, commit.changes_to(VOLUME_CLAIMS)))
        if capacity_added:
            queue.queue_slots_awaiting_data()

    def _queue_node_tasks(self, node_id: str) -> None:
        """Queue the slots of a node's tasks for reconciliation."""
        for task in self._store.view().find(TASKS, "node_id", node_id):
            self._queue.task_on_changed_node(task)

    async def _reconcile_service(self, service_id: str, slot_ids: set[SlotId] | None, watch: Watch) -> None:
        """Reconcile a whole service, or only the given slots, and write the result."""
        service = self._store.view().get(SERVICES, service_id)
        if service is None:
            await self._write(self._plan_removal(service_id), watch)
            return
        context = self._context(service)
        progress = self._progress.get(service_id)
        members = self._member_guard(context)
        # Only a pass over all slots can find every slot that waits for another replica to be ready, or count the
        # results of a job run that has ended.
        if slot_ids is None or service.member_wait is not None or (progress is None and service.spec.mode.kind.is_job):
            progress = tracker_for(service, progress)
            results = reconcile_slots(context, await self._tasks_by_slot(service_id), progress, members)
        else:
            results = (self._reconcile_slot(context, progress, slot, members) for slot in sorted(slot_ids))
        groups: list[SlotActions] = []
        async for result in _iter_yielding(results):
            groups += result.groups
            self._queue.set_waiting((service_id, result.slot_id), result.waits, result.wake_at)
            if result.awaits_data:
                self._queue.awaiting_data.add((service_id, result.slot_id))
        step = NO_STEP if progress is None else self._next_step(context, progress, members)
        await self._record_member_wait(service, members, step.wake_at)
        groups += [group async for group in _iter_yielding(step.groups)]
        is_suspect = service_id in self._queue.suspects
        verdict = await self._judge(service, step)
        if is_suspect or context.symptoms.has_any:
            context.symptoms.excused_until = context.excused_until
        decision = ServiceChangePlan(service, tuple(groups), step.status, step.ended, step.rollout_status, verdict)
        if groups or decision.changes_service:
            await self._write(decision, watch)

    async def _judge(self, service: Service, step: ServiceReconcileStep) -> VersionVerdict | None:
        """Return the verdict on the service's current version if it has changed, and schedule the next evaluation."""
        queue, now = self._queue, self._clock.now()
        is_suspect = service.id in queue.suspects
        queue.suspects.discard(service.id)
        queue.judging.discard(service.id)
        status, rollout_status = step.status or service.update_status, step.rollout_status or service.release
        if step.failure:
            return failed_update(service, status, step.failure, now, step.cause)
        # A user's abort leaves the verdict unchanged.
        if status.state is UpdateState.ROLLBACK_STARTED and not is_rollback(service):
            return None
        runs = with_outcomes(service.runs, step.ended)
        context = self._context(
            msgspec.structs.replace(service, update_status=status, release=rollout_status, runs=runs)
        )
        findings, due_at = None, math.inf
        if needs_findings(context, is_suspect=is_suspect):
            due_at = self._schedule_judgment(context)
            if context.now >= due_at:
                findings = await self._judge_slots(context)
                due_at = min((finding.due_at for finding in findings), default=math.inf)
                self._judged_at[service.id] = now
        verdict = judge_version(context, findings)
        if findings is not None and verdict is not None and not verdict.is_proven:
            queue.judging.add(service.id)
        queue.timers.set((service.id, VERDICT), due_at)
        if verdict is not None and verdict.state is VerdictState.PENDING:
            verdict = msgspec.structs.replace(verdict, symptoms=context.symptoms.oldest())
        return None if verdict == service.verdict else verdict

    def _schedule_judgment(self, context: ServiceContext) -> float:
        """Return when a service's slots may be judged again. Only a large or a starting service has to wait."""
        verdict, task_count = context.service.current_verdict, context.count_tasks()
        if task_count <= _FEW_TASKS or verdict is None or verdict.is_proven:
            return 0.0
        service_id, is_large = context.service.id, task_count > _YIELD_EVERY
        judged_at, pause_s = self._judged_at.get(service_id, 0.0), task_count / _JUDGED_TASKS_PER_S
        if is_large and context.now < judged_at + pause_s:
            return judged_at + pause_s
        # While tasks keep starting and none has stopped, a verdict is unlikely, and judging would slow them down.
        states = Counter(task.state for task in context.tasks())
        if min(states) >= TaskState.RUNNING or max(states).is_stopped:
            return 0.0
        if is_large and states != self._task_states.get(service_id):
            self._task_states[service_id], self._judged_at[service_id] = states, context.now
            return context.now + pause_s
        self._queue.judging.add(service_id)  # so that the start of the last task ends the pause
        return judged_at + _STARTING_PAUSE_S

    async def _judge_slots(self, context: ServiceContext) -> list[Finding]:
        """Judge each slot of a service, and record its symptoms."""
        findings = []
        async for slot_id, finding in _iter_yielding(
            judge_slots(context, await self._tasks_by_slot(context.service.id))
        ):
            context.symptoms.record(finding.symptoms)
            if finding.state is VerdictState.GOOD or finding.is_excused:
                context.symptoms.clear(slot_id)
            findings.append(finding)
        return findings

    def _member_guard(self, context: ServiceContext) -> MemberGuard | None:
        """Return the `MemberGuard`, which keeps a replica with its own volume running while another one is missing.

        Return None for a service without such replicas.
        """
        return MemberGuard(context, self._store.view) if has_members(context.service.spec) else None

    async def _record_member_wait(self, service: Service, members: MemberGuard | None, wake_at: float | None) -> None:
        """Store which missing replicas the service waits for. `wake_at` is the time of its update's next check."""
        wait = None if members is None else members.wait
        if members is not None and members.wake_at is not None:
            self._queue.timers.set((service.id, WHOLE_SERVICE), min(members.wake_at, wake_at or members.wake_at))
        if wait != service.member_wait:
            await self._store.update(partial(_set_member_wait, service.id, wait))

    def _reconcile_slot(
        self,
        context: ServiceContext,
        progress: ServiceProgressTracker | None,
        slot: SlotId,
        members: MemberGuard | None,
    ) -> SlotReconcileResult:
        tasks = self._tasks(context.service.id, slot)
        return reconcile_slot(context, progress, slot, tasks, desired_state(context, slot, tasks), members)

    def _plan_removal(self, service_id: str) -> ServiceChangePlan:
        self._queue.forget(service_id)
        self._progress.pop(service_id, None)
        self._symptoms.pop(service_id, None)
        self._judged_at.pop(service_id, None)
        self._task_states.pop(service_id, None)
        tasks = self._store.view().find(TASKS, "service_id", service_id)
        gone = DesiredSlot(DesiredSlotState.GONE, "its service was removed")
        return ServiceChangePlan(
            None, tuple(group for task in tasks for group in vacate_slot(task.slot_id, [task], gone))
        )

    def _next_step(
        self, context: ServiceContext, progress: ServiceProgressTracker, members: MemberGuard | None
    ) -> ServiceReconcileStep:
        """Plan the next step of the service's update or job, and keep its progress tracker until that finishes."""
        service_id = context.service.id
        step = progress.next_step(context, partial(self._tasks, service_id), members)
        self._queue.timers.set((service_id, WHOLE_SERVICE), step.wake_at)
        if step.is_over:
            self._progress.pop(service_id, None)
        else:
            self._progress[service_id] = progress
        if step.follows and not step.is_over:
            self._queue.updating.add(service_id)
        else:
            self._queue.updating.discard(service_id)
        return step

    async def _write(self, decision: ServiceChangePlan, watch: Watch) -> None:
        """Write a decision in as many transactions as needed, draining the watch between them."""
        done: Counter[str] = Counter()
        for part in decision.split():
            remaining: ServiceChangePlan | None = part
            while remaining is not None:
                actions, remaining = await self._store.update(
                    partial(apply, decision=remaining, now=self._clock.now(), new_id=self._new_id)
                )
                done.update(_action_name(action) for action in actions)
                self._handle_commits(watch.drain())
        if done or decision.status is not None:
            name = decision.service.name if decision.service is not None else "(removed)"
            update = decision.status.message if decision.status is not None else ""
            _log.info("orchestrated", service=name, update=update, **done)

    def _context(self, service: Service) -> ServiceContext:
        symptoms = self._symptoms.get(service.id)
        if symptoms is None or symptoms.updated_at != service.updated_at:
            stored = () if (verdict := service.current_verdict) is None else verdict.symptoms
            symptoms = self._symptoms[service.id] = SymptomLog(service.updated_at, stored)
        observations = Observations(
            self._since,
            symptoms,
            self._is_silent,
            self._is_failing_requests,
            self._unsaved_files,
            self._jumps.last_jump_at(),
        )
        return ServiceContext(self._store.view, service, self._clock.now(), observations)

    def _tasks(self, service_id: str, slot: SlotId) -> list[Task]:
        return tasks_in_slot(self._store.view(), service_id, slot)

    async def _tasks_by_slot(self, service_id: str) -> dict[SlotId, list[Task]]:
        """Return a service's tasks grouped by slot, oldest first."""
        slots: defaultdict[SlotId, list[Task]] = defaultdict(list)
        tasks = list(self._store.view().find(TASKS, "service_id", service_id))
        for start in range(0, len(tasks), _YIELD_EVERY * 10):
            for task in tasks[start : start + _YIELD_EVERY * 10]:
                slots[task.slot_id].append(task)
            await asyncio.sleep(0)
        for slot_tasks in slots.values():
            if len(slot_tasks) > 1:
                slot_tasks.sort(key=creation_order)
        return dict(slots)

    def _new_id(self) -> str:
        return new_id(self._random_bytes)


async def _iter_yielding(items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, letting the event loop run after every `_YIELD_EVERY` of them."""
    for count, item in enumerate(items, 1):
        yield item
        if count % _YIELD_EVERY == 0:
            await asyncio.sleep(0)


def _may_untie_task(change: RowChange[VolumeClaim]) -> bool:
    before, after = change.before, change.after
    is_untied = after is not None and (after.is_released or after.is_superseded)
    return is_untied or (before is not None and before.is_left_behind)


def _set_member_wait(service_id: str, wait: MemberWait | None, tx: Transaction) -> None:
    service = tx.get(SERVICES, service_id)
    if service is not None:
        tx.update(SERVICES, msgspec.structs.replace(service, member_wait=wait))


def _action_name(action: Action) -> str:
    return type(action).__name__

"""How long a service's slots have had their problems, and whether a dependency's restart may explain them. Pure.

A task's status says what is wrong, but not since when. The leader therefore records when the judge first finds each
problem, and stores the oldest symptom of each kind with the verdict. A new leader continues from the stored symptoms.
It restarts the timers of the other symptoms, which can only delay a bad verdict. It also restarts the deadlines,
because a task can make no progress while there is no leader.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Final

from swarmpy.manager.policy.baseline import has_moved_to_loopback
from swarmpy.manager.policy.served_ports import tcp_ports_served
from swarmpy.manager.policy.update_policy import listen_timeout_s, progress_deadline_s
from swarmpy.model.states import Runtime, TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import Symptom
from swarmpy.reasons import Reason

STEADY_PROBE_S: Final = 30.0
"""How long the smoke test must keep failing before the task counts as failed. A cache may have to warm up first."""
_MAX_DEPENDENCY_RESTARTS: Final = 1
"""A dependency that has restarted more often than this is itself failing, and no longer excuses other services'
failures. Otherwise two failing services would excuse each other."""
_DEADLINES: Final = (Reason.NONE, Reason.NOT_READY_IN_TIME)


class SymptomLog:
    """The problems seen in a service's slots since the service was changed at `updated_at`. Times are wall-clock
    seconds.

    Args:
        stored: the symptoms in the service's verdict.
        is_backdated: count a problem from the start of its task, for a reader that has not been watching.

    Attributes:
        excused_until: the latest time at which a dependency was restarting while this service had a problem.
    """

    def __init__(self, updated_at: float, stored: Iterable[Symptom] = (), *, is_backdated: bool = False) -> None:
        self.updated_at, self._is_backdated = updated_at, is_backdated
        self.excused_until = 0.0
        self._seen: defaultdict[str, dict[SlotId, Symptom]] = defaultdict(dict)
        self.record(stored)

    @property
    def has_any(self) -> bool:
        return any(self._seen.values())

    def find(self, task: Task, reason: Reason, now: float) -> Symptom:
        """Return a symptom of a task or of its slot, with the time at which it was first seen; `now` if it is new."""
        is_loop = reason is Reason.KEEPS_FAILING
        task_id = "" if is_loop or reason in _DEADLINES else task.id
        known = self._seen[reason].get(task.slot_id)
        if known is not None and known.task_id == task_id and known.since <= now:
            return known
        since = max(self.updated_at, 0.0 if is_loop else task.created_at) if self._is_backdated else now
        return Symptom(reason.value, since, task_id, task.slot, task.pinned_to)

    def record(self, symptoms: Iterable[Symptom]) -> None:
        for symptom in symptoms:
            self._seen[symptom.reason][SlotId(symptom.slot, symptom.node_id)] = symptom

    def clear(self, slot_id: SlotId) -> None:
        for slots in self._seen.values():
            slots.pop(slot_id, None)

    def oldest(self) -> tuple[Symptom, ...]:
        """Return the symptoms to store: the oldest for each reason."""
        kinds = (slots for reason, slots in sorted(self._seen.items()) if slots and reason not in _DEADLINES)
        return tuple(min(slots.values(), key=lambda symptom: symptom.since) for slots in kinds)


def restarting_until(
    service: Service, tasks: Collection[Task], now: float, *, will_listen: bool = False, jumped_at: float = 0.0
) -> float:
    """Return the latest time at which a service that others may depend on was restarting.

    That is when the service last came up, or `now` while it is starting. It is 0 if the service is failing, or is not a
    server (it has no ports, no health check and has never listened).

    Specs do not record `depends_on`, and many files omit it, so every server of a stack counts as a dependency.

    Args:
        will_listen: expect a service without a health or readiness check to listen, even if none of its tasks has.
        jumped_at: when the wall clock last jumped. The deadline of a starting task counts from then.
    """
    spec = service.spec
    will_listen = will_listen or (service.baseline is not None and service.baseline.has_listened)
    has_check = bool(spec.task.container.healthcheck or spec.task.container.readiness)
    has_listened = (will_listen and not has_check) or any(task.has_listened or task.is_initializing for task in tasks)
    has_ports = bool(spec.routes or spec.endpoint.ports)
    wanted = [task for task in tasks if task.is_wanted]
    starting = [task for task in wanted if _may_be_starting(service, task, now, jumped_at)]
    # Its clients may already use the port to which the new version has moved, so its old tasks are of no use to them.
    if any(task.awaits_listener for task in starting):
        return now
    if spec.mode.kind.is_job or not (has_listened or has_ports or spec.task.container.healthcheck):
        return 0.0
    up = [task for task in wanted if task.is_endpoint and (task.has_listened or has_ports or not has_listened)]
    first = min((task for task in up if not task.is_initializing), key=lambda task: task.ready_since, default=None)
    if first is not None:
        up_at = first.ready_since if first.ready_since <= now else first.created_at  # its node's clock is ahead
        return up_at if first.restarts <= _MAX_DEPENDENCY_RESTARTS else 0.0
    return now if starting or any(task.awaits_program for task in tasks) else 0.0


def _may_be_starting(service: Service, task: Task, now: float, jumped_at: float) -> bool:
    return (
        task.restarts <= _MAX_DEPENDENCY_RESTARTS
        and not task.pending_reason
        and task.status_reason not in (Reason.SMOKE_TEST_FAILED, Reason.LISTENS_ELSEWHERE)
        and not has_moved_to_loopback(service, task)
        and now < max(task.created_at, jumped_at) + progress_deadline_s(service)
    )


def has_yet_to_listen(service: Service, tasks: Collection[Task], now: float, jumped_at: float) -> bool:
    """Return whether a service that another names in `depends_on` may be a server that is still starting.

    It may also be a worker that will never listen. So the result is False after a time, or if its previous version was
    such a worker.
    """
    template, baseline = service.spec.task, service.baseline
    is_worker = baseline is not None and baseline.was_running and not baseline.has_listened
    if is_worker or service.spec.mode.kind.is_job or template.runtime is not Runtime.CONTAINER:
        return False
    wanted = [task for task in tasks if task.is_wanted]
    if any(task.has_listened or (task.ready and tcp_ports_served(task)) for task in wanted):
        return False
    return any(
        task.state < TaskState.RUNNING or now < task.status_at + listen_timeout_s(service)
        for task in wanted
        if _may_be_starting(service, task, now, jumped_at)
    )

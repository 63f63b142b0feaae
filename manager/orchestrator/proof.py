"""Decides when an update's new version is proven to work. Until then, the last old task keeps serving. Pure.

A new task proves its version by being ready for the monitor period, and by listening where the old version did
(`manager/policy/baseline.py`). The proof is read from the tasks, so a new leader reaches the same verdict. Here two
replicas are updated start-first to a version that crashes 7 s after its start:

    time  slot 1             slot 2
     0    old, new starts    old
     1    new is ready       old, new starts     the old task of slot 1 stops, as it is not the last one
     2    new                old, new is ready   the old task is kept until 10, when slot 1 would prove the version
     7    new has crashed    old, new            after a retry, the update fails; the old task never stopped

With one replica and stop-first, no new task can run while the old one does, so there is nothing to wait for.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence, Set
from functools import cached_property
from itertools import chain
from typing import Final

from swarmpy.manager.policy.baseline import has_moved_to_loopback, is_taking_over, loopback_problem
from swarmpy.manager.policy.served_ports import required_ports, served_by_task
from swarmpy.manager.policy.update_policy import active_policy, is_trying_new_version
from swarmpy.model.networking.endpoints import TargetPort
from swarmpy.model.spec.service_spec import UpdateConfig
from swarmpy.model.states import FailureAction, TaskState
from swarmpy.model.workload.restart import exited_on_its_own, is_excused_loss, ready_duration_s
from swarmpy.model.workload.rollout_progress import first_monitor_s, is_update_open
from swarmpy.model.workload.run_once import has_finished_a_batch
from swarmpy.model.workload.second_tries import EARLY_S
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason

DEFAULT_UPTIME_S: Final = 10.0
"""The minimum uptime of a new version's task, unless the service sets its own monitor period.

A server can open its port before it loads the application, and fail there after more than the default period."""

_RETRY_UPTIME_S: Final = 5.0
_LIFETIME_FACTOR: Final = 1.5
REPORT_WAIT_S: Final = 5.0
"""How long a new leader gives the nodes to report, before it trusts the stored status of a new task."""
_SILENCE_RECHECK_S: Final = 1.0
"""How often to check again on a silent node. A heartbeat changes no row, so it does not wake the orchestrator."""
_FAILURES: Final = (TaskState.FAILED, TaskState.REJECTED)
_OTHER_LISTENERS: Final = (Reason.LISTENS_ELSEWHERE, Reason.AWAITS_EXPOSED_PORT)
_DEFAULT_MONITOR_S: Final = UpdateConfig().monitor_s


class VersionProof:
    """Decides whether a service's new version has been shown to work, and which old task must serve until then.

    An instance is valid for one moment. It scans the service's tasks lazily.
    """

    def __init__(
        self,
        service: Service,
        now: float,
        *,
        since: float,
        jumped_at: float,
        tasks: Callable[[], Iterable[Task]],
        lost_tasks: Callable[[], Iterable[Task]],
        slot_tasks: Callable[[SlotId], Sequence[Task]],
        is_old: Callable[[Task], bool],
        is_previous: Callable[[Task], bool],
        is_leaving: Callable[[Task], bool],
        is_silent: Callable[[str], bool],
        served_ports: Callable[[], Set[TargetPort]],
    ) -> None:
        """
        Args:
            now: wall-clock seconds.
            since: when this leader began. Until the nodes have reported to it, a task that has crashed can look ready.
            jumped_at: when the wall clock last jumped, or 0. A new version's tasks are monitored again from then on.
            tasks: returns the service's tasks, except those on nodes that are down.
            lost_tasks: returns the tasks that are about to be replaced because their nodes are lost.
            slot_tasks: returns the tasks of a slot, oldest first.
            is_old: returns whether a task has another template than the current version.
            is_previous: returns whether a task has the template of the last version whose update completed.
            is_leaving: returns whether a task has to leave its node, so that it cannot be kept.
            is_silent: returns whether a node's heartbeat is overdue. New tasks on such a node prove nothing.
            served_ports: returns the ports that the previous version listened on.
        """
        self._service, self._now, self._since = service, now, since
        self._tasks, self._is_old, self._get_served_ports = tasks, is_old, served_ports
        self._is_previous, self._is_leaving, self._slot_tasks = is_previous, is_leaving, slot_tasks
        self._lost_tasks, self._is_silent = lost_tasks, is_silent
        self._is_needed = is_trying_new_version(service) or is_taking_over(service)
        self._jumped_at = jumped_at if self._is_needed else 0.0

    @cached_property
    def served_ports(self) -> Set[TargetPort]:
        return self._get_served_ports()

    @cached_property
    def is_lenient(self) -> bool:
        """Whether a new task may exit once without failing the update. It may unless a monitor period is set."""
        return self._is_needed and self._service.spec.update.monitor_s == _DEFAULT_MONITOR_S

    @cached_property
    def _monitor_s(self) -> float:
        return active_policy(self._service).monitor_s

    def last_exit(self, task: Task) -> Task | None:
        """Return the task whose exit has caused this one to be started, if the history still has it."""
        if (previous := task.previous_run) is not None:
            return previous
        earlier = reversed(self._slot_tasks(task.slot_id)) if task.restarts else ()
        same = (
            other for other in earlier if other.created_at < task.created_at and other.spec_version == task.spec_version
        )
        return next(filter(exited_on_its_own, same), None)

    def failed_starts(self, task: Task) -> int:
        """Return how often a task's slot was restarted in a row before it, other than after a reboot of its node."""
        earlier = (other for other in self._slot_tasks(task.slot_id) if other.created_at < task.created_at)
        exits = [other for other in earlier if other.spec_version == task.spec_version and exited_on_its_own(other)]
        return task.restarts - sum(map(is_excused_loss, exits[::-1][: task.restarts]))

    def min_uptime_s(self, task: Task) -> float:
        """Return how long a task must stay up. After a crash, it must stay up much longer than the crashed task did."""
        service, uptime_s = self._service, self._monitor_s
        if self._is_needed and uptime_s == _DEFAULT_MONITOR_S:
            uptime_s = DEFAULT_UPTIME_S
        elif service.stack and service.created_at == service.updated_at:
            uptime_s = first_monitor_s(service.spec)
        last = self.last_exit(task) if task.restarts and (self.is_lenient or not is_update_open(service)) else None
        if (
            last is None
            or last.state is not TaskState.FAILED
            or is_excused_loss(last)
            or ready_duration_s(last) > EARLY_S
        ):
            return uptime_s
        return max(uptime_s, _RETRY_UPTIME_S + _LIFETIME_FACTOR * ready_duration_s(last))

    def stays_up_at(self, task: Task) -> float:
        """Return the wall-clock time at which a ready task will have stayed up for long enough."""
        monitor_s = self._monitor_s
        return max(
            self._end(task, task.ready_since, monitor_s),
            self._end(task, task.ready_since if task.restarts else task.status_at, self.min_uptime_s(task)),
            self._since + min(monitor_s, REPORT_WAIT_S) if task.created_at < self._since <= self._now else 0.0,
        )

    def lost_ports(self, task: Task) -> list[TargetPort]:
        """Return the ports that the previous version served, and on which this new task must listen but does not."""
        if not task.closed_ports or not self._is_needed or self._is_old(task):
            return []
        lost = [port for port in task.closed_ports if port in self.served_ports]
        is_astray = task.status_reason in _OTHER_LISTENERS and not served_by_task(task, {})
        return lost if is_astray else required_ports(self._service, lost)

    def loopback_problem(self, task: Task) -> str:
        """Return the problem of a new task that listens only on loopback, unlike the previous version."""
        return loopback_problem(self._service, task) if self._is_needed else ""

    def readiness_problem(self, task: Task) -> str:
        """Return why a task does not work yet. A listener on loopback explains more than a wait for a listener."""
        loopback = self.loopback_problem(task)
        return (loopback if task.awaits_listener else "") or task.readiness_problem or loopback

    def is_working(self, task: Task) -> bool:
        """Return whether a task is ready, and can replace one of the previous version."""
        if task.lacks_check_program and self._is_needed and not self._is_old(task) and self._last_old_task_id:
            return False
        return task.is_endpoint and not self.lost_ports(task) and not self.loopback_problem(task)

    def proves_at(self, task: Task) -> float:
        """Return the wall-clock time at which a working task has run long enough to show that its version works.

        Return 0 if the version needs no such proof.
        """
        return self.stays_up_at(task) if self._is_needed else 0.0

    def keeps(self, old: Task) -> bool:
        """Return whether this is the old task that is to serve until the new version is proven."""
        policy = active_policy(self._service)
        ignores_failures = policy.failure_action is FailureAction.CONTINUE or policy.max_failure_ratio >= 1
        if not self._is_needed or ignores_failures or not policy.monitor_s or not old.is_endpoint:
            return False
        return self._is_old(old) and self._replaceable_at(old) > self._now and old.id == self._last_old_task_id

    def _replaceable_at(self, old: Task) -> float:
        """Return the wall-clock time from which the new version is trusted enough to replace the task `old`.

        If a new task has crashed in the slot of `old`, its retry must stay up for long enough too. Success in another
        slot is not enough then: that slot's task may only look ready because its node has just been lost.
        """
        new = (task for task in self._slot_tasks(old.slot_id) if self.is_working(task) and not self._is_old(task))
        retries = (task for task in new if (last := self.last_exit(task)) and last.state is TaskState.FAILED)
        return max([self.proven_at, *map(self.proves_at, retries)])

    def holds_until(self, old: Task, *, is_stop_first: bool) -> float:
        """Return the earliest wall-clock time at which an outdated task may be stopped; 0 if it may be now."""
        policy = active_policy(self._service)
        if not self.keeps(old):
            return 0.0
        if is_stop_first and (not policy.parallelism or not self._has_candidate_outside(old)):
            return 0.0
        # A task that becomes ready from now on needs at least the monitor period.
        return min(self._replaceable_at(old), self._now + max(policy.monitor_s, 1.0))

    def listens_elsewhere(self, task: Task) -> bool:
        """Return whether a new task listens on another port or address than the previous version did."""
        is_on_wrong_port = task.status_reason == Reason.LISTENS_ELSEWHERE and bool(self.lost_ports(task))
        return is_on_wrong_port or (self._is_needed and has_moved_to_loopback(self._service, task))

    def looks_broken(self, task: Task) -> bool:
        """Return whether a new task fails its smoke test or listens elsewhere, and so is not just slow."""
        return self.listens_elsewhere(task) or (task.status_reason == Reason.SMOKE_TEST_FAILED and not task.ready)

    def prolongs_outage(self, task: Task) -> bool:
        """Return whether a new task looks broken while no old task serves, so that a rollback could end the outage."""
        if not self._is_needed or not self.looks_broken(task):
            return False
        rolls_back = active_policy(self._service).failure_action is FailureAction.ROLLBACK
        return rolls_back and not self._last_old_task_id and self.proven_at == math.inf

    def has_old_version_failed(self) -> bool:
        """Return whether the service has had older tasks and none of them worked, as after a failed first deploy."""
        if (baseline := self._service.baseline) is not None and baseline.was_running:
            return False  # the task history may no longer show that
        old = [task for task in self._tasks() if task.node_id and self._is_old(task)]
        return bool(old) and not any(map(self._has_worked, old))

    def _has_worked(self, task: Task) -> bool:
        if not task.ready_since:
            return False
        duration_s = ready_duration_s(task) if task.state.is_stopped else self._now - task.ready_since
        return duration_s > DEFAULT_UPTIME_S or not (task.restarts or exited_on_its_own(task))

    @cached_property
    def proven_at(self) -> float:
        """The time at which the new version counts as proven to work, provided that its tasks keep running.

        It is some time in the past if the version is already proven, and infinity if none of its tasks works.
        """
        earliest = math.inf
        for task in self._tasks():
            if self.is_lenient and has_finished_a_batch(self._service, task) and not self._is_old(task):
                return min(task.status_at, self._now)
            if self.is_working(task) and not self._is_old(task):
                heard_at = self._now + _SILENCE_RECHECK_S if self._is_needed and self._is_silent(task.node_id) else 0.0
                earliest = min(earliest, max(self.proves_at(task), heard_at))
                if earliest <= self._now:
                    break
        return earliest

    @cached_property
    def _last_old_task_id(self) -> str:
        """The id of the serving old task that is most likely to work, and so is kept. On a tie, the last slot wins."""
        serving = (task for task in self._tasks() if task.is_endpoint and self._is_old(task))
        last = max(
            serving,
            key=lambda task: (
                not task.serves_no_port,
                self._is_previous(task),
                not self._is_leaving(task),
                -task.spec_version,
                task.slot_id,
            ),
            default=None,
        )
        return "" if last is None else last.id

    def _has_candidate_outside(self, old: Task) -> bool:
        """Return whether the new version is being tested in a slot other than that of the task `old`.

        That slot must have a new task that can run while `old` does, or a new task that has already failed.
        """
        tasks = chain(self._tasks(), self._lost_tasks())
        others = (task for task in tasks if task.slot_id != old.slot_id and not self._is_old(task))
        return any(
            not task.pending_reason if task.is_wanted else task.state in _FAILURES and not task.desired_reason
            for task in others
            if task.desired_state is not TaskState.REMOVE
        )

    def _end(self, task: Task, started_at: float, duration_s: float) -> float:
        """Return the time `duration_s` after `started_at`, a time from the possibly wrong clock of the task's node.

        If `started_at` is implausible, count from the task's creation. Return 0 if that is far in the future too.
        """
        times = (max(started_at, task.created_at, self._jumped_at), max(task.created_at, self._jumped_at))
        return next((at + duration_s for at in times if at <= self._now + duration_s), 0.0)

"""The inputs to decisions about a service's slots: its versions, its data and its tasks' nodes."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from swarmpy.manager.orchestrator.data_facts import DataFacts, UnsavedFilesLookup
from swarmpy.manager.orchestrator.healing import find_trial_slot
from swarmpy.manager.orchestrator.history import tasks_in_slot
from swarmpy.manager.orchestrator.node_facts import NodeFacts
from swarmpy.manager.orchestrator.proof import VersionProof
from swarmpy.manager.orchestrator.reboot_exits import is_caused_by_reboot
from swarmpy.manager.orchestrator.symptoms import SymptomLog, has_yet_to_listen, restarting_until
from swarmpy.manager.orchestrator.version_facts import VersionFacts
from swarmpy.manager.policy.deploy_runs import have_retries_ended, unproven_dependencies
from swarmpy.manager.policy.served_ports import previously_served_ports, served_by_task
from swarmpy.manager.policy.update_policy import trusted_at
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.networking.endpoints import TargetPort
from swarmpy.model.spec.service_spec import RestartPolicy
from swarmpy.model.states import TaskState
from swarmpy.model.workload.absence import TaskFate
from swarmpy.model.workload.hook import is_hook_job
from swarmpy.model.workload.primary import lacks_primary
from swarmpy.model.workload.restart import RestartDecision, plan_restart
from swarmpy.model.workload.rollout_progress import rollout_stage
from swarmpy.model.workload.run_once import restart_policy, runs_once
from swarmpy.model.workload.second_tries import gets_second_tries
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task
from swarmpy.util.clock import JUMP_THRESHOLD_S

_NEED_POLL_INTERVAL_S: Final = 2.0
"""How often to check on a task whose replacement depends on other tasks: it fails a check, or is presumed cut off."""
_POLLED_TASKS_PER_S: Final = 500
"""Limits the polling of a large service to this many tasks per second, since each poll plans all its waiting slots."""


class Observations(NamedTuple):
    """What a leader has seen that is not in the store.

    Attributes:
        since: the wall-clock time since which it has led, and its clock has not jumped.
        symptoms: the problems of the service's slots.
        is_silent: returns whether a node's heartbeat is overdue.
        is_failing_requests: returns whether a service's reachable replicas are failing requests, by its id.
        unsaved_files: returns the data that a node's tasks have written outside their volumes, by the node's id;
            None if that is unknown, as just after an election.
        jumped_at: when its wall clock last jumped, or 0. Waits that outlast a leader's term start again then.
    """

    since: float
    symptoms: SymptomLog
    is_silent: Callable[[str], bool]
    is_failing_requests: Callable[[str], bool]
    unsaved_files: UnsavedFilesLookup
    jumped_at: float = 0.0

    @classmethod
    def none(cls, service: Service) -> Observations:
        """Return the observations of a reader that has not been watching the service."""
        symptoms = SymptomLog(service.updated_at, is_backdated=True)
        return cls(0.0, symptoms, lambda _: False, lambda _: False, lambda _: ())


class ServiceContext:
    """A read-only view of a service and the related cluster state at the wall-clock time `now`.

    It composes `versions`, `data` and `nodes`, and builds on them for the proof, restarts and deadlines.
    Each lookup calls `view` again, because a view of the store is not valid across an await.
    """

    def __init__(self, view: Callable[[], StoreView], service: Service, now: float, observations: Observations) -> None:
        self._view, self.service, self.now = view, service, now
        self.since, self.symptoms, self._is_silent, is_failing, self._unsaved_files, self.jumped_at = observations
        self.stage = rollout_stage(service)
        self.is_job = service.spec.mode.kind.is_job
        self.versions = VersionFacts(view, service, self.stage)
        self.data = DataFacts(view, service, self.versions, self._unsaved_files)
        self.nodes = NodeFacts(
            view,
            service,
            now,
            self.versions,
            self.data,
            is_silent=self._is_silent,
            is_failing_requests=is_failing,
            jumped_at=self.jumped_at,
        )

    def tasks(self) -> Collection[Task]:
        return self._view().find(TASKS, "service_id", self.service.id)

    def count_tasks(self) -> int:
        """Return the number of the service's tasks. Unlike `tasks`, this takes constant time."""
        return self._view().count(TASKS, "service_id", self.service.id)

    def _slot_tasks(self, slot_id: SlotId) -> Sequence[Task]:
        return tasks_in_slot(self._view(), self.service.id, slot_id)

    def _peers(self) -> list[tuple[Service, Collection[Task]]]:
        """Return the other services of the stack, each with its tasks."""
        view, service = self._view(), self.service
        others = view.find(SERVICES, "stack", service.stack) if service.stack else ()
        return [(other, view.find(TASKS, "service_id", other.id)) for other in others if other.id != service.id]

    @cached_property
    def proof(self) -> VersionProof:
        def lacks_replacement(task: Task) -> bool:
            return task.is_wanted and self.nodes.is_lost(task) and not self.nodes.has_replacement(task)

        return VersionProof(
            self.service,
            self.now,
            since=self.since,
            jumped_at=self.jumped_at,
            tasks=lambda: (task for task in self.tasks() if not self.nodes.is_on_down_node(task)),
            lost_tasks=lambda: filter(lacks_replacement, self.tasks()),
            slot_tasks=self._slot_tasks,
            is_old=lambda task: self.versions.has_other_template(task.spec_version),
            is_previous=lambda task: self.versions.has_previous_template(task.spec_version),
            is_leaving=self.nodes.is_leaving,
            is_silent=self._is_silent,
            served_ports=lambda: previously_served_ports(self._view(), self.service),
        )

    @cached_property
    def lacks_primary(self) -> bool:
        return lacks_primary(self.service, self.tasks(), self.nodes.get)

    @cached_property
    def excused_until(self) -> float:
        """The latest wall-clock time at which a dependency is known to have been restarting; 0 if none was."""
        times = (restarting_until(peer, tasks, self.now, jumped_at=self.jumped_at) for peer, tasks in self._peers())
        return self.now if self.awaited_dependencies else max([self.symptoms.excused_until, *times])

    @cached_property
    def awaited_dependencies(self) -> list[str]:
        """The names of the services that this service depends on, and that have yet to listen on a port."""
        names = unproven_dependencies(self._view(), self.service)
        peers = ((peer, tasks) for peer, tasks in (self._peers() if names else ()) if peer.name in names)
        return sorted(peer.name for peer, tasks in peers if has_yet_to_listen(peer, tasks, self.now, self.jumped_at))

    @cached_property
    def dependency_awaits_repair(self) -> bool:
        """Whether another server in the service's stack is down because a program on its node is missing or broken."""
        waiting = ((peer, tasks) for peer, tasks in self._peers() if any(task.awaits_program for task in tasks))
        return any(restarting_until(peer, tasks, self.now) >= self.now for peer, tasks in waiting)

    @cached_property
    def first_served_by(self) -> Mapping[TargetPort, int]:
        """For each port, the number of the first version whose tasks listened on it.

        Only versions whose task template differs from the current template count.
        """
        is_other = self.versions.has_other_template
        others = (task for task in self.tasks() if task.ready_since and is_other(task.spec_version))
        newest_first = sorted(others, key=lambda task: -task.spec_version)
        return {port: task.spec_version for task in newest_first for port in served_by_task(task, {})}

    def stage_end(self, duration_s: float) -> float:
        """Return the wall-clock time at which the rollout's current stage will have lasted for `duration_s`.

        Time under earlier leaders counts too.
        """
        since = self.service.release.since
        return (max(since, self.jumped_at) if since <= self.now + JUMP_THRESHOLD_S else self.since) + duration_s

    def plan_restart(self, task: Task) -> RestartDecision | None:
        """Return the restart of a task that has exited on its own; None if the restart policy gives it none."""
        if self.have_retries_ended:
            return None
        policy = RestartPolicy() if self._may_start_elsewhere(task) else restart_policy(self.service, task)
        is_excused = is_caused_by_reboot(self._view(), self.service, task, self.now, self._is_silent)
        return plan_restart(task, policy, self.now, is_excused=is_excused)

    @cached_property
    def have_retries_ended(self) -> bool:
        """Whether the service is a job that gets no more retries, because its deploy has failed."""
        return self.is_job and have_retries_ended(self._view(), self.service)

    def _may_start_elsewhere(self, task: Task) -> bool:
        """Return whether a node has rejected the task of a job that runs once, and other nodes have yet to try it."""
        service = self.service
        if task.state is not TaskState.REJECTED or task.pinned_to or not runs_once(service.spec):
            return False
        return not is_hook_job(service.name) and task.restarts + 1 < len(self.nodes.eligible_ids)

    def gets_second_try(self, task: Task) -> bool:
        """Return whether a task is its slot's first of the current version, and another node could try after it."""
        if task.spec_version != self.service.spec_version or not gets_second_tries(self.service):
            return False
        return not self.proof.failed_starts(task) and any(node != task.node_id for node in self.nodes.eligible_ids)

    def next_ruling(self, tasks: Iterable[Task]) -> tuple[float, bool]:
        """Return when to decide again about failing tasks and those on down or faulty nodes.

        The second value is whether a task waits for a node that can take it over, such as one with its data.
        """
        at, awaits_data = math.inf, False
        for task in (task for task in tasks if task.occupies_node):
            ruling = self.nodes.ruling(task)
            awaits_report = self.nodes.is_on_faulty_node(task) and self._unsaved_files(task.node_id) is None
            is_polled = ruling.fate is TaskFate.AWAITS_NETWORK or task.may_need_successor or awaits_report
            at = min(at, ruling.until, self.now + self._need_poll_interval_s if is_polled else math.inf)
            awaits_data |= ruling.fate is TaskFate.AWAITS_DATA or self.nodes.is_on_faulty_node(task)
        return at, awaits_data

    @cached_property
    def _need_poll_interval_s(self) -> float:
        return max(_NEED_POLL_INTERVAL_S, self.count_tasks() / _POLLED_TASKS_PER_S)

    @cached_property
    def trial_slot(self) -> SlotId | None:
        """The only slot whose unhealthy task may get a successor now; None if any may."""
        nodes = self.nodes
        can_try = (task for task in nodes.replicas() if not task.pinned_to or nodes.takes_tasks(task.pinned_to))
        reachable = (task for task in can_try if not nodes.is_on_down_node(task))
        return find_trial_slot(reachable, self._slot_tasks, self.now)

    def trusted_at(self, task: Task) -> float:
        """Return the wall-clock time from which a ready task is trusted enough to stop its predecessors."""
        return trusted_at(self.service, self.versions.get(task.spec_version), task, self.now)

    def created_at(self, task: Task) -> float:
        """Return the task's creation time, or the time of its last status if the creation time is in the future."""
        return task.created_at if task.created_at <= self.now + JUMP_THRESHOLD_S else task.status_at

    def deadline(self, started_at: float, duration_s: float) -> float:
        """Return the wall-clock deadline `duration_s` after `started_at`, allowing for clock jumps since then."""
        is_plausible = started_at <= self.now + JUMP_THRESHOLD_S  # tasks created together get slightly increasing times
        return max(started_at if is_plausible else 0.0, self.since) + duration_s

"""The inputs to decisions about a service's slots: its spec, its task templates and its tasks' nodes."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from swarmpy.clock import JUMP_THRESHOLD_S
from swarmpy.manager.orchestrator.healing import find_trial_slot
from swarmpy.manager.orchestrator.history import tasks_in_slot
from swarmpy.manager.orchestrator.proof import VersionProof
from swarmpy.manager.orchestrator.reboot_exits import is_caused_by_reboot
from swarmpy.manager.orchestrator.symptoms import SymptomLog, restarting_until
from swarmpy.manager.policy import overlap
from swarmpy.manager.policy.deploy_runs import have_retries_ended
from swarmpy.manager.policy.served_ports import previously_served_ports, served_by_task
from swarmpy.manager.policy.task_template import find_rollback_version, template_key
from swarmpy.manager.policy.update_policy import PAUSED, active_policy, prefers_start_first, trusted_at
from swarmpy.manager.store.protections import awaits_protections
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.affinity import VolumeNodeAffinity
from swarmpy.manager.volumes.groups import placement_affinity, stays_with_volumes
from swarmpy.model.absence import UNAFFECTED, FateDecision, SlotData, TaskFate, rule_on_task
from swarmpy.model.desired_slots import explain_placement_mismatch, is_shutting_down
from swarmpy.model.endpoints import TargetPort
from swarmpy.model.hook import is_hook_job
from swarmpy.model.host_programs import ProgramFault, describe_faults
from swarmpy.model.node import Node, is_reachable
from swarmpy.model.required_capabilities import blocking_faults, evicting_faults
from swarmpy.model.restart import RestartDecision, plan_restart
from swarmpy.model.rollout_progress import is_canary, is_retired, is_update_open, requested_action, rollout_stage
from swarmpy.model.rollout_status import RolloutAction, RolloutStage
from swarmpy.model.run_once import restart_policy, runs_once
from swarmpy.model.second_tries import gets_second_tries
from swarmpy.model.service import Service, ServiceVersion, version_id
from swarmpy.model.slot_id import SlotId
from swarmpy.model.spec import Placement, RestartPolicy, TaskSpec
from swarmpy.model.states import RestartCondition, Runtime, TaskState, UpdateOrder, UpdateState
from swarmpy.model.task import Task
from swarmpy.model.unsaved_files import UnsavedFiles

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
    """

    since: float
    symptoms: SymptomLog
    is_silent: Callable[[str], bool]
    is_failing_requests: Callable[[str], bool]
    unsaved_files: Callable[[str], Sequence[UnsavedFiles] | None]

    @classmethod
    def none(cls, service: Service) -> Observations:
        """Return the observations of a reader that has not been watching the service."""
        symptoms = SymptomLog(service.updated_at, is_backdated=True)
        return cls(0.0, symptoms, lambda _: False, lambda _: False, lambda _: ())


class ServiceContext:
    """A read-only view of a service and the related cluster state at the wall-clock time `now`.

    Each lookup calls `view` again, because a view of the store is not valid across an await.
    """

    def __init__(self, view: Callable[[], StoreView], service: Service, now: float, observations: Observations) -> None:
        self._view, self.service, self.now = view, service, now
        self.since, self.symptoms, self._is_silent, self._is_failing_requests, self._unsaved_files = observations
        self.stage = rollout_stage(service)
        self.is_job = service.spec.mode.kind.is_job
        self._is_gated = self.stage.is_gated
        self._data: dict[str, SlotData] = {}
        self._rulings: dict[tuple[str, TaskState, TaskState], FateDecision] = {}
        self._differs: dict[int, bool] = {}
        self._is_previous: dict[int, bool] = {}
        self._fits: dict[str, bool] = {}

    def node(self, node_id: str) -> Node | None:
        return self._view().get(NODES, node_id)

    def nodes(self) -> Collection[Node]:
        return self._view().all(NODES)

    def tasks(self) -> Collection[Task]:
        return self._view().find(TASKS, "service_id", self.service.id)

    def count_tasks(self) -> int:
        """Return the number of the service's tasks. Unlike `tasks`, this takes constant time."""
        return self._view().count(TASKS, "service_id", self.service.id)

    def _slot_tasks(self, slot_id: SlotId) -> Sequence[Task]:
        return tasks_in_slot(self._view(), self.service.id, slot_id)

    def _version(self, number: int) -> ServiceVersion | None:
        return self._view().get(SERVICE_VERSIONS, version_id(self.service.id, number))

    def _peers(self) -> list[tuple[Service, Collection[Task]]]:
        """Return the other services of the stack, each with its tasks."""
        view, service = self._view(), self.service
        others = view.find(SERVICES, "stack", service.stack) if service.stack else ()
        return [(other, view.find(TASKS, "service_id", other.id)) for other in others if other.id != service.id]

    @cached_property
    def proof(self) -> VersionProof:
        def lacks_replacement(task: Task) -> bool:
            return task.is_wanted and self.is_lost(task) and not self._has_replacement(task)

        return VersionProof(
            self.service,
            self.now,
            since=self.since,
            tasks=lambda: (task for task in self.tasks() if not self.is_on_down_node(task)),
            lost_tasks=lambda: filter(lacks_replacement, self.tasks()),
            slot_tasks=self._slot_tasks,
            is_old=lambda task: self.has_other_template(task.spec_version),
            is_previous=lambda task: self._has_previous_template(task.spec_version),
            is_leaving=self.is_leaving,
            is_silent=self._is_silent,
            served_ports=lambda: previously_served_ports(self._view(), self.service),
        )

    @cached_property
    def excused_until(self) -> float:
        """The latest wall-clock time at which a dependency is known to have been restarting; 0 if none was."""
        times = (restarting_until(peer, tasks, self.now) for peer, tasks in self._peers())
        return max([self.symptoms.excused_until, *times])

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
        others = (task for task in self.tasks() if task.ready_since and self.has_other_template(task.spec_version))
        newest_first = sorted(others, key=lambda task: -task.spec_version)
        return {port: task.spec_version for task in newest_first for port in served_by_task(task, {})}

    @property
    def is_paused(self) -> bool:
        """Whether the update to the present spec is paused."""
        status = self.service.update_status
        is_current = status.started_at == self.service.updated_at
        return (status.state in PAUSED and is_current) or requested_action(self.service) is RolloutAction.PAUSE

    @property
    def has_rollout_stages(self) -> bool:
        """Whether the service's rollout policy asks for more than a rolling update."""
        spec = self.service.spec
        return not spec.mode.kind.is_job and (
            spec.release.has_canary or spec.release.has_limits or spec.release.before_update is not None
        )

    @cached_property
    def awaits_first_stage(self) -> bool:
        """Whether the first stage of the current version's rollout has yet to be chosen. No slot changes until then.

        A policy that is added after an update has begun applies from the next version on.
        """
        service = self.service
        if service.release.spec_version == service.spec_version:
            return False
        if service.release.stage is not RolloutStage.NONE:
            return True
        if not self.has_rollout_stages or service.update_status.state is not UpdateState.NONE or service.moves:
            return False
        return service.spec_version > 1 or service.spec.release.before_update is not None

    @cached_property
    def previous_version(self) -> int:
        """The number of the version that a rollback would restore; 0 if there is none."""
        service = self.service
        if service.previous_spec is None:
            return 0
        versions = [version for number in range(1, service.spec_version + 1) if (version := self._version(number))]
        found = find_rollback_version(service, versions)
        return 0 if found is None or found.number == service.spec_version else found.number

    def stage_end(self, duration_s: float) -> float:
        """Return the wall-clock time at which the rollout's current stage will have lasted for `duration_s`.

        Time under earlier leaders counts too.
        """
        since = self.service.release.since
        return (since if since <= self.now + JUMP_THRESHOLD_S else self.since) + duration_s

    def plan_restart(self, task: Task) -> RestartDecision | None:
        """Return the restart of a task that has exited on its own; None if the restart policy gives it none."""
        if awaits_protections(self._view()):  # COMPAT(0.10.0)
            return plan_restart(task, restart_policy(self.service, task), self.now)
        if self.have_retries_ended:
            return None
        policy = RestartPolicy() if self._may_start_elsewhere(task) else restart_policy(self.service, task)
        is_excused = is_caused_by_reboot(self._view(), self.service, task, self.now, self._is_silent)
        return plan_restart(task, policy, self.now, is_excused=is_excused)

    @cached_property
    def have_retries_ended(self) -> bool:
        """Whether the service is a job that gets no more retries, because its deploy has failed."""
        if not self.is_job or awaits_protections(self._view()):  # COMPAT(0.10.0)
            return False
        return have_retries_ended(self._view(), self.service)

    def _may_start_elsewhere(self, task: Task) -> bool:
        """Return whether a node has rejected the task of a job that runs once, and other nodes have yet to try it."""
        service = self.service
        if task.state is not TaskState.REJECTED or task.pinned_to or not runs_once(service.spec):
            return False
        return not is_hook_job(service.name) and task.restarts + 1 < len(self.eligible_node_ids)

    def gets_second_try(self, task: Task) -> bool:
        """Return whether a task is its slot's first of the current version, and another node could try after it."""
        if task.spec_version != self.service.spec_version or not gets_second_tries(self.service):
            return False
        if awaits_protections(self._view(), self.service.spec):  # COMPAT(0.10.0)
            return False
        return not self.proof.failed_starts(task) and any(node_id != task.node_id for node_id in self.eligible_node_ids)

    @cached_property
    def eligible_node_ids(self) -> frozenset[str]:
        """The nodes that take new tasks and meet the service's placement, whether or not they have capacity."""
        return frozenset(node.id for node in self.nodes() if node.takes_tasks and self.fits_placement(node.id))

    def is_lost(self, task: Task) -> bool:
        """Return whether the task's node is down or removed, and the swarm has given up the task."""
        return self.ruling(task).is_given_up

    def live_tasks(self, tasks: Iterable[Task]) -> list[Task]:
        """Return the tasks that are meant to run and are not lost."""
        return [task for task in tasks if task.is_wanted and not self.is_lost(task)]

    def is_leaving(self, task: Task) -> bool:
        """Return whether a task that is not lost must leave its node, which is drained, cordoned or faulty."""
        must_move = self.is_on_drained_node(task) or self.moves_for_reboot(task) or self.moves_for_fault(task)
        return must_move and not self.is_lost(task)

    def is_on_drained_node(self, task: Task) -> bool:
        return (node := self.node(task.node_id)) is not None and node.is_drained

    def moves_for_fault(self, task: Task) -> bool:
        """Return whether a task leaves a node whose disk or containerd does not work.

        It stays if it has data there, if it could not run again, or if no other node is better.
        """
        if not self.is_on_faulty_node(task) or not task.slot or self.is_job:
            return False
        if self.service.spec.restart.condition is RestartCondition.NONE and task.state >= TaskState.STARTING:
            return False
        return self._has_working_node and not self._has_local_data(task)

    def is_on_faulty_node(self, task: Task) -> bool:
        """Return whether the task's node is up, and has a fault that harms the task even while it runs."""
        return bool(self._evicting_faults(task))

    def _evicting_faults(self, task: Task) -> list[ProgramFault]:
        node = self.node(task.node_id)
        if node is None or node.is_down or not node.description.program_faults:
            return []
        return evicting_faults(node.description.program_faults, self.service.spec.task)

    @cached_property
    def _has_working_node(self) -> bool:
        candidates = (node.id for node in self.nodes() if node.takes_tasks and self.fits_placement(node.id))
        return not all(map(self.needs_repair, candidates))

    def _has_local_data(self, task: Task) -> bool:
        """Data counts even if the task may leave it behind on a down node, because a fault may end in a moment."""
        reported = self._unsaved_files(task.node_id)
        if reported is None and task.state >= TaskState.STARTING:
            return True
        unsaved = (files for files in reported or () if files.task_id == task.id)
        if any(files.unacknowledged(self.service.acknowledged_files) for files in unsaved):
            return True
        affinity = placement_affinity(self._view(), task)
        here = (claim for claim in affinity.claims if claim.node_id == task.node_id)
        return bool(affinity.binding) or not all(claim.is_known_remote for claim in here)

    def moves_for_reboot(self, task: Task) -> bool:
        """Return whether a task must move only because its node is cordoned, as for a reboot.

        A task that is tied to volumes on that node does not move.
        """
        node = self.node(task.node_id)
        if node is None or not node.is_cordoned or node.is_drained or not task.slot:
            return False
        version = self._version(task.spec_version)
        return version is None or not stays_with_volumes(self._view(), version)

    def ruling(self, task: Task) -> FateDecision:
        """Return what happens to a task, such as waiting or being replaced, if its node is down or removed."""
        node = self.node(task.node_id)
        if not task.node_id or is_reachable(node):
            return UNAFFECTED
        # The key includes the states, because a plan also asks about a task as it would be after the plan's actions.
        key = task.id, task.state, task.desired_state
        if key not in self._rulings:
            self._rulings[key] = self._rule_on(task, node)
        return self._rulings[key]

    def _rule_on(self, task: Task, node: Node | None) -> FateDecision:
        spec, data = self.service.spec, SlotData.NONE if node is None else self._slot_data(task)
        ruling = rule_on_task(spec, task, node, self.now, data=data)
        if ruling.fate is TaskFate.AWAITS_NETWORK and self._is_needed(task):
            return rule_on_task(spec, task, node, self.now, data=data, is_needed=True)
        return ruling

    def next_ruling(self, tasks: Iterable[Task]) -> tuple[float, bool]:
        """Return when to decide again about failing tasks and those on down or faulty nodes.

        The second value is whether a task waits for a node that can take it over, such as one with its data.
        """
        at, awaits_data = math.inf, False
        for task in (task for task in tasks if task.occupies_node):
            ruling = self.ruling(task)
            awaits_report = self.is_on_faulty_node(task) and self._unsaved_files(task.node_id) is None
            is_polled = ruling.fate is TaskFate.AWAITS_NETWORK or task.may_need_successor or awaits_report
            at = min(at, ruling.until, self.now + self._need_poll_interval_s if is_polled else math.inf)
            awaits_data |= ruling.fate is TaskFate.AWAITS_DATA or self.is_on_faulty_node(task)
        return at, awaits_data

    @cached_property
    def _need_poll_interval_s(self) -> float:
        return max(_NEED_POLL_INTERVAL_S, self.count_tasks() / _POLLED_TASKS_PER_S)

    def is_held_by_directory(self, task: Task) -> bool:
        """Return whether the successor of a task would wait for the node that has its local directory."""
        affinity = placement_affinity(self._view(), task, self._version(self.service.spec_version))
        return any(claim.is_local for claim in affinity.binding)

    def _slot_data(self, task: Task) -> SlotData:
        """Return whether the successor of a task would need the data on the task's node."""
        if task.id not in self._data:
            version = self._version(self.replacement_version(task))
            affinity = VolumeNodeAffinity() if version is None else placement_affinity(self._view(), task, version)
            if any(claim.is_released and claim.task_id == task.id for claim in affinity.claims):
                self._data[task.id] = SlotData.ABANDONED
            elif affinity.binding and affinity.binding[0].node_id == task.node_id:
                self._data[task.id] = SlotData.REQUIRED
            else:
                self._data[task.id] = SlotData.NONE
        return self._data[task.id]

    def _is_needed(self, task: Task) -> bool:
        """Return whether to replace a task whose node is unreachable, but presumed to be still running."""
        is_unproven = not task.is_endpoint or is_canary(self.service, task)
        # A slot that is being updated follows the update's rules, and must count against the update's parallelism.
        is_being_updated = self.is_outdated(task) and not self.is_paused
        return (
            (task.slot_id == self._first_slot_to_replace and self._is_replica(task))
            or (is_unproven and is_update_open(self.service))  # the update would reach its deadline first
            or self._are_requests_failing
            or (self._has_replacement(task) and not is_being_updated)
        )

    def _has_replacement(self, task: Task) -> bool:
        later = (other for other in self._slot_tasks(task.slot_id) if other.created_at > task.created_at)
        is_replica = self._is_replica(task)
        return any(
            other.desired_state <= TaskState.RUNNING and self._is_replica(other) is is_replica for other in later
        )

    def _holds_slot(self, task: Task) -> bool:
        """Return whether a task is meant to run, or is its slot's newest task and its exit is still to be handled."""
        if task.is_wanted or task.desired_state > TaskState.RUNNING:
            return task.is_wanted
        return all(other.created_at <= task.created_at for other in self._slot_tasks(task.slot_id))

    def _is_replica(self, task: Task) -> bool:
        """Return whether a task is a regular replica, rather than a canary or a task that a rollout has retired."""
        return not is_canary(self.service, task) and not is_retired(self.service, task)

    @cached_property
    def _are_requests_failing(self) -> bool:
        return self._is_failing_requests(self.service.id)

    @cached_property
    def _first_slot_to_replace(self) -> SlotId | None:
        """The slot to replace first if all replicas are on down nodes; None if any replica is on a node that is up."""
        replicas = [task for task in self.tasks() if self._holds_slot(task) and self._is_replica(task)]
        if not all(map(self.is_on_down_node, replicas)):
            return None
        return min((task.slot_id for task in replicas if self._slot_data(task) is not SlotData.REQUIRED), default=None)

    @cached_property
    def trial_slot(self) -> SlotId | None:
        """The only slot whose unhealthy task may get a successor now; None if any may."""
        replicas = (task for task in self.tasks() if self._holds_slot(task) and self._is_replica(task))
        can_try = (task for task in replicas if not task.pinned_to or self._takes_tasks(task.pinned_to))
        reachable = (task for task in can_try if not self.is_on_down_node(task))
        return find_trial_slot(reachable, self._slot_tasks, self.now)

    def _takes_tasks(self, node_id: str) -> bool:
        return (node := self.node(node_id)) is not None and node.takes_tasks

    def eviction_reason(self, task: Task) -> str:
        """Return the stop reason for a task whose node is down, removed, faulty or being drained."""
        node = self.node(task.node_id)
        if node is None:
            return f"node {task.node_id} was removed"
        if node.is_down:
            return f"node {node.name} is down"
        if not node.is_drained and (faults := self._evicting_faults(task)):
            return f"on node {node.name}, {describe_faults(faults)}"
        return f"node {node.name} is {node.cordon_reason if self.moves_for_reboot(task) else 'drained'}"

    @cached_property
    def _moves(self) -> Mapping[str, str]:
        """The target node of each task being rebalanced, by task id; empty while the rebalance is paused."""
        return {} if self.is_paused or self._is_gated else {move.task_id: move.node_id for move in self.service.moves}

    @cached_property
    def _moving_slots(self) -> frozenset[int]:
        return frozenset(move.slot for move in self.service.moves)

    def is_moving(self, task: Task) -> bool:
        """Return whether the task is being rebalanced to a node that still accepts tasks."""
        return task.id in self._moves and self._takes_tasks(self._moves[task.id])

    @property
    def monitors_new_slots(self) -> bool:
        """Whether the update also monitors tasks in new slots.

        It must if the service was scaled to zero, since it then has no task to replace.
        """
        return self.service.scales_to_zero and is_update_open(self.service)

    def is_in_rollout(self, task: Task) -> bool:
        """Return whether the task's slot takes part in the current rollout. In a rebalance, only the moved slots do."""
        return not self.service.moves or task.slot in self._moving_slots

    def replacement_reason(self, task: Task, number: int) -> str:
        """Return the stop reason for an outdated task that is replaced by one of version `number`."""
        return "moved to another node" if self.is_moving(task) else f"replaced by version {number}"

    def is_outdated(self, task: Task) -> bool:
        """Return whether the task must be replaced, because its template has changed or it must move to another node.

        If only the placement changed, the task stays as long as its node is still eligible. No task is outdated until
        a rollout has been approved.
        """
        if self._is_gated:
            return False
        if self.is_moving(task):
            return True
        number = task.spec_version
        if number == self.desired_version(task.iteration):
            return False
        return self.has_other_template(number) or not self.fits_placement(task.node_id)

    def has_other_template(self, number: int) -> bool:
        """Return whether a version differs from the current one in more than the nodes that it may run on."""
        differs = self._differs.get(number)
        if differs is None:
            differs = self._differs[number] = _templates_differ(
                self._version(number), self._version(self.service.spec_version)
            )
        return differs

    def _has_previous_template(self, number: int) -> bool:
        if number not in self._is_previous:
            previous = self._version(self.previous_version)
            self._is_previous[number] = not _templates_differ(self._version(number), previous)
        return self._is_previous[number]

    def fits_placement(self, node_id: str) -> bool:
        fits = self._fits.get(node_id)
        if fits is None:
            node = self.node(node_id)
            fits = node is not None and explain_placement_mismatch(self.service.spec.task.placement, node) is None
            self._fits[node_id] = fits
        return fits

    def replacement_version(self, task: Task) -> int:
        """Return the service version for a replacement of `task`.

        That is the task's own version for a canary, and while the update is paused.
        """
        if self._is_gated:
            return task.spec_version if is_canary(self.service, task) else self.service.release.stable_version
        return task.spec_version if self.is_paused else self.desired_version(task.iteration)

    def desired_version(self, iteration: int) -> int:
        """Return the version number for new tasks. A job run keeps the version it started with.

        Until a rollout is approved, that is the stable version: 0 for a new service, which gets no task yet.
        """
        if self._is_gated:
            return self.service.release.stable_version
        run = self.service.run(iteration) if iteration else None
        return self.service.spec_version if run is None else run.spec_version

    def placement(self, iteration: int) -> Placement:
        """Return the placement settings for new tasks.

        They are normally the service's current settings. A job's run keeps the settings that it started with, and the
        stable version's settings apply until a rollout is approved.
        """
        return self._template_for_new_tasks(iteration).placement

    def _template_for_new_tasks(self, iteration: int) -> TaskSpec:
        version = self._version(self.desired_version(iteration)) if iteration or self._is_gated else None
        return self.service.spec.task if version is None else version.task

    def is_stop_first(self, task: Task) -> bool:
        """Return whether an outdated task must stop before its replacement starts."""
        if not prefers_start_first(self.service):
            return active_policy(self.service).order is UpdateOrder.STOP_FIRST
        # A process that ignores the `PORT` environment variable binds its target port on the host. A replacement on the
        # same node could not bind that port too.
        is_process = self.service.spec.task.runtime is Runtime.PROCESS and not task.networks
        return is_process and any(port.port == port.target for port in task.host_ports)

    def is_exclusive(self, task: Task) -> bool:
        return overlap.is_exclusive(self.service, self._version(task.spec_version))

    def must_not_overlap(self, task: Task) -> bool:
        if awaits_protections(self._view(), self.service.spec):  # COMPAT(0.10.0)
            return self.is_exclusive(task)
        return overlap.must_not_overlap(self.service, self._version(task.spec_version), task)

    def is_on_available_node(self, task: Task) -> bool:
        """Return whether the task, running or not, is assigned to a node that accepts new tasks."""
        node = self.node(task.node_id)
        return node is not None and node.takes_tasks and not is_shutting_down(node)

    def is_on_down_node(self, task: Task) -> bool:
        """Return whether the task's node is down, so that the task's status may be stale.

        A task stays on such a node if no other node can take it.
        """
        node = self.node(task.node_id)
        return node is not None and node.is_down

    def is_on_silent_node(self, task: Task) -> bool:
        """Return whether the task's node is down, or its heartbeat is overdue."""
        return self.is_on_down_node(task) or self._is_silent(task.node_id)

    def needs_repair(self, node_id: str) -> bool:
        """Return whether a node cannot start this service's new tasks, because a program is missing or broken.

        That program may be swarmpy itself, if the node's release is too old.
        """
        node = self.node(node_id)
        if node is not None and not node.is_down and node.description.is_outdated:
            return True
        faults = () if node is None or node.is_down else node.description.program_faults
        return bool(faults and blocking_faults(faults, self._template_for_new_tasks(0)))

    def awaits_repair(self, task: Task) -> bool:
        """Return whether a missing or broken program on its node keeps a task from becoming ready.

        The task's deadlines do not run meanwhile. A task that has started counts too, since its health check may need
        the program.
        """
        is_starting = task.is_wanted and not task.ready
        return task.has_program_fault or (is_starting and self.needs_repair(task.node_id))

    def trusted_at(self, task: Task) -> float:
        """Return the wall-clock time from which a ready task is trusted enough to stop its predecessors."""
        return trusted_at(self.service, self._version(task.spec_version), task, self.now)

    def created_at(self, task: Task) -> float:
        """Return the task's creation time, or the time of its last status if the creation time is in the future."""
        return task.created_at if task.created_at <= self.now + JUMP_THRESHOLD_S else task.status_at

    def deadline(self, started_at: float, duration_s: float) -> float:
        """Return the wall-clock deadline `duration_s` after `started_at`, allowing for clock jumps since then."""
        is_plausible = (
            started_at <= self.now + JUMP_THRESHOLD_S
        )  # tolerance: tasks created together get slightly increasing times
        return max(started_at if is_plausible else 0.0, self.since) + duration_s

    def is_stopping(self, task: Task) -> bool:
        """Return whether a task was asked to stop but may still be running."""
        return task.desired_state > TaskState.RUNNING and task.occupies_node and not self.is_lost(task)

    def stop_timeout_s(self, tasks: Iterable[Task]) -> float:
        """Return the longest drain timeout plus stop grace period among the tasks, in seconds; 0 if there are none."""
        versions = (self._version(task.spec_version) for task in tasks)
        containers = (version.task.container for version in versions if version is not None)
        return max((container.drain_timeout_s + container.stop_grace_period_s for container in containers), default=0.0)


def _templates_differ(old: ServiceVersion | None, new: ServiceVersion | None) -> bool:
    if old is None or new is None:
        return True
    return template_key(old) != template_key(new)

"""The nodes of a service's tasks: their condition, and which tasks are lost with them or must leave them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import cached_property

from swarmpy.manager.orchestrator.data_facts import DataFacts
from swarmpy.manager.orchestrator.history import tasks_in_slot
from swarmpy.manager.orchestrator.version_facts import VersionFacts
from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.groups import stays_with_volumes
from swarmpy.manager.volumes.kept_files import stays_with_files
from swarmpy.model.cluster.host_programs import ProgramFault, describe_faults
from swarmpy.model.cluster.node import Node, is_reachable
from swarmpy.model.placement.desired_slots import is_shutting_down
from swarmpy.model.placement.required_capabilities import blocking_faults, evicting_faults
from swarmpy.model.states import RestartCondition, TaskState
from swarmpy.model.workload.absence import UNAFFECTED, FateDecision, SlotData, TaskFate, rule_on_task
from swarmpy.model.workload.rollout_progress import is_canary, is_retired, is_update_open
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task


class NodeFacts:
    """Tells what the condition of each node means for the service's tasks at the wall-clock time `now`."""

    def __init__(
        self,
        view: Callable[[], StoreView],
        service: Service,
        now: float,
        versions: VersionFacts,
        data: DataFacts,
        *,
        is_silent: Callable[[str], bool],
        is_failing_requests: Callable[[str], bool],
        jumped_at: float,
    ) -> None:
        self._view, self._service, self._now, self._versions, self._data = view, service, now, versions, data
        self._is_silent, self._is_failing_requests = is_silent, is_failing_requests
        self._jumped_at = jumped_at
        self._rulings: dict[tuple[str, TaskState, TaskState], FateDecision] = {}

    def get(self, node_id: str) -> Node | None:
        return self._view().get(NODES, node_id)

    def all(self) -> Collection[Node]:
        return self._view().all(NODES)

    @cached_property
    def eligible_ids(self) -> frozenset[str]:
        """The nodes that take new tasks and meet the service's placement, whether or not they have capacity."""
        return frozenset(node.id for node in self.all() if node.takes_tasks and self._versions.fits_placement(node.id))

    def takes_tasks(self, node_id: str) -> bool:
        return (node := self.get(node_id)) is not None and node.takes_tasks

    def is_on_available_node(self, task: Task) -> bool:
        """Return whether the task, running or not, is assigned to a node that accepts new tasks."""
        node = self.get(task.node_id)
        return node is not None and node.takes_tasks and not is_shutting_down(node)

    def is_on_drained_node(self, task: Task) -> bool:
        return (node := self.get(task.node_id)) is not None and node.is_drained

    def is_on_down_node(self, task: Task) -> bool:
        """Return whether the task's node is down, so that the task's status may be stale.

        A task stays on such a node if no other node can take it.
        """
        node = self.get(task.node_id)
        return node is not None and node.is_down

    def is_on_silent_node(self, task: Task) -> bool:
        """Return whether the task's node is down, or its heartbeat is overdue."""
        return self.is_on_down_node(task) or self._is_silent(task.node_id)

    def is_on_faulty_node(self, task: Task) -> bool:
        """Return whether the task's node is up, and has a fault that harms the task even while it runs."""
        return bool(self._evicting_faults(task))

    def _evicting_faults(self, task: Task) -> list[ProgramFault]:
        node = self.get(task.node_id)
        if node is None or node.is_down or not node.description.program_faults:
            return []
        return evicting_faults(node.description.program_faults, self._service.spec.task)

    def needs_repair(self, node_id: str) -> bool:
        """Return whether a node cannot start this service's new tasks, because a program is missing or broken.

        That program may be swarmpy itself, if the node's release is too old.
        """
        node = self.get(node_id)
        if node is not None and not node.is_down and node.description.is_outdated:
            return True
        faults = () if node is None or node.is_down else node.description.program_faults
        return bool(faults and blocking_faults(faults, self._versions.template_for_new_tasks(0)))

    def awaits_repair(self, task: Task) -> bool:
        """Return whether a missing or broken program on its node keeps a task from becoming ready.

        The task's deadlines do not run meanwhile. A task that has started counts too, since its health check may need
        the program.
        """
        is_starting = task.is_wanted and not task.ready
        return task.has_program_fault or (is_starting and self.needs_repair(task.node_id))

    @cached_property
    def _has_working_node(self) -> bool:
        candidates = (node.id for node in self.all() if node.takes_tasks and self._versions.fits_placement(node.id))
        return not all(map(self.needs_repair, candidates))

    def is_lost(self, task: Task) -> bool:
        """Return whether the task's node is down or removed, and the swarm has given up the task."""
        return self.ruling(task).is_given_up

    def live_tasks(self, tasks: Iterable[Task]) -> list[Task]:
        """Return the tasks that are meant to run and are not lost."""
        return [task for task in tasks if task.is_wanted and not self.is_lost(task)]

    def is_stopping(self, task: Task) -> bool:
        """Return whether a task was asked to stop but may still be running."""
        return task.desired_state > TaskState.RUNNING and task.occupies_node and not self.is_lost(task)

    def is_leaving(self, task: Task) -> bool:
        """Return whether a task that is not lost must leave its node, which is drained, cordoned or faulty."""
        must_move = self.is_on_drained_node(task) or self.moves_for_reboot(task) or self.moves_for_fault(task)
        return must_move and not self.is_lost(task)

    def moves_for_fault(self, task: Task) -> bool:
        """Return whether a task leaves a node whose disk or containerd does not work.

        It stays if it has data there, if it could not run again, or if no other node is better. Any data counts,
        because a fault may end in a moment.
        """
        if not self.is_on_faulty_node(task) or not task.slot or self._service.spec.mode.kind.is_job:
            return False
        if self._service.spec.restart.condition is RestartCondition.NONE and task.state >= TaskState.STARTING:
            return False
        return self._has_working_node and not self._data.has_local_data(task)

    def moves_for_reboot(self, task: Task) -> bool:
        """Return whether a task must move only because its node is cordoned, as for a reboot.

        A task that is tied to data on that node does not move.
        """
        node = self.get(task.node_id)
        if node is None or not node.is_cordoned or node.is_drained or not task.slot:
            return False
        if stays_with_files(self._view(), task):
            return False
        version = self._versions.get(task.spec_version)
        return version is None or not stays_with_volumes(self._view(), version)

    def eviction_reason(self, task: Task) -> str:
        """Return the stop reason for a task whose node is down, removed, faulty or being drained."""
        node = self.get(task.node_id)
        if node is None:
            return f"node {task.node_id} was removed"
        if node.is_down:
            return f"node {node.name} is down"
        if not node.is_drained and (faults := self._evicting_faults(task)):
            return f"on node {node.name}, {describe_faults(faults)}"
        return f"node {node.name} is {node.cordon_reason if self.moves_for_reboot(task) else 'drained'}"

    def ruling(self, task: Task) -> FateDecision:
        """Return what happens to a task, such as waiting or being replaced, if its node is down or removed."""
        node = self.get(task.node_id)
        if not task.node_id or is_reachable(node):
            return UNAFFECTED
        # The key includes the states, because a plan also asks about a task as it would be after the plan's actions.
        key = task.id, task.state, task.desired_state
        if key not in self._rulings:
            self._rulings[key] = self._rule_on(task, node)
        return self._rulings[key]

    def _rule_on(self, task: Task, node: Node | None) -> FateDecision:
        data = SlotData.NONE if node is None else self._data.slot_data(task)
        ruling = rule_on_task(self._service, task, node, self._now, data=data, jumped_at=self._jumped_at)
        if ruling.fate is TaskFate.AWAITS_NETWORK and self._is_needed(task):
            return rule_on_task(self._service, task, node, self._now, data=data, is_needed=True)
        return ruling

    def _is_needed(self, task: Task) -> bool:
        """Return whether to replace a task whose node is unreachable, but presumed to be still running."""
        is_unproven = not task.is_endpoint or is_canary(self._service, task)
        # A slot that is being updated follows the update's rules, and must count against the update's parallelism.
        is_being_updated = self._versions.is_outdated(task) and not self._versions.is_paused
        return (
            (task.slot_id == self._first_slot_to_replace and self._is_replica(task))
            or (is_unproven and is_update_open(self._service))  # the update would reach its deadline first
            or self._are_requests_failing
            or (self.has_replacement(task) and not is_being_updated)
        )

    def has_replacement(self, task: Task) -> bool:
        later = (other for other in self._slot_of(task) if other.created_at > task.created_at)
        is_replica = self._is_replica(task)
        return any(
            other.desired_state <= TaskState.RUNNING and self._is_replica(other) is is_replica for other in later
        )

    def _slot_of(self, task: Task) -> Sequence[Task]:
        return tasks_in_slot(self._view(), self._service.id, task.slot_id)

    def replicas(self) -> Iterator[Task]:
        """Return the regular replicas that hold their slots."""
        tasks = self._view().find(TASKS, "service_id", self._service.id)
        return (task for task in tasks if self._holds_slot(task) and self._is_replica(task))

    def _holds_slot(self, task: Task) -> bool:
        """Return whether a task is meant to run, or is its slot's newest task and its exit is still to be handled."""
        if task.is_wanted or task.desired_state > TaskState.RUNNING:
            return task.is_wanted
        return all(other.created_at <= task.created_at for other in self._slot_of(task))

    def _is_replica(self, task: Task) -> bool:
        """Return whether a task is a regular replica, rather than a canary or a task that a rollout has retired."""
        return not is_canary(self._service, task) and not is_retired(self._service, task)

    @cached_property
    def _are_requests_failing(self) -> bool:
        return self._is_failing_requests(self._service.id)

    @cached_property
    def _first_slot_to_replace(self) -> SlotId | None:
        """The slot to replace first if all replicas are on down nodes; None if any replica is on a node that is up."""
        replicas = list(self.replicas())
        if not all(map(self.is_on_down_node, replicas)):
            return None
        movable = (task for task in replicas if self._data.slot_data(task) is not SlotData.REQUIRED)
        return min((task.slot_id for task in movable), default=None)

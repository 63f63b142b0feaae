"""Planning of the next action in a series of reboots, from the `reboot` field of each node. Pure.

One node at a time leaves the queue, and its field is cleared at the end:

    step        the node's tasks                               the step ends when
    queued      are untouched                                  the arbiter lets it begin
    waiting     are untouched                                  the managers and the services can do without the node
    draining    move away, unless their data is here           no more can move, and the above still holds
    stopping    all stop; those with data wait for this node   none is left
    rebooting                                                  the node reports another boot ID
    recovering  return                                         the managers and the replicas are back

The scheduler, the orchestrator and the enforcer read the step, so this module touches no task. There is no lock apart
from the field, so a node that is removed holds up no other. An order names the boot that it ends, so any leader may
repeat it. A node that refuses or ignores the order is `failed`: it gets its tasks back, and the queue is paused.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

from msgspec.structs import replace

from swarmpy.manager.alerts.replicas import count_replicas
from swarmpy.manager.membership.group import responsive_members
from swarmpy.manager.membership.restarts import HandOver, may_restart
from swarmpy.manager.operations import holds
from swarmpy.manager.operations.waits import Operations, describe_blocker
from swarmpy.manager.raft.types import RaftStatus
from swarmpy.manager.store.tables import MANAGERS, NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView, cluster_spec
from swarmpy.manager.volumes.affinity import affinity_of
from swarmpy.manager.volumes.groups import placement_affinity, stays_with_volumes
from swarmpy.manager.volumes.kept_files import stays_with_files
from swarmpy.manager.volumes.location import services_with_data
from swarmpy.model.cluster.host_programs import ProgramFault, ProgramUse, describe_faults, faults_for
from swarmpy.model.cluster.node import Capability, Node, is_reachable, turn_key
from swarmpy.model.cluster.reboot import NodeReboot, RebootStep
from swarmpy.model.placement.desired_slots import reports_shutdown
from swarmpy.model.placement.required_capabilities import program_uses
from swarmpy.model.reports.operation import OperationKind
from swarmpy.model.reports.task_counts import count_tasks
from swarmpy.model.states import Availability, RestartCondition, UpdateState
from swarmpy.model.workload.members import has_members, member_names
from swarmpy.model.workload.rollout_progress import is_canary, is_retired, rollout_stage
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

ORDER_TIMEOUT_S: Final = 180.0
"""How long one leader waits for a node to obey the order to reboot, before it marks the reboot as failed."""
MAX_SETTLE_S: Final = 10.0
"""A replica must stay ready for its service's monitor period to count as stable. This caps that period."""
NOT_ALLOWED: Final = (
    "managers may not reboot it, because systemd does not run its swarmpyd, or its node.toml sets `managed = false` "
    "under [reboot]"
)


@dataclass(frozen=True)
class SetReboot:
    """The action that sets a node's `reboot` field. Setting it to None ends the reboot."""

    node: Node
    reboot: NodeReboot | None


@dataclass(frozen=True)
class Order:
    """Order a node to reboot, unless its boot id shows that it has already done so."""

    node: Node
    reboot: NodeReboot


Action: TypeAlias = SetReboot | Order | HandOver


def next_action(view: StoreView, raft: RaftStatus, now_s: float, leader_since_s: float) -> Action | None:
    """Return the next action; None if there is only something to wait for.

    Args:
        raft: the Raft status of this member, which must be the leader.
        leader_since_s: the Unix time at which this member became the leader. What was stored about a node before then
            may be outdated.
    """
    reboots = [(node, node.reboot) for node in view.all(NODES) if node.reboot is not None]
    for node, reboot in reboots:
        if reboot.step is not RebootStep.QUEUED:
            turn = NodeRebootPlanner(view, raft, node, reboot, now_s, holds.of_reboot(view, node, reboot))
            if action := turn.next_action(leader_since_s):
                return action
    queued = ((node, reboot) for node, reboot in reboots if reboot.step is RebootStep.QUEUED)
    ordered = sorted(queued, key=lambda pair: (_has_primary(view, pair[0]), turn_order(pair[0], raft)))
    return _dequeue(view, ordered, now_s)


def _has_primary(view: StoreView, node: Node) -> bool:
    """Return whether a node runs a service's primary. Such a node goes last, so that the role moves only once."""
    return any(task.claims_primary for task in view.find(TASKS, "node_id", node.id))


def _dequeue(view: StoreView, queued: Sequence[tuple[Node, NodeReboot]], now_s: float) -> SetReboot | None:
    """Begin the first queued reboot that no other operation blocks.

    If all reboots are blocked, update one reboot's message to name the operation that blocks it. A reboot that only
    waits for another reboot gets no message.
    """
    operations, change = Operations(view), None
    for node, reboot in queued:
        if (blocker := operations.blocker(holds.of_reboot(view, node, reboot))) is None:
            return SetReboot(node, replace(reboot, step=RebootStep.WAITING, since=now_s, message=""))
        message = "" if blocker.kind is OperationKind.REBOOT else describe_blocker(blocker)
        if change is None and message != reboot.message:
            change = SetReboot(node, replace(reboot, message=message))
    return change


def failed(reboot: NodeReboot, cause: str, now_s: float) -> NodeReboot:
    return replace(reboot, step=RebootStep.FAILED, message=cause, since=now_s)


def canceled(view: StoreView, node: Node, reboot: NodeReboot, now_s: float) -> NodeReboot | None:
    """Return a reboot's state after the user cancels it; None if the reboot ends at once.

    A reboot order that may already have been sent to the node cannot be taken back.
    """
    if reboot.step is RebootStep.REBOOTING:
        return replace(reboot, is_canceled=True)
    if not reboot.has_begun or not any(_waiting_for_data(view, node)):
        return None
    return replace(reboot, step=RebootStep.RECOVERING, since=now_s, message="", is_canceled=True)


def stays_with_its_data(view: StoreView, task: Task) -> bool:
    """Return whether a replica stops for its node's reboot, instead of moving."""
    return bool(task.slot) and (stays_with_files(view, task) or _stays_with_volumes(view, task))


def _stays_with_volumes(view: StoreView, task: Task) -> bool:
    version = view.get(SERVICE_VERSIONS, task.service_version_id)
    return bool(task.slot) and version is not None and stays_with_volumes(view, version)


def tasks_by_service(view: StoreView, node: Node) -> list[tuple[Service, list[Task]]]:
    """Return the services that have tasks meant to run on a node, in order of name, each with those tasks."""
    found: dict[str, list[Task]] = {}
    for task in view.find(TASKS, "node_id", node.id):
        if task.is_wanted and not task.state.is_stopped:
            found.setdefault(task.service_id, []).append(task)
    services = filter(None, (view.get(SERVICES, service_id) for service_id in found))
    return [(service, found[service.id]) for service in sorted(services, key=lambda service: service.name)]


def conflicts(view: StoreView, node: Node, reboot: NodeReboot) -> Iterator[str]:
    """Yield the obstacles to a node's reboot that only an admin can remove."""
    for service, tasks in tasks_by_service(view, node):
        staying = [task for task in tasks if _stays_with_volumes(view, task)]
        if staying and node.spec.availability is Availability.PAUSE:
            yield f"it is paused, so {service.name} could not return to its data there: set its availability to active"
        if not reboot.is_forced and (faults := describe_faults(_faults_after_boot(node, service))):
            yield f"{faults} on it, so {service.name} could not start there again: repair that, or pass --force"
        members = sorted({task.slot for task in (tasks if reboot.has_begun else staying) if task.is_endpoint})
        if len(members) > 1 and has_members(service.spec) and not reboot.is_forced:
            names = member_names(service.name, members)
            yield f"it has the members {names}, and stopping them together can cost a quorum: pass --force to do that"


def _faults_after_boot(node: Node, service: Service) -> list[ProgramFault]:
    """Return the faults that would keep a service's tasks from starting on a node after its reboot.

    A fault that names no package to install is ignored, because the reboot itself may fix it.
    """
    uses = program_uses(service.spec.task)
    needed = {*uses, ProgramUse.BOOT} if ProgramUse.CONTAINERS in uses else set()
    return [fault for fault in faults_for(node.description.program_faults, needed) if fault.package]


def summarize_reboots(view: StoreView) -> str:
    """Return one line for people, such as `node2 draining, 3 queued`; empty if no reboot is due."""
    nodes = sorted((node for node in view.all(NODES) if node.reboot_text), key=lambda node: node.name)
    parts = [f"{node.name} {node.reboot_text}" for node in nodes if node.reboot_step not in (None, RebootStep.QUEUED)]
    if queued := sum(node.reboot_step is RebootStep.QUEUED for node in nodes):
        parts.append(f"{queued} queued")
    if required := sum(node.reboot is None for node in nodes):
        parts.append(f"{required} required (run `swarmpy node reboot --required`)")
    return ", ".join(parts)


def turn_order(node: Node, raft: RaftStatus) -> tuple[bool, bool, bool, str]:
    return turn_key(node, is_leader=node.manager is not None and node.manager.raft_id == raft.member_id)


def _waiting_for_data(view: StoreView, node: Node) -> Iterator[str]:
    """Yield the replicas that wait for this node's data only because the node is being rebooted.

    If the reboot's record were dropped, these replicas might start on another node without their data.
    """
    for service in services_with_data(view, node.id):
        for task in view.find(TASKS, "service_id", service.id):
            is_placed = task.node_id and (task.node_id != node.id or not node.is_down)
            binding = affinity_of(view, task).binding if task.is_wanted and not is_placed else ()
            is_awaited = bool(binding) and binding[0].node_id == node.id
            if is_awaited and binding != affinity_of(view, task, ignores_reboots=True).binding:
                yield f"{service.name}.{task.slot}"


@dataclass(frozen=True)
class NodeRebootPlanner:
    """Plans the steps of one node's reboot, once the reboot has left the queue.

    The conversion of a swarm to the WireGuard mesh reuses the public methods to drain and restore each node.
    """

    view: StoreView
    raft: RaftStatus
    node: Node
    reboot: NodeReboot
    now_s: float
    activity: holds.Activity

    def next_action(self, leader_since_s: float) -> Action | None:
        node, step = self.node, self.reboot.step
        if step is RebootStep.RECOVERING:
            return self.recover()
        has_rebooted = node.boot_id != self.reboot.boot_id  # whether or not the managers ordered it
        if has_rebooted or (self.reboot.is_canceled and node.is_down):
            return self.proceed(RebootStep.RECOVERING)
        if step is RebootStep.FAILED:
            return None
        if not node.is_ready or reports_shutdown(node):
            is_skipped = step is RebootStep.WAITING and node.is_down and node.manager is None
            # The new message also wakes the scheduler, which then moves the replicas that wait only for their files.
            still = "still " if self.reboot.is_overdue(self.now_s) else ""
            message = f"{still}waits for the node to come back{self._unlock_hint()}"
            return self.proceed(None, () if is_skipped else [message])
        if step is RebootStep.REBOOTING:
            return self._order(leader_since_s)
        if Capability.REBOOT not in node.description.capabilities:
            return SetReboot(node, failed(self.reboot, NOT_ALLOWED, self.now_s))
        return (self._hand_over() if step is RebootStep.DRAINING else None) or self.vacate()

    def vacate(self) -> SetReboot | None:
        """Advance from WAITING towards REBOOTING, which begins once the node has no tasks."""
        if self.reboot.step is RebootStep.WAITING:
            return self.proceed(RebootStep.DRAINING, self._risks(), self._updates())
        if self.reboot.step is RebootStep.DRAINING:
            blocker = Operations(self.view).blocker(self.activity)
            if blocker is not None and blocker.kind is not OperationKind.BACKUP:
                # Stop draining, because the blocking operation is a repair that must start replicas on this node.
                return self.proceed(RebootStep.WAITING)
            return self.proceed(RebootStep.STOPPING, self._moves(), self._risks())
        count = sum(task.occupies_node for task in self.view.find(TASKS, "node_id", self.node.id))
        return self.proceed(RebootStep.REBOOTING, ["waits for its tasks to stop"] if count else ())

    def recover(self) -> SetReboot | None:
        """End this node's reboot once the managers and the replicas are back."""
        return self.proceed(None, self._unrecovered())

    def _unlock_hint(self) -> str:
        is_locked = self.node.manager is not None and cluster_spec(self.view).autolock
        return ", and for `swarmpy swarm unlock` on it" if is_locked else ""

    def proceed(self, step: RebootStep | None, *obstacles: Iterable[str]) -> SetReboot | None:
        """Return the change that advances the reboot to `step`, or that ends the reboot if `step` is None.

        `obstacles` are reasons to wait. If there are any, the step stays the same and the change only records the first
        reason. Return None if that reason is already recorded.
        """
        reboot = self.reboot
        if message := next((obstacle for kind in obstacles for obstacle in kind), ""):
            return None if message == reboot.message else SetReboot(self.node, replace(reboot, message=message))
        if step is RebootStep.DRAINING:
            reboot = replace(reboot, replicas=self._replicas_before())
        return SetReboot(self.node, None if step is None else replace(reboot, step=step, since=self.now_s, message=""))

    def _order(self, leader_since_s: float) -> Action | None:
        node, reboot = self.node, self.reboot
        is_safe = may_restart(node, self.raft)
        if self.now_s >= max(reboot.since, node.updated_at, leader_since_s) + ORDER_TIMEOUT_S:
            if reboot.is_canceled:
                return self.proceed(RebootStep.RECOVERING)
            cause = "see `journalctl -u swarmpyd` there" if is_safe else "the other managers need it for their quorum"
            return SetReboot(
                node, failed(reboot, f"it did not reboot within {ORDER_TIMEOUT_S:g} s: {cause}", self.now_s)
            )
        return None if reboot.is_canceled or not is_safe else self._hand_over() or Order(node, reboot)

    def _hand_over(self) -> HandOver | None:
        manager, raft = self.node.manager, self.raft
        is_leader = manager is not None and manager.raft_id == raft.member_id
        return HandOver() if is_leader and len(responsive_members(raft) & set(raft.conf.voters)) > 1 else None

    def _risks(self) -> Iterator[str]:
        """Yield the reasons why the cluster cannot do without the node now."""
        yield from self._missing_managers()
        yield from (f"waits because {conflict}" for conflict in conflicts(self.view, self.node, self.reboot))
        if wait := Operations(self.view).wait(self.activity, self.now_s):
            yield wait

    def _missing_managers(self) -> Iterator[str]:
        responsive = responsive_members(self.raft)
        for node in sorted(self.view.find(NODES, "group", MANAGERS), key=lambda node: node.name):
            if node.manager is not None and (node.manager.raft_id not in responsive or node.is_down):
                yield f"waits for manager {node.name} to be reachable"

    def _updates(self) -> Iterator[str]:
        """Yield a wait message for each service update in progress that a drain could make fail.

        A rollout whose new version is not approved yet is skipped, because waiting for a person could take days.
        """
        for service, _ in tasks_by_service(self.view, self.node):
            is_rolling = service.update_status.state in (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED)
            if is_rolling and not rollout_stage(service).is_gated:
                yield f"waits for the update of {service.name} to end"

    def _moves(self) -> Iterator[str]:
        """Yield a wait message for each service whose tasks are still moving off the node.

        A task whose successor finds no node has to stay.
        """
        for service, tasks in tasks_by_service(self.view, self.node):
            for task in tasks:
                if task.slot and not stays_with_its_data(self.view, task):
                    slot = self.view.find(TASKS, "slot", task.slot_key)
                    if not any(task.is_wanted and task.pending_reason and not task.node_id for task in slot):
                        yield f"waits for {service.name} to be ready on other nodes"

    def _unrecovered(self) -> Iterator[str]:
        yield from (f"waits for {name} to return to its data" for name in _waiting_for_data(self.view, self.node))
        if self.reboot.is_canceled:
            return
        if not self.node.is_ready:
            yield "waits for the node to come back"
        yield from self._missing_managers()
        for service_id, before in self.reboot.replicas.items():
            if (service := self.view.get(SERVICES, service_id)) is not None:
                tasks = self._own_tasks(service)
                ready = {task.slot_id for task in tasks if self._is_settled(task) or self._is_stranded(task)}
                if len(ready) < min(before, self._desired(service)):
                    yield f"waits for the replicas of {service.name} to be ready"

    def _is_stranded(self, task: Task) -> bool:
        """Return whether a task waits for its data on a node that the user has drained, so that it will not return."""
        binding = placement_affinity(self.view, task).binding if task.is_wanted and not task.node_id else ()
        home = self.view.get(NODES, binding[0].node_id) if binding else None
        return home is not None and home.is_drained

    def _replicas_before(self) -> dict[str, int]:
        """Return, by service id, how many replicas must be ready again after the reboot.

        Replicas that were not ready before this reboot are not counted, so they do not delay the next node's reboot.
        """
        return {
            service.id: len({task.slot_id for task in self._own_tasks(service) if self._is_settled(task, at_once=True)})
            for service, _ in tasks_by_service(self.view, self.node)
            if not service.spec.mode.kind.is_job and service.spec.restart.condition is not RestartCondition.NONE
        }

    def _desired(self, service: Service) -> int:
        view, tasks = self.view, self._tasks(service)
        if service.spec.mode.kind.is_global:
            return count_tasks(
                service, tasks, lambda node_id: view.get(NODES, node_id), lambda: view.all(NODES)
            ).desired
        return count_replicas(service, tasks, (), self.now_s).desired

    def _tasks(self, service: Service) -> Sequence[Task]:
        return list(self.view.find(TASKS, "service_id", service.id))

    def _own_tasks(self, service: Service) -> Iterator[Task]:
        return (task for task in self._tasks(service) if not is_canary(service, task) and not is_retired(service, task))

    def _is_settled(self, task: Task, *, at_once: bool = False) -> bool:
        """Return whether a task is ready, and has been for long enough to rule out a crash loop or an outdated status.

        With `at_once`, it is enough that the task is ready now.
        """
        node, service = self.view.get(NODES, task.node_id), self.view.get(SERVICES, task.service_id)
        if not task.is_endpoint or service is None or not is_reachable(node):
            return False
        settle_s = 0.0 if at_once else min(service.spec.update.monitor_s, MAX_SETTLE_S)
        return all(abs(self.now_s - at) >= settle_s for at in (task.ready_since, node.updated_at))  # clocks may differ

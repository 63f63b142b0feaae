"""Lists all operations, and turns the arbiter's decisions into messages about what each one waits for. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.errors import precondition
from swarmpy.manager.operations import arbiter, holds
from swarmpy.manager.operations.deploys import deploy_operations
from swarmpy.manager.operations.holds import Activity
from swarmpy.manager.operations.members import AwaitedMembers, awaited_members
from swarmpy.manager.policy import remedies
from swarmpy.manager.store.tables import BACKUPS, NODES, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Node
from swarmpy.model.reports.operation import Operation, OperationKind
from swarmpy.model.reports.task_waits import tasks_to_drain
from swarmpy.model.storage.backup import BackupWork


class Operations:
    """The operations in one view of the store. Like the view, it is valid until the next await."""

    def __init__(self, view: StoreView) -> None:
        self._view = view
        self._activities = list(holds.activities(view))
        held = [hold for activity in self._activities for hold in (activity.hold, activity.later) if hold is not None]
        self._rivals = {kind: arbiter.rivals(kind, held) for kind in OperationKind}

    def admit(self, activity: Activity) -> None:
        """Raise FAILED_PRECONDITION if a new operation is refused. One that is accepted may still have to wait."""
        if refusal := self.refusal(activity):
            raise precondition(refusal)

    def refusal(self, activity: Activity) -> str:
        """Return an error message, with advice, if another operation forbids starting this one; empty if none does."""
        hold = arbiter.refuser(activity.hold, self._rivals[activity.hold.kind])
        return "" if hold is None else _describe_refusal(hold.operation)

    def blocker(self, activity: Activity) -> arbiter.Hold | None:
        return arbiter.blocker(activity.hold, self._rivals[activity.hold.kind])

    def turn_wait(self, activity: Activity) -> str:
        """Return a message that names the operation which this one waits for; empty if there is none."""
        hold = self.blocker(activity)
        return "" if hold is None else describe_blocker(hold)

    def wait(self, activity: Activity, now: float) -> str:
        """Return a message that names the operation or member which this one waits for; empty if it may proceed."""
        members = self._awaited_members(activity, now)
        return self.turn_wait(activity) or ("" if members is None else members.message)

    def member_waits(self, now: float) -> list[AwaitedMembers]:
        """Return the members that reboots, conversions, volume transfers and backups are waiting for."""
        found = (self._awaited_members(activity, now) for activity in (*self._activities, *self._due_backups(now)))
        return list(filter(None, found))

    def describe(self, now: float) -> list[Operation]:
        """Return all running and waiting operations, oldest first."""
        found = [self._described(activity, now) for activity in self._activities]
        for due in self._due_backups(now):
            status, operation = self._view.get(BACKUPS, due.hold.operation.object_id), self._described(due, now)
            if status is not None and status.problem:
                operation = replace(operation, waits_for=f"waits because {status.problem}")
            # List a due backup only if it waits or was requested. Any other due backup is about to start, or has
            # nothing to save.
            if operation.waits_for or (status is not None and status.work(BackupWork(operation.kind)).is_requested):
                found.append(
                    replace(operation, waits_for=operation.waits_for or "waits for its turn among the backups")
                )
        found += filter(None, (_drain(self._view, node) for node in self._view.all(NODES)))
        found += deploy_operations(self._view)
        return sorted(found, key=lambda operation: (operation.since, operation.id))

    def _described(self, activity: Activity, now: float) -> Operation:
        operation, kind = activity.hold.operation, activity.hold.kind
        if kind is OperationKind.CONVERSION and (hold := arbiter.refuser(activity.hold, self._rivals[kind])):
            # The operation was canceled, and another operation keeps it from being resumed for now.
            return replace(operation, waits_for=describe_blocker(hold), blocked_by=hold.operation.id, resume=None)
        if operation.resume is not None or operation.cancel is None:  # it is not about to take another step
            return operation
        if (hold := self.blocker(activity)) is not None:
            return replace(operation, waits_for=describe_blocker(hold), blocked_by=hold.operation.id)
        if (members := self._awaited_members(activity, now)) is not None:
            return replace(operation, waits_for=members.message, resume=members.override)
        return operation

    def _awaited_members(self, activity: Activity, now: float) -> AwaitedMembers | None:
        return awaited_members(self._view, activity.stops, activity.request, now)

    def _due_backups(self, now: float) -> Iterator[Activity]:
        for status in self._view.all(BACKUPS):
            for work in BackupWork if status.latest is not None else (BackupWork.BACKUP,):
                run = status.work(work)
                is_scheduled = bool(status.schedule) and not status.problem and run.next_at <= now
                if (run.is_requested or is_scheduled) and not run.running_since:
                    yield holds.of_backup(self._view, status, work)


def list_operations(view: StoreView, now: float) -> list[Operation]:
    """Return all running and waiting operations, oldest first."""
    return Operations(view).describe(now)


def describe_blocker(hold: arbiter.Hold) -> str:
    return f"waits for {hold.operation.label} to end"


def _describe_refusal(other: Operation) -> str:
    remedies = [
        f"{remedy.quoted} to {remedy.description}" for remedy in (other.resume, other.cancel) if remedy is not None
    ]
    ways = [*([] if other.resume else ["wait for it"]), *(f"run {remedy}" for remedy in remedies)]
    return f"{other.label} has not ended ({other.step}): {', or '.join(ways)}"


def _drain(view: StoreView, node: Node) -> Operation | None:
    """Return the drain operation of a node that still has tasks."""
    if not node.is_drained:  # most nodes, whose tasks need not be read
        return None
    tasks = sorted(tasks_to_drain(node, view.find(TASKS, "node_id", node.id)), key=lambda task: task.id)
    if not tasks:
        return None
    operation = Operation(
        id=f"{OperationKind.DRAIN}/{remedies.node_ref(view, node)}",
        kind=OperationKind.DRAIN.value,
        subject=f"node {node.name}",
        object_id=node.id,
        node_id=node.id,
        step="draining",
        since=node.updated_at,
        waits_for="waits for its tasks to stop",
        waiting_since=node.updated_at,
        cancel=remedies.activate_node(view, node),
    )
    for task in tasks:
        if (service := view.get(SERVICES, task.service_id)) is None or not task.is_wanted:
            continue
        if (wait := service.member_wait) is not None and task.slot in wait.held:
            members = AwaitedMembers(service, wait.missing, wait.held)
            return replace(operation, waits_for=members.message, resume=members.override)
        operation = replace(operation, waits_for=f"waits for {service.name} to be ready on other nodes")
    return operation

"""Members: the replicas of a service with per-slot volumes, or with a primary check.

Each member has its own data, and together they often form a quorum. So while one member is missing, updates and drains
do not stop another.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import ModeKind, RestartCondition, TaskState
from swarmpy.model.storage.mount_records import Sharing, mounts_of
from swarmpy.model.workload.primary import has_primary_check
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

_MAX_NAMES: Final = 3


def has_members(spec: ServiceSpec) -> bool:
    """Return whether each replica writes to a volume or directory of its own, or the replicas have a primary."""
    has_own_data = any(record.sharing is Sharing.SLOT for record in mounts_of(spec.task).written)
    return spec.mode.kind is ModeKind.REPLICATED and (has_own_data or has_primary_check(spec))


def missing_members(service: Service, tasks: Iterable[Task], is_serving: Callable[[Task], bool]) -> set[int]:
    """Return the slots that should have a serving task and do not. A slot whose work is complete is not missing."""
    newest: dict[int, Task] = {}
    present = set()
    for task in sorted(tasks, key=lambda task: task.created_at):
        newest[task.slot] = task
        if is_serving(task):
            present.add(task.slot)
    if service.restart.condition is not RestartCondition.ANY:
        present.update(slot for slot, task in newest.items() if task.state is TaskState.COMPLETE and task.is_settled)
    # Scaling removes the highest slots and fills the lowest.
    used = sorted(slot for slot, task in newest.items() if task.desired_state is not TaskState.REMOVE)
    desired = set(used[: service.desired_replicas])
    unused = [slot for slot in range(1, service.desired_replicas + 1) if slot not in desired]
    return desired.union(unused[: service.desired_replicas - len(desired)]) - present


def member_names(service_name: str, slots: Sequence[int]) -> str:
    """Return `db.1, db.2`, shortened if there are many."""
    names = ", ".join(f"{service_name}.{slot}" for slot in slots[:_MAX_NAMES])
    return f"{names} and {len(slots) - _MAX_NAMES} more" if len(slots) > _MAX_NAMES else names


def describe_wait(service: Service) -> str:
    """Return what an update or a drain of the service waits for, and how to override that; empty if nothing waits."""
    wait = service.member_wait
    return "" if wait is None else describe_member_wait(service.name, wait.missing, wait.held)


def describe_member_wait(name: str, missing: Sequence[int], held: Sequence[int]) -> str:
    """Return the message that the `held` slots cannot stop until the `missing` slots are ready, and how to proceed."""
    awaited = f"{member_names(name, missing)} to be ready" if missing else "a primary"
    return (
        f"waits for {awaited} before it stops {member_names(name, held)}; "
        f"to continue anyway, which can cost a quorum, run `swarmpy service proceed {name}`"
    )

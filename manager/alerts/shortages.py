"""The issues of nodes that are short of memory, disk space or inodes, with the tasks that use the most. Pure."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter, itemgetter
from typing import Final

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import Finding, Undecided, new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts.issues import Condition, Severity
from swarmpy.model.cluster.node import Node
from swarmpy.model.reports.stats_report import DISK_RECOVERED, MAX_CONSUMERS, ResourceSample, StatsReport
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import Task
from swarmpy.util.units import human_bytes

DISK_WARNING: Final = 0.85
DISK_CRITICAL: Final = 0.95
MEMORY_LEFT_WARNING: Final = 0.15
MEMORY_LEFT_RECOVERED: Final = 0.20
MAX_COUNTED_MEMORY_BYTES: Final = 8 << 30
"""The thresholds for low memory are fractions of at most this much, since a large database server is meant to use
nearly all of its memory."""
CONDITIONS: Final = (Condition.DISK_USAGE, Condition.MEMORY_USAGE)


def find_shortages(view: StoreView, node: Node, report: StatsReport | None) -> Iterator[Finding]:
    """Yield a node's shortages of disk space, inodes and memory."""
    if report is None:
        yield Undecided(node.id, *CONDITIONS)
        return
    yield from _check_disk(view, node, report)
    yield from _check_memory(view, node, report)


def full_disk_fix(observed: Observations, task: Task) -> str:
    """Return the fix for a task that a node with a full disk cannot prepare, for no other known reason, if any."""
    node, report = observed.view.get(NODES, task.node_id), observed.reports.get(task.node_id)
    if node is None or report is None or report.disk is None or report.disk.fullness <= DISK_CRITICAL:
        return ""
    if task.status_reason or not (task.state < TaskState.STARTING or task.state is TaskState.REJECTED):
        return ""
    return f"have an admin free disk space on node {node.name}: `swarmpy alert issues` says how"


def _check_disk(view: StoreView, node: Node, report: StatsReport) -> Iterator[Finding]:
    disk = report.disk
    if disk is None or DISK_RECOVERED < disk.fullness <= DISK_WARNING:
        yield Undecided(node.id, Condition.DISK_USAGE)
    elif disk.fullness > DISK_WARNING:
        cause = "a file system with the node's state, images or volumes is nearly full"
        if disk.inode_ratio > disk.byte_ratio:
            summary = f"has used {disk.inode_ratio:.0%} of its disk's inodes"
            cause += _largest(
                "the most files", ((consumer.name, consumer.inodes) for consumer in disk.consumers), "{:,}".format
            )
        else:
            summary = f"has used {disk.byte_ratio:.0%} of its disk"
            cause += _largest(
                "the largest", ((consumer.name, consumer.size_bytes) for consumer in disk.consumers), human_bytes
            )
        writers = _by_task(view, node, report, attrgetter("written_bytes_per_s"))
        cause += _largest("writing the most", writers, lambda rate: f"{human_bytes(rate)}/s")
        fix = (
            f"remove or roll back a service that fills it; on {node.name}, run `swarmpy system df`, "
            "`swarmpy system prune` and `swarmpy builder prune --all`; or enlarge the disk"
        )
        if disk.removed_volumes:
            sizes = ((volume.name, volume.size_bytes) for volume in disk.removed_volumes)
            cause += _largest("removed volumes that are still kept", sizes, human_bytes)
            fix = f"have an admin delete removed volumes with `swarmpy volume rm --node {node.name} VOLUME`; {fix}"
        severity = Severity.CRITICAL if disk.fullness > DISK_CRITICAL else Severity.WARNING
        yield new_issue(Condition.DISK_USAGE, node, summary, IssueAdvice(cause, fix), severity)


def _check_memory(view: StoreView, node: Node, report: StatsReport) -> Iterator[Finding]:
    total, used = report.memory_total_bytes, report.machine.memory_bytes
    if not total or used is None:
        yield Undecided(node.id, Condition.MEMORY_USAGE)
        return
    left = (total - used) / min(total, MAX_COUNTED_MEMORY_BYTES)
    if report.evicted_task or left < MEMORY_LEFT_WARNING:
        summary = "has run out of memory" if report.evicted_task else f"has used {used / total:.0%} of its memory"
        cause = f"it has evicted {report.evicted_task}; now " if report.evicted_task else ""
        cause += f"{human_bytes(max(int(total - used), 0))} of {human_bytes(total)} is available"
        cause += _largest("the largest tasks", _by_task(view, node, report, attrgetter("memory_bytes")), human_bytes)
        fix = "limit a service with `swarmpy service update --limit-memory SIZE SERVICE`, or add memory or a node"
        yield new_issue(Condition.MEMORY_USAGE, node, summary, IssueAdvice(cause, fix))
    elif left < MEMORY_LEFT_RECOVERED:
        yield Undecided(node.id, Condition.MEMORY_USAGE)


def _by_task(
    view: StoreView, node: Node, report: StatsReport, amount: Callable[[ResourceSample], float | None]
) -> Iterator[tuple[str, int]]:
    for task in view.find(TASKS, "node_id", node.id):
        if task.id in report.tasks and (service := view.get(SERVICES, task.service_id)) is not None:
            yield f"{service.name}.{task.slot_id}", int(amount(report.tasks[task.id]) or 0)


def _largest(heading: str, amounts: Iterable[tuple[str, int]], show: Callable[[int], str]) -> str:
    """Return a clause such as `; the largest: web.1 (1GiB), db.1 (20MiB)`; empty if all amounts are 0."""
    rows = heapq.nlargest(MAX_CONSUMERS, filter(itemgetter(1), amounts), key=itemgetter(1))
    return f"; {heading}: {', '.join(f'{name} ({show(amount)})' for name, amount in rows)}" if rows else ""

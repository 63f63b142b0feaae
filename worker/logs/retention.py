"""Records of the logs that are kept after their tasks were removed, and the choice of which to delete. Pure.

When these logs exceed their disk budget, the node deletes logs of the service that uses the most space, oldest first.
The log of the first failure in a crash loop is deleted after the service's other logs, because it usually shows the
cause.
With a budget of 100 MB:

    api     60 MB, 30 MB, 20 MB (oldest first)     the 60 MB log loses its oldest files
    worker  1 MB (first failure), 99 logs of 20 kB  nothing is deleted
"""

from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from swarmpy.model.base import Model
from swarmpy.model.logs.search import LoggedTask
from swarmpy.model.logs.settings import LogSettings

MIN_LOG_BYTES: Final = 64 * 1024
"""The minimum size charged to the disk budget for a log. This limits the number of directories and in-memory records.
"""
MAX_FAILURE_GAP_S: Final = 3600.0
"""A failure that comes more than this long after the previous one counts as a first failure, not as a repeat."""
MIN_BUDGET_BYTES: Final = 16 << 20
"""Even on a full disk, removed tasks' logs keep this much space. Freeing it would hardly help, and the logs may show
why the disk is full.
"""
_MAX_RESERVE_BYTES: Final = 2 << 30


class TaskEnding(Model, frozen=True):
    """How and when a task ended. `version` is the version number of the task's service."""

    task: LoggedTask
    at: float
    version: int = 0
    failed: bool = False
    exit_code: int | None = None


class KeptLog(Model, frozen=True):
    """The log of a removed task, with the times of its first and last line."""

    ending: TaskEnding
    first_at: float = 0.0
    last_at: float = 0.0
    is_first_failure: bool = False
    size_bytes: int = 0

    @property
    def task(self) -> LoggedTask:
        return self.ending.task

    @property
    def charged_bytes(self) -> int:
        return max(self.size_bytes, MIN_LOG_BYTES)


def is_first_failure(ending: TaskEnding, others: Iterable[TaskEnding]) -> bool:
    """Return whether a task failed, and did not just repeat the failure of the previous task in its slot."""
    if not ending.failed:
        return False
    slot = ending.task.service_id, ending.task.slot
    earlier = (other for other in others if (other.task.service_id, other.task.slot) == slot and other.at < ending.at)
    previous = max(earlier, key=lambda ending: ending.at, default=None)
    if previous is None or not previous.failed:
        return True
    return previous.version != ending.version or ending.at - previous.at > MAX_FAILURE_GAP_S


def missing_space_bytes(total_bytes: int, free_bytes: int) -> int:
    """Return how many bytes must be freed to restore the disk's reserve, which is 5 % of its size but at most 2 GiB."""
    return max(0, min(total_bytes // 20, _MAX_RESERVE_BYTES) - free_bytes)


def plan_eviction(
    logs: Collection[KeptLog], settings: LogSettings, missing_bytes: int, now: float
) -> Iterator[tuple[KeptLog, int]]:
    """Yield the logs to shrink, each with the number of bytes to free. An expired log is freed entirely.

    Args:
        missing_bytes: how much must be freed to restore the disk's reserve of free space.
    """
    by_service: defaultdict[tuple[str, str], list[KeptLog]] = defaultdict(list)
    for log in logs:
        if log.ending.at + settings.retention_s <= now:
            missing_bytes -= log.size_bytes
            yield log, log.charged_bytes
        else:
            by_service[log.task.stack, log.task.service].append(log)
    largest = [(-sum(log.charged_bytes for log in own), service) for service, own in by_service.items()]
    used_bytes = -sum(size for size, _ in largest)
    excess_bytes = max(used_bytes - settings.budget_bytes, min(missing_bytes, used_bytes - MIN_BUDGET_BYTES))
    if excess_bytes <= 0:
        return
    heapq.heapify(largest)
    for own in by_service.values():
        own.sort(key=lambda log: (log.is_first_failure, log.ending.at), reverse=True)
    while excess_bytes > 0:
        negative_size, service = heapq.heappop(largest)
        log = by_service[service].pop()
        yield log, min(log.charged_bytes, excess_bytes)
        excess_bytes -= log.charged_bytes
        if by_service[service]:
            heapq.heappush(largest, (negative_size + log.charged_bytes, service))

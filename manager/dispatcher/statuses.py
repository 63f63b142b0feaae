"""Writes workers' task status reports to the store: batched, in order, and acknowledged once committed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Final, NamedTuple

import msgspec

from swarmpy.manager.policy.quotes import QuoteMasker
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.volumes.image_volumes import record_image_volumes
from swarmpy.model.states import TaskState
from swarmpy.model.workload.failures import record_status
from swarmpy.model.workload.primary import rank_claim
from swarmpy.model.workload.task import Task, TaskStatus
from swarmpy.util.clock import Clock

MAX_QUEUED_BYTES: Final = 32 << 20
"""The size limit of the queue of task status reports. When it is full, each worker's next batch waits outside it."""

MAX_IN_FLIGHT: Final = 4


class TaskStatusReport(NamedTuple):
    """A worker's status report for one task."""

    task_id: str
    status: TaskStatus


@dataclass(frozen=True)
class TaskStatusBatch:
    """Reports from one node, with a callback to run once they are committed."""

    node_id: str
    reports: Sequence[TaskStatusReport]
    committed: Callable[[], None]

    @cached_property
    def size_bytes(self) -> int:
        return sum(report.status.size_bytes for report in self.reports)


def should_apply(task: Task | None, node_id: str, status: TaskStatus) -> bool:
    """Return whether a report changes its task. States never move backwards, and a stopped task is final."""
    if task is None or task.node_id != node_id or task.state.is_stopped:
        return False
    return TaskState.ACCEPTED <= status.state >= task.state and (status.state > task.state or task.status != status)


class TaskStatusWriter:
    """Writes the task status reports of all sessions to the store, in several concurrent, size-limited transactions."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store, self._clock = store, clock
        self._quotes = QuoteMasker()
        self._queue: asyncio.Queue[TaskStatusBatch] = asyncio.Queue()  # bounded by the bytes in it
        self._queued_bytes = 0
        self._has_capacity = asyncio.Event()
        self._in_flight = asyncio.Semaphore(MAX_IN_FLIGHT)

    async def put(self, batch: TaskStatusBatch) -> None:
        """Queue a batch. Waits while the queue is full, which applies backpressure to the worker's stream."""
        while self._queued_bytes >= MAX_QUEUED_BYTES:
            self._has_capacity.clear()
            await self._has_capacity.wait()
        self._queued_bytes += batch.size_bytes
        self._queue.put_nowait(batch)

    async def run(self) -> None:
        """Write queued batches until cancelled. A failed transaction raises, which makes this manager step down."""
        async with asyncio.TaskGroup() as group:
            while True:
                batches = [await self._queue.get()]
                size = len(batches[0].reports)
                while size < MAX_CHANGES and not self._queue.empty():
                    batches.append(self._queue.get_nowait())
                    size += len(batches[-1].reports)
                await self._in_flight.acquire()
                self._queued_bytes -= sum(batch.size_bytes for batch in batches)
                self._has_capacity.set()
                group.create_task(self._write_batches(batches))

    async def write(self, reports: Sequence[tuple[str, TaskStatusReport]]) -> None:
        """Store reports now, each with the id of its node, and return once they are committed."""
        # Use a transaction even if a report seems to change nothing. An earlier write of the same status may still be
        # uncommitted. The store waits for that write, so the worker is never acknowledged too early.
        await self._store.update_each(reports, partial(_write_status, self._quotes, self._clock.now()))
        for node_id, (task_id, status) in reports:
            if status.image_volumes:
                record = partial(record_image_volumes, node_id, task_id, status.image_volumes)
                await self._store.update_until_done(record)

    async def _write_batches(self, batches: Sequence[TaskStatusBatch]) -> None:
        try:
            await self.write([(batch.node_id, report) for batch in batches for report in batch.reports])
            for batch in batches:
                batch.committed()
        finally:
            self._in_flight.release()


def _write_status(quotes: QuoteMasker, now: float, tx: Transaction, item: tuple[str, TaskStatusReport]) -> None:
    node_id, report = item
    task, status = tx.get(TASKS, report.task_id), report.status
    if task is None:
        return
    status = quotes.mask_status(tx, task, status)
    if status.image_volumes:
        status = msgspec.structs.replace(status, image_volumes=())
    has_failed = status.oom_kills or status.local_restarts or status.state is TaskState.FAILED
    if not should_apply(task, node_id, status):
        return
    if status.primary_claim and status.primary_claim != task.primary_claim:
        others = (other for other in tx.find(TASKS, "service_id", task.service_id) if other.id != report.task_id)
        task = msgspec.structs.replace(task, primary_rank=rank_claim(status.primary_claim, others, tx.revision))
    tx.update(TASKS, record_status(task, status, now) if has_failed else task.with_status(status))

"""Lifecycle of standalone containers: submits their runs to the task runner and records the results."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, Protocol

import msgspec
import structlog

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.workload.task import TaskStatus
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import AssignmentChanges
from swarmpy.worker.concurrency.timers import Timer, Timers
from swarmpy.worker.standalone.event_feed import ContainerEventPublisher
from swarmpy.worker.standalone.lifecycle import (
    apply_status,
    retry_delay_s,
    should_start_with_node,
    time_until_restart_s,
    to_assignment,
    with_next_run,
)
from swarmpy.worker.standalone.record import ContainerRecord, ContainerRecordStore
from swarmpy.worker.standalone.view import no_such_container
from swarmpy.worker.task.runner import TaskRunner

_log = structlog.get_logger()
START_TIMEOUT_S: Final = 60.0


class ContainerListener(Protocol):
    """Receives notifications when a standalone container changes or starts."""

    def on_container_change(self) -> None: ...
    def on_container_start(self, container_id: str) -> None: ...


class ContainerManager:
    """Holds all standalone containers by id. All changes go through `update`, which saves them to disk first."""

    def __init__(
        self,
        *,
        records: ContainerRecordStore,
        runner: TaskRunner,
        timers: Timers,
        clock: Clock,
        rng: random.Random,
        event_feed: ContainerEventPublisher,
        delete: Callable[[str], Awaitable[None]],
        release_volumes: Callable[[ContainerRecord], Awaitable[None]],
        node_restarted: bool,
    ) -> None:
        """
        Args:
            event_feed: publishes container events.
            delete: deletes the files of a container that never ran.
            release_volumes: deletes or keeps the anonymous volumes of a container that is being removed.
            node_restarted: whether the node (not just the worker) has restarted since the containers were last managed.
        """
        self._store = records
        self._runner = runner
        self._timers = timers
        self._clock = clock
        self._node_restarted, self._shutting_down = node_restarted, False
        self._delete = delete
        self._release_volumes = release_volumes
        self.event_feed = event_feed
        self.rng = rng
        self._records_by_id: dict[str, ContainerRecord] = {}
        self._restart_timers: dict[str, Timer] = {}
        self._waiters: dict[str, set[asyncio.Event]] = {}
        self._group: asyncio.TaskGroup | None = None
        self.ready = asyncio.Event()
        self._listeners: list[ContainerListener] = []
        runner.subscribe(self)
        for record in records.load():
            self._records_by_id[record.id] = record

    def add_listener(self, listener: ContainerListener) -> None:
        self._listeners.append(listener)

    @property
    def records(self) -> Mapping[str, ContainerRecord]:
        return self._records_by_id

    def status(self, container_id: str) -> TaskStatus | None:
        """Return the task runner's status for a container's current run, or None if it has none."""
        record = self.get(container_id)
        is_current = self._runner.local_run(container_id) == record.run
        return self._runner.status(container_id) if is_current else None

    def get(self, container_id: str) -> ContainerRecord:
        """Return a container's record.

        Raises:
            SwarmError: NOT_FOUND.
        """
        record = self._records_by_id.get(container_id)
        if record is None:
            raise no_such_container(container_id)
        return record

    async def run(self) -> None:
        """Recover the previous worker's containers, then serve until cancelled. Containers survive cancellation."""
        await self._runner.recovered.wait()
        async with asyncio.TaskGroup() as group:
            self._group = group
            try:
                for record in list(self._records_by_id.values()):
                    self._recover(record)
                self.ready.set()
                await asyncio.get_running_loop().create_future()
            finally:
                self._group = None

    def _recover(self, record: ContainerRecord) -> None:
        if record.is_incomplete:
            self.update_best_effort(record, removing=True)
            self._spawn_removal(record.id)
            return
        runner_run = self._runner.local_run(record.id)
        status = self._runner.status(record.id)
        if record.is_live and runner_run == record.run and status is not None:
            self.on_task_status(record.id, status)
        record = self._records_by_id[record.id]
        if record.is_live:
            self._submit(record, stop=not record.wanted)
        elif (
            self._node_restarted
            and not record.removing
            and not record.next_run_at
            and self._should_start_with_node(record)
        ):
            self.update_best_effort(record, wanted=True, next_run_at=self._clock.now())
        if self._runner.is_released(record.id):
            self._advance(record.id)

    def _submit(
        self, record: ContainerRecord, *, stop: bool, grace_s: float | None = None, stop_signal: str = ""
    ) -> None:
        """Submit a container's current run to the task runner, or with `stop` ask it to stop the run.

        If the runner does not know the run, a worker died while starting it. The previous run must then be cleaned up
        first, and `_advance` submits the current run afterwards.
        """
        if self._runner.local_run(record.id) == record.run or self._runner.is_released(record.id):
            put = to_assignment(record, stop=stop or self._shutting_down, grace_s=grace_s, stop_signal=stop_signal)
            self._runner.apply(AssignmentChanges(put=(put,)))

    def _should_start_with_node(self, record: ContainerRecord) -> bool:
        return bool(record.run) and should_start_with_node(
            record.config.restart,
            exit_code=record.exit_code or 0,
            by_hand=record.by_hand,
            in_a_row=record.in_a_row,
        )

    def add(self, record: ContainerRecord) -> None:
        """Persist and register a new container.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if the disk is full.
        """
        self._store.save(record)
        self._set_record(record)

    def update(self, record: ContainerRecord, **changes: object) -> ContainerRecord:
        """Apply `changes` to a record, persist it and notify waiters.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if the disk is full; nothing is changed.
        """
        changed = msgspec.structs.replace(record, **changes)
        self._store.save(changed)
        self._set_record(changed)
        self._notify(record.id)
        return changed

    def _set_record(self, record: ContainerRecord) -> None:
        before, self._records_by_id[record.id] = self._records_by_id.get(record.id), record
        self.event_feed.publish_record_change(before, record)

    def update_best_effort(self, record: ContainerRecord, **changes: object) -> ContainerRecord:
        """Apply `changes` to a container's record, and only log a warning if it cannot be persisted.

        A full disk must not block stopping or removal, since removal frees space. The next worker does not see an
        unsaved change, so it may restart the container or still list it.
        """
        changed = msgspec.structs.replace(record, **changes)
        try:
            self._store.save(changed)
        except SwarmError as error:
            _log.warning("container_record_write_failed", container=record.id, error=error.message)
        self._set_record(changed)
        self._notify(record.id)
        return changed

    def start_run(self, container_id: str, *, by_user: bool) -> ContainerRecord:
        """Start a container's next run. The previous run must have ended and been cleaned up.

        Raises:
            SwarmError: FAILED_PRECONDITION if it is being removed; RESOURCE_EXHAUSTED if the disk is full (a pending
                restart stays pending).
        """
        record = self.update(with_next_run(self._get_unless_removing(container_id), by_user=by_user))
        self._cancel_restart(container_id)
        self._submit(record, stop=False)
        return record

    def request_stop(
        self, container_id: str, *, grace_s: float | None = None, stop_signal: str = "", removes: bool = False
    ) -> ContainerRecord:
        """Stop a container's run and disable restarts until the user starts it again.

        Args:
            removes: the stop is part of a removal.
        """
        self.event_feed.set_stop_details(container_id, stop_signal, removes=removes)
        self._cancel_restart(container_id)
        record = self.update_best_effort(
            self.get(container_id), wanted=False, starts_again=False, by_hand=True, next_run_at=0.0
        )
        if record.is_live:
            self._submit(record, stop=True, grace_s=grace_s, stop_signal=stop_signal)
        self._notify(container_id)
        return record

    def stop_all_for_shutdown(self, max_grace_s: float) -> list[ContainerRecord]:
        """Stop all live containers for node shutdown and return them.

        Nothing restarts until the node starts again and applies their restart policies.
        """
        self._shutting_down = True
        for container_id in tuple(self._restart_timers):
            self._cancel_restart(container_id)
        live = [record for record in self._records_by_id.values() if record.is_live]
        for record in live:
            configured_s = record.config.task.container.stop_grace_period_s
            self._submit(
                record, stop=True, grace_s=min(configured_s, max_grace_s) if configured_s >= 0 else max_grace_s
            )
        return live

    def restart(self, container_id: str, *, grace_s: float | None = None, stop_signal: str = "") -> ContainerRecord:
        """Stop a container's current run and schedule another. The request survives a worker restart.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if the disk is full; the container keeps running.
        """
        self.event_feed.set_stop_details(container_id, stop_signal)
        record = self.update(self.get(container_id), wanted=False, starts_again=True)
        self._submit(record, stop=True, grace_s=grace_s, stop_signal=stop_signal)
        return record

    def is_idle(self, container_id: str) -> bool:
        """Return whether the container's last run has ended and been cleaned up. True for a removed container."""
        record = self._records_by_id.get(container_id)
        return record is None or (not record.is_live and self._runner.is_released(container_id))

    def is_active(self, container_id: str) -> bool:
        """Return whether the container is starting or running, and has not been asked to stop."""
        record = self._records_by_id.get(container_id)
        return record is not None and record.is_live and record.wanted

    async def wait_until_startable(self, container_id: str) -> None:
        """Wait until a container can be started, or is already starting or running.

        Raises:
            SwarmError: NOT_FOUND; FAILED_PRECONDITION if it is being removed.
        """

        def decided() -> bool:
            return (
                self.is_idle(container_id)
                or self.is_active(container_id)
                or self._records_by_id[container_id].is_removal_pending
            )

        await self.wait_until(container_id, decided)
        self._get_unless_removing(container_id)

    def _get_unless_removing(self, container_id: str) -> ContainerRecord:
        record = self.get(container_id)
        if record.is_removal_pending:
            raise precondition(f"container {record.name} is being removed")
        return record

    async def wait_until(self, container_id: str, done: Callable[[], bool]) -> None:
        """Wait until `done` returns True. It is re-evaluated whenever the container changes."""
        changed = asyncio.Event()
        with self.subscribe(container_id, changed):
            while not done():
                changed.clear()
                await changed.wait()

    @contextmanager
    def subscribe(self, container_id: str, changed: asyncio.Event) -> Iterator[None]:
        """Set `changed` whenever the container changes, for the duration of the block."""
        self._waiters.setdefault(container_id, set()).add(changed)
        try:
            yield
        finally:
            listeners = self._waiters[container_id]
            listeners.discard(changed)
            if not listeners:
                self._waiters.pop(container_id, None)

    async def remove(self, container_id: str) -> None:
        """Remove a stopped or stopping container and all its resources.

        Raises:
            SwarmError: UNAVAILABLE if a resource is busy or containerd is down; the caller should retry.
        """
        self.update_best_effort(self.get(container_id), removing=True, wanted=False, by_hand=True, next_run_at=0.0)
        self._cancel_restart(container_id)
        if not self.get(container_id).is_live:
            await self.wait_until(container_id, lambda: self.is_idle(container_id))  # until its volumes are unmounted
        if (record := self._records_by_id.get(container_id)) is None:
            return
        await self._release_volumes(record)
        if self._runner.local_run(container_id):
            self._runner.apply(AssignmentChanges(removed=(container_id,)))  # calls `on_task_released` when done
            await self.wait_until(container_id, lambda: container_id not in self._records_by_id)
        else:
            await self._delete(container_id)
            self._delete_record(container_id)

    def _delete_record(self, container_id: str) -> None:
        """Delete the record of a container whose other resources are gone."""
        self._store.remove(container_id)
        record = self._records_by_id.pop(container_id, None)
        if record is not None:
            self.event_feed.publish_record_change(record, None)
        self._notify(container_id)

    async def wait_for_exit(self, container_id: str, run: int | None) -> tuple[int, str]:
        """Wait until a container's run has ended. Return its exit code, and an error message if it failed to start.

        Args:
            run: the run number; None waits for the container's removal and reports its last run.
        """
        latest = self.get(container_id)

        def ended() -> bool:
            nonlocal latest
            latest = self._records_by_id.get(container_id, latest)
            return container_id not in self._records_by_id or (run is not None and latest.ended_run >= run)

        await self.wait_until(container_id, ended)
        return latest.exit_code or 0, latest.error

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work` as a background task for at most the worker's lifetime. It must not raise."""
        assert self._group is not None, "spawn() was called before run()"
        return self._group.create_task(work)

    def on_task_status(self, container_id: str, status: TaskStatus) -> None:
        """Handle a status update from the task runner. Never raises."""
        record = self._records_by_id.get(container_id)
        if record is None or self._runner.local_run(container_id) != record.run:
            return
        changed = apply_status(record, status, self._clock.now())
        if changed is not record:
            self.update_best_effort(changed)  # if this save fails, the runner's journal still has the status
            if changed.started_run > record.started_run:
                for listener in self._listeners:
                    listener.on_container_start(container_id)
        else:
            self._notify(container_id)

    def on_task_released(self, container_id: str) -> None:
        """Handle the task runner's notice that it has cleaned up a container's last run or removed the container."""
        record = self._records_by_id.get(container_id)
        if record is not None and record.removing and not self._runner.local_run(container_id):
            self._delete_record(container_id)
        else:
            self._advance(container_id)

    def _advance(self, container_id: str) -> None:
        """After a run is cleaned up, remove the container, schedule its restart or submit its pending run."""
        record = self._records_by_id.get(container_id)
        if record is not None and not record.is_live:
            if record.is_removal_pending and self.is_idle(container_id):
                self._spawn_removal(container_id)
            elif record.next_run_at and container_id not in self._restart_timers and not self._shutting_down:
                self._schedule_restart(container_id, time_until_restart_s(record.next_run_at, self._clock.now()))
        elif record is not None and not record.removing and self._runner.local_run(container_id) != record.run:
            self._submit(record, stop=not record.wanted)
        self._notify(container_id)

    def _schedule_restart(self, container_id: str, delay_s: float) -> None:
        self._restart_timers[container_id] = self._timers.after(delay_s, lambda: self._on_restart_due(container_id))

    def _on_restart_due(self, container_id: str) -> None:
        self._restart_timers.pop(container_id, None)
        record = self._records_by_id.get(container_id)
        if record is not None and record.next_run_at and self.is_idle(container_id):
            try:
                self.start_run(container_id, by_user=record.starts_again)
            except SwarmError as error:
                _log.warning("container_restart_postponed", container=container_id, error=error.message)
                self._schedule_restart(container_id, retry_delay_s(self._clock.now() - record.next_run_at))

    def _spawn_removal(self, container_id: str) -> None:
        if self._group is not None:
            self._group.create_task(self._try_remove(container_id))

    async def _try_remove(self, container_id: str) -> None:
        try:
            if container_id in self._records_by_id:
                await self.remove(container_id)
        except SwarmError as error:
            if error.code is not Code.NOT_FOUND:
                _log.warning("container_removal_failed", container=container_id, error=error.message)

    def _cancel_restart(self, container_id: str) -> None:
        timer = self._restart_timers.pop(container_id, None)
        if timer is not None:
            timer.cancel()

    def _notify(self, container_id: str) -> None:
        for listener in self._listeners:
            listener.on_container_change()
        for event in self._waiters.get(container_id, ()):
            event.set()

"""Keeps the containers of users: gives their runs to the task runner, and takes down what becomes of them."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

import msgspec
import structlog

from swarmpy.clock import Clock
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.task import TaskStatus
from swarmpy.worker.assignments import Changes
from swarmpy.worker.containers.event_feed import EventFeed
from swarmpy.worker.containers.life import assignment, begun, told
from swarmpy.worker.containers.record import Record, Records
from swarmpy.worker.containers.restart import comes_back, due_in_s, retry_delay_s
from swarmpy.worker.containers.view import no_such
from swarmpy.worker.task.runner import TaskRunner
from swarmpy.worker.timers import Timer, Timers

_log = structlog.get_logger()
START_WITHIN_S: Final = 60.0


class Keeper:
    """All containers of users, by id. What changes one goes through `change`, which writes it down first."""

    def __init__(
        self,
        *,
        records: Records,
        runner: TaskRunner,
        timers: Timers,
        clock: Clock,
        rng: random.Random,
        news: EventFeed,
        delete: Callable[[str], Awaitable[None]],
        release_volumes: Callable[[Record], Awaitable[None]],
        is_new_life: bool,
    ) -> None:
        """
        Args:
            news: told what happens to the containers.
            delete: removes what a container that never ran has on disk.
            release_volumes: deletes or keeps the anonymous volumes of a container that is being removed.
            is_new_life: whether the node itself has started anew since its containers were last looked after.
        """
        self._records = records
        self._runner = runner
        self._timers = timers
        self._clock = clock
        self._is_new_life, self._goes_down = is_new_life, False
        self._delete = delete
        self._release_volumes = release_volumes
        self.news = news
        self.rng = rng
        self._held: dict[str, Record] = {}
        self._due: dict[str, Timer] = {}
        self._waiting: dict[str, set[asyncio.Event]] = {}
        self._group: asyncio.TaskGroup | None = None
        self.ready = asyncio.Event()
        self.on_change: Callable[[], None] = _nobody_listens
        self.on_start: Callable[[str], None] = _nobody_knows
        runner.on_local = self._hear
        runner.on_released = self._released
        for record in records.load():
            self._held[record.id] = record

    @property
    def records(self) -> Mapping[str, Record]:
        return self._held

    def status(self, container_id: str) -> TaskStatus | None:
        """Return what the runner says of a container's present run."""
        record = self.get(container_id)
        held = self._runner.local_run(container_id) == record.run
        return self._runner.status(container_id) if held else None

    def get(self, container_id: str) -> Record:
        """Return a container's record.

        Raises:
            SwarmError: NOT_FOUND.
        """
        record = self._held.get(container_id)
        if record is None:
            raise no_such(container_id)
        return record

    async def run(self) -> None:
        """Take over what a former worker left, then serve until cancelled; the containers go on."""
        await self._runner.recovered.wait()
        async with asyncio.TaskGroup() as group:
            self._group = group
            try:
                for record in list(self._held.values()):
                    self._take_over(record)
                self.ready.set()
                await asyncio.get_running_loop().create_future()
            finally:
                self._group = None

    def _take_over(self, record: Record) -> None:
        if record.is_unmade:
            self.note(record, removing=True)
            self._spawn_removal(record.id)
            return
        held_run = self._runner.local_run(record.id)
        status = self._runner.status(record.id)
        if record.is_live and held_run == record.run and status is not None:
            self._hear(record.id, status)
        record = self._held[record.id]
        if record.is_live:
            self._put(record, stop=not record.wanted)
        elif self._is_new_life and not record.removing and not record.next_run_at and self._comes_back(record):
            self.note(record, wanted=True, next_run_at=self._clock.now())
        if self._runner.may_run_again(record.id):
            self._follow(record.id)

    def _put(self, record: Record, *, stop: bool, grace_s: float | None = None, stop_signal: str = "") -> None:
        """Give the runner a container's present run, or have it end that.

        A run that the runner does not know of was begun by a worker that died over it. What the run before has left is
        taken back first; `_follow` comes back to it then.
        """
        if self._runner.local_run(record.id) == record.run or self._runner.may_run_again(record.id):
            put = assignment(record, stop=stop or self._goes_down, grace_s=grace_s, stop_signal=stop_signal)
            self._runner.apply(Changes(put=(put,)))

    def _comes_back(self, record: Record) -> bool:
        return bool(record.run) and comes_back(
            record.config.restart,
            exit_code=record.exit_code or 0,
            by_hand=record.by_hand,
            in_a_row=record.in_a_row,
        )

    def add(self, record: Record) -> None:
        """Keep a new container.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED, the disk is full.
        """
        self._records.save(record)
        self._hold(record)

    def change(self, record: Record, **changes: object) -> Record:
        """Write a container's record down, with changes, and have those told who wait for it.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED, the disk is full; nothing is changed then.
        """
        changed = msgspec.structs.replace(record, **changes)
        self._records.save(changed)
        self._hold(changed)
        self._notify(record.id)
        return changed

    def _hold(self, record: Record) -> None:
        before, self._held[record.id] = self._held.get(record.id), record
        self.news.changed(before, record)

    def note(self, record: Record, **changes: object) -> Record:
        """Change a record as `change` does, written down if it can be.

        A full disk keeps nothing from ending: it is by removing that it gets space. What is not written is not known to
        another worker, which may start the container again, or find it there still.
        """
        changed = msgspec.structs.replace(record, **changes)
        try:
            self._records.save(changed)
        except SwarmError as error:
            _log.warning("container record not written", container=record.id, error=error.message)
        self._hold(changed)
        self._notify(record.id)
        return changed

    def begin(self, container_id: str, *, by_user: bool) -> Record:
        """Begin a container's next run; the former one must have ended and been released.

        Raises:
            SwarmError: FAILED_PRECONDITION, it is being removed; RESOURCE_EXHAUSTED, the disk is full, and a restart
                that is due stays so.
        """
        record = self.change(begun(self._staying(container_id), by_user=by_user))
        self._cancel_due(container_id)
        self._put(record, stop=False)
        return record

    def withdraw(
        self, container_id: str, *, grace_s: float | None = None, stop_signal: str = "", removes: bool = False
    ) -> Record:
        """Have a container's run end, and none follow, until its user starts it again.

        Args:
            removes: whether it ends to be removed.
        """
        self.news.ends_by(container_id, stop_signal, removes=removes)
        self._cancel_due(container_id)
        record = self.note(self.get(container_id), wanted=False, starts_again=False, by_hand=True, next_run_at=0.0)
        if record.is_live:
            self._put(record, stop=True, grace_s=grace_s, stop_signal=stop_signal)
        self._notify(container_id)
        return record

    def end_with_node(self, most_grace_s: float) -> list[Record]:
        """Have all runs end, and return them. None follows before the node's next life, which goes by their rules."""
        self._goes_down = True
        for container_id in tuple(self._due):
            self._cancel_due(container_id)
        live = [record for record in self._held.values() if record.is_live]
        for record in live:
            own_s = record.config.task.container.stop_grace_period_s
            self._put(record, stop=True, grace_s=min(own_s, most_grace_s) if own_s >= 0 else most_grace_s)
        return live

    def restart(self, container_id: str, *, grace_s: float | None = None, stop_signal: str = "") -> Record:
        """Have a container's present run end and another one follow, by this worker or the next.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED, the disk is full; the run goes on.
        """
        self.news.ends_by(container_id, stop_signal)
        record = self.change(self.get(container_id), wanted=False, starts_again=True)
        self._put(record, stop=True, grace_s=grace_s, stop_signal=stop_signal)
        return record

    def is_idle(self, container_id: str) -> bool:
        """Whether no run goes on and nothing of the last one is left to do; of one that is gone, too."""
        record = self._held.get(container_id)
        return record is None or (not record.is_live and self._runner.may_run_again(container_id))

    def goes_on(self, container_id: str) -> bool:
        """Whether a run has begun that is to go on."""
        record = self._held.get(container_id)
        return record is not None and record.is_live and record.wanted

    async def startable(self, container_id: str) -> None:
        """Wait until a container may be started, or goes on already.

        Raises:
            SwarmError: NOT_FOUND; FAILED_PRECONDITION, it is being removed.
        """

        def decided() -> bool:
            return self.is_idle(container_id) or self.goes_on(container_id) or self._held[container_id].goes

        await self.until(container_id, decided)
        self._staying(container_id)

    def _staying(self, container_id: str) -> Record:
        record = self.get(container_id)
        if record.goes:
            raise precondition(f"container {record.name} is being removed")
        return record

    async def until(self, container_id: str, done: Callable[[], bool]) -> None:
        """Wait until `done` says so; it is asked whenever something happens to the container."""
        changed = asyncio.Event()
        with self.telling(container_id, changed):
            while not done():
                changed.clear()
                await changed.wait()

    @contextmanager
    def telling(self, container_id: str, changed: asyncio.Event) -> Iterator[None]:
        """Have `changed` set whenever something happens to the container."""
        self._waiting.setdefault(container_id, set()).add(changed)
        try:
            yield
        finally:
            listeners = self._waiting[container_id]
            listeners.discard(changed)
            if not listeners:
                self._waiting.pop(container_id, None)

    async def remove(self, container_id: str) -> None:
        """Delete a container whose run is over, or is ending, with all that it has.

        Raises:
            SwarmError: UNAVAILABLE, something is busy or containerd is away; to be called again.
        """
        self.note(self.get(container_id), removing=True, wanted=False, by_hand=True, next_run_at=0.0)
        self._cancel_due(container_id)
        if not self.get(container_id).is_live:
            await self.until(container_id, lambda: self.is_idle(container_id))  # its volumes are unmounted by then
        if (record := self._held.get(container_id)) is None:
            return
        await self._release_volumes(record)
        if self._runner.local_run(container_id):
            self._runner.apply(Changes(removed=(container_id,)))  # `_released` is told when that is done
            await self.until(container_id, lambda: container_id not in self._held)
        else:
            await self._delete(container_id)
            self._forget(container_id)

    def _forget(self, container_id: str) -> None:
        """Nothing of a container is left but its record."""
        self._records.remove(container_id)
        record = self._held.pop(container_id, None)
        if record is not None:
            self.news.changed(record, None)
        self._notify(container_id)

    async def end_of(self, container_id: str, run: int | None) -> tuple[int, str]:
        """Wait until a run has ended, and return its exit code and why it could not be started, if it could not.

        Args:
            run: None waits for the container's removal, and is its last run.
        """
        seen = self.get(container_id)

        def ended() -> bool:
            nonlocal seen
            seen = self._held.get(container_id, seen)
            return container_id not in self._held or (run is not None and seen.ended_run >= run)

        await self.until(container_id, ended)
        return seen.exit_code or 0, seen.error

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Do something in the background, as long as the worker lives; it must not raise."""
        assert self._group is not None, "nothing is asked for before the keeper runs"
        return self._group.create_task(work)

    def _hear(self, container_id: str, status: TaskStatus) -> None:
        """The runner tells of a run. Never raises."""
        record = self._held.get(container_id)
        if record is None or self._runner.local_run(container_id) != record.run:
            return
        changed = told(record, status, self._clock.now())
        if changed is not record:
            self.note(changed)  # what happened is in the runner's journal too, and is told again by the next worker
            if changed.started_run > record.started_run:
                self.on_start(container_id)
        else:
            self._notify(container_id)

    def _released(self, container_id: str) -> None:
        """The runner has nothing left to do for a container's last run, or has removed the container."""
        record = self._held.get(container_id)
        if record is not None and record.removing and not self._runner.local_run(container_id):
            self._forget(container_id)
        else:
            self._follow(container_id)

    def _follow(self, container_id: str) -> None:
        """Nothing is left to do for the last run: another may follow, or the container go."""
        record = self._held.get(container_id)
        if record is not None and not record.is_live:
            if record.goes and self.is_idle(container_id):
                self._spawn_removal(container_id)
            elif record.next_run_at and container_id not in self._due and not self._goes_down:
                self._run_again_in(container_id, due_in_s(record.next_run_at, self._clock.now()))
        elif record is not None and not record.removing and self._runner.local_run(container_id) != record.run:
            self._put(record, stop=not record.wanted)
        self._notify(container_id)

    def _run_again_in(self, container_id: str, delay_s: float) -> None:
        self._due[container_id] = self._timers.after(delay_s, lambda: self._run_again(container_id))

    def _run_again(self, container_id: str) -> None:
        self._due.pop(container_id, None)
        record = self._held.get(container_id)
        if record is not None and record.next_run_at and self.is_idle(container_id):
            try:
                self.begin(container_id, by_user=record.starts_again)
            except SwarmError as error:
                _log.warning("container is restarted later", container=container_id, error=error.message)
                self._run_again_in(container_id, retry_delay_s(self._clock.now() - record.next_run_at))

    def _spawn_removal(self, container_id: str) -> None:
        if self._group is not None:
            self._group.create_task(self._remove_quietly(container_id))

    async def _remove_quietly(self, container_id: str) -> None:
        try:
            if container_id in self._held:
                await self.remove(container_id)
        except SwarmError as error:
            if error.code is not Code.NOT_FOUND:
                _log.warning("container is not removed", container=container_id, error=error.message)

    def _cancel_due(self, container_id: str) -> None:
        due = self._due.pop(container_id, None)
        if due is not None:
            due.cancel()

    def _notify(self, container_id: str) -> None:
        self.on_change()
        for event in self._waiting.get(container_id, ()):
            event.set()


def _nobody_knows(_container_id: str) -> None:
    """What is called when a container's program has been started, until somebody wants to know."""


def _nobody_listens() -> None:
    """What is called at each change until somebody wants to know."""

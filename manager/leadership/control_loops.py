"""Supervision of the control loops.

An essential loop, such as the scheduler, shares its fate with the term: if it fails, all loops stop and another manager
takes over (`ControlLoopSupervisor`). That does not help against a bug that depends on stored data, which fails on every
leader. So each loop that scheduling can do without is auxiliary, and is restarted on its own (`AuxiliaryLoops`).

A loop hangs if its work makes no progress for `HANG_S` (see `swarmpy.util.aio.stalls`). An auxiliary loop is then
restarted, as if it had failed. An essential one is only reported (`ReportedLoop`), because stopping it would
interrupt every node's session.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, Protocol

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.alerts.failed_loops import AuxiliaryLoop, EssentialLoop, Loop, LoopFailure
from swarmpy.manager.leadership.loop_failure import is_log_full_error
from swarmpy.manager.raft.log.errors import LogFailedError
from swarmpy.manager.raft.types import LeadershipStatus
from swarmpy.util.aio.cancellation import race
from swarmpy.util.aio.exception_groups import leaf_exceptions, most_severe_exception
from swarmpy.util.aio.stalls import TICK_S, Position, StallDetector
from swarmpy.util.backoff import exponential_s
from swarmpy.util.clock import Clock, until_tick_s

log = structlog.get_logger()

FIRST_RESTART_DELAY_S: Final = 1.0
MAX_RESTART_DELAY_S: Final = 30.0
RECOVERY_S: Final = 360.0
"""How long a restarted loop must run to count as recovered. The rollout analysis can take five minutes to fail
again."""
HANG_S: Final = 300.0
"""It is less than `RECOVERY_S`, so that a loop that hangs after each restart has one lasting issue."""
_HANG: Final = f"a hang: no progress for {HANG_S / 60:g} minutes"
MAX_UNREPORTED_RETRIES: Final = 10
"""How many times in a row a loop is restarted after a leadership error before the failure is reported.

Such errors can be harmless: writes are rejected during a leadership transfer, even if the transfer is then aborted.
"""


class ControlLoop(Protocol):
    """A control loop. It runs until cancelled, and raises rather than continue in an unexpected state."""

    async def run(self) -> None: ...


async def _return_false(*_arguments: object) -> bool:
    return False


class ControlLoopSupervisor:
    """Starts the control loops when this manager becomes leader and stops them when it loses leadership.

    If one of them fails, all are stopped and leadership is transferred. If no other manager can take over, the
    failure is raised, unless `wait` asks for a retry.

    Args:
        prepare: runs to completion before the loops, each time leadership is gained.
        loops: creates new loops, by name, for each term, because their state is valid for one term only.
        transfer_leadership: transfers leadership; returns whether another manager can take it.
        wait: gets the failure if no manager can take over; returns True to restart the loops here, False to give up.
    """

    def __init__(
        self,
        prepare: Callable[[], ControlLoop],
        loops: Callable[[], Mapping[str, ControlLoop]],
        transfer_leadership: Callable[[], Awaitable[bool]] = _return_false,
        wait: Callable[[Exception], Awaitable[bool]] = _return_false,
    ) -> None:
        self._prepare = prepare
        self._loops = loops
        self._transfer_leadership, self._wait = transfer_leadership, wait
        self._leadership: LeadershipStatus | None = None
        self._changed = asyncio.Event()

    @property
    def is_leader(self) -> bool:
        return self._leadership is not None and self._leadership.is_leader

    @property
    def term(self) -> int:
        return self._leadership.term if self._leadership is not None else 0

    def set_leadership(self, leadership: LeadershipStatus) -> None:
        """Record a leadership change."""
        self._leadership = leadership
        self._changed.set()

    def restart_loops(self) -> None:
        """Stop the loops, and create them again if this manager is the leader."""
        self._changed.set()

    async def run(self) -> None:
        """Run the loops whenever this manager is the leader.

        Raises a loop's failure if no other manager can take over.
        """
        while True:
            await self._changed.wait()
            self._changed.clear()
            while self.is_leader and not self._changed.is_set():
                try:
                    await self._run_loops()
                except Exception as failure:
                    if await self._step_down(failure):
                        break
                    if not await self._wait(failure):
                        raise

    async def _step_down(self, failure: Exception) -> bool:
        """Return whether this manager can survive the failure by continuing as a follower."""
        if not self.is_leader:
            # A failure caused by losing leadership needs no further handling.
            log.info("leadership_lost_during_work", reason=str(failure))
            return True
        return await self._transfer_leadership()

    async def _run_loops(self) -> None:
        log.info("control_loops_starting", term=self.term)
        await self._prepare().run()
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(_run_loop(name, loop)) for name, loop in self._loops().items()]
            await self._changed.wait()
            log.info("control_loops_stopping", term=self.term)
            for task in tasks:
                task.cancel()


class AuxiliaryLoops:
    """Runs loops side by side, and restarts each with backoff when it fails. It never fails itself.

    Args:
        loops: a factory for each loop, called at every start. If a factory returns the same object again, that object
            must reset its state when its `run` ends.
        failures: a shared dict in which this class records each loop's current failure.
        writes: see `Store.write_position`.
    """

    def __init__(
        self,
        loops: Mapping[AuxiliaryLoop, Callable[[], ControlLoop]],
        failures: dict[Loop, LoopFailure | None],
        node_id: str,
        clock: Clock,
        writes: Position = lambda: None,
    ) -> None:
        self._loops, self._failures, self._node_id, self._clock = loops, failures, node_id, clock
        self._writes = writes

    async def run(self) -> None:
        self._failures |= dict.fromkeys(self._loops)
        try:
            async with asyncio.TaskGroup() as group:
                for loop in self._loops:
                    group.create_task(self._keep_running(loop))
        finally:
            for loop in self._loops:
                self._failures.pop(loop, None)

    async def _keep_running(self, loop: AuxiliaryLoop) -> None:
        retries = 0
        while True:
            started_s = self._clock.monotonic()
            error = await self._run_until_failure(loop)
            retries = 1 if self._clock.monotonic() - started_s > MAX_RESTART_DELAY_S else retries + 1
            if error is not None:
                _log_failure(loop.label, error)
                if retries <= MAX_UNREPORTED_RETRIES and all(map(_is_leadership_error, leaf_exceptions(error))):
                    await self._clock.sleep(FIRST_RESTART_DELAY_S)
                    continue
                self._record(loop, _describe(error))
            count = failure.count if (failure := self._failures.get(loop)) else 1
            await self._clock.sleep(exponential_s(count - 1, base_s=FIRST_RESTART_DELAY_S, cap_s=MAX_RESTART_DELAY_S))

    def _record(self, loop: AuxiliaryLoop, error: str) -> None:
        before = self._failures.get(loop)
        since, count = (self._clock.now(), 0) if before is None else (before.since, before.count)
        self._failures[loop] = LoopFailure(self._node_id, since, count + 1, error)

    async def _run_until_failure(self, loop: AuxiliaryLoop) -> Exception | None:
        """Return the loop's failure, or None if it hung. A hang is recorded at once, since stopping may hang too."""
        stalls = StallDetector()
        # Run the loop in its own task. Otherwise a loop that fails while it is being cancelled would swallow this
        # task's cancellation.
        async with asyncio.TaskGroup() as group:
            with stalls.receiving():
                attempt = group.create_task(_catch_failure(self._loops[loop]))
            recovery = group.create_task(self._record_recovery(loop, stalls))
            hang = group.create_task(_watch_for(stalls, self._writes, self._clock, is_hung=True))
            done, _ = await asyncio.wait([attempt, hang], return_when=asyncio.FIRST_COMPLETED)
            for task in (attempt, recovery, hang):
                task.cancel()
            if attempt not in done:
                log.error("loop_failed", loop=loop.label, reason=_HANG)
                self._record(loop, _HANG)
                return None
        return AssertionError("the loop cancelled itself") if attempt.cancelled() else attempt.result()

    async def _record_recovery(self, loop: AuxiliaryLoop, stalls: StallDetector) -> None:
        await self._clock.sleep(RECOVERY_S)
        while stalls.stalled_s:
            await self._clock.sleep(TICK_S)
        if self._failures.pop(loop, None) is not None:
            log.info("loop_recovered", loop=loop.label)


class ReportedLoop:
    """Runs an essential loop, and records a failure for as long as it hangs. The arguments are `AuxiliaryLoops`'."""

    def __init__(
        self,
        name: EssentialLoop,
        loop: ControlLoop,
        failures: dict[Loop, LoopFailure | None],
        node_id: str,
        clock: Clock,
        writes: Position,
    ) -> None:
        self._name, self._loop, self._failures = name, loop, failures
        self._node_id, self._clock, self._writes = node_id, clock, writes

    async def run(self) -> None:
        stalls = StallDetector()
        try:
            with stalls.receiving():
                await race(self._loop.run(), self._report_hangs(stalls))
        finally:
            self._failures.pop(self._name, None)

    async def _report_hangs(self, stalls: StallDetector) -> None:
        while True:
            await _watch_for(stalls, self._writes, self._clock, is_hung=True)
            log.error("loop_failed", loop=self._name.label, reason=_HANG)
            self._failures[self._name] = LoopFailure(self._node_id, self._clock.now(), 1, _HANG)
            await _watch_for(stalls, self._writes, self._clock, is_hung=False)
            del self._failures[self._name]


async def _watch_for(stalls: StallDetector, writes: Position, clock: Clock, *, is_hung: bool) -> None:
    """Return once the loop hangs, or no longer does. Time in which the store itself is stuck is not the loop's."""
    while (stalls.stalled_s >= HANG_S) != is_hung:
        before = writes()
        await clock.sleep(until_tick_s(clock, TICK_S))
        if before is None or before != writes():
            stalls.tick()


async def _catch_failure(create: Callable[[], ControlLoop]) -> Exception:
    try:
        await create().run()
    except Exception as error:  # noqa: BLE001  # boundary: the caller logs and reports it
        return error
    return AssertionError("the loop returned: it must run until it is cancelled")


def _describe(error: Exception) -> str:
    """Describe a failure for viewers and webhooks. The text of an unexpected exception could quote a secret."""
    cause = most_severe_exception(error)
    return f'"{cause.message}"' if isinstance(cause, SwarmError) and _is_write_failure(cause) else type(cause).__name__


async def _run_loop(name: str, loop: ControlLoop) -> None:
    """Run a control loop, and log any failure under the loop's name before that failure stops the other loops."""
    try:
        await loop.run()
    except Exception as error:
        _log_failure(name, error)
        if isinstance(error, SwarmError) and error.code is not Code.CORRUPT:
            # Re-raise as INTERNAL, so that the process may be restarted. The original error code could be mistaken for
            # a misconfiguration of this manager.
            raise SwarmError(Code.INTERNAL, f"the {name} loop failed: {error.message}") from error
        raise
    raise AssertionError(f"the {name} loop returned: it must run until it is cancelled")


def _log_failure(name: str, error: Exception) -> None:
    if all(map(_is_write_failure, leaf_exceptions(error))):
        log.info("loop_write_failed", loop=name, reason=str(error))
    else:
        log.error("loop_failed", loop=name, exc_info=error)


def _is_write_failure(error: BaseException) -> bool:
    """Return whether the error is a write that failed because leadership was lost, or the disk is full or faulty."""
    if not isinstance(error, SwarmError):
        return False
    has_disk_failed = isinstance(error, LogFailedError) or isinstance(error.__cause__, LogFailedError)
    return is_log_full_error(error) or has_disk_failed or _is_leadership_error(error)


def _is_leadership_error(error: BaseException) -> bool:
    return isinstance(error, SwarmError) and error.code in (Code.NOT_LEADER, Code.UNAVAILABLE)

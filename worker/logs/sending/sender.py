"""Sends one task's lines to its log receiver, with backpressure while the receiver is healthy."""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Final

import structlog

from swarmpy.model.cluster.activities import Activity
from swarmpy.util.backoff import full_jitter_s
from swarmpy.util.clock import Clock
from swarmpy.worker.concurrency.activities import attempt, record_failure
from swarmpy.worker.logs.format import LogLine, Stream
from swarmpy.worker.logs.sending.connection import LogBatchRejectedError, LogReceiverConnection
from swarmpy.worker.logs.sending.line_queue import LogLineQueue

LINGER_S: Final = 10.0
"""How long a sender keeps retrying a receiver that is down after the task has exited."""
RECOVERY_S: Final = 30.0
"""A receiver that has not failed for this long is healthy again."""
RETRY_CAP_S: Final = 30.0
REPORT_INTERVAL_S: Final = 30.0
"""Minimum interval between warnings about a running task's dropped lines."""
_log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class LogDestination:
    """A log receiver and how to send to it.

    Attributes:
        name: the task and the receiver, for the node's log.
        encode: returns the messages for a line; called once for each line, in order.
        batch_bytes: lines are sent in batches. A batch is complete once its encoded messages reach this size.
        batch_text_bytes: the size limit of a batch's lines before encoding. A single longer line is sent alone.
        receiver: its address, for the issue about an outage.
    """

    name: str
    encode: Callable[[LogLine], Sequence[bytes]]
    connect: Callable[[], AbstractAsyncContextManager[LogReceiverConnection]]
    batch_bytes: int = 64 * 1024
    batch_text_bytes: float = math.inf
    receiver: str = ""


@dataclass(frozen=True, slots=True)
class LogSendPolicy:
    """How a sender treats a receiver that is slow or down.

    Attributes:
        blocking: whether the task waits for a healthy receiver. It never waits for one that is down.
        first_retry_s: the longest delay before the first retry; later ones back off.
        max_failures: the queued lines are dropped when more sends than this fail in a row. None means no limit.
    """

    blocking: bool = True
    first_retry_s: float = 1.0
    max_failures: int | None = None


class LogSender:
    """Queues and sends the log lines of one task. `run` returns once the sender is closed and its queue is empty."""

    def __init__(
        self,
        destination: LogDestination,
        policy: LogSendPolicy,
        queue: LogLineQueue,
        clock: Clock,
        rng: random.Random,
        on_progress: Callable[[], None],
    ) -> None:
        """
        Args:
            on_progress: called after each attempt to send, when `is_full` or `is_down` may have changed.
        """
        self._destination = destination
        self._policy = policy
        self._queue = queue
        self._clock = clock
        self._rng = rng
        self._on_progress = on_progress
        self._batch_lines = 0  # how many lines at the front of the queue are encoded in `_batch`
        self._batch: list[bytes] = []
        self._wake = asyncio.Event()
        self._closed_s: float | None = None
        self._failures = 0
        self._failed_s: float | None = None  # None while the receiver is healthy
        self._reported_lines = 0
        self._next_report_s = -math.inf
        self._drop_reason = ""

    @property
    def dropped_lines(self) -> int:
        return self._queue.dropped_lines

    @property
    def is_full(self) -> bool:
        """Whether the caller should pause reading the task's output until the receiver has caught up."""
        return self._blocks and self._queue.is_full

    @property
    def is_down(self) -> bool:
        """Whether the receiver is in an outage and has accepted nothing since its last failure."""
        return self._failed_s is not None and self._failures > 0

    @property
    def _blocks(self) -> bool:
        return self._policy.blocking and self._failed_s is None

    def append(self, stream: Stream, pieces: Sequence[bytes]) -> None:
        """Queue lines, dropping those that do not fit."""
        dropped = self.dropped_lines
        self._queue.append(self._clock.now(), stream, pieces, blocking=self._blocks)
        if self.dropped_lines > dropped:
            self._drop_reason = "the buffer is full"
            self._report_drops()
        self._wake.set()

    def close(self) -> None:
        """Mark the end of the task's output."""
        self._closed_s = self._clock.monotonic()
        self._wake.set()

    async def run(self) -> None:
        try:
            while await self._wait_for_lines():
                try:
                    async with self._destination.connect() as link:
                        while await self._wait_for_lines():
                            await self._send_batch(link)
                except (OSError, ValueError, RuntimeError) as error:  # a network error, bad hostname or thread limit
                    await self._back_off(error)
        finally:
            self._drop(len(self._queue), "the node's worker is stopping")
            self._report_drops(final=True)

    async def _wait_for_lines(self) -> bool:
        """Wait for lines; return False if none will come."""
        while not self._queue:
            if self._closed_s is not None:
                return False
            self._wake.clear()
            await self._wake.wait()
        return True

    async def _send_batch(self, link: LogReceiverConnection) -> None:
        if not self._batch_lines:  # after a failed send, the same batch is sent again
            self._encode_batch()
        try:
            with attempt(Activity.LOG_FORWARDING, self._destination.receiver):
                await link.send(self._batch)
        except LogBatchRejectedError as error:
            self._drop(self._batch_lines, str(error))
        else:
            self._queue.remove(self._batch_lines)
            self._batch_lines, self._batch = 0, []
        self._failures = 0
        if self._failed_s is not None and self._clock.monotonic() - self._failed_s > RECOVERY_S:
            self._failed_s = None
            _log.info("log_receiver_recovered", log=self._destination.name, dropped_lines=self.dropped_lines)
        self._report_drops()
        self._on_progress()
        await asyncio.sleep(0)  # one busy task must not starve the others

    def _encode_batch(self) -> None:
        destination = self._destination
        size_bytes = text_bytes = 0
        for line in self._queue:
            text_bytes += len(line.data)
            is_complete = size_bytes >= destination.batch_bytes or text_bytes > destination.batch_text_bytes
            if self._batch_lines and is_complete:
                return
            messages = destination.encode(line)
            size_bytes += sum(map(len, messages))
            self._batch += messages
            self._batch_lines += 1

    async def _back_off(self, error: Exception) -> None:
        """Record a failure and wait before the retry.

        A single connection reset does not count as an outage, because receivers close idle connections.
        """
        reason, now_s = str(error) or repr(error), self._clock.monotonic()
        is_idle_reset = isinstance(error, ConnectionResetError | BrokenPipeError) and not self._failures
        self._failures += 1
        if not is_idle_reset:
            if self._failed_s is None:
                _log.warning("log_receiver_unreachable", log=self._destination.name, error=reason)
            self._failed_s = now_s
            record_failure(Activity.LOG_FORWARDING, self._destination.receiver, error)
            is_exhausted = self._policy.max_failures is not None and self._failures > self._policy.max_failures
            if is_exhausted or (self._closed_s is not None and now_s - self._closed_s > LINGER_S):
                self._drop(len(self._queue), reason)
                self._report_drops()
        self._on_progress()
        base_s = self._policy.first_retry_s
        await self._clock.sleep(full_jitter_s(self._failures - 1, self._rng, base_s=base_s, cap_s=RETRY_CAP_S))

    def _drop(self, count: int, reason: str) -> None:
        if count:
            self._queue.drop(count)
            self._batch_lines, self._batch = 0, []
            self._drop_reason = reason

    def _report_drops(self, *, final: bool = False) -> None:
        now_s = self._clock.monotonic()
        if self.dropped_lines > self._reported_lines and (final or now_s >= self._next_report_s):
            self._reported_lines, self._next_report_s = self.dropped_lines, now_s + REPORT_INTERVAL_S
            _log.warning(
                "log_lines_dropped", log=self._destination.name, total=self.dropped_lines, reason=self._drop_reason
            )

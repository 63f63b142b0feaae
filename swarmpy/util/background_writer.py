"""Small writes that must not hold up an event loop when the disk stalls."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Hashable
from concurrent.futures import Future, wait
from typing import Final

import structlog

WAIT_S: Final = 0.5
"""How long a stalled disk can block the caller of `BackgroundWriter.write`, once for each stall."""
_log: Final = structlog.get_logger()

Write = Callable[[], object]


class BackgroundWriter:
    """Runs writes in order, on a thread that exists only while there is work.

    A key names what is written, such as a file. A write replaces a waiting one that has the same key, and both share
    one outcome. The queue therefore never has more entries than there are keys, however long the disk stalls.
    """

    def __init__(self, wait_s: float = WAIT_S) -> None:
        """
        Args:
            wait_s: a write that has been running for this long is late. No one waits for it, or for those behind it.
        """
        self._wait_s = wait_s
        self._lock = threading.Lock()
        self._waiting: dict[Hashable, tuple[Write, Future[None]]] = {}
        self._late: set[Future[None]] = set()
        self._started_s: float | None = None

    def write(self, key: Hashable, work: Write) -> Future[None]:
        """Run `work` like an ordinary call, and raise its error. If it is late, return, and only log a failure.

        Return its outcome, for a caller that needs it later.
        """
        done = self._submit(key, work)
        wait((done,), self._remaining_s())
        self._raise_or_log_failure(done)
        return done

    async def write_async(self, key: Hashable, work: Write) -> None:
        """Do the same as `write`, without blocking the event loop at all."""
        done = self._submit(key, work)
        if remaining_s := self._remaining_s():
            await asyncio.to_thread(wait, (done,), remaining_s)
        self._raise_or_log_failure(done)

    async def run(self, key: Hashable, work: Write) -> None:
        """Wait until `work` and all earlier writes have finished, and raise its error. Cancelling leaves it queued."""
        await asyncio.wrap_future(self._submit(key, work))

    def flush(self) -> None:
        """Block until all earlier writes have finished, so that none of them can undo the caller's next one."""
        if self._started_s is not None:
            self._submit(self, int).result()

    def _remaining_s(self) -> float:
        started_s = self._started_s
        return 0.0 if started_s is None else max(0.0, started_s + self._wait_s - time.monotonic())

    def _raise_or_log_failure(self, done: Future[None]) -> None:
        with self._lock:
            if not done.done():
                self._late.add(done)
                return
        done.result()

    def _submit(self, key: Hashable, work: Write) -> Future[None]:
        with self._lock:
            if key in self._waiting:
                _, done = self._waiting.pop(key)
            else:
                done = Future()
                done.set_running_or_notify_cancel()
            self._waiting[key] = work, done
            if self._started_s is not None:
                return done
            self._started_s = time.monotonic()
        try:
            threading.Thread(target=self._drain, name="writer", daemon=True).start()
        except RuntimeError:  # the machine is out of process IDs
            self._drain()
        return done

    def _drain(self) -> None:
        while True:
            with self._lock:
                if not self._waiting:
                    self._started_s = None
                    return
                key = next(iter(self._waiting))
                (work, done), self._started_s = self._waiting.pop(key), time.monotonic()
            try:
                work()
            except Exception as error:  # noqa: BLE001  # raised again in the caller, or logged below
                done.set_exception(error)
            else:
                done.set_result(None)
            with self._lock:
                is_late = done in self._late
                self._late.discard(done)
            if is_late and (failure := done.exception()) is not None:
                _log.warning("late_write_failed", target=str(key), error=str(failure))

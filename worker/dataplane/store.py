"""Persistence of the last known endpoints, so that a restarted data plane can serve before a worker connects."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import msgspec
import structlog

from swarmpy.model.base import Model
from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.util.clock import Clock
from swarmpy.worker.dataplane.protocol import TaskNamespace

WRITE_INTERVAL_S: Final = 1.0
BACKENDS_PER_SECOND: Final = 10_000
"""With more backends than this, the write interval grows in proportion, so that saving costs about 1% of a core."""
RETRY_S: Final = 10.0
VERSION: Final = 1
_ENCODER: Final = msgspec.msgpack.Encoder()
log = structlog.get_logger()


class SavedDataPlaneState(Model, frozen=True):
    """The contents of the state file. `endpoints` holds all services and their backends.

    `asked` lists the services whose virtual IPs local programs use. It is None in files from earlier releases, which
    listened on all virtual IPs.
    """

    endpoints: EndpointsUpdate
    version: int = VERSION
    node_id: str = ""
    cluster_id: str = ""
    vip_prefix: str = ""
    tasks: tuple[TaskNamespace, ...] = ()
    asked: tuple[str, ...] | None = None


_DECODER: Final = msgspec.msgpack.Decoder(SavedDataPlaneState)
EMPTY: Final = SavedDataPlaneState(endpoints=EndpointsUpdate(revision=0, complete=True))


class EndpointStore:
    """Writes the state file at `path`.

    `changed` requests a write, and `run` writes at most once per `WRITE_INTERVAL_S`.
    """

    def __init__(self, path: Path, *, clock: Clock, snapshot: Callable[[], SavedDataPlaneState]) -> None:
        self._path = path
        self._clock = clock
        self._snapshot = snapshot
        self._dirty = asyncio.Event()
        self._failing = False
        self._lock = threading.Lock()
        self._writes_started = 0
        self._last_written = 0

    def changed(self) -> None:
        """Schedule a write of the state file, with the state as it is at the time of the write."""
        self._dirty.set()

    async def run(self) -> None:
        """Perform requested writes until cancelled. Errors such as a full disk are logged once and retried."""
        while True:
            await self._dirty.wait()
            self._dirty.clear()
            await self._clock.sleep(await self._write())

    async def flush(self) -> None:
        """Write now if there are unsaved changes."""
        if self._dirty.is_set():
            self._dirty.clear()
            await self._write()

    async def _write(self) -> float:
        """Write the file, and return the minimum delay before the next write, in seconds."""
        saved = self._snapshot()
        self._writes_started += 1
        try:
            await self._write_in_thread(saved)
        except asyncio.CancelledError:
            self._dirty.set()  # the thread's result is lost, so make `flush` write again
            raise
        except OSError as error:
            self._dirty.set()
            if not self._failing:
                self._failing = True
                log.error(
                    "endpoints_save_failed",
                    path=str(self._path),
                    error=str(error),
                )
            return RETRY_S
        if self._failing:
            self._failing = False
            log.info("endpoints_save_recovered", path=str(self._path))
        return max(WRITE_INTERVAL_S, len(saved.endpoints.backends) / BACKENDS_PER_SECOND)

    async def _write_in_thread(self, saved: SavedDataPlaneState) -> None:
        # Use a short-lived thread, not the loop's executor. While a process has a second thread, even an idle one,
        # every system call on a descriptor pays for reference counting.
        executor = ThreadPoolExecutor(1, thread_name_prefix="endpoints")
        try:
            await asyncio.get_running_loop().run_in_executor(executor, self._replace, self._writes_started, saved)
        finally:
            executor.shutdown(wait=False)

    def _replace(self, number: int, saved: SavedDataPlaneState) -> None:
        """Write the state file, unless a write with a higher `number` has already finished.

        This runs in a thread. The thread of a cancelled write may still be running at the same time.
        """
        with self._lock:
            if number > self._last_written:
                _replace(self._path, saved)
                self._last_written = number


def load_endpoints(state_dir: Path) -> EndpointsUpdate:
    """Return the endpoints that a node's data plane saved last."""
    return load(state_dir / "dataplane" / "endpoints.msgpack").endpoints


def load(path: Path) -> SavedDataPlaneState:
    """Return the saved state, or `EMPTY` if there is none. An unreadable file is renamed and logged."""
    try:
        saved = _DECODER.decode(path.read_bytes())
    except FileNotFoundError:
        return EMPTY
    except (msgspec.DecodeError, OSError) as error:
        _quarantine(path, str(error))
        return EMPTY
    if saved.version != VERSION:
        _quarantine(path, f"the file has version {saved.version}, expected {VERSION}")
        return EMPTY
    return saved


def _replace(path: Path, saved: SavedDataPlaneState) -> None:
    # No fsync: after a power failure the worker sends a complete update anyway, and the rename is atomic.
    temporary = path.with_suffix(".tmp")
    temporary.write_bytes(_ENCODER.encode(saved))
    temporary.replace(path)


def _quarantine(path: Path, reason: str) -> None:
    corrupt_path = path.with_suffix(".corrupt")
    try:
        path.replace(corrupt_path)
    except OSError as error:
        reason += f"; it cannot be renamed either: {error}"
    log.error(
        "saved_endpoints_unreadable",
        path=str(path),
        aside=str(corrupt_path),
        reason=reason,
    )

"""The logs of requests to routes, under `requests/` in the state directory.

Each directory has the files of one log, in the format of a task's log, and the record that describes it. These logs
have limits of their own, and are not charged to the budget for tasks' logs.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec
import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.logs.requests import KeptRequest
from swarmpy.model.logs.search import LoggedRoute
from swarmpy.model.logs.settings import LogSettings
from swarmpy.util.clock import Clock
from swarmpy.util.files import write_atomic
from swarmpy.worker.concurrency.activities import attempt
from swarmpy.worker.concurrency.fairness import run_tree_operation
from swarmpy.worker.logs.file import LogBlock, LogFile, LogOptions
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.retention import MIN_BUDGET_BYTES, MIN_LOG_BYTES, missing_space_bytes
from swarmpy.worker.logs.stored_file import list_oldest_first

RECORD: Final = "route.json"
LOG_OPTIONS: Final = LogOptions(max_size_bytes=4 << 20, max_files=4)
"""The limit of one log, which is about 50,000 requests."""
BUDGET_BYTES: Final = 512 << 20
CHECK_INTERVAL_S: Final = 30.0
_LINES_PER_BLOCK: Final = 100
_log = structlog.get_logger()


class RequestLogStore:
    """Writes, lists and deletes the request logs. `settings` returns the cluster's settings, for their retention."""

    def __init__(self, root: Path, settings: Callable[[], LogSettings], clock: Clock) -> None:
        self._root, self._settings, self._clock = root, settings, clock
        self._open: dict[LoggedRoute, _OpenLog] = {}
        self._writing = asyncio.Lock()

    def directory(self, route: LoggedRoute) -> Path:
        return self._root / route.log_id

    async def routes(self) -> list[LoggedRoute]:
        """Return the records of all logs."""
        return await run_tree_operation(self._read_records)

    async def append(self, batch: Mapping[LoggedRoute, Sequence[tuple[float, KeptRequest]]]) -> None:
        """Add requests, each with its Unix time. A failure is only logged."""
        if self._settings().retention_s:
            async with self._writing:
                await run_tree_operation(self._append, batch)

    async def purge(self, route: LoggedRoute) -> int:
        """Delete a log, and return its size. Raises OSError."""
        async with self._writing:
            return await run_tree_operation(self._delete, self.directory(route))

    async def run(self) -> None:
        """Delete the files that expire or no longer fit, until cancelled."""
        while True:
            await self._clock.sleep(CHECK_INTERVAL_S)
            await self.tidy()

    async def tidy(self) -> None:
        try:
            with attempt(Activity.LOG_CLEANUP, "requests"):
                async with self._writing:
                    await run_tree_operation(self._evict, self._clock.now() - self._settings().retention_s)
        except OSError as error:
            _log.warning("request_logs_cleanup_failed", error=str(error))

    def _append(self, batch: Mapping[LoggedRoute, Sequence[tuple[float, KeptRequest]]]) -> None:
        for route, requests in batch.items():
            try:
                if route not in self._open:
                    self._root.mkdir(mode=0o700, exist_ok=True)
                    log = _OpenLog(self.directory(route))
                    write_atomic(self.directory(route) / RECORD, msgspec.json.encode(route), durable=False)
                    self._forget(self.directory(route))  # it may be open under an earlier name of its service
                    self._open[route] = log
                self._open[route].write(requests)
            except (OSError, SwarmError) as error:
                _log.warning("requests_not_kept", route=route.address, error=str(error))

    def _read_records(self) -> list[LoggedRoute]:
        routes = []
        for path in self._root.glob(f"*/{RECORD}"):
            try:
                routes.append(msgspec.json.decode(path.read_bytes(), type=LoggedRoute))
            except (OSError, msgspec.DecodeError) as error:
                _log.warning("request_log_record_lost", path=str(path), error=str(error))
        return routes

    def _evict(self, expired_before: float) -> None:
        """Delete the expired files, and then the oldest files of the largest logs until all fit."""
        logs: dict[Path, list[tuple[Path, int]]] = {}
        for directory in self._root.glob("*/"):
            logs[directory] = []
            for path in list_oldest_first(directory):
                if (stat := path.stat()).st_mtime <= expired_before:
                    path.unlink()
                else:
                    logs[directory].append((path, max(stat.st_size, MIN_LOG_BYTES)))
        sizes = {directory: sum(size for _, size in files) for directory, files in logs.items()}
        if used_bytes := sum(sizes.values()):
            disk = shutil.disk_usage(self._root)
            missing_bytes = min(missing_space_bytes(disk.total, disk.free), used_bytes - MIN_BUDGET_BYTES)
            excess_bytes = max(used_bytes - BUDGET_BYTES, missing_bytes)
            while excess_bytes > 0:
                largest = max(sizes, key=sizes.__getitem__)
                path, size_bytes = logs[largest].pop(0)
                path.unlink()
                sizes[largest] -= size_bytes
                excess_bytes -= size_bytes
        for directory in (directory for directory, files in logs.items() if not files):
            self._delete(directory)

    def _delete(self, directory: Path) -> int:
        size_bytes = sum(path.stat().st_size for path in list_oldest_first(directory))
        self._forget(directory)
        if directory.exists():
            shutil.rmtree(directory)
        return size_bytes

    def _forget(self, directory: Path) -> None:
        self._open = {route: log for route, log in self._open.items() if route.log_id != directory.name}


class _OpenLog:
    def __init__(self, directory: Path) -> None:
        self._file = LogFile(directory, LOG_OPTIONS)
        self._last_at = 0.0

    def write(self, requests: Sequence[tuple[float, KeptRequest]]) -> None:
        """Append requests. A search relies on ascending times, which HAProxy's threads do not quite guarantee."""
        rows = []
        for at, request in requests:
            self._last_at = max(self._last_at, at)
            rows.append(LOG_OPTIONS.layout.encode(self._last_at, Stream.STDOUT, [f"{request.format()}\n".encode()], {}))
        groups = (rows[start : start + _LINES_PER_BLOCK] for start in range(0, len(rows), _LINES_PER_BLOCK))
        self._file.write((LogBlock(self._last_at, b"".join(group), len(group)) for group in groups), closes=True)

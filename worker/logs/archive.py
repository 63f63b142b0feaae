"""The logs of removed tasks, under `logs/` in the state directory.

`logs/<task id>/` has a task's log files and `task.json`, the record that describes the task. The directories are the
only state. The record is written first, and the log is then moved here with a single rename. When a log is deleted, its
record goes last.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Collection, Iterable
from contextlib import closing
from pathlib import Path
from typing import Final

import msgspec
import structlog
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.logs.search import LoggedTask
from swarmpy.model.logs.settings import DEFAULT_LOG_SETTINGS, LogSettings
from swarmpy.util.aio.stalls import note_progress
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.util.files import write_atomic
from swarmpy.worker.concurrency.activities import attempt
from swarmpy.worker.concurrency.fairness import run_tree_operation
from swarmpy.worker.logs.retention import KeptLog, TaskEnding, is_first_failure, missing_space_bytes, plan_eviction
from swarmpy.worker.logs.stored_file import list_oldest_first, open_newest_first

RECORD: Final = "task.json"
SETTINGS: Final = "settings.json"
CHECK_INTERVAL_S: Final = 30.0
MIN_CHECK_INTERVAL_S: Final = 1.0
_log = structlog.get_logger()


class LogArchive:
    """Keeps the logs of removed tasks, within the age and size limits that the cluster's settings give."""

    def __init__(self, root: Path, clock: Clock) -> None:
        self._root = root
        self._clock = clock
        self._logs: dict[str, KeptLog] = {}
        self._unsaved: set[str] = set()  # IDs of the tasks whose log metadata could not be written to disk
        self._saved_settings = _read_settings(root / SETTINGS)
        self._settings = self._saved_settings
        self._is_loaded = False
        self._changed = asyncio.Event()
        self._writing = asyncio.Lock()

    @property
    def settings(self) -> LogSettings:
        """The cluster's log settings as last received. They are kept across restarts."""
        return self._settings or DEFAULT_LOG_SETTINGS

    def configure(self, settings: LogSettings) -> None:
        self._settings = settings
        self._changed.set()

    def directory(self, task_id: str) -> Path:
        return self._root / task_id

    async def logs(self) -> Collection[KeptLog]:
        await self._load()
        return self._logs.values()

    async def run(self) -> None:
        """Delete the logs that expire or no longer fit, until cancelled."""
        while True:
            self._changed.clear()
            await self.tidy()
            await self._clock.sleep(MIN_CHECK_INTERVAL_S)
            await wait_with_timeout(self._clock, CHECK_INTERVAL_S, self._changed.wait())

    async def keep(self, source: Path, ending: TaskEnding, others: Iterable[TaskEnding]) -> None:
        """Move a finished task's log directory to the archive, unless it is empty or gone. A failure is only logged.

        Args:
            others: the other tasks that have ended on this node, and have not been removed yet.
        """
        await self._load()
        if not self.settings.retention_s:
            return
        async with self._writing:
            known = (*others, *(log.ending for log in self._logs.values())) if ending.failed else ()
            record = KeptLog(ending, is_first_failure=is_first_failure(ending, known))
            try:
                if (log := await run_tree_operation(_measure, source, record)) is None:
                    return
                if not await run_tree_operation(_try_write, source / RECORD, log):
                    self._unsaved.add(log.task.id)
                await run_tree_operation(_move, source, self.directory(log.task.id))
            except OSError as error:
                _log.error("task_log_not_kept", task=ending.task.id, error=str(error))
                return
            self._logs[log.task.id] = log
        self._changed.set()

    async def purge(self, task_id: str) -> int:
        """Delete a task's archived log, and return its size in bytes, or 0 if there is none. Raises OSError."""
        await self._load()
        async with self._writing:
            if (log := self._logs.get(task_id)) is None:
                return 0
            await self._shrink(log, log.charged_bytes)
            return log.size_bytes

    async def tidy(self) -> None:
        """Delete the logs that have expired or exceed the size limit, and retry writes that hit a full disk."""
        await self._load()
        try:
            with attempt(Activity.LOG_CLEANUP, "removed tasks"):
                async with self._writing:
                    await self._evict()
                    await self._save()
        except OSError as error:
            _log.warning("kept_logs_cleanup_failed", error=str(error))

    async def _load(self) -> None:
        if not self._is_loaded:
            async with self._writing:
                if not self._is_loaded:  # another caller may have loaded the records meanwhile
                    self._logs, self._is_loaded = await run_tree_operation(_read_records, self._root), True

    async def _evict(self) -> None:
        if not self._logs:
            return
        disk = await run_tree_operation(shutil.disk_usage, self._root)
        missing_bytes, now = missing_space_bytes(disk.total, disk.free), self._clock.now()
        plan = plan_eviction(tuple(self._logs.values()), self.settings, missing_bytes, now)
        for log, excess_bytes in await run_tree_operation(list, plan):
            await self._shrink(log, excess_bytes)
            note_progress()
            if log.ending.at + self.settings.retention_s > now:
                _log.info("kept_log_evicted", task=log.task.id, service=log.task.service, disk_full=missing_bytes > 0)

    async def _shrink(self, log: KeptLog, excess_bytes: int) -> None:
        task_id = log.task.id
        if freed_bytes := await run_tree_operation(_delete_oldest, self.directory(task_id), excess_bytes):
            self._logs[task_id] = replace(log, size_bytes=log.size_bytes - freed_bytes)
        else:
            del self._logs[task_id]

    async def _save(self) -> None:
        for task_id in tuple(self._unsaved):
            log = self._logs.get(task_id)
            if log is None or await run_tree_operation(_try_write, self.directory(task_id) / RECORD, log):
                self._unsaved.discard(task_id)
        if (settings := self._settings) is not None and settings != self._saved_settings:
            await run_tree_operation(self._root.mkdir, mode=0o700, exist_ok=True)
            if await run_tree_operation(_try_write, self._root / SETTINGS, settings):
                self._saved_settings = settings


def _try_write(path: Path, value: KeptLog | LogSettings) -> bool:
    try:
        write_atomic(path, msgspec.json.encode(value))
    except SwarmError as error:
        _log.warning("kept_log_write_failed", error=error.message)
        return False
    return True


def _move(source: Path, target: Path) -> None:
    target.parent.mkdir(mode=0o700, exist_ok=True)
    source.rename(target)


def _measure(directory: Path, record: KeptLog) -> KeptLog | None:
    """Return the record with the log's size and times, or None if the log has no lines."""
    times: list[float] = []
    size_bytes = 0
    for file in open_newest_first(directory):
        with closing(file):
            times += (at for at in (file.first_timestamp(), file.last_timestamp()) if at is not None)
            size_bytes += file.size
    return replace(record, first_at=min(times), last_at=max(times), size_bytes=size_bytes) if times else None


def _delete_oldest(directory: Path, excess_bytes: int) -> int:
    """Free `excess_bytes` by deleting a log's oldest files. Return the bytes freed, or 0 if the whole log is gone."""
    files, freed_bytes = list_oldest_first(directory), 0
    for path in files:
        freed_bytes += path.stat().st_size
        path.unlink()
        if freed_bytes >= excess_bytes and path != files[-1]:
            return freed_bytes
    if directory.exists():
        shutil.rmtree(directory)
    return 0


def _read_settings(path: Path) -> LogSettings | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=LogSettings)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        _log.warning("log_settings_unreadable", path=str(path), error=str(error))
        return None


def _read_records(root: Path) -> dict[str, KeptLog]:
    logs: dict[str, KeptLog] = {}
    for directory in root.glob("*/"):
        try:
            if directory.is_dir():
                logs[directory.name] = _read_record(directory)
        except OSError as error:
            _log.warning("kept_log_unreadable", path=str(directory), error=str(error))
    return logs


def _read_record(directory: Path) -> KeptLog:
    """Return a log's record.

    If the record is missing or invalid, the log belongs to no service. It still expires, and admins can read it.
    """
    try:
        record = msgspec.json.decode((directory / RECORD).read_bytes(), type=KeptLog)
    except (FileNotFoundError, msgspec.DecodeError) as error:
        _log.warning("kept_log_record_lost", path=str(directory), error=str(error))
    else:
        if record.task.id == directory.name:
            return replace(record, size_bytes=sum(path.stat().st_size for path in list_oldest_first(directory)))
    anonymous = KeptLog(TaskEnding(LoggedTask(directory.name), directory.stat().st_mtime))
    return _measure(directory, anonymous) or anonymous

"""The task journal: one file per task with its assignment and status, so that a restarted worker can resume.

Files are replaced atomically by rename, so they survive a worker crash intact. They are not fsynced: no task survives a
machine crash, and a task whose file is missing is reported as lost.

While the disk stalls, changes wait in memory. The operations that rely on a record first wait for the same writer
(`worker/host_faults/disk.py`).
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final, Protocol

import msgspec
import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.model.base import Model
from swarmpy.model.networking.endpoints import HostPort
from swarmpy.model.spec.container import CheckResult
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import LocalRestarts, TaskStatus
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.machine.transient_errors import read_record
from swarmpy.worker.task.outcome import TaskOutcome

_SUFFIX: Final = ".msgpack"
_ENCODER: Final = msgspec.msgpack.Encoder()
_log = structlog.get_logger()


class PendingRestart(Model, frozen=True):
    """A planned in-place restart of an exited task at the Unix time `due_at`.

    If the restart is cancelled, the task ends with `outcome`.
    """

    outcome: TaskOutcome
    history: LocalRestarts
    due_at: float


class TaskRecord(Model, frozen=True):
    """The persisted state of one task.

    `boot_id` identifies the boot in which its process started, and `data_addr` is the address it was told to listen on.
    `checks` and `failed_checks` hold the health log of a stopped task. For the remaining fields, see `TrackedTask`.
    """

    assignment: Assignment
    status: TaskStatus
    boot_id: str
    data_addr: str = ""
    removed: bool = False
    checks: tuple[CheckResult, ...] = ()
    failed_checks: int = 0
    first_start_until: float = 0.0
    has_new_data: bool = False
    is_interrupted: bool = False
    is_restarting: bool = False
    pending_restart: PendingRestart | None = None


_DECODER: Final = msgspec.msgpack.Decoder(TaskRecord)


class Journal(Protocol):
    """Storage for task records."""

    def load(self) -> list[TaskRecord]:
        """Return all records, in no particular order."""

    def save(self, record: TaskRecord) -> None:
        """Store `record`, replacing the task's previous record.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if the disk is full or not writable.
        """

    def remove(self, task_id: str) -> None:
        """Delete a task's record, if there is one.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if the disk is not writable.
        """


def held_ports(journal: Journal, boot_id: str) -> Iterator[tuple[Assignment, tuple[HostPort, ...]]]:
    """Yield the tasks that may still run, with their ports. A port keeps its address if the node's address changes."""
    for record in journal.load():
        if record.boot_id == boot_id and not record.status.state.is_stopped:
            address, ports = record.data_addr, record.status.host_ports
            pinned = (msgspec.structs.replace(port, address=port.address or address) for port in ports)
            yield record.assignment, tuple(pinned)


def _strip_credentials(record: TaskRecord) -> TaskRecord:
    """Strip the registry credentials once the image is pulled, so that they do not stay on disk."""
    assignment = record.assignment
    if assignment.version.pull_auth is None or record.status.state < TaskState.READY:
        return record
    version = msgspec.structs.replace(assignment.version, pull_auth=None)
    return msgspec.structs.replace(record, assignment=msgspec.structs.replace(assignment, version=version))


class FileJournal:
    """A journal that stores each record in `<directory>/<task id>.msgpack`."""

    def __init__(self, directory: Path, writer: BackgroundWriter | None = None) -> None:
        """
        Args:
            directory: created if missing. Nothing else may write to it.
        """
        self._directory, self._writer = directory, writer or BackgroundWriter()
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)

    def load(self) -> list[TaskRecord]:
        """Return all records. A corrupt file is logged and renamed, and its task is treated as lost."""
        records = []
        for path in sorted(self._directory.iterdir()):
            if path.suffix == _SUFFIX:
                try:
                    records.append(_DECODER.decode(read_record(path)))
                except (msgspec.DecodeError, OSError) as error:
                    _log.error("corrupt_task_record_moved_aside", path=str(path), error=str(error))
                    path.replace(path.with_suffix(".damaged"))
            elif path.suffix == ".tmp":
                path.unlink(missing_ok=True)
        return records

    def save(self, record: TaskRecord) -> None:
        path = self._path(record.assignment.id)
        self._writer.write(path, partial(self._replace, path, _ENCODER.encode(_strip_credentials(record))))

    def remove(self, task_id: str) -> None:
        path = self._path(task_id)
        self._writer.write(path, partial(self._unlink, path))

    def _replace(self, path: Path, data: bytes) -> None:
        temporary = path.with_suffix(".tmp")
        try:
            temporary.write_bytes(data)
            temporary.replace(path)
        except OSError as error:
            with contextlib.suppress(OSError):
                temporary.unlink(missing_ok=True)
            raise self._write_error(error) from error

    def _unlink(self, path: Path) -> None:
        try:
            path.unlink(missing_ok=True)
        except OSError as error:
            raise self._write_error(error) from error

    def _write_error(self, error: OSError) -> SwarmError:
        message = f"cannot write the task journal {self._directory}: {error.strerror}; free space or repair the disk"
        return SwarmError(Code.RESOURCE_EXHAUSTED, message)

    def _path(self, task_id: str) -> Path:
        return self._directory / f"{task_id}{_SUFFIX}"

"""Persistent container records: one file per container, written atomically and fsynced."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final

import msgspec
import structlog

from swarmpy.model.base import Model
from swarmpy.model.spec.container import ContainerConfig, PortBinding
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.util.files import write_atomic
from swarmpy.worker.assignments import TaskNetworkAttachment
from swarmpy.worker.machine.transient_errors import read_record

SAVE_WAIT_S: Final = 5.0
"""How long a change waits for a stalled disk. It is then written when the disk returns."""
_SUFFIX: Final = ".msgpack"
_ENCODER: Final = msgspec.msgpack.Encoder()
_log = structlog.get_logger()


class ContainerRecord(Model, frozen=True):
    """The persistent state of a standalone container. Times are Unix timestamps.

    Attributes:
        run: the number of the latest run.
        started_run: the latest run whose process started.
        ended_run: the latest run that ended.
        wanted: whether the latest run should keep running.
        starts_again: the user requested a restart, so another run follows whatever happens.
        by_hand: the user has stopped the container since last starting it.
        next_run_at: when the next restart is due, 0 for none.
        restarts: restarts since the user started it.
        in_a_row: restarts since the last run that lasted long enough to reset the backoff.
        bindings: the requested port bindings, including exposed ports.
        ports: the port bindings in effect.
        networks: the attached networks, with the container's addresses.
        has_check: whether it has a health check.
        inherited_volumes: anonymous volumes inherited through `--volumes-from`.
        remove_volumes: whether the user asked for `rm -v`; None until removal is requested.
    """

    id: str
    name: str
    config: ContainerConfig
    created_at: float = 0.0
    image_id: str = ""
    command: tuple[str, ...] = ()
    has_check: bool = False
    bindings: tuple[PortBinding, ...] = ()
    ports: tuple[PortBinding, ...] = ()
    networks: tuple[TaskNetworkAttachment, ...] = ()
    run: int = 0
    started_run: int = 0
    ended_run: int = 0
    wanted: bool = False
    starts_again: bool = False
    by_hand: bool = False
    paused: bool = False
    removing: bool = False
    restarts: int = 0
    in_a_row: int = 0
    next_run_at: float = 0.0
    pid: int = 0
    started_at: float = 0.0
    finished_at: float = 0.0
    exit_code: int | None = None
    error: str = ""
    oom_killed: bool = False
    inherited_volumes: tuple[str, ...] = ()
    remove_volumes: bool | None = None
    error_reason: str = ""  # the `Reason` value for `error`

    @property
    def is_incomplete(self) -> bool:
        """Whether creation is incomplete, so the container has not yet been returned to the client."""
        return not self.image_id and not self.run

    @property
    def is_live(self) -> bool:
        """Whether the container has been told to start and has not exited since."""
        return self.run > self.ended_run

    @property
    def is_running(self) -> bool:
        """Whether the container's process is running."""
        return self.is_live and self.started_run == self.run

    @property
    def is_removal_pending(self) -> bool:
        """Whether the container will be removed once its last run is cleaned up."""
        finished = bool(self.run) and not self.is_live and not self.next_run_at
        return self.removing or (self.config.auto_remove and finished)


_DECODER: Final = msgspec.msgpack.Decoder(ContainerRecord)


class ContainerRecordStore:
    """Stores container records in `<directory>/<id>.msgpack`."""

    def __init__(self, directory: Path) -> None:
        """
        Args:
            directory: created if missing. Nothing else may write to it.
        """
        self._directory, self._writer = directory, BackgroundWriter(SAVE_WAIT_S)
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)

    def load(self) -> list[ContainerRecord]:
        """Load all records. An unreadable file is logged and kept, since a newer swarmpy may be able to read it."""
        records = []
        for path in sorted(self._directory.glob(f"*{_SUFFIX}")):
            try:
                records.append(_DECODER.decode(read_record(path)))
            except (msgspec.DecodeError, OSError) as error:
                _log.error(
                    "container_record_unreadable",
                    path=str(path),
                    error=str(error),
                )
        return records

    def exists(self, container_id: str) -> bool:
        """Return whether a container has a record file, even an unreadable one. If so, keep the container's data."""
        return self._path(container_id).exists()

    def save(self, record: ContainerRecord) -> None:
        """Write a container's record atomically.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED, the disk is full or cannot be written.
        """
        path = self._path(record.id)
        self._writer.write(path, partial(write_atomic, path, _ENCODER.encode(record)))

    def remove(self, container_id: str) -> None:
        path = self._path(container_id)
        self._writer.write(path, partial(path.unlink, missing_ok=True))

    def _path(self, container_id: str) -> Path:
        return self._directory / f"{container_id}{_SUFFIX}"

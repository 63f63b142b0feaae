"""What is remembered of each container, one file a container, replaced by rename and synced."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec
import structlog

from swarmpy.files import write_atomic
from swarmpy.model.base import Model
from swarmpy.model.container import ContainerConfig, PortBinding
from swarmpy.worker.assignments import OnNetwork
from swarmpy.worker.machine.shortages import read_record

_SUFFIX: Final = ".msgpack"
_ENCODER: Final = msgspec.msgpack.Encoder()
_log = structlog.get_logger()


class Record(Model, frozen=True):
    """One container.

    Runs are counted: `run` is the newest one, `started_run` the newest whose program was started, `ended_run` the
    newest that has ended. `wanted` is whether that run is to go on; `starts_again` that its user wants another one to
    follow it, whatever comes in between; `by_hand` that he stopped the container since he last started it.
    `next_run_at` is when a restart is due, 0 for none; `restarts` counts those since the user started it, `in_a_row`
    those since a run that lasted. `bindings` are what was asked for, exposed ports included; `ports` those in force.
    `networks` are the cluster's that it is on, with its addresses there. `has_check` is whether it has a health check.
    `inherited_volumes` are the anonymous volumes that it has by `--volumes-from`. `remove_volumes` is whether its user
    asked for `rm -v`; None until its removal is asked for. Times are wall seconds.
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
    networks: tuple[OnNetwork, ...] = ()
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

    @property
    def is_unmade(self) -> bool:
        """Whether it is still being made: who asked for it has not been told of it."""
        return not self.image_id and not self.run

    @property
    def is_live(self) -> bool:
        """Whether a run has begun and not ended."""
        return self.run > self.ended_run

    @property
    def is_running(self) -> bool:
        """Whether the program runs."""
        return self.is_live and self.started_run == self.run

    @property
    def goes(self) -> bool:
        """Whether it is removed once nothing is left to do for its last run."""
        spent = bool(self.run) and not self.is_live and not self.next_run_at
        return self.removing or (self.config.auto_remove and spent)


_DECODER: Final = msgspec.msgpack.Decoder(Record)


class Records:
    """Records in `<directory>/<id>.msgpack`."""

    def __init__(self, directory: Path) -> None:
        """
        Args:
            directory: made if it is missing; nothing else may write to it.
        """
        self._directory = directory
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)

    def load(self) -> list[Record]:
        """Return all records. One that cannot be read is said and stays: a later release may be able to."""
        records = []
        for path in sorted(self._directory.glob(f"*{_SUFFIX}")):
            try:
                records.append(_DECODER.decode(read_record(path)))
            except (msgspec.DecodeError, OSError) as error:
                _log.error(
                    "container record cannot be read, so the container is not shown; what it holds is kept until"
                    " the record is removed",
                    path=str(path),
                    error=str(error),
                )
        return records

    def holds(self, container_id: str) -> bool:
        """Tell whether a container has a record, be it one that cannot be read: what it has is its user's."""
        return self._path(container_id).exists()

    def save(self, record: Record) -> None:
        """
        Raises:
            SwarmError: RESOURCE_EXHAUSTED, the disk is full or cannot be written.
        """
        write_atomic(self._path(record.id), _ENCODER.encode(record))

    def remove(self, container_id: str) -> None:
        self._path(container_id).unlink(missing_ok=True)

    def _path(self, container_id: str) -> Path:
        return self._directory / f"{container_id}{_SUFFIX}"

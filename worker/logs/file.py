"""A task's log file: its settings, which come from the log driver's options, and a writer with size-based rotation."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

import structlog

from swarmpy.errors import invalid, not_supported
from swarmpy.model.logs.log_options import DRIVERS, find_problems, has_local_copy, parse_file_count, parse_file_size
from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.layouts import JSON, LOCAL, LogFileFormat
from swarmpy.worker.logs.retention import missing_space_bytes
from swarmpy.worker.logs.stored_file import list_oldest_first

_DEFAULT_SIZE_BYTES: Final = 10 * 1024 * 1024
_DEFAULT_FILES: Final = 3
_DISK_CHECK_BYTES: Final = 1024 * 1024
_log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class LogOptions:
    """Settings for a task's log files: up to `max_files` of `max_size_bytes` each, or none if `keep` is False.

    Output sent to a remote driver is stored locally too, so that it can be read back. `attributes` are added to each
    JSON row.
    """

    max_size_bytes: int = _DEFAULT_SIZE_BYTES
    max_files: int = _DEFAULT_FILES
    keep: bool = True
    layout: LogFileFormat = JSON
    attributes: Mapping[str, str] = field(default_factory=dict)


def log_options(driver: LogDriver) -> LogOptions:
    """Validate a log driver's options and return the log file settings.

    Raises:
        SwarmError: NOT_SUPPORTED for an unknown driver; INVALID_ARGUMENT for an unknown or malformed option.
    """
    if driver.name and driver.name not in DRIVERS:
        raise not_supported(f"the log driver {driver.name!r}")
    for option, fault in find_problems(driver):
        raise invalid(f"the log option {option} {fault}" if option else f"the log options {fault}")
    # Some options have two names, such as `max-size` and `cache-max-size`. Validation allows only one of the two.
    options = driver.options
    size = options.get("max-size") or options.get("cache-max-size")
    files = options.get("max-file") or options.get("cache-max-file")
    return LogOptions(
        parse_file_size(size) if size else _DEFAULT_SIZE_BYTES,
        parse_file_count(files) if files else _DEFAULT_FILES,
        keep=has_local_copy(driver),
        layout=LOCAL if driver.name == "local" else JSON,
    )


class LogBlock(NamedTuple):
    """Encoded lines that were read at the Unix time `at`."""

    at: float
    data: bytes
    lines: int


class LogFile:
    """Appends lines to a task's log. If the disk refuses them, it drops them, and later logs their count.

    Encoding does not touch the disk. The other methods block, and must all be called from one thread.
    """

    def __init__(self, directory: Path, options: LogOptions) -> None:
        """
        Args:
            directory: holds `json.log`, `json.log.1` (older) and so on; created if missing.
        """
        if not directory.is_dir():  # even a `mkdir` that has nothing to do waits for a stalled disk
            directory.mkdir(parents=True, exist_ok=True)
        self._path = directory / options.layout.file_name
        self._options = options
        self._descriptor: int | None = None
        self._size_bytes = 0
        self._unchecked_bytes = 0
        self._has_shrunk = False
        self._lost_lines, self._loss_cause = 0, ""
        self.dropped_lines = 0

    def encode(self, at: float, stream: Stream, pieces: Sequence[bytes]) -> list[LogBlock]:
        """Return the blocks to write for some lines; none if the task keeps no log."""
        if not pieces or not self._options.keep:
            return []
        data = self._options.layout.encode(at, stream, pieces, self._options.attributes)
        if len(data) > self._options.max_size_bytes and len(pieces) > 1:
            # Encoding inflates very short lines, so one batch can exceed the maximum file size. Split it.
            half = len(pieces) // 2
            return self.encode(at, stream, pieces[:half]) + self.encode(at, stream, pieces[half:])
        return [LogBlock(at, data, len(pieces))]

    def encode_gap(self, at: float, lines: int, cause: str) -> LogBlock:
        """Return the notice that stands in for dropped lines."""
        text = f"[swarmpy: {lines} lines were dropped here: {cause}]\n"
        return LogBlock(
            at, self._options.layout.encode(at, Stream.STDERR, [text.encode()], self._options.attributes), 1
        )

    def write(self, blocks: Iterable[LogBlock], *, closes: bool = False) -> None:
        """Write blocks, and close the file if `closes` is set. The next write opens it again."""
        for block in blocks:
            gap = self.encode_gap(block.at, self._lost_lines, self._loss_cause).data if self._lost_lines else b""
            try:
                self._write(gap + block.data)
            except OSError as error:
                is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
                self._loss_cause = "no space left on the node's disk" if is_full else "the node could not write them"
                self._lost_lines += block.lines
                self.dropped_lines += block.lines
            else:
                self._lost_lines = 0
        if closes:
            self._close_descriptor()

    def _write(self, data: bytes) -> None:
        """Write all of `data` or nothing. Raises OSError."""
        self._unchecked_bytes += len(data)
        if self._unchecked_bytes > _DISK_CHECK_BYTES:
            self._stop_growing_if_disk_is_low()
        self._open()  # to learn the size of an existing file
        if self._size_bytes and self._size_bytes + len(data) > self._options.max_size_bytes:
            self._rotate()
        descriptor = self._open()
        if os.write(descriptor, data) < len(data):
            os.ftruncate(descriptor, self._size_bytes)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._size_bytes += len(data)

    def _open(self) -> int:
        if self._descriptor is None:
            flags = os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
            descriptor = os.open(self._path, flags, 0o640)
            try:
                self._size_bytes = _terminate_partial_line(descriptor)
            except OSError:  # never write without knowing the size, which is needed to undo a partial write
                os.close(descriptor)
                raise
            self._descriptor = descriptor
        return self._descriptor

    def _close_descriptor(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
        self._descriptor, self._size_bytes = None, 0

    def _stop_growing_if_disk_is_low(self) -> None:
        """If the disk is nearly full, delete old log output: at least as much as was written since the last check."""
        self._unchecked_bytes = 0
        disk = shutil.disk_usage(self._path.parent)
        if not missing_space_bytes(disk.total, disk.free):
            return
        if not self._has_shrunk:
            self._has_shrunk = True
            _log.warning("log_shortened", path=str(self._path), reason="the disk is nearly full")
        files = list_oldest_first(self._path.parent)
        for path in files[:1] if len(files) > 1 else ():
            path.unlink()
        if len(files) <= 2:
            self._rotate()  # start a new file, so that the next check has an old file to delete

    def _rotate(self) -> None:
        self._close_descriptor()
        names = [self._path]
        names += [self._path.with_name(f"{self._path.name}.{i}") for i in range(1, self._options.max_files)]
        if len(names) == 1:
            names[0].unlink(missing_ok=True)
        for older, newer in zip(reversed(names[1:]), reversed(names[:-1]), strict=True):
            if newer.exists():
                newer.replace(older)


def _terminate_partial_line(descriptor: int) -> int:
    """Terminate a partial last line left by a previous writer, and return the file size."""
    size = os.fstat(descriptor).st_size
    if size and os.pread(descriptor, 1, size - 1) != b"\n":
        size += os.write(descriptor, b"\n")
    return size

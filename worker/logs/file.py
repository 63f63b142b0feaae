"""A task's log file: its settings, which come from the log driver's options, and a writer with size-based rotation."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import structlog

from swarmpy.clock import Clock
from swarmpy.errors import invalid, not_supported
from swarmpy.model.logs.log_options import DRIVERS, find_problems, has_local_copy, parse_file_count, parse_file_size
from swarmpy.model.spec import LogDriver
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


class LogFile:
    """Appends lines to a task's log. On a full disk it drops them, and logs their count once space is available."""

    def __init__(self, directory: Path, options: LogOptions, clock: Clock) -> None:
        """
        Args:
            directory: holds `json.log`, `json.log.1` (older) and so on; created if missing.
        """
        directory.mkdir(parents=True, exist_ok=True)
        self._path = directory / options.layout.file_name
        self._options = options
        self._clock = clock
        self._descriptor: int | None = None
        self._size_bytes = 0
        self._unchecked_bytes = 0
        self._has_shrunk = False
        self._lost_lines = 0
        self.dropped_lines = 0
        self.listeners: list[Callable[[], None]] = []
        self.last_error_line = b""

    def append(self, stream: Stream, pieces: Sequence[bytes]) -> None:
        """Store complete lines (ending in a newline) and fragments of long lines."""
        if not pieces:
            return
        if stream is Stream.STDERR:
            self.last_error_line = next((p for p in reversed(pieces) if p.strip()), self.last_error_line)
        if not self._options.keep:
            return
        self._store(self._clock.now(), stream, pieces)
        for listener in self.listeners:
            listener()

    def _store(self, now: float, stream: Stream, pieces: Sequence[bytes]) -> None:
        attributes = self._options.attributes
        block = self._options.layout.encode(now, stream, pieces, attributes)
        if len(block) > self._options.max_size_bytes and len(pieces) > 1:
            # Encoding inflates very short lines, so one batch can exceed the maximum file size. Split it.
            half = len(pieces) // 2
            self._store(now, stream, pieces[:half])
            self._store(now, stream, pieces[half:])
            return
        if self._lost_lines:
            text = f"[swarmpy: {self._lost_lines} lines were dropped here: no space left on the node's disk]\n"
            block = self._options.layout.encode(now, Stream.STDERR, [text.encode()], attributes) + block
        if self._write(block):
            self._lost_lines = 0
        else:
            self._lost_lines += len(pieces)
            self.dropped_lines += len(pieces)

    def close(self) -> None:
        """Close the file and notify its followers. The next line opens it again."""
        self._close_descriptor()
        for listener in self.listeners:
            listener()

    def _write(self, block: bytes) -> bool:
        """Write all of `block` or nothing. Return False on failure, such as a full disk."""
        try:
            self._unchecked_bytes += len(block)
            if self._unchecked_bytes > _DISK_CHECK_BYTES:
                self._stop_growing_if_disk_is_low()
            if self._size_bytes and self._size_bytes + len(block) > self._options.max_size_bytes:
                self._rotate()
            descriptor = self._open()
            written = os.write(descriptor, block)
            if written == len(block):
                self._size_bytes += written
                return True
            os.ftruncate(descriptor, self._size_bytes)
        except OSError:
            return False  # the caller counts the lines and reports them in the log later
        return False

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

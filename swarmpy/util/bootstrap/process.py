"""Shared start-up code for a node's asyncio processes: options, locking, limits, signals and fatal errors."""

from __future__ import annotations

import asyncio
import contextlib
import os
import resource
import signal
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import structlog

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.util.aio.exception_groups import first_exception
from swarmpy.util.aio.workarounds import backport_timeout_fix
from swarmpy.util.bootstrap import startup_error
from swarmpy.util.bootstrap.child_options import read_options
from swarmpy.util.files import try_lock

log = structlog.get_logger()

EX_CONFIG: Final = 78
UNLIMITED_FILES: Final = 1 << 20
LOCK_TIMEOUT_S: Final = 2.0
_LOCK_POLL_INTERVAL_S: Final = 0.05
FATAL_CODES: Final = frozenset({Code.CORRUPT, Code.NOT_SUPPORTED, Code.FAILED_PRECONDITION, Code.NOT_FOUND})


class ProcessOptions(NamedTuple):
    """The options that swarmpyd passes to every child process."""

    state_dir: Path
    addr: str
    data_addr: str
    mesh_addr: str = ""


def options() -> ProcessOptions:
    """Parse this process's command line; exit if it is invalid."""
    given = read_options()
    return ProcessOptions(Path(given["--state-dir"]), given["--addr"], given["--data-addr"], given["--mesh-addr"])


@contextmanager
def lock_directory(directory: Path) -> Iterator[None]:
    """Hold an exclusive lock on a subdirectory of the state directory.

    Waits briefly for the lock, because a child forked by a killed predecessor holds it until that child calls exec.

    Raises:
        SwarmError: FAILED_PRECONDITION, another process holds the lock or the directory is not writable.
    """
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = os.open(directory / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise precondition(f"cannot use {directory}: {error.strerror}") from error
    try:
        until_s = time.monotonic() + LOCK_TIMEOUT_S
        while not try_lock(descriptor):
            if time.monotonic() >= until_s:
                raise precondition(f"{directory} is in use by another process")
            time.sleep(_LOCK_POLL_INTERVAL_S)
        yield
    finally:
        os.close(descriptor)


def run(process: str, state_dir: Path, serve: Callable[[], Awaitable[None]]) -> int:
    """Run `serve` until SIGTERM or SIGINT, or until it fails; return the exit status.

    An error that a restart cannot fix exits with 78, and its message is written to `run/<process>.error` for swarmpyd
    to read.
    """
    error_file = startup_error.error_file_path(state_dir / "run", process)
    error_file.unlink(missing_ok=True)
    backport_timeout_fix()
    try:
        asyncio.run(_serve_until_signal(serve))
    except BaseExceptionGroup as group:
        return _report_failure(process, error_file, first_exception(group))
    except Exception as error:  # noqa: BLE001  # the process's boundary
        return _report_failure(process, error_file, error)
    return 0


def exclude_memory_from_core_dumps() -> None:
    """Exclude all memory from core dumps of this process and its children.

    Unlike RLIMIT_CORE, this also works when dumps are piped to a program.
    """
    with contextlib.suppress(OSError):  # a kernel that writes no core dumps has no such file
        Path("/proc/self/coredump_filter").write_text("0")


def raise_open_files_limit() -> int:
    """Raise the soft limit on open files to the hard limit and return it."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return hard if hard != resource.RLIM_INFINITY else UNLIMITED_FILES


async def _serve_until_signal(serve: Callable[[], Awaitable[None]]) -> None:
    loop = asyncio.get_running_loop()
    task = asyncio.ensure_future(serve())
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, task.cancel)
    try:
        await task
    except asyncio.CancelledError:
        log.info("stopped")


def _report_failure(process: str, error_file: Path, error: BaseException) -> int:
    if not isinstance(error, SwarmError):
        log.critical("process_failed", exc_info=error)
        return 1
    log.critical("process_failed", reason=error.message)
    if error.code not in FATAL_CODES:
        return 1
    try:
        error_file.write_text(f"{process}: {error.message}\n")
    except OSError as problem:
        log.warning("error_file_write_failed", path=str(error_file), reason=problem.strerror)
    return EX_CONFIG

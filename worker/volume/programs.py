"""The programs that copy a volume's files as streams of bytes: rsync, tar, find, stat and du."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import io
import os
import re
import shutil
import sys
import termios
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeAlias

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.util.aio.cancellation import race, wait_readable
from swarmpy.util.aio.exception_groups import unwrap_exception_group
from swarmpy.util.aio.processes import spawn

Sink: TypeAlias = Callable[[bytes], Awaitable[object]]

PIPE_BYTES: Final = 1024 * 1024
CHUNK_BYTES: Final = 512 * 1024
"""The default size limit of a chunk of output. Larger protobuf messages are slower, because of page faults."""
_BATCH_DELAY_S: Final = 0.002
"""A delay that merges a program's small writes. Each chunk becomes a gRPC message, which has a high fixed cost."""
_MAX_BATCH_DELAYS: Final = 4
_MAX_ERROR_BYTES: Final = 4096

RSYNC_SENDER: Final = (
    *("rsync", "--server", "--daemon"),
    f"--config={Path(__file__).resolve().with_name('rsyncd.conf')}",
    ".",
)
RSYNC_MIRROR_OPTIONS: Final = (
    *("--archive", "--hard-links", "--acls", "--xattrs", "--sparse", "--numeric-ids", "--delete"),
    "--modify-window=-1",  # compare nanoseconds
    # Skip SELinux labels, since SELinux forbids removing the label of a new file. Any xattr filter replaces rsync's
    # default filter, so `system.*` is listed again.
    *("--filter=-x security.selinux", "--filter=-x system.*"),
)
_RSYNC_COPY_OPTIONS: Final = (
    *(*RSYNC_MIRROR_OPTIONS, "--timeout=300"),
    *("--compress", "--compress-level=1"),  # the holes of sparse files are sent as zeros
)
RSYNC_INCOMPLETE: Final = (23, 24)
"""rsync's exit statuses for errors with individual files, such as files that shrank or vanished during the pass."""
_MIN_IN_PLACE_VERSION: Final = (3, 3)
"""With `--sparse --inplace`, an older receiver keeps the old bytes where a file now ends in zeros (rsync issue 450)."""
_MIN_STDERR_VERSION: Final = (3, 2, 3)
"""From this version on, the sending rsync forwards its errors only with an option that older versions reject."""
_ITEMIZED_FILE: Final = re.compile(rb">f\S* (.+)")
_ESCAPED_BYTE: Final = re.compile(rb"\\#([0-3][0-7]{2})")

_TAR_OPTIONS: Final = ("--file=-", "--numeric-owner", "--acls", "--xattrs", "--xattrs-include=*")
TAR_PACK: Final = ("tar", "--create", *_TAR_OPTIONS, "--format=posix", "--sparse", "--warning=no-file-ignored", ".")
TAR_UNPACK: Final = ("tar", "--extract", *_TAR_OPTIONS, "--same-owner", "--same-permissions", "--ignore-zeros")
"""With `--ignore-zeros`, tar reads its input to the end, where a compressed archive has its checksum."""

DISK_USAGE: Final = ("du", "--summarize", "--block-size=1", ".")
FIND_HARD_LINK: Final = ("find", ".", "-type", "f", "-links", "+1", "-print", "-quit")
FIND_HOLE: Final = ("sh", "-c", r"find . -type f -printf '%S\n' | grep -m 1 -E '^0|e-'")
"""Prints a line if a file is sparse: `%S` is its allocated size divided by its length. Otherwise it exits with 1."""
FIND_DIRECTORIES: Final = ("find", ".", "-type", "d", "-printf", r"%i %p\0")
FILE_SYSTEM_TYPE: Final = ("stat", "--file-system", "--format=%T", ".")


@dataclass(frozen=True, slots=True)
class RsyncReceiver:
    """Builds the rsync command lines for the node that receives a volume.

    The options depend on the rsync versions of this node and of the sender. An unknown version is an empty tuple.
    """

    version: tuple[int, ...]
    sender_version: tuple[int, ...]

    @property
    def can_write_in_place(self) -> bool:
        return self.version >= _MIN_IN_PLACE_VERSION

    def copy(self, *, in_place: bool, sparse: bool) -> tuple[str, ...]:
        """Return the command that receives a volume.

        Args:
            in_place: write only the changed blocks, instead of a new file.
            sparse: turn zeros into holes. rsync then scans every byte, and some versions write 1 KiB at a time.
        """
        options = (*(("--inplace",) if in_place else ()), *(() if sparse else ("--no-sparse",)))
        return self._command(os.devnull, os.devnull, *_RSYNC_COPY_OPTIONS, *options)

    def compare(self, files: str, report: str) -> tuple[str, ...]:
        """Return the command that reads files at both ends and compares their checksums, without changing any.

        It has no timeout, since rsync is silent while it reads a file.

        Args:
            files: the path of a list of NUL-terminated files; empty for all.
            report: the path of the output, for `reported_files`.
        """
        scope = ("--from0", "--files-from=-") if files else ("--recursive",)
        command = self._command(files or os.devnull, report, "--checksum", "--dry-run", "--out-format=%i %n", *scope)
        # Without RSYNC_OLD_ARGS, rsync checks each received name against the whole list, which a dry run does not need.
        return ("env", "RSYNC_OLD_ARGS=1", *command)

    def _command(self, stdin: str, stdout: str, *options: str) -> tuple[str, ...]:
        has_stderr_option = min(self.version, self.sender_version) >= _MIN_STDERR_VERSION
        return (
            # rsync reaches its peer only through a remote shell. This fake shell connects rsync to our stdin and
            # stdout.
            *("sh", "-c", 'exec 3<&0 4>&1 <"$1" >"$2"; shift 2; exec "$@"', "sh", stdin, stdout),
            *("rsync", "--rsh=sh -c 'exec 5<&0; cat <&5 >&4 & exec cat <&3'", "--blocking-io"),
            *(("--stderr=client",) if has_stderr_option else ()),
            *(*options, "source::volume/", "."),
        )


def reported_files(report: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the paths of the files that differ, given the lines of a report of `RsyncReceiver.compare`."""
    for line in report:
        if item := _ITEMIZED_FILE.match(line):
            yield _ESCAPED_BYTE.sub(lambda escape: bytes([int(escape[1], 8)]), item[1])


def find_changed(since: float) -> tuple[str, ...]:
    """Return the command that lists the files changed after a Unix time. No program can set a file's ctime back."""
    return ("find", ".", "-type", "f", "-newerct", f"@{max(since, 0):.3f}", "-print0")


async def rsync_version() -> tuple[int, ...]:
    """Return the version of this node's rsync; empty if it is not a known release. Raises if there is no rsync."""
    if shutil.which("rsync") is None:
        raise precondition("rsync is not installed, but is required to move volumes: install the package rsync")
    banner = await read_program("read the version of rsync", ("rsync", "--version"), Path("/"))
    version = re.match(rb"rsync +version v?(\d{1,4})\.(\d{1,4})\.(\d{1,4})\b", banner)
    return () if version is None else tuple(map(int, version.groups()))


async def run_program(
    action: str,
    command: Sequence[str],
    directory: Path,
    *,
    source: AsyncIterator[bytes] | None = None,
    sink: Sink | None = None,
    lock: int | None = None,
    accepted: Collection[int] = (0,),
    chunk_bytes: int = CHUNK_BYTES,
) -> None:
    """Run a program in a directory, feeding `source` to its stdin and its stdout to `sink`.

    If `source` or `sink` fails, the program and its children are killed.

    Args:
        action: completes "cannot ..." in an error message.
        lock: a descriptor that the program inherits.
        accepted: the exit statuses that mean success.
        chunk_bytes: the maximum size of a chunk that is passed to `sink`.

    Raises:
        SwarmError: RESOURCE_EXHAUSTED if the disk is full; FAILED_PRECONDITION for any other failure of the program.
    """
    async with _process(action, command, directory, lock) as (process, output):

        async def finish() -> bytes:
            async with asyncio.TaskGroup() as group:
                errors = group.create_task(_read_first_errors(process))
                await _read_output(output, sink, chunk_bytes)
                await process.wait()
            return errors.result()

        with unwrap_exception_group():
            errors = await race(finish(), _write_input(process, source))
    if process.returncode not in accepted:
        raise _failure(action, errors.decode(errors="replace"), process.returncode)


async def read_program(
    action: str, command: Sequence[str], directory: Path, *, accepted: Collection[int] = (0,)
) -> bytes:
    """Return the short output of a program. Raises like `run_program`."""
    output = bytearray()

    async def collect(chunk: bytes) -> None:
        output.extend(chunk)

    await run_program(action, command, directory, sink=collect, accepted=accepted)
    return bytes(output)


@contextlib.asynccontextmanager
async def _process(
    action: str, command: Sequence[str], directory: Path, lock: int | None
) -> AsyncGenerator[tuple[asyncio.subprocess.Process, int]]:
    """Start a program, and yield the process and the file descriptor of its output.

    A raw descriptor is used because a `StreamReader` would copy each byte three times.
    """
    reader, writer = os.pipe()
    with io.FileIO(reader), io.FileIO(writer, "w") as stdout:
        try:
            fcntl.fcntl(reader, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
            program = await spawn(
                *command,
                cwd=directory,
                env={"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C"},
                stdin=asyncio.subprocess.PIPE,
                stdout=stdout,
                stderr=asyncio.subprocess.PIPE,
                pipesize=PIPE_BYTES,
                pass_fds=() if lock is None else (lock,),
                start_new_session=True,
            )
        except OSError as error:
            raise precondition(f"cannot {action}: {error.filename or command[0]}: {error.strerror}") from error
        stdout.close()
        try:
            async with program as process:
                yield process, reader
        finally:
            assert process.stdin is not None
            # If the program left input unread, collect the error here so that asyncio does not log it.
            with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                await process.stdin.wait_closed()


async def _write_input(process: asyncio.subprocess.Process, source: AsyncIterator[bytes] | None) -> bytes:
    """Pass `source` to the program. This never returns, so the caller keeps waiting until the program exits."""
    assert process.stdin is not None
    with contextlib.suppress(BrokenPipeError, ConnectionResetError):  # the program's exit status reports the cause
        if source is not None:
            async for chunk in source:
                process.stdin.write(chunk)
                await process.stdin.drain()
        process.stdin.close()
    return await asyncio.Future[bytes]()


async def _read_output(output: int, sink: Sink | None, chunk_bytes: int) -> None:
    while True:
        await _wait_for_batch(output, chunk_bytes // 2)
        if not (chunk := os.read(output, chunk_bytes)):
            return
        if sink is not None:
            await sink(chunk)


async def _wait_for_batch(pipe: int, batch_bytes: int) -> None:
    """Wait until a pipe is readable, and then briefly until it holds `batch_bytes` or its writer pauses."""
    await wait_readable(pipe)
    previous_bytes = 0
    for _ in range(_MAX_BATCH_DELAYS):
        pending_bytes = int.from_bytes(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)), sys.byteorder)
        if not previous_bytes < pending_bytes < batch_bytes:
            return
        previous_bytes = pending_bytes
        await asyncio.sleep(_BATCH_DELAY_S)


async def _read_first_errors(process: asyncio.subprocess.Process) -> bytes:
    assert process.stderr is not None
    text = b""
    while chunk := await process.stderr.read(_MAX_ERROR_BYTES):
        text = (text + chunk)[:_MAX_ERROR_BYTES]
    return text


def _failure(action: str, errors: str, status: int | None) -> SwarmError:
    """Return the error for a failed program. The first line of `errors` has the cause, later lines its effects."""
    if "No space left on device" in errors or "Disk quota exceeded" in errors:
        return SwarmError(Code.RESOURCE_EXHAUSTED, f"cannot {action}: the disk is full; free some space")
    cause = errors.strip().partition("\n")[0] or f"the program ended with status {status}"
    if cause.endswith(("file changed as we read it", "File removed before we read it")):
        cause += ": stop the services that write to it, or use a backup"
    return precondition(f"cannot {action}: {cause}")

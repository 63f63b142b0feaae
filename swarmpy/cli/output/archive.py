"""Archives that are streamed to and from a node. Files are written atomically."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final, TypeAlias

from swarmpy.cli.session import Session
from swarmpy.errors import Code, SwarmError, invalid

if TYPE_CHECKING:
    from swarmpy.client import Client

STDIN_ARGUMENT: Final = "-"
ChunkSource: TypeAlias = "Callable[[Client], AsyncIterator[bytes]]"


def open_archive(path: str) -> IO[bytes]:
    """Open an archive that the user has named, which may be `STDIN_ARGUMENT`."""
    if path == STDIN_ARGUMENT:
        if sys.stdin is None or sys.stdin.isatty():
            raise invalid("cannot read an archive from a terminal: specify a file, or redirect standard input")
        return sys.stdin.buffer
    try:
        return Path(path).open("rb")
    except OSError as error:
        raise SwarmError(Code.NOT_FOUND, f"cannot read {path}: {(error.strerror or str(error)).lower()}") from error


def write_archive(session: Session, output: str, chunks: ChunkSource, mode: int = 0o666) -> None:
    """Write the chunks from `chunks` to the file `output`, or to stdout if `output` is empty.

    Raises:
        SwarmError: stdout is a terminal, or the file cannot be written.
    """
    if not output:
        if session.terminal:
            raise invalid("refusing to write an archive to a terminal: use -o FILE, or redirect standard output")
        session.out.flush()
        session.run(lambda client: _write(chunks(client), sys.stdout.buffer))
        return
    target = Path(output)
    try:
        descriptor, temp_path = tempfile.mkstemp(prefix=f".{target.name}.", dir=target.parent)
    except OSError as error:
        raise _write_error(output, error) from error
    try:
        with os.fdopen(descriptor, "wb") as out:
            session.run(lambda client: _write(chunks(client), out))
        Path(temp_path).chmod(mode & ~_umask())
        Path(temp_path).replace(target)
    except OSError as error:
        raise _write_error(output, error) from error
    finally:
        Path(temp_path).unlink(missing_ok=True)


async def _write(chunks: AsyncIterator[bytes], out: IO[bytes]) -> None:
    import asyncio

    async for chunk in chunks:
        await asyncio.to_thread(out.write, chunk)
    await asyncio.to_thread(out.flush)


def _write_error(output: str, error: OSError) -> SwarmError:
    return SwarmError(Code.FAILED_PRECONDITION, f"cannot write {output}: {(error.strerror or str(error)).lower()}")


def _umask() -> int:
    mask = os.umask(0o077)
    os.umask(mask)
    return mask

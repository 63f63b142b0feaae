"""The build context of an image, from a directory or from stdin."""

from __future__ import annotations

import asyncio
import stat
import tarfile
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Final, TextIO

from swarmpy.errors import invalid
from swarmpy.util.archive import tar
from swarmpy.util.archive.compression import CHUNK_BYTES, decompress_stream
from swarmpy.util.files import is_missing

STDIN_ARGUMENT: Final = "-"


@contextmanager
def build_context(path: str, stdin: Callable[[], TextIO]) -> Iterator[Path]:
    """Yield the build context directory. For `-`, it is a temporary directory filled from stdin.

    Args:
        stdin: returns the stream with a Dockerfile, or with a tar archive that contains one.

    Raises:
        SwarmError: INVALID_ARGUMENT if `path` is not a directory, or stdin is a terminal.
    """
    if path != STDIN_ARGUMENT:
        # Use `stat`, because since Python 3.14 `is_dir` hides why a path cannot be accessed.
        if is_missing(Path(path)) or not stat.S_ISDIR(Path(path).stat().st_mode):
            raise invalid(
                f"the build context {path} is not a directory: specify the directory with the Dockerfile and its files"
            )
        yield Path(path)
        return
    stream = stdin()
    if stream.isatty():
        raise invalid("cannot read a Dockerfile from a terminal: specify a directory, or redirect standard input")
    with tempfile.TemporaryDirectory(prefix="swarmpy-context-") as directory:
        asyncio.run(_read_context(stream.buffer, Path(directory)))
        yield Path(directory)


async def _read_context(source: IO[bytes], context: Path) -> None:
    async def chunks() -> AsyncIterator[bytes]:
        while chunk := source.read(CHUNK_BYTES):
            yield chunk

    with tempfile.TemporaryFile() as spool:
        async for chunk in decompress_stream(chunks(), "standard input"):
            spool.write(chunk)
        spool.seek(0)
        is_archive = tarfile.is_tarfile(spool)
        spool.seek(0)
        if is_archive:
            tar.unpack(spool, context)
        else:
            (context / "Dockerfile").write_bytes(spool.read())

"""Reading single files of a backup, without the rest of it."""

from __future__ import annotations

import asyncio
import posixpath
import re
from collections.abc import Awaitable, Callable, Sequence
from datetime import datetime
from typing import Final

import msgspec

from swarmpy.backup.restic.process import CHUNK_BYTES, ResticCommand
from swarmpy.errors import SwarmError, not_found, precondition
from swarmpy.model.base import Model
from swarmpy.model.storage.backup import BackupPoint
from swarmpy.model.storage.backup_files import BackupFile

DATA_DIRECTORY: Final = "_data"
"""The directory of a snapshot that has the volume's files."""
STREAM_FILE: Final = "data"
_BATCH_SIZE: Final = 200
_MAX_RETRIES: Final = 5
_GLOB_CHARACTER: Final = re.compile(r"[\\*?\[]")


class _Node(Model, frozen=True):
    """A line of `restic ls`. The first line describes the snapshot, and has no path."""

    path: str = ""
    type: str = ""
    size: int = 0
    permissions: str = ""
    uid: int = 0
    gid: int = 0
    mtime: datetime | None = None

    @property
    def file(self) -> BackupFile:
        return BackupFile(
            path=self.path.removeprefix(f"/{DATA_DIRECTORY}/"),
            type=self.type,
            size_bytes=self.size,
            permissions=self.permissions,
            uid=self.uid,
            gid=self.gid,
            modified_at=self.mtime.timestamp() if self.mtime else 0.0,
        )


class BackupReader:
    """The files of one backup. Paths are relative to the volume's root, and the empty path is the root or the dump."""

    def __init__(self, command: ResticCommand, point: BackupPoint) -> None:
        self._command, self._point = command, point

    async def list(self, path: str, send: Callable[[Sequence[BackupFile]], Awaitable[None]]) -> None:
        """Send everything at or below a path, in batches. Raises NOT_FOUND if the backup lacks the path."""
        if self._point.is_stream:
            self._require_files(path)
            await send([BackupFile(type="dump", size_bytes=self._point.size_bytes, modified_at=self._point.created_at)])
            return
        batch, is_found = [], not path
        async with self._command.start(*self._ls(path), "--recursive", max_retries=_MAX_RETRIES) as output:
            async for line in output:
                if (node := msgspec.json.decode(line, type=_Node)).path.startswith(f"/{DATA_DIRECTORY}/"):
                    batch.append(node.file)
                    is_found = True
                if len(batch) == _BATCH_SIZE:
                    await send(batch)
                    batch = []
        if not is_found:
            raise missing_path(self._point, path)
        await send(batch)

    async def download(self, path: str, write: Callable[[bytes], Awaitable[None]]) -> None:
        """Write a file or the dump, or a tar archive of a directory."""
        self._require_files(path)
        parent, name = posixpath.split(path)
        source = (f"{self._point.id}:/{DATA_DIRECTORY}/{parent}", f"/{name}")
        has_begun = False
        try:
            arguments = (self._point.id, STREAM_FILE) if self._point.is_stream else source
            async with self._command.start("dump", "--no-lock", *arguments, max_retries=_MAX_RETRIES) as output:
                while chunk := await _read_full_chunk(output):
                    has_begun = True
                    await write(chunk)
        except SwarmError:
            if path and not has_begun:  # checked only now, since each run of restic takes half a second
                await self._require_content(path)
            raise

    async def extract(self, paths: Sequence[str], wrapper: Sequence[str]) -> None:
        """Restore those of the paths that exist into `DATA_DIRECTORY`, in the working directory that `wrapper` sets."""
        self._require_files(paths[0] or "/")
        patterns = (_GLOB_CHARACTER.sub(r"\\\g<0>", posixpath.join(f"/{DATA_DIRECTORY}", path)) for path in paths)
        options = ("--no-lock", "--sparse", "--exclude-xattr=security.selinux", "--target=.")
        arguments = ("restore", *options, *(f"--include={pattern}" for pattern in patterns), self._point.id)
        async with self._command.start(*arguments, wrapper=wrapper, max_retries=_MAX_RETRIES) as output:
            while await output.read(CHUNK_BYTES):
                pass

    def _ls(self, path: str) -> tuple[str, ...]:
        return "ls", "--no-lock", self._point.id, posixpath.join(f"/{DATA_DIRECTORY}", path)

    def _require_files(self, path: str) -> None:
        if path and self._point.is_stream:
            raise precondition(
                f"backup {self._point.short_id} is a dump, which has no files: download all of it with `swarmpy backup "
                "download VOLUME`"
            )

    async def _require_content(self, path: str) -> None:
        kind = ""
        async with self._command.start(*self._ls(path), max_retries=_MAX_RETRIES) as output:
            async for line in output:
                node = msgspec.json.decode(line, type=_Node).file
                kind = node.type if node.path == path else kind
        if not kind:
            raise missing_path(self._point, path)
        if kind not in ("file", "dir"):
            raise precondition(f"{path!r} is a {kind}, which has no content: download its directory")


async def _read_full_chunk(output: asyncio.StreamReader) -> bytes:
    """Return a whole chunk, or the rest. restic makes many small writes, and each gRPC message has a fixed cost."""
    try:
        return await output.readexactly(CHUNK_BYTES)
    except asyncio.IncompleteReadError as error:
        return error.partial


def missing_path(point: BackupPoint, path: str) -> SwarmError:
    return not_found(
        f"backup {point.short_id} has no {path!r}: a path starts at the volume's root, as `swarmpy backup files` "
        "shows it, and --at or --backup chooses an earlier backup"
    )

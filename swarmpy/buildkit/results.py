"""Export of build results to the client as an archive or a directory, over BuildKit's file sync protocol."""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any, Final

import grpc.aio

from swarmpy.buildkit.api import session_pb2 as pb
from swarmpy.buildkit.api.session_pb2_grpc import FileSendStub
from swarmpy.buildkit.file_sync import DIRECTORY, LINK, SPECIAL, packet_of, send

_METHOD: Final = "/moby.filesync.v1.FileSend/DiffCopy"
_PIECE_BYTES: Final = 256 * 1024


async def give(channel: grpc.aio.Channel, result: Path) -> None:
    """Send a file, or the contents of a directory, to the client.

    Raises:
        SwarmError, grpc.RpcError: the client does not accept it.
    """
    if await asyncio.to_thread(result.is_dir):
        await _give_directory(channel, result)
        return
    call = FileSendStub(channel).DiffCopy()
    async for data in _pieces(result):
        await call.write(pb.BytesMessage(data=data))
    await call.done_writing()
    async for _ in call:
        pass


async def _give_directory(channel: grpc.aio.Channel, top: Path) -> None:
    """Send the metadata of every entry, then the data of those that the client requests."""
    call: Any = channel.stream_stream(
        _METHOD, request_serializer=pb.Packet.SerializeToString, response_deserializer=pb.Packet.FromString
    )()
    entries = await asyncio.to_thread(lambda: list(_entries(os.fsencode(top), b"", {})))
    try:
        for entry in entries:
            await send(call, pb.Packet(stat=entry))
        await send(call, pb.Packet())
        while (packet := await packet_of(call)).kind != pb.Packet.FIN:
            async for data in _pieces(top / os.fsdecode(entries[packet.id].path)):
                await send(call, pb.Packet(kind=pb.Packet.DATA, id=packet.id, data=data))
            await send(call, pb.Packet(kind=pb.Packet.DATA, id=packet.id))
        await send(call, pb.Packet(kind=pb.Packet.FIN))
        await call.done_writing()
        while await call.read() is not grpc.aio.EOF:
            pass
    finally:
        call.cancel()


async def _pieces(path: Path) -> AsyncIterator[bytes]:
    with await asyncio.to_thread(path.open, "rb") as file:
        while data := await asyncio.to_thread(file.read, _PIECE_BYTES):
            yield data


def _entries(top: bytes, below: bytes, seen: dict[tuple[int, int], bytes]) -> Iterator[pb.Stat]:
    """Yield directories, symlinks and files sorted by name, each directory before its contents.

    Args:
        seen: the first path of each inode, for detecting hard links.
    """
    for found in sorted(os.scandir(os.path.join(top, below)), key=lambda entry: entry.name):  # noqa: PTH118 (bytes)
        status = found.stat(follow_symlinks=False)
        path = os.path.join(below, found.name)  # noqa: PTH118 (bytes)
        entry = pb.Stat(path=path, mode=_mode(status.st_mode), mod_time=status.st_mtime_ns)
        if found.is_dir(follow_symlinks=False):
            yield entry
            yield from _entries(top, path, seen)
        elif found.is_symlink():
            entry.linkname = os.readlink(found.path)  # noqa: PTH115 (bytes)
            yield entry
        elif found.is_file(follow_symlinks=False):
            first = seen.setdefault((status.st_dev, status.st_ino), path)
            entry.linkname, entry.size = (b"", status.st_size) if first == path else (first, 0)
            yield entry


def _mode(mode: int) -> int:
    """Convert a POSIX file mode to Go's `fs.FileMode`."""
    kind = DIRECTORY if stat.S_ISDIR(mode) else LINK if stat.S_ISLNK(mode) else 0
    return kind | mode & 0o777 | sum(flag for flag, bit in SPECIAL.items() if mode & bit)

"""Export of build results to the client as an archive or a directory, over BuildKit's file sync protocol."""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any, Final

import grpc.aio

from swarmpy.image_build.buildkit.api import session_pb2 as pb
from swarmpy.image_build.buildkit.api.session_pb2_grpc import FileSendStub
from swarmpy.image_build.buildkit.file_sync import (
    GO_MODE_DIR,
    GO_MODE_SYMLINK,
    GO_SPECIAL_BITS,
    read_packet,
    send_packet,
)

_METHOD: Final = "/moby.filesync.v1.FileSend/DiffCopy"
_CHUNK_BYTES: Final = 256 * 1024


async def send_result(channel: grpc.aio.Channel, result: Path) -> None:
    """Send a file, or the contents of a directory, to the client.

    Raises:
        SwarmError, grpc.RpcError: the client does not accept it.
    """
    if await asyncio.to_thread(result.is_dir):
        await _send_directory(channel, result)
        return
    call = FileSendStub(channel).DiffCopy()
    async for data in _read_chunks(result):
        await call.write(pb.BytesMessage(data=data))
    await call.done_writing()
    async for _ in call:
        pass


async def _send_directory(channel: grpc.aio.Channel, root: Path) -> None:
    """Send the metadata of every entry, then the data of those that the client requests."""
    call: Any = channel.stream_stream(
        _METHOD, request_serializer=pb.Packet.SerializeToString, response_deserializer=pb.Packet.FromString
    )()
    entries = await asyncio.to_thread(lambda: list(_walk(os.fsencode(root), b"", {})))
    try:
        for entry in entries:
            await send_packet(call, pb.Packet(stat=entry))
        await send_packet(call, pb.Packet())
        while (packet := await read_packet(call)).kind != pb.Packet.FIN:
            async for data in _read_chunks(root / os.fsdecode(entries[packet.id].path)):
                await send_packet(call, pb.Packet(kind=pb.Packet.DATA, id=packet.id, data=data))
            await send_packet(call, pb.Packet(kind=pb.Packet.DATA, id=packet.id))
        await send_packet(call, pb.Packet(kind=pb.Packet.FIN))
        await call.done_writing()
        while await call.read() is not grpc.aio.EOF:
            pass
    finally:
        call.cancel()


async def _read_chunks(path: Path) -> AsyncIterator[bytes]:
    with await asyncio.to_thread(path.open, "rb") as file:
        while data := await asyncio.to_thread(file.read, _CHUNK_BYTES):
            yield data


def _walk(root: bytes, subpath: bytes, seen: dict[tuple[int, int], bytes]) -> Iterator[pb.Stat]:
    """Yield directories, symlinks and files sorted by name, each directory before its contents.

    Args:
        seen: the first path of each inode, for detecting hard links.
    """
    for found in sorted(os.scandir(os.path.join(root, subpath)), key=lambda entry: entry.name):  # noqa: PTH118 (bytes)
        status = found.stat(follow_symlinks=False)
        path = os.path.join(subpath, found.name)  # noqa: PTH118 (bytes)
        entry = pb.Stat(path=path, mode=_go_mode(status.st_mode), mod_time=status.st_mtime_ns)
        if found.is_dir(follow_symlinks=False):
            yield entry
            yield from _walk(root, path, seen)
        elif found.is_symlink():
            entry.linkname = os.readlink(found.path)  # noqa: PTH115 (bytes)
            yield entry
        elif found.is_file(follow_symlinks=False):
            first = seen.setdefault((status.st_dev, status.st_ino), path)
            entry.linkname, entry.size = (b"", status.st_size) if first == path else (first, 0)
            yield entry


def _go_mode(mode: int) -> int:
    """Convert a POSIX file mode to Go's `fs.FileMode`."""
    kind = GO_MODE_DIR if stat.S_ISDIR(mode) else GO_MODE_SYMLINK if stat.S_ISLNK(mode) else 0
    return kind | mode & 0o777 | sum(flag for flag, bit in GO_SPECIAL_BITS.items() if mode & bit)

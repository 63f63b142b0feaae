"""Receives a directory over BuildKit's file sync protocol and writes it as a tar archive, for safe extraction."""

from __future__ import annotations

import asyncio
import io
import os
import stat
import tarfile
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import IO, TYPE_CHECKING, Any, Final, NoReturn

import grpc.aio

from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.image_build.buildkit.api import session_pb2 as pb
from swarmpy.image_build.buildkit.api.session_pb2_grpc import FileSyncStub

if TYPE_CHECKING:
    Call = grpc.aio.StreamStreamCall[pb.Packet, pb.Packet]

BATCH_BYTES: Final = 4 * 1024 * 1024
"""Files are requested in batches of up to this size, to avoid one round trip per file."""
BATCH_FILES: Final = 256
_BLOCK_BYTES: Final = tarfile.BLOCKSIZE

GO_MODE_DIR: Final = 1 << 31
GO_MODE_SYMLINK: Final = 1 << 27
GO_SPECIAL_BITS: Final = {1 << 23: stat.S_ISUID, 1 << 22: stat.S_ISGID, 1 << 20: stat.S_ISVTX}
_TYPES: Final = {GO_MODE_DIR: tarfile.DIRTYPE, GO_MODE_SYMLINK: tarfile.SYMTYPE, 1 << 25: tarfile.FIFOTYPE}
_UNSUPPORTED_MODES: Final = 1 << 26 | 1 << 24 | 1 << 19  # Go mode bits of devices, sockets and irregular files


async def receive(
    channel: grpc.aio.Channel, name: str, out: IO[bytes], *, only: Sequence[str] = (), exclude: Sequence[str] = ()
) -> None:
    """Fetch a directory from the client and write it to `out` as a tar archive.

    Args:
        name: the client's name for the directory.
        only: the paths to fetch, including their symlink targets; empty fetches everything.
        exclude: patterns of paths to skip.

    Raises:
        SwarmError: the client violates the protocol (INVALID_ARGUMENT) or reports an error.
        grpc.RpcError: the session has ended or has no such directory.
    """
    metadata = (
        ("dir-name", name),
        *(("followpaths", _wildcard(path)) for path in only),
        *(("exclude-patterns", pattern) for pattern in exclude),
    )
    call: Call = FileSyncStub(channel).DiffCopy(metadata=metadata)
    try:
        entries = [entry async for entry in _read_entries(call)]
        for batch in _batches(entries):
            await _fetch_batch(call, entries, batch, out)
        await asyncio.to_thread(out.write, bytes(2 * _BLOCK_BYTES))
        await send_packet(call, pb.Packet(kind=pb.Packet.FIN))
        while (await read_packet(call)).kind != pb.Packet.FIN:
            pass
    finally:
        call.cancel()


def _wildcard(path: str) -> str:
    """Return `path` with the wildcard `?` for each character that gRPC metadata cannot carry, such as non-ASCII."""
    return "".join(letter if letter.isascii() and letter.isprintable() else "?" for letter in path)


async def _read_entries(call: Call) -> AsyncIterator[pb.Stat]:
    while (packet := await read_packet(call)).HasField("stat"):
        yield packet.stat


def _batches(entries: Sequence[pb.Stat]) -> Iterator[range]:
    """Yield the index ranges of the entries to request together, in order."""
    start, size_bytes = 0, 0
    for number, entry in enumerate(entries):
        if number > start and (size_bytes + entry.size > BATCH_BYTES or number - start == BATCH_FILES):
            yield range(start, number)
            start, size_bytes = number, 0
        size_bytes += entry.size if _has_data(entry) else 0
    if start < len(entries):
        yield range(start, len(entries))


async def _fetch_batch(call: Call, entries: Sequence[pb.Stat], batch: range, out: IO[bytes]) -> None:
    """Fetch the entries whose indexes are in `batch`, and write them in order to the tar archive `out`.

    Each tar header gets the size that was actually received, since a file may have changed after it was listed.
    """
    wanted = [number for number in batch if _has_data(entries[number])]
    for number in wanted:
        await send_packet(call, pb.Packet(kind=pb.Packet.REQ, id=number))
    if len(batch) == 1 and wanted:
        await _stream_file(call, entries[batch.start], out)
        return
    data = {number: bytearray() for number in wanted}
    pending = set(wanted)
    while pending:
        packet = await read_packet(call)
        if packet.id not in pending:
            raise invalid(f"the client sent data for entry {packet.id}, which was not requested")
        data[packet.id] += packet.data
        if not packet.data:
            pending.remove(packet.id)
            entries[packet.id].size = len(data[packet.id])
        elif len(data[packet.id]) > entries[packet.id].size + BATCH_BYTES:
            raise _file_changed_error(entries[packet.id])
    chunks = [chunk for number in batch for chunk in _tar_chunks(entries[number], data.get(number, b""))]
    await asyncio.to_thread(out.write, b"".join(chunks))


async def _stream_file(call: Call, entry: pb.Stat, out: IO[bytes]) -> None:
    """Stream one file to the archive without buffering it, then correct the size in its header."""
    start, head = out.tell(), _tar_header(entry)
    await asyncio.to_thread(out.write, head)
    entry.size = 0
    while data := (await read_packet(call)).data:
        await asyncio.to_thread(out.write, data)
        entry.size += len(data)
    await asyncio.to_thread(out.write, bytes(-entry.size % _BLOCK_BYTES))
    final_header = _tar_header(entry)
    if len(final_header) != len(head):
        raise _file_changed_error(entry)
    out.seek(start)
    out.write(final_header)
    out.seek(0, io.SEEK_END)


def _file_changed_error(entry: pb.Stat) -> SwarmError:
    return precondition(f"{os.fsdecode(entry.path)} grew while it was being sent: build again when it is complete")


def _tar_chunks(entry: pb.Stat, data: bytes | bytearray) -> Iterator[bytes]:
    if entry.mode & _UNSUPPORTED_MODES:
        return
    yield _tar_header(entry)
    if _has_data(entry):
        yield bytes(data)
        yield bytes(-entry.size % _BLOCK_BYTES)


def _tar_header(entry: pb.Stat) -> bytes:
    info = tarfile.TarInfo(os.fsdecode(entry.path))
    kinds = [kind for bit, kind in _TYPES.items() if entry.mode & bit]
    info.type = kinds[0] if kinds else tarfile.LNKTYPE if entry.linkname else tarfile.REGTYPE
    info.mode = entry.mode & 0o777 | sum(bit for flag, bit in GO_SPECIAL_BITS.items() if entry.mode & flag)
    info.uid, info.gid = entry.uid, entry.gid
    info.mtime = entry.mod_time // 10**9
    info.linkname = os.fsdecode(entry.linkname)
    info.size = entry.size if _has_data(entry) else 0
    return info.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")


def _has_data(entry: pb.Stat) -> bool:
    """Return whether an entry is a regular file and not a hard link."""
    return not entry.linkname and not entry.mode & (sum(_TYPES) | _UNSUPPORTED_MODES)


async def read_packet(call: Call) -> pb.Packet:
    """Read the client's next packet.

    Raises:
        SwarmError: the client reports an error or has disconnected.
        grpc.RpcError: the call has failed.
    """
    packet: Any = await call.read()
    if packet is grpc.aio.EOF:
        raise SwarmError(Code.UNAVAILABLE, "the client disconnected during the file transfer")
    assert isinstance(packet, pb.Packet), "the stub only decodes packets"
    if packet.kind == pb.Packet.ERR:
        raise invalid(f"the client aborted the file transfer: {packet.data.decode(errors='replace')}")
    return packet


async def send_packet(call: Call, packet: pb.Packet) -> None:
    """Send a packet to the client. Raises the same errors as `read_packet`."""
    try:
        await call.write(packet)
    except asyncio.InvalidStateError:  # the client ended the call; read its error, if any
        await _raise_client_error(call)


async def _raise_client_error(call: Call) -> NoReturn:
    while True:
        await read_packet(call)

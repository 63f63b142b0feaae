"""Receives a directory over BuildKit's file sync protocol. The entries are as untrusted as a tar archive's."""

from __future__ import annotations

import asyncio
import contextlib
import io
import os
import stat
import tarfile
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final, NoReturn

import grpc.aio

from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.image_build.buildkit.api import session_pb2 as pb
from swarmpy.image_build.buildkit.api.session_pb2_grpc import FileSyncStub
from swarmpy.image_build.context import can_keep_owners
from swarmpy.util.aio.cancellation import run_all, run_to_completion
from swarmpy.util.archive.tar import Extractor

if TYPE_CHECKING:
    Call = grpc.aio.StreamStreamCall[pb.Packet, pb.Packet]

BATCH_BYTES: Final = 4 * 1024 * 1024
"""Files are requested in batches of up to this size, to avoid one round trip per file."""
BATCH_FILES: Final = 256

GO_MODE_DIR: Final = 1 << 31
GO_MODE_SYMLINK: Final = 1 << 27
GO_SPECIAL_BITS: Final = {1 << 23: stat.S_ISUID, 1 << 22: stat.S_ISGID, 1 << 20: stat.S_ISVTX}
_TYPES: Final = {GO_MODE_DIR: tarfile.DIRTYPE, GO_MODE_SYMLINK: tarfile.SYMTYPE, 1 << 25: tarfile.FIFOTYPE}
_UNSUPPORTED_MODES: Final = 1 << 26 | 1 << 24 | 1 << 19  # Go mode bits of devices, sockets and irregular files


async def receive(
    channel: grpc.aio.Channel, name: str, target: Path, *, only: Sequence[str] = (), exclude: Sequence[str] = ()
) -> None:
    """Fetch a directory from the client into the new directory `target`.

    Args:
        name: the client's name for the directory.
        only: the paths to fetch, including their symlink targets; empty fetches everything.
        exclude: patterns of paths to skip.

    Raises:
        SwarmError: the client violates the protocol (INVALID_ARGUMENT) or reports an error.
        grpc.RpcError: the session has ended or has no such directory.
        OSError: a file cannot be written.
    """
    metadata = (
        ("dir-name", name),
        *(("followpaths", _wildcard(path)) for path in only),
        *(("exclude-patterns", pattern) for pattern in exclude),
    )
    await asyncio.to_thread(target.mkdir)
    extractor = Extractor(target, owners=can_keep_owners())
    call: Call = FileSyncStub(channel).DiffCopy(metadata=metadata)
    try:
        entries = [entry async for entry in _read_entries(call)]
        for batch in _batches(entries):
            if len(batch) == 1 and _has_data(entries[batch.start]):  # the file may be too large for memory
                with tempfile.TemporaryFile(dir=target.parent) as spool:
                    await _fetch_file(call, batch.start, spool)
                    await _extract(extractor, entries, batch, {batch.start: spool})
            else:
                await _extract(extractor, entries, batch, await _fetch_batch(call, entries, batch))
        await asyncio.to_thread(extractor.finish)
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


async def _fetch_batch(call: Call, entries: Sequence[pb.Stat], batch: range) -> dict[int, io.BytesIO]:
    """Return the content of the regular files whose indexes are in `batch`. It may have changed since the listing."""
    contents = {number: io.BytesIO() for number in batch if _has_data(entries[number])}
    await run_all((_request_files(call, list(contents)), _read_files(call, entries, contents)))
    return contents


async def _request_files(call: Call, numbers: Sequence[int]) -> None:
    """Request files while the first ones arrive, so that a loop iteration serves both directions."""
    with contextlib.suppress(asyncio.InvalidStateError):  # the client ended the call; the reader raises its error
        for number in numbers:
            await call.write(pb.Packet(kind=pb.Packet.REQ, id=number))


async def _read_files(call: Call, entries: Sequence[pb.Stat], contents: Mapping[int, io.BytesIO]) -> None:
    pending = set(contents)
    while pending:
        packet = await read_packet(call)
        if packet.id not in pending:
            raise invalid(f"the client sent data for entry {packet.id}, which was not requested")
        if not contents[packet.id].write(packet.data):
            pending.remove(packet.id)
        elif contents[packet.id].tell() > entries[packet.id].size + BATCH_BYTES:
            path = os.fsdecode(entries[packet.id].path)
            raise precondition(f"{path} grew while it was being sent: build again when it is complete")


async def _fetch_file(call: Call, number: int, out: IO[bytes]) -> None:
    """Write the content of one entry to `out`. A packet has only 32 KiB, too little for a call in a thread."""
    await send_packet(call, pb.Packet(kind=pb.Packet.REQ, id=number))
    unwritten = bytearray()
    while data := (await read_packet(call)).data:
        unwritten += data
        if len(unwritten) >= BATCH_BYTES:
            await asyncio.to_thread(out.write, unwritten)
            unwritten = bytearray()
    await asyncio.to_thread(out.write, unwritten)


async def _extract(
    extractor: Extractor, entries: Sequence[pb.Stat], batch: range, contents: Mapping[int, IO[bytes]]
) -> None:
    """Create the entries whose indexes are in `batch`. No file appears after a cancelled build has cleaned up."""

    def work() -> None:
        for content in contents.values():
            content.seek(0)
        for number in batch:
            if not entries[number].mode & _UNSUPPORTED_MODES:
                extractor.extract(_tar_info(entries[number]), contents.get(number))

    await run_to_completion(asyncio.to_thread(work))


def _tar_info(entry: pb.Stat) -> tarfile.TarInfo:
    info = tarfile.TarInfo(os.fsdecode(entry.path))
    kinds = [kind for bit, kind in _TYPES.items() if entry.mode & bit]
    info.type = kinds[0] if kinds else tarfile.LNKTYPE if entry.linkname else tarfile.REGTYPE
    info.mode = entry.mode & 0o777 | sum(bit for flag, bit in GO_SPECIAL_BITS.items() if entry.mode & flag)
    info.uid, info.gid = entry.uid, entry.gid
    info.mtime = entry.mod_time // 10**9
    info.linkname = os.fsdecode(entry.linkname)
    return info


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

"""Reading of snapshot files. Data is checksummed before use, and corruption is reported with its offset."""

from __future__ import annotations

import hashlib
import io
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import BinaryIO, Final, Self

import msgspec

from swarmpy.backup.snapshot.format import (
    MAGIC,
    MAX_RECORD_BYTES,
    PREAMBLE,
    RECORD_HEADER,
    TRAILER,
    VERSION,
    RecordKind,
    SnapshotHeader,
    preamble_crc,
    record_crc,
)
from swarmpy.errors import Code, SwarmError, precondition

_RECOVERY_HINT: Final = "use another copy of it, or another snapshot"


@dataclass(frozen=True)
class VerifiedSnapshot:
    """A verified snapshot file: its header, its size, and the SHA-256 from its trailer in hex."""

    header: SnapshotHeader
    size_bytes: int
    sha256: str


class SnapshotFile:
    """An open snapshot file whose header has been read. Use it as a context manager.

    Raises:
        SwarmError: NOT_FOUND or FAILED_PRECONDITION if the file is unreadable, not a snapshot, or from a newer release;
            CORRUPT if it is damaged or truncated.
    """

    def __init__(self, path: Path, content: bytes | None = None) -> None:
        """Open the snapshot at `path`.

        If `content` is given, read that instead, and use `path` only in error messages.
        """
        self._path = path
        self._offset = 0
        self._sha256 = ""
        self._digest = hashlib.sha256()
        try:
            self._file: BinaryIO = path.open("rb") if content is None else io.BytesIO(content)
        except OSError as error:
            raise _read_error(path, error) from error
        try:
            self._check_preamble()
            self.header = self._read_header()
        except BaseException:
            self._file.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._file.close()

    def chunks(self) -> Iterator[bytes]:
        """Yield the chunks of the state, once. The file as a whole is verified only after the last chunk."""
        count = size_bytes = 0
        while True:
            offset, before = self._offset, self._digest.digest()
            kind, payload = self._read_record()
            if kind == RecordKind.END:
                self._check_trailer(offset, payload, (before, count, size_bytes))
                return
            if kind != RecordKind.CHUNK:
                raise self._corrupt_error(offset, "unknown record type")
            count, size_bytes = count + 1, size_bytes + len(payload)
            yield payload

    def verify(self) -> VerifiedSnapshot:
        """Read and verify the rest of the file."""
        for _ in self.chunks():
            pass
        return VerifiedSnapshot(self.header, self._offset, self._sha256)

    def _check_preamble(self) -> None:
        start = self._read(PREAMBLE.size)
        magic = start[: len(MAGIC)]
        if not MAGIC.startswith(magic):
            raise precondition(f"{self._path} is not a swarmpy snapshot: wrong magic bytes")
        if len(start) < PREAMBLE.size:
            raise self._truncated_error()
        _, version, _ = PREAMBLE.unpack(start)
        if start != PREAMBLE.pack(MAGIC, version, preamble_crc(version)):
            raise self._corrupt_error(0, "checksum mismatch")
        if version > VERSION:
            raise precondition(
                f"{self._path} has snapshot format {version}, this swarmpy reads up to format {VERSION}: "
                "use the release that wrote it, or a newer one"
            )

    def _read_header(self) -> SnapshotHeader:
        offset = self._offset
        kind, payload = self._read_record()
        if kind != RecordKind.HEADER:
            raise self._corrupt_error(offset, "the header is missing")
        try:
            return msgspec.msgpack.decode(payload, type=SnapshotHeader)
        except msgspec.MsgspecError as error:
            raise self._corrupt_error(offset, f"the header cannot be read ({error})") from error

    def _check_trailer(self, offset: int, payload: bytes, expected: tuple[bytes, int, int]) -> None:
        if len(payload) != TRAILER.size or TRAILER.unpack(payload) != expected:
            raise self._corrupt_error(offset, "file checksum mismatch")
        if self._read(1):
            raise self._corrupt_error(self._offset - 1, "unexpected data after the trailer")
        self._sha256 = expected[0].hex()

    def _read_record(self) -> tuple[int, bytes]:
        offset = self._offset
        head = self._read(RECORD_HEADER.size)
        if len(head) < RECORD_HEADER.size:
            raise self._truncated_error()
        kind, size_bytes, _ = RECORD_HEADER.unpack(head)
        if size_bytes > MAX_RECORD_BYTES:
            raise self._corrupt_error(offset, "invalid record length")
        payload = self._read(size_bytes)
        if len(payload) < size_bytes:
            raise self._truncated_error()
        if head != RECORD_HEADER.pack(kind, size_bytes, record_crc(kind, payload)):
            raise self._corrupt_error(offset, "checksum mismatch")
        return kind, payload

    def _read(self, size_bytes: int) -> bytes:
        try:
            data = self._file.read(size_bytes)
        except OSError as error:
            raise _read_error(self._path, error) from error
        self._offset += len(data)
        self._digest.update(data)
        return data

    def _corrupt_error(self, offset: int, what: str) -> SwarmError:
        return SwarmError(Code.CORRUPT, f"{self._path} is corrupt at byte {offset}: {what}; {_RECOVERY_HINT}")

    def _truncated_error(self) -> SwarmError:
        return SwarmError(
            Code.CORRUPT,
            f"{self._path} is truncated after {self._offset} bytes: the copy is incomplete; {_RECOVERY_HINT}",
        )


def _read_error(path: Path, error: OSError) -> SwarmError:
    code = Code.NOT_FOUND if isinstance(error, FileNotFoundError) else Code.FAILED_PRECONDITION
    return SwarmError(code, f"cannot read {path}: {(error.strerror or str(error)).lower()}")

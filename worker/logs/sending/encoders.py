"""Encoders of log lines for syslog, GELF (Graylog), fluentd's forward protocol and journald's native protocol."""

from __future__ import annotations

import gzip
import re
import shlex
import socket
import struct
import time
import zlib
from base64 import b64encode
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Final

import msgspec

from swarmpy.errors import precondition
from swarmpy.model.logs.log_options import FACILITIES, parse_bool, parse_facility
from swarmpy.model.logs.receivers import TLS, UDP
from swarmpy.util.ids import short_id
from swarmpy.worker.logs.format import LogLine, Stream
from swarmpy.worker.logs.sending.source import SEVERITY, LogSource

_DAEMON_FACILITY: Final = FACILITIES.index("daemon")

GELF_DATAGRAM_BYTES: Final = 1420
MAX_GELF_CHUNKS: Final = 128
_GELF_HEAD_BYTES: Final = 12
_GELF_MAGIC: Final = b"\x1e\x0f"

JOURNAL_SOCKET: Final = Path("/run/systemd/journal/socket")


@dataclass(frozen=True, slots=True)
class LineFragment:
    """A fragment of a long line. `id` is shared by the line's fragments; `number` starts at 1."""

    id: str
    number: int
    is_last: bool


class LineFragmentCounter:
    """Numbers the line fragments of one task. It must be given all of the task's entries, in order."""

    def __init__(self, random_bytes: Callable[[int], bytes]) -> None:
        self._random_bytes = random_bytes
        self._previous: dict[Stream, LineFragment] = {}

    def next_fragment(self, line: LogLine) -> LineFragment | None:
        """Return the id and number of `line` if it is a fragment of a longer line, or None if it is a whole line."""
        before = self._previous.pop(line.stream, None)
        if before is None and not line.is_fragment:
            return None
        line_id, number = (before.id, before.number + 1) if before else (self._random_bytes(32).hex(), 1)
        part = LineFragment(line_id, number, is_last=not line.is_fragment)
        if line.is_fragment:
            self._previous[line.stream] = part
        return part


def syslog_encoder(
    source: LogSource, options: Mapping[str, str], *, hostname: str, pid: int, protocol: str = ""
) -> Callable[[LogLine], list[bytes]]:
    """Return a syslog encoder for a task's lines.

    Args:
        hostname, pid: identify the sender.
        protocol: the transport. RFC 5424 messages are length-prefixed over TLS.
    """
    tag = source.tag(options).encode()
    host, number = hostname.encode(), str(pid).encode()
    group = 8 * (parse_facility(options["syslog-facility"]) if "syslog-facility" in options else _DAEMON_FACILITY)
    kind = options.get("syslog-format", "")

    def head(at: float) -> bytes:
        if kind.startswith("rfc5424"):
            precision = "microseconds" if kind.endswith("micro") else "seconds"
            moment = datetime.fromtimestamp(at).astimezone().isoformat(timespec=precision).replace("+00:00", "Z")
            return b"1 %s %s %s %s %s -" % (moment.encode(), host, tag, number, tag)
        moment = time.strftime("%b %e %H:%M:%S", time.localtime(at))
        return b"%s %s%s[%s]:" % (moment.encode(), host + b" " if kind else b"", tag, number)

    def encode(line: LogLine) -> list[bytes]:
        text = line.data.removesuffix(b"\n")
        message = b"<%d>%s %s\n" % (group + SEVERITY[line.stream], head(line.at), text)
        return [b"%d %s" % (len(message), message) if kind.startswith("rfc5424") and protocol == TLS else message]

    return encode


def gelf_encoder(
    source: LogSource,
    options: Mapping[str, str],
    *,
    hostname: str,
    random_bytes: Callable[[int], bytes],
    protocol: str = UDP,
) -> Callable[[LogLine], list[bytes]]:
    """Return a GELF encoder for a task's lines: compressed datagrams for UDP, NUL-terminated JSON for TCP."""
    attributes = source.attributes(options).items()
    metadata = {
        "version": "1.1",
        "host": hostname,
        "_container_id": source.id,
        "_container_name": source.name,
        "_image_id": source.image_id,
        "_image_name": source.image_name,
        "_command": shlex.join(source.argv),
        "_tag": source.tag(options),
        "_created": source.created,
        **{key if key.startswith("_") else f"_{key}": value for key, value in attributes},
    }
    compress = _gelf_compressor(options)

    def encode(line: LogLine) -> list[bytes]:
        text = line.data.removesuffix(b"\n").decode("utf-8", "replace")
        if not text:  # Graylog rejects empty messages
            return []
        line_fields = {"short_message": text, "timestamp": int(line.at * 1000) / 1000, "level": SEVERITY[line.stream]}
        message = msgspec.json.encode({**metadata, **line_fields})
        return split_chunks(compress(message), random_bytes) if protocol == UDP else [message + b"\0"]

    return encode


def _gelf_compressor(options: Mapping[str, str]) -> Callable[[bytes], bytes]:
    level = int(options.get("gelf-compression-level", "1"))
    match options.get("gelf-compression-type", "gzip"):
        case "none":
            return bytes
        case "zlib":
            return lambda message: zlib.compress(message, level)
        case _:
            return lambda message: gzip.compress(message, level, mtime=0)


def split_chunks(message: bytes, random_bytes: Callable[[int], bytes]) -> list[bytes]:
    """Split a message into GELF chunks that each fit in a packet. Return [] if it would need too many chunks."""
    if len(message) <= GELF_DATAGRAM_BYTES:
        return [message]
    size = GELF_DATAGRAM_BYTES - _GELF_HEAD_BYTES
    pieces = [message[start : start + size] for start in range(0, len(message), size)]
    if len(pieces) > MAX_GELF_CHUNKS:
        return []
    head = _GELF_MAGIC + random_bytes(8)
    return [head + bytes((number, len(pieces))) + piece for number, piece in enumerate(pieces)]


def fluentd_encoder(
    source: LogSource, options: Mapping[str, str], *, random_bytes: Callable[[int], bytes]
) -> Callable[[LogLine], list[bytes]]:
    """Return a fluentd encoder for a task's lines. With `fluentd-request-ack`, each message requests an ack."""
    tag = source.tag(options)
    metadata = {"container_id": source.id, "container_name": f"/{source.name}", **source.attributes(options)}
    is_exact = parse_bool(options.get("fluentd-sub-second-precision", "false"))
    expects_ack = parse_bool(options.get("fluentd-request-ack", "false"))
    parts = LineFragmentCounter(random_bytes)

    def encode(line: LogLine) -> list[bytes]:
        text = line.data.removesuffix(b"\n").decode("utf-8", "replace")
        record = {"source": "stderr" if line.stream is Stream.STDERR else "stdout", "log": text, **metadata}
        if part := parts.next_fragment(line):
            record |= {
                "partial_message": "true",
                "partial_id": part.id,
                "partial_ordinal": str(part.number),
                "partial_last": str(part.is_last).lower(),
            }
        message: list[object] = [tag, _event_time(line.at) if is_exact else int(line.at), record]
        if expects_ack:
            message.append({"chunk": b64encode(random_bytes(16)).decode()})
        return [msgspec.msgpack.encode(message)]

    return encode


def _event_time(at: float) -> msgspec.msgpack.Ext:
    seconds = int(at)
    return msgspec.msgpack.Ext(0, struct.pack(">II", seconds, int((at - seconds) * 1e9)))


def encode_entry(line: LogLine, part: LineFragment | None, fields: Mapping[str, str]) -> bytes:
    """Encode a line, or a fragment of a long line, as a journal entry."""
    rows = [_journal_field("MESSAGE", line.data.removesuffix(b"\n")), b"PRIORITY=%d\n" % SEVERITY[line.stream]]
    if part is not None:
        rows.append(b"CONTAINER_PARTIAL_ID=%s\n" % part.id.encode())
        rows.append(b"CONTAINER_PARTIAL_ORDINAL=%d\n" % part.number)
        rows.append(b"CONTAINER_PARTIAL_LAST=%s\n" % str(part.is_last).lower().encode())
        if not part.is_last:
            rows.append(b"CONTAINER_PARTIAL_MESSAGE=true\n")
    rows += [_journal_field(name, value.encode()) for name, value in fields.items()]
    return b"".join(rows)


def field_name(text: str) -> str:
    """Convert an attribute name to a journal field name: only A-Z, 0-9 and `_`, with no leading `_`."""
    return re.sub(r"[^A-Z0-9]", "_", text.upper()).lstrip("_")


def _journal_field(name: str, value: bytes) -> bytes:
    """Encode one journal field. A value that contains a newline is length-prefixed."""
    if b"\n" not in value:
        return b"%s=%s\n" % (name.encode(), value)
    return name.encode() + b"\n" + struct.pack("<Q", len(value)) + value + b"\n"


def journal_encoder(
    source: LogSource, options: Mapping[str, str], *, random_bytes: Callable[[int], bytes]
) -> Callable[[LogLine], list[bytes]]:
    """Return a journald encoder for a task's lines. `SYSLOG_IDENTIFIER` is the tag, by default the task's name."""
    fields = {
        "SYSLOG_IDENTIFIER": source.tag(options, "{{.Name}}"),
        "CONTAINER_ID": short_id(source.id),
        "CONTAINER_ID_FULL": source.id,
        "CONTAINER_NAME": source.name,
        "CONTAINER_TAG": source.tag(options),
        "IMAGE_NAME": source.image_name,
        **{field_name(name): value for name, value in source.attributes(options).items() if field_name(name)},
    }
    parts = LineFragmentCounter(random_bytes)
    return lambda line: [encode_entry(line, parts.next_fragment(line), fields)]


def require_journal(path: Path) -> None:
    """Raise FAILED_PRECONDITION unless a journal listens at `path`."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(str(path))
        except OSError as error:
            raise precondition(
                f"this node has no journal for the log driver journald ({path}: {error.strerror}): "
                "use --log-driver json-file"
            ) from error

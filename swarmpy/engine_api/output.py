"""A container's output as Docker sends it: the multiplexed stream format, and the options and lines of a log request.

Without a TTY, each frame of the stream has a stream ID, a length and data.
"""

from __future__ import annotations

import struct
import sys
from dataclasses import dataclass
from typing import Final

from swarmpy.client.log_lines import LogLine
from swarmpy.docker_json.timestamps import format_timestamp_or_zero
from swarmpy.engine_api.call import ApiCall
from swarmpy.engine_api.errors import ApiError
from swarmpy.util.units import is_whole_number

STDOUT: Final = 1
STDERR: Final = 2
SYSTEM_ERROR: Final = 3
_HEADER: Final = struct.Struct(">BxxxL")

RAW: Final = "application/vnd.docker.raw-stream"
MULTIPLEXED: Final = "application/vnd.docker.multiplexed-stream"


def frame(stream: int, data: bytes) -> bytes:
    return _HEADER.pack(stream, len(data)) + data


def _details(node_id: str, service_id: str, task_id: str) -> bytes:
    prefix = "com.docker.swarm"
    return f"{prefix}.node.id={node_id},{prefix}.service.id={service_id},{prefix}.task.id={task_id} ".encode()


def content_type(version: tuple[int, int], *, tty: bool) -> str:
    """Return the content type of an output stream. Clients before API 1.42 know only the raw type."""
    return RAW if tty or version < (1, 42) else MULTIPLEXED


@dataclass(frozen=True)
class LogQuery:
    """The options of a log request. `tail` None means all lines; `since` and `until` are Unix times, 0 for no limit."""

    stdout: bool
    stderr: bool
    follow: bool
    timestamps: bool
    details: bool
    tail: int | None
    since: float
    until: float

    @classmethod
    def parse(cls, call: ApiCall) -> LogQuery:
        """Parse the query of a log request.

        Raises:
            ApiError: 400, neither stdout nor stderr is requested.
        """
        tail = call.query("tail")
        query = cls(
            stdout=call.query_bool("stdout"),
            stderr=call.query_bool("stderr"),
            follow=call.query_bool("follow"),
            timestamps=call.query_bool("timestamps"),
            details=call.query_bool("details"),
            tail=min(int(tail), sys.maxsize) if is_whole_number(tail) else None,
            since=call.query_time("since"),
            until=call.query_time("until"),
        )
        if not (query.stdout or query.stderr):
            raise ApiError(400, "Bad parameters: you must choose at least one stream")
        return query

    def wants(self, *, stderr: bool) -> bool:
        return self.stderr if stderr else self.stdout

    def timestamp_prefix(self, at: float) -> bytes:
        """Return the timestamp prefix of a line, or nothing if timestamps were not requested."""
        if not self.timestamps:
            return b""
        seconds, _, rest = format_timestamp_or_zero(at).removesuffix("Z").partition(".")
        return f"{seconds}.{rest:0<9}Z ".encode()  # fixed width: some clients strip it by length

    def encode_line(self, line: LogLine, service_id: str, *, tty: bool) -> bytes:
        """Encode a service log line. With `details` it carries the node, service and task IDs, which the CLI parses."""
        details = _details(line.node_id, service_id, line.task_id) if self.details else b""
        end = b"" if line.partial else b"\n"
        data = self.timestamp_prefix(line.at) + details + line.data + end
        return data if tty else frame(STDERR if line.stderr else STDOUT, data)

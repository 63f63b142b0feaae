"""The query parameters of container and service log requests, and log line formatting."""

from __future__ import annotations

import sys
from dataclasses import dataclass

from swarmpy.client.log_lines import LogLine
from swarmpy.docker.text import moment
from swarmpy.engine_api.call import Call
from swarmpy.engine_api.errors import ApiError
from swarmpy.engine_api.frames import STDERR, STDOUT, frame
from swarmpy.units import is_whole_number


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
    def of(cls, call: Call) -> LogQuery:
        """Parse the query of a log request.

        Raises:
            ApiError: 400, neither stdout nor stderr is requested.
        """
        tail = call.query("tail")
        asked = cls(
            stdout=call.switch("stdout"),
            stderr=call.switch("stderr"),
            follow=call.switch("follow"),
            timestamps=call.switch("timestamps"),
            details=call.switch("details"),
            tail=min(int(tail), sys.maxsize) if is_whole_number(tail) else None,
            since=call.moment("since"),
            until=call.moment("until"),
        )
        if not (asked.stdout or asked.stderr):
            raise ApiError(400, "Bad parameters: you must choose at least one stream")
        return asked

    def wants(self, *, stderr: bool) -> bool:
        return self.stderr if stderr else self.stdout

    def stamp(self, at: float) -> bytes:
        """Return the timestamp prefix of a line, or nothing if timestamps were not requested."""
        if not self.timestamps:
            return b""
        seconds, _, rest = moment(at).removesuffix("Z").partition(".")
        return f"{seconds}.{rest:0<9}Z ".encode()  # fixed width: some clients strip it by length

    def sent(self, line: LogLine, service_id: str, *, tty: bool) -> bytes:
        """Encode a service log line. With `details` it carries the node, service and task IDs, which the CLI parses."""
        whose = {"node": line.node_id, "service": service_id, "task": line.task_id} if self.details else {}
        details = ",".join(f"com.docker.swarm.{kind}.id={value}" for kind, value in whose.items())
        end = b"" if line.partial else b"\n"
        data = self.stamp(line.at) + (f"{details} ".encode() if details else b"") + line.data + end
        return data if tty else frame(STDERR if line.stderr else STDOUT, data)

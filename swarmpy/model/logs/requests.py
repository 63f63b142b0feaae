"""The requests to routes that nodes keep in their logs, and the filter of a search for them."""

import enum
from typing import Final, NamedTuple, Self

from swarmpy.model.base import Model

SLOW_REQUEST_S: Final = 1.0
"""A request is slow if its response's headers take at least this long."""
_ABSENT: Final = "-"


class RequestKind(enum.StrEnum):
    """Why a request is kept. Each route has a log for each kind, so that frequent requests push out no rare ones.

    FAILED: it got a 5xx status, or no response.
    SLOW: it did not fail, but its headers took `SLOW_REQUEST_S` or more.
    OTHER: the access log was on.
    """

    FAILED = "failed"
    SLOW = "slow"
    OTHER = "other"


class RequestFilter(Model, frozen=True):
    """The requests to search. An empty field matches everything.

    `route` is a host, with or without a path, and matches the routes at or below it. `service` is a name or an ID.
    """

    route: str = ""
    service: str = ""
    stack: str = ""
    kinds: tuple[RequestKind, ...] = ()

    def matches(self, address: str, service_id: str, service: str, stack: str) -> bool:
        """Return whether the filter selects a service's route."""
        is_below = not self.route or f"{address}/".startswith(f"{self.route}/")
        return is_below and self.service in ("", service, service_id) and self.stack in ("", stack)


class KeptRequest(NamedTuple):
    """A line of a request log. `path` has no query string.

    Attributes:
        status: 0 if the client got no response.
        headers_ms: the time until the task's response headers; None if there were none.
        task_id: empty if the request reached no task.
    """

    status: int
    method: str
    host: str
    path: str
    duration_ms: int
    headers_ms: int | None
    route: str
    task_id: str
    client: str

    def format(self) -> str:
        """Return the request as `name=value` words, which a search's pattern is matched against."""
        headers = _ABSENT if self.headers_ms is None else f"{self.headers_ms}ms"
        return (
            f"status={self.status or 'none'} method={self.method} host={self.host} path={self.path} "
            f"duration={self.duration_ms}ms headers={headers} route={self.route} task={self.task_id or _ABSENT} "
            f"client={self.client or _ABSENT}"
        )

    @classmethod
    def parse(cls, line: str) -> Self:
        """Parse the result of `format`. Raises ValueError for another line, such as a notice about dropped lines."""
        values = ["" if (value := word.partition("=")[2]) == _ABSENT else value for word in line.split(" ")]
        status, method, host, path, duration, headers, route, task_id, client = values
        times = int(duration.removesuffix("ms")), int(headers.removesuffix("ms")) if headers else None
        return cls(0 if status == "none" else int(status), method, host, path, *times, route, task_id, client)

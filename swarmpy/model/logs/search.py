"""A log search as the leader sends it to nodes, and the pages of lines that come back."""

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from swarmpy.errors import invalid
from swarmpy.model.access.users import Grant, Role, is_granted
from swarmpy.model.base import Model
from swarmpy.model.logs.requests import RequestFilter, RequestKind
from swarmpy.model.spec.pattern import parse_pattern

MAX_LAST_LINES: Final = 10_000
MAX_CONTEXT_LINES: Final = 1_000
PAGE_BYTES: Final = 128 * 1024
_LINE_OVERHEAD_BYTES: Final = 48
_TASK_BYTES: Final = 256
MIN_ID_PREFIX: Final = 8
"""The shortest id prefix that selects a removed object's logs. A shorter one could be another object's name."""


class LoggedTask(Model, frozen=True):
    """The task that wrote a log. `slot` is the replica number or, in a global service, the id of the task's node."""

    id: str
    service_id: str = ""
    service: str = ""
    stack: str = ""
    slot: str = ""
    node_id: str = ""


class LoggedRoute(Model, frozen=True):
    """A node's log of one kind of a route's requests. `id` is the route's ID in HAProxy."""

    id: str
    address: str
    service_id: str
    service: str
    stack: str
    node_id: str
    kind: RequestKind = RequestKind.FAILED

    @property
    def log_id(self) -> str:
        return f"{self.id}-{self.node_id}-{self.kind}"

    def with_kind(self, kind: RequestKind) -> "LoggedRoute":
        return msgspec.structs.replace(self, kind=kind)

    def as_task(self) -> LoggedTask:
        """Return the log's source in a search's result, with the route in the place of a slot."""
        return LoggedTask(self.log_id, self.service_id, self.service, self.stack, self.address, self.node_id)


class LogSelector(Model, frozen=True):
    """The logs that a request is about.

    The leader has resolved and authorized `task_ids`. Only the nodes know about removed tasks. So each node matches its
    removed tasks against `ref` or `stack`, and checks the caller's `grants` against the stack that it recorded for the
    task. The same goes for `requests`, which selects the logs of routes instead.
    """

    task_ids: frozenset[str] = frozenset()
    ref: str = ""
    stack: str = ""
    grants: tuple[Grant, ...] = ()
    requests: RequestFilter | None = None

    def selects(self, task: LoggedTask, node_id: str) -> bool:
        """Return whether a log on the node `node_id` is selected."""
        if task.id in self.task_ids:
            return True
        return self._names(task) and self._may_read(task, node_id)

    def selects_route(self, route: LoggedRoute, node_id: str) -> bool:
        """Return whether a request log on the node `node_id` is selected."""
        if (wanted := self.requests) is None or (wanted.kinds and route.kind not in wanted.kinds):
            return False
        is_named = wanted.matches(route.address, route.service_id, route.service, route.stack)
        return is_named and self._may_read(route.as_task(), node_id)

    def _may_read(self, task: LoggedTask, node_id: str) -> bool:
        # A machine gets a new node id when it joins. Logs with an earlier id may be from another swarm, with other
        # stacks, so only admins may read them.
        role = Role.LOG_READER if task.node_id == node_id else Role.ADMIN
        return is_granted(self.grants, role, task.stack)

    def _names(self, task: LoggedTask) -> bool:
        if not self.ref:
            return bool(self.stack) and task.stack == self.stack
        if self.ref in (task.service, f"{task.service}.{task.slot}"):
            return True
        prefix = self.ref.removeprefix(f"{task.service}.{task.slot}.")
        return len(prefix) >= MIN_ID_PREFIX and (task.id.startswith(prefix) or task.service_id.startswith(prefix))


class LogContext(Model, frozen=True):
    """How many lines of the same task to show before and after each match.

    `since` is the start time of the user's original search. A query that resumes an interrupted search has a later
    `since`. The lines between the two times are then read again, because they may be context for later matches.
    """

    before: int = 0
    after: int = 0
    since: float = 0.0


class LogQuery(Model, frozen=True):
    """A search of one node's logs. Most fields are those of `SearchLogsRequest`.

    With `ends_now`, lines written after the start of the search are left out. Otherwise a client that follows the log
    would get them twice, or they would be added to the `tail` lines.
    """

    selector: LogSelector
    grep: str = ""
    since: float = 0.0
    until: float = 0.0
    tail: int | None = None
    last: int | None = None
    task_since: dict[str, float] = {}
    ends_now: bool = False
    stderr_only: bool = False
    context: LogContext | None = None


class FoundLine(msgspec.Struct, array_like=True, omit_defaults=True, gc=False):
    """A line, or a part of a long one. `data` includes the newline, if there is one.

    In a search with context, `starts_group` marks a line that does not directly follow its task's previous one.
    """

    at: float
    task_id: str
    stderr: bool
    data: bytes
    starts_group: bool = False


class LogPage(Model, frozen=True):
    """Consecutive lines of a result, with the tasks that wrote them. Only the leader fills in `node_names`, by id."""

    lines: list[FoundLine] = []
    tasks: dict[str, LoggedTask] = {}
    node_names: dict[str, str] = {}


def check_search(query: LogQuery) -> None:
    """Raise INVALID_ARGUMENT if a search's pattern or one of its line counts is invalid."""
    grep, tail, last = query.grep, query.tail, query.last
    try:
        parse_pattern(grep)
    except ValueError as error:
        raise invalid(
            f"the pattern {grep[:80]!r} {error}; use RE2 syntax, with a backslash before literal punctuation"
        ) from error
    if tail is not None and tail < 0:
        raise invalid(f"cannot show the last {tail} lines of each task: use 0 or more")
    if last is not None and not 0 <= last <= MAX_LAST_LINES:
        raise invalid(f"cannot show the last {last} lines: use 0 to {MAX_LAST_LINES}")
    for count in (query.context.before, query.context.after) if query.context else ():
        if not 0 <= count <= MAX_CONTEXT_LINES:
            raise invalid(f"cannot show {count} lines of context: use 0 to {MAX_CONTEXT_LINES}")
    if query.context and not grep:
        raise invalid("context lines are shown only around the matches of a pattern: give a search pattern")


def paginate(entries: Iterable[tuple[FoundLine, LoggedTask]]) -> Iterator[LogPage]:
    """Group lines, each with its task, into pages. A page ends with the line that takes it to `PAGE_BYTES`."""
    page, size_bytes = LogPage(), 0
    for line, task in entries:
        page.lines.append(line)
        size_bytes += len(line.data) + _LINE_OVERHEAD_BYTES
        if task.id not in page.tasks:
            page.tasks[task.id] = task
            size_bytes += _TASK_BYTES
        if size_bytes >= PAGE_BYTES:
            yield page
            page, size_bytes = LogPage(), 0
    if page.lines:
        yield page

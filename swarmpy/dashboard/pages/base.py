"""The input and output of a page function, and pagination."""

from __future__ import annotations

import functools
import math
from collections.abc import Awaitable, Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any, Final, Generic, Protocol, TypeVar

from yarl import URL

from swarmpy.cli.output.table import natural_sort_key
from swarmpy.client import Client
from swarmpy.dashboard.logs import LogRequest
from swarmpy.dashboard.queries import CachedQueryResult
from swarmpy.dashboard.state import ClusterState
from swarmpy.dashboard.status import Badge, service_badge
from swarmpy.model.access.users import Role, is_granted
from swarmpy.model.alerts.issues import ClusterIssue
from swarmpy.model.reports.operation import Operation
from swarmpy.model.workload.service import Service
from swarmpy.util.units import is_whole_number

PAGE_SIZE: Final = 50


class NamedObject(Protocol):
    @property
    def id(self) -> str: ...

    @property
    def name(self) -> str: ...


T = TypeVar("T")
N = TypeVar("N", bound=NamedObject)

sort_key: Final = functools.lru_cache(maxsize=32768)(natural_sort_key)


class PageNotFoundError(Exception):
    """The URL names no page or object. The message is the heading to show."""


@dataclass(frozen=True)
class Page:
    """A page to render: a template and its values. `logs` selects logs to stream to the page while it is open."""

    template: str
    title: str
    values: Mapping[str, Any] = field(default_factory=dict)
    status: int = HTTPStatus.OK
    logs: LogRequest | None = None


@dataclass(frozen=True)
class PaginatedList(Generic[T]):
    """One page of a list. Pages are numbered from 1."""

    rows: Sequence[T]
    total: int
    number: int
    pages: int
    offset: int


class PageContext:
    """The input of a page function: the URL's parameters, and read access to the cluster's state."""

    def __init__(self, state: ClusterState, url: URL, *, is_live: bool = False) -> None:
        self._state = state
        self._queries: list[CachedQueryResult[Any]] = []
        self.url = url
        self.is_live = is_live
        """Whether the page is sent over the WebSocket. Only then may it have environment values."""
        self.mirror = state.mirror
        self.now = state.clock.now()
        self.text = self.parameter("q").strip()
        """The text in the page's filter box."""

    def may(self, role: str, stack: str = "") -> bool:
        """Return whether the user has a role on a stack, and should be offered the controls that need it."""
        return is_granted(self._state.identity.grants, Role(role), stack)

    def may_anywhere(self, role: str) -> bool:
        """Return whether the user has a role on some stack."""
        return any(grant.role.includes(Role(role)) for grant in self._state.identity.grants)

    def parameter(self, name: str) -> str:
        return self.url.query.get(name, "")

    def url_with(self, **parameters: str | int) -> str:
        """Return this URL with `parameters` changed, and without empty parameters.

        The page number is reset to the first page, unless `page` is given.
        """
        merged = {**self.url.query, "page": "", **parameters}
        return str(self.url.with_query({name: value for name, value in merged.items() if value}))

    def matches(self, *texts: str) -> bool:
        """Return whether the texts contain every word of the filter, ignoring case."""
        return not self.text or contains_words(" ".join(texts), self.text)

    def paginate(self, rows: Sequence[T], size: int = PAGE_SIZE) -> PaginatedList[T]:
        pages, wanted = max(1, math.ceil(len(rows) / size)), self.parameter("page")
        number = min(max(1, int(wanted)), pages) if is_whole_number(wanted) else 1
        offset = (number - 1) * size
        return PaginatedList(rows[offset : offset + size], len(rows), number, pages, offset)

    def query(
        self, key: Hashable, fetch: Callable[[Client], Awaitable[T]], *, follows_store: bool = False
    ) -> CachedQueryResult[T]:
        """Return the result of `fetch`, which is cached under `key`.

        With `follows_store`, the cached result is refreshed whenever the cluster's state changes.
        """
        revision = self.mirror.revision if follows_store else 0
        query = self._state.queries.get(key, lambda: fetch(self._state.client), revision=revision)
        self._queries.append(query)
        return query

    @property
    def is_loading(self) -> bool:
        return any(query.is_loading for query in self._queries)

    def issues(self) -> CachedQueryResult[Sequence[ClusterIssue]]:
        return self.query("issues", lambda client: client.cluster.issues(), follows_store=True)

    def operations(self) -> CachedQueryResult[Sequence[Operation]]:
        return self.query("operations", lambda client: client.operations.list(), follows_store=True)

    def issues_of(self, *object_ids: str) -> list[ClusterIssue]:
        return [issue for issue in self.issues().value or () if issue.object_id in object_ids]

    def service_badge(self, service: Service) -> Badge:
        return service_badge(self.mirror, service, self.now, self._issues_by_object.get(service.id, ()))

    @functools.cached_property
    def _issues_by_object(self) -> dict[str, list[ClusterIssue]]:
        found: dict[str, list[ClusterIssue]] = {}
        for issue in self.issues().value or ():
            found.setdefault(issue.object_id, []).append(issue)
        return found


def contains_words(text: str, words: str) -> bool:
    folded = text.casefold()
    return all(word in folded for word in words.casefold().split())


def by_name(rows: Iterable[N]) -> list[N]:
    return sorted(rows, key=lambda row: (sort_key(row.name), row.id))


def find(rows: Mapping[str, N], noun: str, ref: str) -> N:
    """Return the object with this id or name."""
    found = rows.get(ref) or next((row for row in rows.values() if row.name == ref), None)
    if found is None:
        raise PageNotFoundError(f"There is no {noun} “{ref}”")
    return found

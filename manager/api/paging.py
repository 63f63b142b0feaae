"""Pagination of list responses: rows in id order, filtered as they are read."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Generic, TypeVar

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import invalid
from swarmpy.manager.access.visibility import show, unfiltered
from swarmpy.manager.store.tables import T, Table
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.network import Network
from swarmpy.model.spec.config import Config
from swarmpy.model.spec.labels import has_labels
from swarmpy.model.spec.secret import Secret
from swarmpy.model.workload.service import Service
from swarmpy.rpc.convert import fill

R = TypeVar("R")

DEFAULT_LIMIT: Final = 1000
MAX_LIMIT: Final = 10_000
ROWS_PER_YIELD: Final = 100  # about a millisecond of measuring and converting
PAGE_BYTES: Final = 4 * 1024 * 1024  # a response may be 64 MiB, and one row 1.5 MB
MAX_SCANNED_ROWS: Final = 20_000  # rows scanned per page, so that a selective filter cannot block the event loop

NamesFilter = pb.ConfigFilter | pb.SecretFilter | pb.NetworkFilter | pb.NodeFilter | pb.ServiceFilter


@dataclass(frozen=True)
class ResultPage(Generic[T]):
    """One page of rows, possibly empty. `next_page` is empty on the last page."""

    rows: list[T]
    next_page: str
    revision: int


def read_page(view: StoreView, table: Table[T], page: pb.Page, wanted: Callable[[T], bool]) -> ResultPage[T]:
    """Return the rows after `page.token` that are `wanted`, at most `page.limit` of them."""
    limit = page_limit(page)
    rows: list[T] = []
    token = page.token
    scanned = 0
    while scanned < MAX_SCANNED_ROWS:
        found = unfiltered(view).after(table, token, limit)
        scanned += len(found)
        for row in found:
            if wanted(row) and (shown := show(view, table, row)) is not None:
                rows.append(shown)
                if len(rows) == limit:
                    return ResultPage(rows, row.id, view.revision)
        if len(found) < limit:
            return ResultPage(rows, "", view.revision)
        token = found[-1].id
    return ResultPage(rows, token, view.revision)


async def fill_page(response: R, entries: Any, found: ResultPage[T], write: Callable[[Any, Any], None] = fill) -> R:
    """Add rows to a response until it reaches `PAGE_BYTES`; the next page starts after the last row added.

    Yields to the event loop periodically.

    Args:
        entries: the repeated field of `response` to fill.
        write: copies one row into an entry.
    """
    message: Any = response
    message.next_page, message.revision = found.next_page, found.revision
    size_bytes = 0
    for number, row in enumerate(found.rows, 1):
        entry = entries.add()
        write(entry, row)
        size_bytes += entry.ByteSize()
        if size_bytes >= PAGE_BYTES and number < len(found.rows):
            message.next_page = row.id
            break
        if number % ROWS_PER_YIELD == 0:
            await asyncio.sleep(0)
    return response


def page_limit(page: pb.Page) -> int:
    """Return the page size to use. Raises INVALID_ARGUMENT for a negative limit."""
    if page.limit < 0:
        raise invalid(f"invalid page limit {page.limit}: use 0 for the default of {DEFAULT_LIMIT}")
    return min(page.limit or DEFAULT_LIMIT, MAX_LIMIT)


def name_filter(wanted: NamesFilter) -> Callable[[Config | Secret | Network | Node | Service], bool]:
    """Return a predicate that matches rows against a filter's ids, names and labels."""
    ids, names, labels = tuple(wanted.ids), tuple(wanted.names), dict(wanted.labels)
    return lambda row: has_prefix(row.id, ids) and has_prefix(row.name, names) and has_labels(row.spec.labels, labels)


def has_prefix(text: str, prefixes: tuple[str, ...]) -> bool:
    """Return whether `text` starts with one of the prefixes, or True if there are none."""
    return not prefixes or text.startswith(prefixes)

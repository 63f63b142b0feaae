"""HTTP request counts by service version, which nodes report every second while a rollout is under analysis."""

from collections.abc import Iterable
from typing import Annotated, Final

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.reports.stats_report import MAX_ROWS, Count

REPORT_INTERVAL_S: Final = 1.0


class VersionCounts(Model, frozen=True, array_like=True):
    """The requests to one service version that a load balancer has counted since its previous report.

    The struct is encoded as an array, so add new fields only at the end.

    Attributes:
        requests: the requests that ended. A request that is retried on another task counts for both tasks.
        errors: the ended requests that got a 5xx status, a gRPC server error, or no complete response.
        timed: the requests that were compared with the latency limit. A hanging request is counted before it ends.
        slow: the timed requests whose response did not start within the limit.
        unknown: the gRPC calls among `requests` whose status could not be seen.
    """

    service_id: str
    spec_version: Count
    requests: Count = 0
    errors: Count = 0
    timed: Count = 0
    slow: Count = 0
    unknown: Count = 0


VersionReport = Annotated[tuple[VersionCounts, ...], msgspec.Meta(max_length=MAX_ROWS)]


def add_counts(earlier: VersionCounts, row: VersionCounts) -> VersionCounts:
    """Return `row` plus the counts of `earlier`."""
    return VersionCounts(
        row.service_id,
        row.spec_version,
        earlier.requests + row.requests,
        earlier.errors + row.errors,
        earlier.timed + row.timed,
        earlier.slow + row.slow,
        earlier.unknown + row.unknown,
    )


def merge_counts(rows: Iterable[VersionCounts]) -> tuple[VersionCounts, ...]:
    """Return the sum of the rows for each version that has counts; at most `MAX_ROWS`."""
    sums: dict[tuple[str, int], VersionCounts] = {}
    for row in rows:
        key = (row.service_id, row.spec_version)
        sums[key] = add_counts(sums[key], row) if key in sums else row
    return tuple(row for row in sums.values() if row.requests or row.timed or row.errors or row.unknown)[:MAX_ROWS]

"""Turns the clients' records into each event's figures and verdict. Pure functions."""

from __future__ import annotations

import itertools
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from scripts.trial.load.records import Operation

WEB_CLIENTS: Final = ("page", "order", "upload")
CLIENTS: Final = (*WEB_CLIENTS, "patroni", "redis")
WRITING_CLIENTS: Final = ("order", "upload", "patroni")
STEADY_CLIENT: Final = "steady"
MAX_HANG_S: Final = 5.0
SLOW_S: Final = 0.5
REROUTE_S: Final = 1.0


@dataclass(frozen=True)
class Period:
    start_s: float
    end_s: float

    def overlap_s(self, operation: Operation) -> float:
        """Return for how long an operation was in flight during this period; negative if it never was."""
        return min(operation.end_s, self.end_s) - max(operation.start_s, self.start_s)


@dataclass(frozen=True)
class AfterBackup:
    """The period from the start of a backup to the loss of the data. A restore loses what `clients` wrote in it."""

    period: Period
    clients: Collection[str]


@dataclass(frozen=True)
class Loss:
    """A host that was cut off at `at_s`, and marked as down during `down`."""

    at_s: float
    down: Period


@dataclass(frozen=True)
class Rerouting:
    """The steady client's requests while a host was cut off. `late` ones were slow after `REROUTE_S` had passed."""

    sent: int
    failed: int
    slow: int
    late: int


@dataclass(frozen=True)
class Traffic:
    """What some clients experienced. `outage_s` is the longest time in which one of them had no successful request."""

    sent: int
    failed: int
    outage_s: float


@dataclass(frozen=True)
class Hang:
    client: str
    duration_s: float


@dataclass(frozen=True)
class Result:
    """The figures of one event.

    Args:
        keeps_serving: whether the event must not fail any request to the web application.
        acknowledged: the number of writes that were acknowledged during the event.
        lost: the number of acknowledged writes, of this event or an earlier one, that were first missed after it. None
            if the data could not be read.
        hang: the longest wait while a node was marked down; None if the event loses no single node.
        rerouting: how traffic was routed around a lost host; None unless the steady client ran during that loss.
        errors: the event's own checks that failed.
        after_backup: the acknowledged writes that are missing because they are newer than the restored backup. They do
            not count as `lost`.
        empty_starts: the tasks that started without data, other than those that the event has emptied on purpose.
    """

    event: str
    keeps_serving: bool
    web: Traffic
    patroni: Traffic
    acknowledged: int
    lost: int | None
    hang: Hang | None = None
    rerouting: Rerouting | None = None
    errors: tuple[str, ...] = ()
    after_backup: int = 0
    empty_starts: tuple[str, ...] = ()


def traffic(operations: Iterable[Operation], clients: Collection[str], period: Period) -> Traffic:
    """Summarize the operations that ended in a period.

    The period's bounds count as successes, so a client that never succeeds has an outage as long as the period.
    """
    ended = [
        operation
        for operation in operations
        if operation.client in clients and period.start_s <= operation.end_s <= period.end_s
    ]
    outage_s = 0.0
    for client in clients:
        successes = sorted(operation.end_s for operation in ended if operation.client == client and not operation.error)
        gaps = itertools.pairwise([period.start_s, *successes, period.end_s])
        outage_s = max(outage_s, *(later - earlier for earlier, later in gaps))
    return Traffic(len(ended), sum(bool(operation.error) for operation in ended), outage_s)


def longest_hang(operations: Iterable[Operation], down: Period) -> Hang:
    """Return the longest time that any request stayed in flight while a node was marked down.

    Requests that start after the mark count too: a pooled connection hangs only when it is next used.
    """
    hangs = (
        Hang(operation.client, down.overlap_s(operation)) for operation in operations if down.overlap_s(operation) > 0
    )
    return max(hangs, key=lambda hang: hang.duration_s, default=Hang("", 0.0))


def rerouting(operations: Iterable[Operation], loss: Loss) -> Rerouting | None:
    """Summarize the steady client's requests during a loss, if it ran."""
    period = Period(loss.at_s, loss.down.end_s)
    sent = [
        operation for operation in operations if operation.client == STEADY_CLIENT and period.overlap_s(operation) >= 0
    ]
    slow = [operation for operation in sent if operation.end_s - operation.start_s > SLOW_S]
    late = sum(operation.start_s > loss.at_s + REROUTE_S for operation in slow)
    return Rerouting(len(sent), sum(bool(operation.error) for operation in sent), len(slow), late) if sent else None


def recoverable(operations: Iterable[Operation], gaps: Collection[AfterBackup]) -> list[Operation]:
    """Return the operations whose writes must have survived, which excludes those newer than a restored backup."""
    return [
        operation
        for operation in operations
        if not any(operation.client in gap.clients and gap.period.overlap_s(operation) >= 0 for gap in gaps)
    ]


def lost_writes(operations: Iterable[Operation], stored: Mapping[str, Collection[str]], read_at_s: float) -> set[str]:
    """Return the keys that were acknowledged before `read_at_s`, but are not among their client's stored keys."""
    return {
        operation.key
        for operation in operations
        if operation.client in stored
        and not operation.error
        and operation.end_s < read_at_s
        and operation.key not in stored[operation.client]
    }


def unsteady_clients(operations: Sequence[Operation], since_s: float) -> dict[str, str]:
    """Return the clients that have failed, or have not both started and finished a request, since then, and why."""
    reasons = dict.fromkeys(CLIENTS, "no response")
    for operation in operations:
        if operation.start_s >= since_s:
            reasons.pop(operation.client, None)
    return reasons | {
        operation.client: operation.error for operation in operations if operation.error and operation.end_s >= since_s
    }


def violations(result: Result) -> list[str]:
    """Return the rules that an event broke."""
    found = list(result.errors)
    if result.lost is None:
        found.append("the stored data could not be checked")
    elif result.lost:
        found.append(f"{result.lost} acknowledged writes were lost")
    if result.empty_starts:
        found.append(f"these tasks started without their data: {', '.join(result.empty_starts)}")
    if result.keeps_serving and not result.web.sent:
        found.append("too few samples: no request to the web application has ended")
    if result.keeps_serving and result.web.failed:
        found.append(f"{result.web.failed} requests to the web application failed")
    if result.rerouting and result.rerouting.failed:
        found.append(f"{result.rerouting.failed} GETs through a connected host failed")
    if result.hang and result.hang.duration_s > MAX_HANG_S:
        hang = result.hang
        found.append(f"the {hang.client} client hung for {hang.duration_s:.1f} s after the node was marked down")
    return found


def table(results: Iterable[Result]) -> str:
    """Format results as a Markdown table."""
    header = ("Event", "Web: failed", "Web: outage", "Patroni: failed", "Patroni: outage", "Lost writes")
    return markdown_table([(*header, "After the backup", "Empty starts", "Hang", "Steady GETs"), *map(_cells, results)])


def markdown_table(rows: Sequence[Sequence[str]]) -> str:
    """Format rows as a table with aligned columns. The first row is the header."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = [f"| {' | '.join(map(str.ljust, row, widths))} |" for row in rows]
    lines.insert(1, f"|{'|'.join('-' * (width + 2) for width in widths)}|")
    return "\n".join(lines)


def _cells(result: Result) -> tuple[str, ...]:
    gets = result.rerouting
    return (
        result.event,
        f"{result.web.failed} of {result.web.sent}",
        f"{result.web.outage_s:.1f} s",
        f"{result.patroni.failed} of {result.patroni.sent}",
        f"{result.patroni.outage_s:.1f} s",
        f"{'?' if result.lost is None else result.lost} of {result.acknowledged}",
        str(result.after_backup or ""),
        "?" if result.lost is None else str(len(result.empty_starts)),
        f"{result.hang.duration_s:.1f} s" if result.hang else "",
        f"{gets.failed} failed, {gets.slow} slow ({gets.late} late) of {gets.sent}" if gets else "",
    )

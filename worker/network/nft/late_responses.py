"""Delivery of late UDP responses from tasks that were removed from a published port.

A client that never pauses would stay with such a task, so its conntrack entry is deleted and its next datagram starts a
new flow. Responses to its earlier requests then match no flow. The maps below restore their addresses, so that they
reach the client from the address it sent to. They are tracked with a zero timeout, because otherwise the client's next
datagram would join that flow and go to the same task.

    late_clients  (task, client as the task sees it) -> real client; only if the client was SNATed
    late_ports    the same key -> the address and port that the client sent to
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from swarmpy.worker.machine.netfilter.batch import ENDPOINT, NftBatch, NftSet, NftSetElement
from swarmpy.worker.machine.netfilter.expressions import (
    FIRST_REGISTER,
    FIRST_WORD,
    ConntrackKey,
    ConntrackTimeoutRef,
    DestinationNat,
    LoadConntrackField,
    NftSetLookup,
    SourceNat,
)
from swarmpy.worker.machine.netfilter.matches import (
    UDP,
    Expressions,
    destination,
    destination_port,
    protocol,
    source,
    source_port,
)
from swarmpy.worker.network.nft.conntrack import UdpConntrackEntry

GRACE_PERIOD_S: Final = 1.0
ZERO_TIMEOUT: Final = "at-once"
LATE_CLIENTS: Final = "late_clients"
LATE_PORTS: Final = "late_ports"
_UNANSWERED, _ANSWERED = 0, 1
TIMEOUTS: Final = {ZERO_TIMEOUT: (UDP, {_UNANSWERED: 0, _ANSWERED: 0})}
SETS: Final = tuple(
    NftSet(name, (*ENDPOINT, *ENDPOINT), ENDPOINT, lasting_ms=round(GRACE_PERIOD_S * 1000))
    for name in (LATE_CLIENTS, LATE_PORTS)
)
_TASK: Final = (*protocol(UDP), source(FIRST_WORD), source_port(FIRST_WORD + 1))
_UNTRACKED: Final = ConntrackTimeoutRef(ZERO_TIMEOUT)
TO_CLIENT: Final[Expressions] = (
    *_TASK,
    destination(FIRST_WORD + 2),
    destination_port(FIRST_WORD + 3),
    NftSetLookup(LATE_CLIENTS, FIRST_WORD, into=FIRST_REGISTER),
    _UNTRACKED,
    DestinationNat(FIRST_REGISTER, FIRST_WORD + 1),
)
"""Restores the client as the destination of a late response. Runs before routing."""
FROM_PORT: Final[Expressions] = (
    *_TASK,
    LoadConntrackField(ConntrackKey.DESTINATION_IPV4, FIRST_WORD + 2, original=True),
    LoadConntrackField(ConntrackKey.DESTINATION_PORT, FIRST_WORD + 3, original=True),
    NftSetLookup(LATE_PORTS, FIRST_WORD, into=FIRST_REGISTER),
    _UNTRACKED,
    SourceNat(FIRST_REGISTER, FIRST_WORD + 1),
)
"""Restores the published port as the source of a late response. Runs in postrouting, and in input for local clients.

It matches on the original destination, because `TO_CLIENT` may have rewritten it.
"""


def expect(batch: NftBatch, table: str, flows: Iterable[UdpConntrackEntry]) -> None:
    """Add map entries for flows whose conntrack entries are about to be deleted."""
    clients, ports = {}, {}
    for flow in flows:
        if flow.seen != flow.client:
            clients[flow.task + flow.seen] = flow.client
        ports[flow.task + flow.seen] = flow.asked
    for name, rows in ((LATE_CLIENTS, clients), (LATE_PORTS, ports)):
        batch.add_elements(table, name, [NftSetElement(key, value) for key, value in rows.items()])

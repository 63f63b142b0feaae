"""The registry of a Raft member's pending requests. It passes each Raft event on to every kind of request."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.raft.changes import PendingMembershipChanges
from swarmpy.manager.raft.delivery import Waiter, WaiterResult
from swarmpy.manager.raft.proposals import PendingProposals
from swarmpy.manager.raft.reads import PendingLinearizableReads
from swarmpy.manager.raft.types import Entry, PeerStatus

READ_RETRY_TICKS: Final = 3


class _TransferRequest(NamedTuple):
    waiter: Waiter
    to: int
    until_tick: int


class LeadershipTransfer:
    """The pending leadership transfer requests.

    Args:
        timeout_ticks: the timeout of a request; the core has aborted the transfer by then.
    """

    def __init__(self, timeout_ticks: int) -> None:
        self._timeout_ticks, self._ticks = timeout_ticks, 0
        self._requests: list[_TransferRequest] = []

    def add(self, to: int, waiter: Waiter) -> None:
        self._requests.append(_TransferRequest(waiter, to, self._ticks + self._timeout_ticks))

    @property
    def is_pending(self) -> bool:
        """Whether any request is pending."""
        return bool(self._requests)

    def stepped_down(self) -> list[WaiterResult]:
        """Complete all requests, because this member is no longer the leader."""
        requests, self._requests = self._requests, []
        return [(request.waiter, None) for request in requests]

    def tick(self) -> Iterator[WaiterResult]:
        """Advance one tick and fail the requests that have timed out."""
        self._ticks += 1
        while self._requests and self._requests[0].until_tick < self._ticks:
            waiter, to, _ = self._requests.pop(0)
            message = (
                f"leadership transfer to member {to} timed out, and this member is still the leader: check that it "
                "is up, and try again"
            )
            yield waiter, SwarmError(Code.UNAVAILABLE, message)


def pick_transferee(peers: Iterable[PeerStatus], leader_id: int) -> int:
    """Return the best target for a leadership transfer: the active voter with the most up-to-date log.

    Raises:
        SwarmError: FAILED_PRECONDITION if no other voter is active.
    """
    eligible = [peer for peer in peers if peer.active and not peer.is_learner and peer.member_id != leader_id]
    if not eligible:
        raise precondition(
            "no other manager can take over leadership now: check that another manager is up (`swarmpy node ls`)"
        )
    return max(eligible, key=lambda peer: (peer.match, -peer.member_id)).member_id


class PendingRaftOperations:
    """The pending proposals, membership changes, reads and leadership transfers.

    Args:
        timeout_ticks: how long a request waits for its outcome without a leader.
        first_read: a random starting value for the sequence numbers of read index requests.
    """

    def __init__(self, member_id: int, *, timeout_ticks: int, first_read: int) -> None:
        self.proposals = PendingProposals(timeout_ticks)
        self.changes = PendingMembershipChanges(timeout_ticks)
        self.transfers = LeadershipTransfer(timeout_ticks)
        self.reads = PendingLinearizableReads(
            member_id, first=first_read, timeout_ticks=timeout_ticks, retry_ticks=READ_RETRY_TICKS
        )

    def tick(self, *, leads: bool, has_leader: bool, is_log_full: bool = False) -> list[WaiterResult]:
        """Advance one tick and fail the requests that have timed out."""
        return [
            *self.proposals.tick(leads=leads),
            *self.changes.tick(leads=leads),
            *self.reads.tick(has_leader=has_leader, is_log_full=is_log_full),
            *self.transfers.tick(),
        ]

    def on_stored(self, entries: Sequence[Entry]) -> list[WaiterResult]:
        """Fail the requests whose entries were overwritten by these entries from another leader."""
        if not entries:
            return []
        return [*self.proposals.replaced(entries[0]), *self.changes.replaced(entries[0])]

    def on_restored(self, index: int) -> list[WaiterResult]:
        """Fail the requests whose entries were replaced by a leader's snapshot."""
        return [*self.proposals.fail_up_to(index), *self.changes.fail_all()]

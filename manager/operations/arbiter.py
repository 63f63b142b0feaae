"""The arbiter, which decides whether a disruptive operation proceeds, waits or is refused. Pure.

An operation *holds* the nodes, volumes and members that it disrupts. `CONFLICTS` says which holds exclude each other,
and `Hold.rank` which of the two goes first. An operation only ever waits for a hold of a better rank, and the ranks are
in one order, so no operations can wait in a cycle. Take these, all on one node:

    time    request                      stage        result
    10:00   move volume a                queued       it copies
    10:01   reboot the node              queued       it waits for the move, which is older
    10:02   move volume b                queued       it waits for the reboot, which is older
    10:05   (the first move ends)                     the reboot begins, and finds that a member of db is missing
    10:09   restore that member's data   repair       it goes first, since the reboot may be waiting for it
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from swarmpy.model.reports.operation import Operation, OperationKind


class Stage(enum.IntEnum):
    """How far an operation has come. A lower stage goes first, and within a stage the older operation does."""

    COMMITTED = 0  # it has stopped tasks or ordered a restart, and cannot give way
    REPAIR = 1  # it brings data or a replica back, which another operation may be waiting for
    RECOVERING = 2  # it disrupts nothing more, and only waits for replicas to return or for an admin
    BEGUN = 3  # it has started, but can still give way
    QUEUED = 4  # it has disrupted nothing yet
    IDLE = 5  # it blocks no other operation, but waits for all of them


@dataclass(frozen=True, slots=True)
class Hold:
    """The nodes, volumes and service replicas that an operation disrupts, now or later.

    An upgrade or a mesh conversion has two holds: one for the nodes that it is working on, and a queued hold for the
    remaining nodes.

    Attributes:
        members: the ids of the services of which it stops or pauses a member (a replica with its own volume).
        sources: the volumes whose backups it reads.
        deploy_id: the rollback with data that it is part of, whose restores of several nodes' copies run together.
    """

    operation: Operation
    stage: Stage
    nodes: frozenset[str] = frozenset()
    volumes: frozenset[str] = frozenset()
    members: frozenset[str] = frozenset()
    sources: frozenset[str] = frozenset()
    deploy_id: str = ""

    @property
    def kind(self) -> OperationKind:
        return OperationKind(self.operation.kind)

    @property
    def rank(self) -> tuple[Stage, float, str, str]:
        return self.stage, self.operation.since, self.operation.id, self.operation.object_id


@dataclass(frozen=True, slots=True)
class Conflict:
    """The rule for when one kind of operation waits for another kind; an entry of `CONFLICTS`.

    Attributes:
        overlaps: returns whether two operations need the same resources, such as a node or a volume.
        up_to: the other operation blocks this one only if its `Stage` is at most this value.
        refuses: a new request is refused instead of being queued, whichever operation has priority.
        only_older: the other operation does not block this one if it began after this one was requested.
    """

    overlaps: Callable[[Hold, Hold], bool]
    up_to: Stage = Stage.QUEUED
    refuses: bool = False
    only_older: bool = False


def _anywhere(hold: Hold, other: Hold) -> bool:
    return True


def _same_node(hold: Hold, other: Hold) -> bool:
    return not hold.nodes.isdisjoint(other.nodes)


def _same_volume(hold: Hold, other: Hold) -> bool:
    return not hold.volumes.isdisjoint(other.volumes)


def _same_node_or_members(hold: Hold, other: Hold) -> bool:
    return _same_node(hold, other) or not hold.members.isdisjoint(other.members)


def _same_volume_or_members(hold: Hold, other: Hold) -> bool:
    return _same_volume(hold, other) or not hold.members.isdisjoint(other.members)


def _same_volume_or_source(hold: Hold, other: Hold) -> bool:
    return not hold.volumes.isdisjoint(other.volumes | other.sources)


_UPGRADE: Final = (OperationKind.UPGRADE,)
_REBOOT: Final = (OperationKind.REBOOT,)
_CONVERSION: Final = (OperationKind.CONVERSION,)
_RESTARTS: Final = _UPGRADE + _REBOOT + _CONVERSION
_MOVE: Final = (OperationKind.MOVE,)
_IMPORT_OR_RESTORE: Final = (OperationKind.IMPORT, OperationKind.RESTORE)
_TRANSFERS: Final = _MOVE + _IMPORT_OR_RESTORE
_BACKUP: Final = (OperationKind.BACKUP,)
_TRIAL: Final = (OperationKind.TRIAL,)

CONFLICTS: Final[Mapping[tuple[OperationKind, OperationKind], Conflict]] = {
    (kind, other): conflict
    for kinds, others, conflict in (
        # Until an upgrade is finalized, a node that restarts for another reason could return with the wrong release.
        (_UPGRADE, _REBOOT + _CONVERSION, Conflict(_anywhere, refuses=True)),
        (_REBOOT + _CONVERSION, _UPGRADE, Conflict(_anywhere, refuses=True)),
        # One node at a time is taken out of service. The queue of reboots has an order of its own.
        (_REBOOT, _REBOOT, Conflict(_anywhere, up_to=Stage.BEGUN)),
        (_REBOOT, _CONVERSION, Conflict(_anywhere)),
        (_CONVERSION, _REBOOT, Conflict(_anywhere)),
        # A restart of a node's worker interrupts the data that it sends or receives.
        (_RESTARTS, _TRANSFERS, Conflict(_same_node)),
        (_TRANSFERS, _RESTARTS, Conflict(_same_node)),
        # A transfer is planned for the node that has the data now, so it cannot be queued behind another one.
        (_TRANSFERS, _TRANSFERS, Conflict(_same_volume, refuses=True)),
        # Wait only for older backups. Backups recur, so an operation that waited for all of them might never start.
        (_RESTARTS, _BACKUP, Conflict(_same_node_or_members, only_older=True)),
        (_TRANSFERS, _BACKUP, Conflict(_same_volume_or_members, only_older=True)),
        # Backups continue while another operation only waits, which can take days.
        (_BACKUP + _TRIAL, _RESTARTS, Conflict(_same_node, up_to=Stage.COMMITTED)),
        (_BACKUP + _TRIAL, _MOVE, Conflict(_same_volume, up_to=Stage.COMMITTED)),
        # Data that is being replaced is not worth saving. A read-back also prunes the backups that a restore reads.
        (_BACKUP, _IMPORT_OR_RESTORE, Conflict(_same_volume)),
        (_TRIAL, _IMPORT_OR_RESTORE, Conflict(_same_volume_or_source)),
        (_TRIAL, (OperationKind.TEST,), Conflict(_same_volume_or_source)),
    )
    for kind in kinds
    for other in others
}
"""For each pair of operation kinds, the rule for when the first waits for the second.

A drain is not listed: it is the user's setting on a node, and takes effect at once. No operation waits for a
read-back, and only a read-back waits for a restore test, which ends by itself when other work begins."""


def rivals(kind: OperationKind, holds: Iterable[Hold]) -> list[Hold]:
    """Return the holds that could block an operation of this kind. Filtering once avoids a quadratic search later."""
    return [hold for hold in holds if (conflict := CONFLICTS.get((kind, hold.kind))) and hold.stage <= conflict.up_to]


def blocker(hold: Hold, holds: Iterable[Hold]) -> Hold | None:
    """Return the hold that an operation has to wait for before it disrupts anything more; None if it may proceed."""
    if hold.stage in (Stage.COMMITTED, Stage.RECOVERING):
        return None
    ahead = (other for other in holds if other.rank < hold.rank and _conflict(hold, other) is not None)
    return min(ahead, key=lambda other: other.rank, default=None)


def refuser(hold: Hold, holds: Iterable[Hold]) -> Hold | None:
    """Return the hold that causes a new request to be refused; None if it is accepted, even if it must wait."""
    refusing = (other for other in holds if (conflict := _conflict(hold, other)) is not None and conflict.refuses)
    return min(refusing, key=lambda other: other.rank, default=None)


def _conflict(hold: Hold, other: Hold) -> Conflict | None:
    conflict = CONFLICTS.get((hold.kind, other.kind))
    is_same = (hold.kind, hold.operation.object_id) == (other.kind, other.operation.object_id)
    if conflict is None or is_same or hold.deploy_id == other.deploy_id != "" or other.stage > conflict.up_to:
        return None
    if conflict.only_older and other.operation.since > hold.operation.since:
        return None
    return conflict if conflict.overlaps(hold, other) else None

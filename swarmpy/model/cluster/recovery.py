"""Files that a node's worker and manager exchange during disaster recovery: the recovery request and its result."""

from __future__ import annotations

import enum
from typing import Final

from swarmpy.model.base import Model

ORDER_FILE: Final = "recover.msgpack"  # in the manager's directory
STATE_FILE: Final = "restore.snapshot"  # in the same directory: the snapshot to restore
REPORT_FILE: Final = "recovered.msgpack"  # beside the new Raft log, so that both take effect atomically


class RecoveryKind(enum.StrEnum):
    """The source of the recovered state. The values are stored on disk."""

    FORCE = "force"  # the manager's own log and snapshot
    RESTORE = "restore"  # a snapshot file


class RecoveryOrder(Model, frozen=True):
    """A request to restart the cluster with this manager as its only Raft member.

    `hostname` names the node if it is new to the cluster. `is_drill` means that the original swarm is still running.
    """

    id: str
    kind: RecoveryKind
    hostname: str = ""
    is_drill: bool = False


class RecoveryReport(Model, frozen=True):
    """The result of a recovery: the manager's new Raft member id, and messages on what was and was not kept."""

    order_id: str
    member_id: int
    kept: tuple[str, ...]

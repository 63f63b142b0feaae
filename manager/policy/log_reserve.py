"""Identifies the user changes that may use the Raft log's reserved space, because they can free a full disk."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from swarmpy.manager.policy.update_policy import is_rollback
from swarmpy.manager.store.commit import RowChange
from swarmpy.manager.store.tables import SERVICES


def may_free_space(changes: Sequence[RowChange[Any]]) -> bool:
    """Return whether a transaction removes, scales down or rolls back a service, or only removes other objects."""
    services = [(change.before, change.after) for change in changes if change.table is SERVICES and change.before]
    return (bool(changes) and all(change.after is None for change in changes)) or any(
        after is None
        or after.spec.mode.replicas < before.spec.mode.replicas
        or (is_rollback(after) and after.spec.task != before.spec.task)
        for before, after in services
    )

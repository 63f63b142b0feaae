"""Transfer of leadership to another manager, as before the leader's planned restart."""

from __future__ import annotations

from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.manager.membership.group import RaftGroup
from swarmpy.model.cluster.node import Node
from swarmpy.model.states import NodeRole

_log: Final = structlog.get_logger()

TRANSFER_PAUSE_S: Final = 30.0
"""The minimum time between a manager's transfers, in case the successor fails or hands leadership back."""


def can_take_over(node: Node) -> bool:
    """Return whether a manager would keep leadership: it is neither demoted nor about to be restarted."""
    return node.spec.role is NodeRole.MANAGER and not node.is_cordoned


async def hand_over(raft: RaftGroup, reason: str, to: int = 0) -> None:
    """Try once to transfer leadership, by default to the most up-to-date voter."""
    _log.info("leadership_transfer_started", reason=reason)
    try:
        await raft.transfer(to)
    except SwarmError as error:
        _log.warning("leadership_transfer_failed", reason=error.message)

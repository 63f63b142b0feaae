"""Preconditions for rebalancing a service's tasks across nodes, and storage of the planned moves. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from swarmpy.manager.policy.update_policy import next_updated_at
from swarmpy.manager.store.tables import SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.states import UpdateState
from swarmpy.model.workload.service import Move, Service, UpdateStatus

_IN_PROGRESS: Final = (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED)


@dataclass(frozen=True)
class RebalancePlan:
    """The planned moves. If there are none, `note` explains why."""

    moves: tuple[Move, ...] = ()
    note: str = ""


def rebalance_blocker(service: Service) -> str:
    """Return why a service cannot be rebalanced now; empty if it can.

    An update in progress already reschedules tasks. A paused rebalance may be started again.
    """
    state = service.update_status.state
    if state in _IN_PROGRESS or (state is UpdateState.NONE and (service.moves or service.spec_version > 1)):
        return "tasks are being moved" if service.moves else "an update is in progress"
    return "its update is paused" if state.is_paused and not service.moves else ""


def is_rebalancing(service: Service) -> bool:
    """Return whether a rebalance of the service is in progress and not paused."""
    return bool(service.moves) and not service.update_status.state.is_paused


def start_rebalance(tx: Transaction, service: Service, moves: Sequence[Move], now_s: float) -> Service:
    """Start a rebalance.

    It is rolled out under the update policy, like an update that leaves the template unchanged.
    """
    changed = msgspec.structs.replace(
        service,
        moves=tuple(moves),
        updated_at=next_updated_at(service, now_s),
        update_status=UpdateStatus(),
    )
    return tx.update(SERVICES, changed)

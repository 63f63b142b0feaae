"""The `service proceed` operation: lets an update or a drain stop members while others are missing."""

from __future__ import annotations

import msgspec

from swarmpy.errors import precondition
from swarmpy.manager.api.resolve import find_service
from swarmpy.manager.store.tables import SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.service import MemberOverride, Service


def override_member_wait(ref: str, tx: Transaction) -> Service:
    """Let the service's current update, and the drains that have begun, continue without its missing members.

    Raises:
        SwarmError: NOT_FOUND; FAILED_PRECONDITION if nothing waits for a member.
    """
    service = find_service(tx, ref)
    if service.member_wait is None:
        raise precondition(
            f"no update or drain of {service.name} is waiting for a member: see `swarmpy service ps {service.name}`"
        )
    override = MemberOverride(revision=tx.revision, updated_at=service.updated_at, missing=service.member_wait.missing)
    return tx.update(SERVICES, msgspec.structs.replace(service, member_override=override))

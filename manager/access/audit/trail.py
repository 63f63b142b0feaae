"""Writes the audit records of calls and of the rows that they change."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

import structlog

from swarmpy.api.v1.control_pb2 import CheckSpecRequest, CheckSpecResponse
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.audit import log as audit_log
from swarmpy.manager.access.audit.records import call_record, changed_targets, request_targets
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.store.commit import RowChange
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SSO_ISSUERS, TOKENS, USERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.access.audit import AuditRecord, AuditTarget
from swarmpy.rpc.policy import Audit, policy_of
from swarmpy.util.clock import Clock
from swarmpy.util.rate_limit import RateLimiter

log = structlog.get_logger()

REPEAT_INTERVAL_S: Final = 60.0
"""With `Audit.FIRST_CALL`, identical calls get one record in this time."""

FAILURE_BURST: Final = 30
FAILURES_PER_S: Final = 0.1
"""The rate limit for recording failed calls. Without it, any user could push all changes out of the log."""


class AuditTrail:
    """Writes audit records. A change is recorded in the transaction that makes it; other records go to the leader.

    Args:
        append: stores a record on the leader; raises SwarmError if that takes more than a few seconds.
    """

    def __init__(self, store: Store, clock: Clock, append: Callable[[AuditRecord], Awaitable[None]]) -> None:
        self._store, self._clock, self._append = store, clock, append
        self._failure_limit = RateLimiter(clock, per_second=FAILURES_PER_S, burst=FAILURE_BURST)
        self._recent: dict[AuditRecord, float] = {}

    def record_changes(self, tx: Transaction, caller: Principal, changes: Sequence[RowChange[Any]]) -> None:
        """Add the record of a transaction to that transaction. This is a `WriteHook`."""
        if audit_log.is_enabled(tx) or any(change.table in (USERS, TOKENS, SSO_ISSUERS) for change in changes):
            targets = changed_targets(changes)
            if targets:
                audit_log.append(tx, call_record(caller, self._clock.now(), targets))

    async def record_access(self, caller: Principal, targets: Sequence[AuditTarget] = (), detail: str = "") -> None:
        """Record a sensitive call that changes no row, such as an exec, before it runs.

        Raises:
            SwarmError: UNAVAILABLE if the record cannot be stored. A caller on the local socket proceeds anyway, since
                that is how a cluster without a quorum is repaired.
        """
        if not audit_log.is_enabled(self._store.view()):
            return
        now_s, key = self._clock.monotonic(), call_record(caller, 0.0, targets, detail=detail)
        self._recent = {key: at_s for key, at_s in self._recent.items() if now_s < at_s + REPEAT_INTERVAL_S}
        if key in self._recent:
            return
        is_stored = await self._store_or_log(call_record(caller, self._clock.now(), targets, detail=detail))
        if not is_stored and caller.token_id:
            raise SwarmError(
                Code.UNAVAILABLE, "this call must be audited, but the audit log cannot be written: try again"
            )
        if is_stored and policy_of(caller.method).audit is Audit.FIRST_CALL:
            self._recent[key] = now_s

    async def record_failure(self, caller: Principal, error: SwarmError, request: object = None) -> None:
        """Record a call that was denied, or a write that failed.

        The error message is kept only for PERMISSION_DENIED, since other messages may quote values from the request.
        """
        is_failed_write = hasattr(request, "request_id") and not error.retryable
        is_refusal = error.code is Code.PERMISSION_DENIED
        if not (is_refusal or is_failed_write) or not audit_log.is_enabled(self._store.view()):
            return
        detail = error.message if is_refusal else ""
        targets = request_targets(self._store.view(), request)
        record = call_record(caller, self._clock.now(), targets, result=error.code.name.lower(), detail=detail)
        if self._failure_limit.allows(caller.user):
            await self._store_or_log(record)
        else:
            _log_unstored(record, "too many failed calls")

    async def record_sign_in(self, caller: Principal) -> None:
        """Record a dashboard sign-in. These records are rate-limited, and a missing quorum raises no error."""
        if not audit_log.is_enabled(self._store.view()):
            return
        record = call_record(caller, self._clock.now(), detail="dashboard sign-in")
        if self._failure_limit.allows(caller.user):
            await self._store_or_log(record)
        else:
            _log_unstored(record, "too many sign-ins and failed calls")

    async def record_dry_run(self, caller: Principal, request: CheckSpecRequest, response: CheckSpecResponse) -> None:
        """Record the permissions that a dry run found to be missing, since `stack deploy` then never attempts the
        write.
        """
        if response.refusals and (kind := request.WhichOneof("spec")):
            reasons = "; ".join(refusal.message for refusal in response.refusals)
            await self.record_failure(caller, SwarmError(Code.PERMISSION_DENIED, reasons), getattr(request, kind))

    async def _store_or_log(self, record: AuditRecord) -> bool:
        try:
            await self._append(record)
        except SwarmError as error:
            _log_unstored(record, error.message)
            return False
        return True


def _log_unstored(record: AuditRecord, reason: str) -> None:
    log.warning(
        "audit_record_not_stored",
        reason=reason,
        user=record.user,
        source=record.source,
        call=record.call,
        objects=[target.name for target in record.targets],
        result=record.result,
    )

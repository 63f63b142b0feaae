"""Writes the audit records of calls and of the rows that they change."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, Self

import structlog
from msgspec.structs import replace

from swarmpy.api.v1.control_pb2 import CheckSpecRequest, CheckSpecResponse
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.audit import log as audit_log
from swarmpy.manager.access.audit.records import MAX_TARGETS, call_record, change_record, request_targets
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.store.commit import RowChange
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SERVICES, SSO_ISSUERS, TOKENS, USERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.access.audit import INTERRUPTED, OK, STARTED, AuditRecord, AuditTarget
from swarmpy.rpc.policy import Audit, policy_of
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.clock import Clock
from swarmpy.util.rate_limit import RateLimiter

log = structlog.get_logger()

REPEAT_INTERVAL_S: Final = 60.0
"""With `Audit.FIRST_CALL`, identical calls get one record in this time. So do identical starts and failures."""
MAX_NAMED_REMOVALS: Final = 90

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
        is_enabled = audit_log.is_enabled(tx) or any(change.table in (USERS, TOKENS, SSO_ISSUERS) for change in changes)
        if not is_enabled or policy_of(caller.method).audit is Audit.OUTCOME:
            return
        # A large deploy changes more services in one transaction than a record can name.
        services = [change for change in changes if change.table is SERVICES] if caller.in_deploy else []
        others = [change for change in changes if change.table is not SERVICES]
        parts = [[*services[at : at + MAX_TARGETS], *others] for at in range(0, len(services), MAX_TARGETS)]
        for part in parts if len(parts) > 1 else [changes]:
            if (record := change_record(tx, caller, self._clock.now(), part)) is not None:
                audit_log.append(tx, record)

    async def record_access(
        self, caller: Principal, targets: Sequence[AuditTarget] = (), detail: str = "", result: str = OK
    ) -> None:
        """Record a sensitive call that changes no row, such as an exec, before it runs.

        Raises:
            SwarmError: UNAVAILABLE if the record cannot be stored. A caller on the local socket proceeds anyway, since
                that is how a cluster without a quorum is repaired.
        """
        if not await self.record_call(caller, targets, detail, result) and caller.token_id:
            raise SwarmError(
                Code.UNAVAILABLE, "this call must be audited, but the audit log cannot be written: try again"
            )

    async def record_call(self, caller: Principal, targets: Sequence[AuditTarget], detail: str, result: str) -> bool:
        """Record a call, unless it repeats a recent record. Return False if the record could not be stored."""
        if not audit_log.is_enabled(self._store.view()):
            return True
        now_s, key = self._clock.monotonic(), call_record(caller, 0.0, targets, result=result, detail=detail)
        self._recent = {key: at_s for key, at_s in self._recent.items() if now_s < at_s + REPEAT_INTERVAL_S}
        if key in self._recent:
            return True
        is_stored = await self._store_or_log(replace(key, at=self._clock.now()))
        if is_stored and (result != OK or policy_of(caller.method).audit is Audit.FIRST_CALL):
            self._recent[key] = now_s
        return is_stored

    async def record_failure(self, caller: Principal, error: SwarmError, request: object = None) -> None:
        """Record a call that was denied, or a write that failed.

        The error message is kept only for PERMISSION_DENIED, since other messages may quote values from the request.
        """
        is_write = hasattr(request, "request_id") and policy_of(caller.method).audit is Audit.CHANGES
        is_failed_write = is_write and not error.retryable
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


class AuditedCall:
    """A context manager that records a call whose effect is outside the store. Nothing is recorded before `start`.

    With `Audit.OUTCOME`, the record is written when the call ends, so that it has the real result. A user's call also
    gets a `STARTED` record first, since it must not run unrecorded. Other calls, such as an exec, are recorded as `OK`
    when they start, and get a second record if they fail.

    Attributes:
        removed: objects that the call has removed without naming them, as a prune does.
    """

    def __init__(self, trail: AuditTrail, caller: Principal) -> None:
        self._trail, self._caller = trail, caller
        self._awaits_outcome = policy_of(caller.method).audit is Audit.OUTCOME
        self._started: tuple[Sequence[AuditTarget], str] | None = None
        self.removed: list[AuditTarget] = []

    async def start(self, targets: Sequence[AuditTarget], detail: str) -> None:
        """Note that the call is about to run. Raises the errors of `AuditTrail.record_access`."""
        if self._caller.token_id or not self._awaits_outcome:
            await self._trail.record_access(self._caller, targets, detail, STARTED if self._awaits_outcome else OK)
        self._started = (targets, detail)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, SwarmError):
            # `record_failure` has the refusals. After a retryable error, the call may or may not have had its effect.
            if error.code is not Code.PERMISSION_DENIED and (self._awaits_outcome or not error.retryable):
                await run_to_completion(self._record(error.code.name.lower()))
        elif self._awaits_outcome:
            await run_to_completion(self._record(OK if error is None else INTERRUPTED))

    async def _record(self, result: str) -> None:
        if self._started is None:
            return
        targets, detail = self._started
        size = max(1, MAX_TARGETS - len(targets))
        for first in range(0, min(len(self.removed), MAX_NAMED_REMOVALS) or 1, size):
            last = None if first + size >= MAX_NAMED_REMOVALS else first + size  # the last record counts the rest
            await self._trail.record_call(self._caller, [*targets, *self.removed[first:last]], detail, result)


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

"""Storage of audit records: a queue of numbered rows with a limit on their total size."""

from __future__ import annotations

from typing import Final

import msgspec

from swarmpy.manager.store.tables import AUDIT_LOG_HEAD, AUDIT_RECORDS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, cluster_spec
from swarmpy.model.access.audit import MAX_LOG_BYTES, AuditLogHead, AuditPage, AuditRecord

PAGE_RECORDS: Final = 500
_MAX_EXAMINED: Final = 5000
"""Records that one read may examine, so that a filter does not hold up the event loop."""
_MAX_DELETIONS: Final = 64
"""The most records that one append deletes, to keep its transaction small. Later appends delete the rest."""
_EMPTY: Final = AuditLogHead()


def is_enabled(view: StoreView) -> bool:
    """Return whether calls are audited. Once the log has started, it continues even if the port for users is closed."""
    has_started = view.get(AUDIT_LOG_HEAD, _EMPTY.id) is not None
    return has_started or bool(cluster_spec(view).access.port)


def append(tx: Transaction, record: AuditRecord, *, max_bytes: int = MAX_LOG_BYTES) -> None:
    """Store a record under the next number, and delete the oldest records beyond `max_bytes`."""
    head = tx.get(AUDIT_LOG_HEAD, _EMPTY.id) or tx.create(AUDIT_LOG_HEAD, _EMPTY)
    first, last = head.first, head.last + 1
    size_bytes = head.size_bytes + _size(tx.create(AUDIT_RECORDS, msgspec.structs.replace(record, id=str(last))))
    while size_bytes > max_bytes and first < min(last, head.first + _MAX_DELETIONS):
        oldest = _record(tx, first)
        tx.delete(AUDIT_RECORDS, oldest.id)
        first, size_bytes = first + 1, size_bytes - _size(oldest)
    tx.update(AUDIT_LOG_HEAD, msgspec.structs.replace(head, first=first, last=last, size_bytes=size_bytes))


def read(view: StoreView, *, after: int = 0, since: float = 0.0, user: str = "") -> AuditPage:
    """Return the next matching records after number `after`, oldest first."""
    head = view.get(AUDIT_LOG_HEAD, _EMPTY.id) or _EMPTY
    start = max(after + 1, head.first)
    missed = start - after - 1
    if missed and not after and _record(view, start).at < since:
        missed = 0  # the deleted records are older than what was asked for
    records, position = list[AuditRecord](), min(start - 1, head.last)
    for position in range(start, min(head.last + 1, start + _MAX_EXAMINED)):
        record = _record(view, position)
        if record.at >= since and user in ("", record.user):
            records.append(record)
        if len(records) == PAGE_RECORDS:
            break
    return AuditPage(tuple(records), position, head.last, missed, is_enabled(view))


def _record(view: StoreView, number: int) -> AuditRecord:
    record = view.get(AUDIT_RECORDS, str(number))
    assert record is not None, "the numbers between the head's first and last have no gaps"
    return record


def _size(record: AuditRecord) -> int:
    return len(msgspec.msgpack.encode(record))

"""Audit records: who did what, from where, and with which result. They contain names, never values."""

from typing import Final

from swarmpy.model.base import Model

MAX_LOG_BYTES: Final = 16 * 1024 * 1024
OK: Final = "ok"
"""The result of a call that succeeded or, for a stream, was allowed to start."""
STARTED: Final = "started"
"""The result in the record that precedes a call whose outcome gets a record of its own."""
INTERRUPTED: Final = "interrupted"
"""The result of a call whose client left before it ended. The call may have had its effect."""


class AuditTarget(Model, frozen=True):
    """An object that a call affected.

    `action` is `create`, `update` or `remove` if the object changed, or a rollout's `pause`, `resume`, `promote` or
    `abort`. `keys` are the paths of the changed fields.
    """

    kind: str
    name: str = ""
    stack: str = ""
    action: str = ""
    keys: tuple[str, ...] = ()


class AuditRecord(Model, frozen=True):
    """One call. `id` is its sequence number in decimal; the numbers start at 1 and have no gaps.

    `source` is the client's address, or empty on a manager's socket. `result` is `OK`, `STARTED`, `INTERRUPTED` or
    an error code in lower case. `detail` is one of: why the call was denied; the program, path or port of a call to a
    task; the source of restored data; or what was left out of the record.
    """

    id: str = ""
    at: float = 0.0
    user: str = ""
    token_id: str = ""
    source: str = ""
    call: str = ""
    targets: tuple[AuditTarget, ...] = ()
    result: str = OK
    detail: str = ""
    version: int = 0


class AuditLogHead(Model, frozen=True):
    """The range and total size of the stored records. This single row exists once auditing has started."""

    id: str = "audit"
    first: int = 1
    last: int = 0
    size_bytes: int = 0
    version: int = 0


class AuditPage(Model, frozen=True):
    """Part of the audit log.

    Attributes:
        position: the number of the last record that was examined; the next page starts after it.
        last: the number of the log's newest record.
        missed: how many requested records were already deleted to make room for newer ones.
        is_enabled: whether the cluster keeps an audit log.
    """

    records: tuple[AuditRecord, ...] = ()
    position: int = 0
    last: int = 0
    missed: int = 0
    is_enabled: bool = False

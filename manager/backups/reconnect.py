"""Repeats the work of backups and restores after an SFTP connection has broken, since restic never reconnects."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import structlog

from swarmpy.reasons import Reason
from swarmpy.util.clock import Clock
from swarmpy.util.retry import retry

DELAYS_S: Final = (5.0, 10.0, 20.0, 30.0)
"""The delays between attempts to reach an SFTP backup target.

They add up to about the longest outage that restic survives with other kinds of storage. They are also long enough to
stay below the usual rate limits for SSH logins.
"""

_T = TypeVar("_T")
_log: Final = structlog.get_logger()


async def reconnecting(work: Callable[[], Awaitable[_T]], clock: Clock) -> _T:
    """Return the result of `work`, which is started again if it cannot reach an SFTP target."""
    return await retry(
        work,
        clock,
        when=lambda error: error.reason is Reason.TARGET_DISCONNECTED,
        delay_s=lambda failures: DELAYS_S[min(failures, len(DELAYS_S)) - 1],
        attempts=len(DELAYS_S) + 1,
        on_retry=lambda error: _log.info("backup_target_disconnected", reason=error.message),
    )

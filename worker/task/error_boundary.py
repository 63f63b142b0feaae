"""An error boundary that keeps one task's failure from crashing the worker."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.machine.transient_errors import is_shortage

_log = structlog.get_logger()


@contextmanager
def error_boundary(action: str) -> Iterator[None]:
    """Convert every exception in the block to `SwarmError`, and log unexpected ones with a traceback.

    Errors caused by a shortage of file descriptors, memory or threads are always made retryable.

    Args:
        action: the action, for the message `cannot {action}`.

    Raises:
        SwarmError: the original error, or INTERNAL for any other exception.
    """
    try:
        yield
    except SwarmError as error:
        if error.retryable or not is_shortage(error):
            raise
        raise SwarmError(error.code, error.message, retryable=True, about=error.about, reason=error.reason) from error
    except Exception as error:
        _log.exception("unexpected_error", doing=action)
        raise SwarmError(Code.INTERNAL, f"cannot {action}: {error}", retryable=is_shortage(error)) from error

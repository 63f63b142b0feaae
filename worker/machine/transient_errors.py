"""Detection of transient OS errors caused by resource shortages."""

from __future__ import annotations

import errno
from pathlib import Path
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.util.trees import open_keeping_atime

SHORTAGE_ERRNOS: Final = frozenset({errno.EAGAIN, errno.EINTR, errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
"""Errnos for a lack of memory, buffer space or descriptors. The operation had no effect and can be retried."""


def retryable_for_errno(number: int | None) -> bool | None:
    """Return the `retryable` argument for a `SwarmError` that this errno caused.

    It is True for a resource shortage. Otherwise it is None, which selects the default for the error's code.
    """
    return True if number in SHORTAGE_ERRNOS else None


def is_shortage(error: BaseException | None) -> bool:
    """Return whether an error or any of its causes is a shortage errno or a failure to start a thread."""
    seen = set()  # an error can be its own cause, as after `raise error from error`
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        if isinstance(error, OSError) and error.errno in SHORTAGE_ERRNOS:
            return True
        if isinstance(error, RuntimeError) and str(error) == "can't start new thread":
            return True
        error = error.__cause__
    return False


def read_record(path: Path) -> bytes:
    """Read one of the worker's state files.

    Raises:
        SwarmError: UNAVAILABLE on a resource shortage, so that callers do not treat the file as corrupt.
        OSError: the file is missing or the disk has failed.
    """
    try:
        with open(path, "rb", buffering=0, opener=open_keeping_atime) as file:
            return file.read()
    except OSError as error:
        if not is_shortage(error):
            raise
        raise SwarmError(Code.UNAVAILABLE, f"cannot read {path} now: {error.strerror}") from error

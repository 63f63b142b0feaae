"""Errors of the log storage: corruption, unsupported formats, a full disk and I/O failures."""

from __future__ import annotations

import errno
from pathlib import Path
from typing import Final

from swarmpy.errors import Code, SwarmError, precondition

_DISK_FULL_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
RECOVERY_HINT: Final = (
    "with other managers up, run `swarmpy swarm leave --force` on this node and join again;"
    " if it is the only manager, restore a snapshot"
)


class LogFailedError(SwarmError):
    """A write or fsync failed, so the disk contents are unknown. The manager must stop rather than retry."""

    def __init__(self, path: Path, problem: str, cause: OSError) -> None:
        super().__init__(
            Code.INTERNAL,
            f"{problem} {path} failed ({cause.strerror or cause}): the manager is stopping to avoid data loss; check "
            "the disk and the kernel log, then restart it",
            retryable=False,
        )


def corrupt_file_error(path: Path, offset: int, problem: str) -> SwarmError:
    """Return the error for a corrupt file."""
    return SwarmError(
        Code.CORRUPT,
        f"{path} is damaged at byte {offset}: {problem}; nothing was changed. What to do: {RECOVERY_HINT}",
    )


def wrong_key_error(path: Path, reason: str) -> SwarmError:
    """Return the error for a wrong or missing encryption key. `reason` continues the sentence "<path> is"."""
    return precondition(
        f"{path} is {reason}; nothing was changed. Restore its key file. If the key file is lost: {RECOVERY_HINT}"
    )


def invalid_append_error(path: Path, problem: str) -> SwarmError:
    """Return the error for an append that would violate the log's invariants. Nothing has been written."""
    return SwarmError(Code.INTERNAL, f"the log in {path} refuses {problem}: this is a bug in swarmpy, please report it")


def newer_format_error(path: Path, found: int, known: int) -> SwarmError:
    """Return the error for a file that a later version of swarmpy wrote."""
    return SwarmError(
        Code.FAILED_PRECONDITION,
        f"{path} has format version {found}, written by a newer swarmpy; this release reads up to version {known}:"
        " start the newer version again",
    )


def unknown_codec_error(path: Path, codec: int) -> SwarmError:
    """Return the error for data with a codec (such as a cipher) that this version does not know."""
    return SwarmError(
        Code.FAILED_PRECONDITION,
        f"{path} is written with codec {codec}, which this swarmpy does not know: start the version that wrote it",
    )


def is_disk_full(error: OSError) -> bool:
    """Return whether `error` says that there is no space left (disk or quota)."""
    return error.errno in _DISK_FULL_ERRNOS


def log_too_long_error(size_bytes: int) -> SwarmError:
    """Return the error for a write that is rejected because the log has grown too large without a snapshot."""
    return SwarmError(
        Code.RESOURCE_EXHAUSTED,
        f"the log has grown to {size_bytes} bytes without a snapshot: writes are refused and reads are served until "
        "one is taken; see `swarmpy swarm status` for the reason",
        retryable=True,
    )


def disk_full_error(directory: Path, needed_bytes: int) -> SwarmError:
    """Return the error for a write that is rejected because the disk is full. Nothing has been written."""
    return SwarmError(
        Code.RESOURCE_EXHAUSTED,
        f"disk full on {directory}: {needed_bytes} more bytes are needed for the log; writes are refused and reads"
        " are served until space is freed, and no restart is needed then",
        retryable=True,
    )

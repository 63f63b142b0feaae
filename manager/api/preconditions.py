"""Checks of a write's request id and base version, which make retries and concurrent writes safe."""

from __future__ import annotations

from typing import Any

from swarmpy.errors import Code, SwarmError, invalid


def checked_request_id(request: Any) -> str:
    """Return the id under which the store records a write request. Raises INVALID_ARGUMENT if it has no valid one."""
    request_id: str = request.request_id
    if not request_id:
        raise invalid("request_id is missing: every write needs one, generated once and reused for retries")
    if len(request_id) > 64:
        raise invalid("request_id is longer than 64 characters")
    # Prefix the request's type, so that a caller that reuses an id for another kind of call does not get the stored
    # result of the first call.
    return f"{type(request).__name__}/{request_id}"


def check_version(description: str, version: int, spec_revision: int) -> None:
    """Reject a change that is based on an outdated spec.

    Args:
        description: the object's description for the error message, such as `service web`.
        version: the row version that the change is based on.
        spec_revision: the revision at which the stored spec last changed.

    Raises:
        SwarmError: OUT_OF_SEQUENCE.
    """
    if version < max(spec_revision, 1):
        raise SwarmError(
            Code.OUT_OF_SEQUENCE,
            f"update out of sequence: {description} was modified concurrently (version {version} is older than "
            f"{max(spec_revision, 1)}): read it again and retry the change",
        )

"""`SwarmError`, the single error type: a stable code, a human-readable message, and whether a retry can help.

Library errors are translated into a `SwarmError` where they are caught, with the cause kept by `raise ... from`. The
codes are sent over the network (see `swarmpy.rpc.status`), so they must never be renamed.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Sequence
from typing import Final

from swarmpy.reasons import Reason


class Code(enum.StrEnum):
    """The kind of failure. The value is sent over the network."""

    INVALID_ARGUMENT = "invalid_argument"
    NOT_FOUND = "not_found"
    ALREADY_EXISTS = "already_exists"
    OUT_OF_SEQUENCE = "out_of_sequence"
    FAILED_PRECONDITION = "failed_precondition"
    PERMISSION_DENIED = "permission_denied"
    NODE_REMOVED = "node_removed"
    UNAUTHENTICATED = "unauthenticated"
    NOT_SUPPORTED = "not_supported"
    NOT_LEADER = "not_leader"
    UNAVAILABLE = "unavailable"
    DEADLINE_EXCEEDED = "deadline_exceeded"
    RESOURCE_EXHAUSTED = "resource_exhausted"
    COMPACTED = "compacted"
    CORRUPT = "corrupt"
    INTERNAL = "internal"


RETRYABLE: Final = frozenset({Code.UNAVAILABLE, Code.NOT_LEADER, Code.DEADLINE_EXCEEDED})


class SwarmError(Exception):
    """An error with a message for people and a code for programs.

    Args:
        code: the kind of failure.
        message: one sentence that says what is wrong, where, and what to do.
        retryable: whether the same call may succeed later; None uses the default for the code.
        about: the kind of object concerned, such as `image`, if callers need to know; otherwise empty.
        reason: the specific cause, if callers need more than the code. They must not inspect the message.
    """

    def __init__(
        self, code: Code, message: str, *, retryable: bool | None = None, about: str = "", reason: Reason = Reason.NONE
    ) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.retryable = code in RETRYABLE if retryable is None else retryable
        self.about = about
        self.reason = reason

    def __str__(self) -> str:
        return self.message

    def __repr__(self) -> str:
        return f"SwarmError({self.code.value}: {self.message})"


class NotLeaderError(SwarmError):
    """The manager that was called is not the leader.

    `leader` is the leader's `host:port`, or empty if unknown. `managers` lists the addresses of all known managers, so
    that callers can replace stale addresses.
    """

    def __init__(self, message: str, leader: str = "", managers: Sequence[str] = ()) -> None:
        super().__init__(Code.NOT_LEADER, message)
        self.leader = leader
        self.managers = tuple(managers)


class Problem(tuple[str, str]):
    """One validation error: `(field path, message)`, such as `("task.resources.limits", "...")`."""

    __slots__ = ()

    def __new__(cls, path: str, message: str) -> Problem:
        return super().__new__(cls, (path, message))

    @property
    def path(self) -> str:
        return self[0]

    @property
    def message(self) -> str:
        return self[1]

    def __str__(self) -> str:
        return f"{self.path}: {self.message}" if self.path else self.message


class InvalidSpecError(SwarmError):
    """A spec failed validation; all its problems are reported at once. The default message lists them."""

    def __init__(self, problems: Iterable[Problem], message: str = "") -> None:
        self.problems = tuple(problems)
        super().__init__(Code.INVALID_ARGUMENT, message or "; ".join(str(p) for p in self.problems))


def invalid(message: str, reason: Reason = Reason.NONE) -> SwarmError:
    """Return an INVALID_ARGUMENT error."""
    return SwarmError(Code.INVALID_ARGUMENT, message, reason=reason)


def not_found(message: str, reason: Reason = Reason.NONE) -> SwarmError:
    return SwarmError(Code.NOT_FOUND, message, reason=reason)


def node_removed() -> SwarmError:
    """Return the error for a node that has been removed from the cluster."""
    message = "this node was removed from the cluster: run `swarmpy swarm leave --force`, and join again"
    return SwarmError(Code.NODE_REMOVED, message, reason=Reason.NODE_REMOVED)


def precondition(message: str, reason: Reason = Reason.NONE) -> SwarmError:
    """Return a FAILED_PRECONDITION error: the request is valid but impossible in the current state."""
    return SwarmError(Code.FAILED_PRECONDITION, message, reason=reason)


def locked() -> SwarmError:
    """Return the error for requests made while this node's manager waits for the unlock key."""
    return precondition(
        "Swarm is encrypted and needs to be unlocked before it can be used. "
        'Please use "swarmpy swarm unlock" to unlock it.',
        Reason.SWARM_LOCKED,
    )


def unreached(address: str) -> SwarmError:
    """Return the error for a manager that has joined, but that no other manager has reached at `address`."""
    return SwarmError(
        Code.UNAVAILABLE,
        f"no other manager can reach this one at {address}: allow connections to that address, or run `swarmpy swarm "
        "leave --force` here and join again with another --advertise-addr",
        retryable=False,
    )


def not_supported(what: str, instead: str = "") -> SwarmError:
    """Return a NOT_SUPPORTED error. `instead` names an alternative; without it the message says "yet"."""
    return SwarmError(Code.NOT_SUPPORTED, f"{what} is not supported{f': {instead}' if instead else ' yet'}")

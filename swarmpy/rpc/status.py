"""Encoding of `SwarmError` as a gRPC status: the message in the details, everything else in the metadata."""

from __future__ import annotations

import json
from collections.abc import Mapping
from itertools import starmap
from typing import Final

import grpc
import msgspec

from swarmpy.errors import Code, InvalidSpecError, NotLeaderError, Problem, SwarmError
from swarmpy.reasons import Reason

CODE_KEY: Final = "swarmpy-code"
RETRY_KEY: Final = "swarmpy-retryable"
ABOUT_KEY: Final = "swarmpy-about"
REASON_KEY: Final = "swarmpy-reason"
"""The metadata key for an error's `Reason`."""
PROBLEMS_KEY: Final = "swarmpy-problems"
"""The problems of an `InvalidSpecError`, as a JSON list of `[field path, message]`."""
LEADER_KEY: Final = "swarmpy-leader"
MANAGERS_KEY: Final = "swarmpy-managers"
STALE_KEY: Final = "swarmpy-stale"
"""A metadata key whose presence allows a stale read from a manager's local state (see `stale`)."""
NODE_KEY: Final = "swarmpy-node-bin"
"""The metadata key for the name or id of the node that a manager is to relay a call to, in UTF-8."""
AUTOMATIC_KEY: Final = "swarmpy-automatic-bin"
"""A metadata key whose presence marks a manager's own call to a node, which the audit log leaves out."""
CREDENTIAL_KEY: Final = "swarmpy-credential"
"""The metadata key for the credential of the user for whom a manager is to run a call (see `user_tokens`)."""
SOURCE_KEY: Final = "swarmpy-source"
"""The metadata key for the network address of the user for whom a manager is to run a call."""
RELAY_KEY: Final = "swarmpy-relay"
"""The metadata key for the address of a leader that a node cannot reach. A follower of that leader relays the call."""
ANY_LEADER: Final = "any"
TO_ANY_LEADER: Final = ((RELAY_KEY, ANY_LEADER),)
"""The metadata with which a node asks any follower to relay its call to the current leader."""

MAX_DETAILS_BYTES: Final = 2000  # a status may take 8 KiB, and percent-encoding can triple each byte
_MAX_TEXT_BYTES: Final = 7000  # of those 8 KiB, for the encoded message and the problems together

STATUS: Final[Mapping[Code, grpc.StatusCode]] = {
    Code.INVALID_ARGUMENT: grpc.StatusCode.INVALID_ARGUMENT,
    Code.NOT_FOUND: grpc.StatusCode.NOT_FOUND,
    Code.ALREADY_EXISTS: grpc.StatusCode.ALREADY_EXISTS,
    Code.OUT_OF_SEQUENCE: grpc.StatusCode.ABORTED,
    Code.FAILED_PRECONDITION: grpc.StatusCode.FAILED_PRECONDITION,
    Code.PERMISSION_DENIED: grpc.StatusCode.PERMISSION_DENIED,
    Code.NODE_REMOVED: grpc.StatusCode.PERMISSION_DENIED,
    Code.UNAUTHENTICATED: grpc.StatusCode.UNAUTHENTICATED,
    Code.NOT_SUPPORTED: grpc.StatusCode.UNIMPLEMENTED,
    Code.NOT_LEADER: grpc.StatusCode.UNAVAILABLE,
    Code.UNAVAILABLE: grpc.StatusCode.UNAVAILABLE,
    Code.DEADLINE_EXCEEDED: grpc.StatusCode.DEADLINE_EXCEEDED,
    Code.RESOURCE_EXHAUSTED: grpc.StatusCode.RESOURCE_EXHAUSTED,
    Code.COMPACTED: grpc.StatusCode.OUT_OF_RANGE,
    Code.CORRUPT: grpc.StatusCode.DATA_LOSS,
    Code.INTERNAL: grpc.StatusCode.INTERNAL,
}
_NAMES: Final = frozenset(code.value for code in Code)
_CODES: Final[Mapping[grpc.StatusCode, Code]] = {
    **{status: code for code, status in STATUS.items() if code not in (Code.NOT_LEADER, Code.NODE_REMOVED)},
    grpc.StatusCode.CANCELLED: Code.UNAVAILABLE,
    grpc.StatusCode.UNKNOWN: Code.INTERNAL,
}
_TOO_LARGE: Final = "larger than max"
_WRITE_FAILED: Final = "Internal error from Core"
"""The text that grpc.aio can report in place of a server's status that arrives during a write (grpc/grpc#36066)."""
_UNTRUSTED: Final = "CERTIFICATE_VERIFY_FAILED"
_CONNECT_FAILURES: Final = {
    "Connection refused": "connection refused",
    "Connection timed out": "connection timed out",
    "No route to host": "no route to host",
    "Network is unreachable": "network is unreachable",
    "No such file or directory": "nothing is listening there",
    _UNTRUSTED: "its certificate does not belong to this swarm, or a clock is wrong",
    "connect": "no connection",
}
"""Substrings of gRPC's error details and the messages to show for them; the first match wins."""


def to_metadata(error: SwarmError) -> tuple[tuple[str, str], ...]:
    """Return the trailing metadata that lets the caller rebuild `error`."""
    pairs = {CODE_KEY: error.code.value, RETRY_KEY: "1" if error.retryable else "0", REASON_KEY: error.reason.value}
    if error.about:
        pairs[ABOUT_KEY] = error.about
    if isinstance(error, InvalidSpecError):
        pairs[PROBLEMS_KEY] = _encode_problems(error)
    if isinstance(error, NotLeaderError):
        pairs |= {LEADER_KEY: error.leader, MANAGERS_KEY: ",".join(error.managers)}
    return tuple(pairs.items())


def to_error(failure: grpc.RpcError) -> SwarmError:
    """Convert a failed call to a `SwarmError`, whether our server or gRPC produced the failure."""
    if not isinstance(failure, grpc.Call | grpc.aio.AioRpcError):
        return status_to_error(grpc.StatusCode.UNKNOWN, str(failure), {})
    return status_to_error(failure.code(), failure.details() or str(failure), _trailing_metadata(failure))


def connect_failure_reason(failure: grpc.RpcError) -> str | None:
    """Return a short reason why connecting failed, or None if the call failed in another way."""
    if not isinstance(failure, grpc.Call | grpc.aio.AioRpcError) or CODE_KEY in _trailing_metadata(failure):
        return None
    return _connect_failure_reason(failure.code(), failure.details() or "")


def is_untrusted_peer(failure: grpc.RpcError) -> bool:
    """Return whether connecting failed because the server's certificate was not accepted."""
    return isinstance(failure, grpc.Call | grpc.aio.AioRpcError) and _UNTRUSTED in (failure.details() or "")


def status_to_error(status: grpc.StatusCode, details: str, metadata: Mapping[str, str]) -> SwarmError:
    """Convert a gRPC status and its trailing metadata to a `SwarmError`, whether our server or gRPC produced it."""
    name = metadata.get(CODE_KEY, "")
    if LEADER_KEY in metadata:
        managers = metadata.get(MANAGERS_KEY, "")
        return NotLeaderError(details, metadata[LEADER_KEY], managers.split(",") if managers else ())
    if name not in _NAMES:
        return _transport_error(status, details)
    code = Code(name)
    reason, problems = Reason.parse(metadata.get(REASON_KEY, "")), _decode_problems(metadata.get(PROBLEMS_KEY, "[]"))
    if problems and code is Code.INVALID_ARGUMENT:
        return InvalidSpecError(starmap(Problem, problems), details)
    retryable, about = metadata.get(RETRY_KEY) == "1", metadata.get(ABOUT_KEY, "")
    return SwarmError(code, details, retryable=retryable, about=about, reason=reason)


def _encode_problems(error: InvalidSpecError) -> str:
    """Return the value for `PROBLEMS_KEY`: the problems that fit in a status, then the number of those omitted.

    The list is empty if not even the first problem fits; the caller then has only the truncated message.
    """
    message = error.message.encode(errors="replace")[:MAX_DETAILS_BYTES]
    free_bytes = _MAX_TEXT_BYTES - len(message) - 2 * sum(not 32 <= byte < 127 or byte == ord("%") for byte in message)
    sent: list[Problem] = []
    for problem in error.problems:
        free_bytes -= len(json.dumps(problem)) + len(", ")
        if free_bytes < 0:
            break
        sent.append(problem)
    if sent and (omitted := len(error.problems) - len(sent)):
        sent.append(Problem("", f"and {omitted} more"))
    return json.dumps(sent)  # printable ASCII, as metadata requires


def _decode_problems(text: str) -> list[tuple[str, str]]:
    """Parse the value of `PROBLEMS_KEY`. If it is malformed, return no problems: the message still lists them."""
    try:
        return msgspec.convert(json.loads(text), list[tuple[str, str]])
    except (ValueError, RecursionError, msgspec.ValidationError):
        return []


def _connect_failure_reason(status: grpc.StatusCode, details: str) -> str | None:
    """Return a short reason why connecting failed, or None if the call failed in another way."""
    if status is not grpc.StatusCode.UNAVAILABLE:
        return None
    return next((reason for marker, reason in _CONNECT_FAILURES.items() if marker in details), None)


def _transport_error(status: grpc.StatusCode, details: str) -> SwarmError:
    """Return a readable error for a failure of gRPC itself."""
    code = _CODES.get(status, Code.INTERNAL)
    if code is Code.RESOURCE_EXHAUSTED and _TOO_LARGE in details:
        return SwarmError(code, "the request or its response is too large: send or request less at a time")
    if code is Code.INTERNAL and _WRITE_FAILED in details:
        return SwarmError(code, "the call ended while data was being sent, and the reason was lost: try again")
    if (reason := _connect_failure_reason(status, details)) is not None:
        return SwarmError(code, f"cannot connect: {reason}")
    if code is Code.UNAVAILABLE:
        return SwarmError(code, "the connection was lost during the call: try again")
    if code is Code.DEADLINE_EXCEEDED:
        return SwarmError(code, "no response in time: try again")
    if code is Code.NOT_SUPPORTED:
        return SwarmError(
            code, "the peer does not support this call: upgrade the client and the server to the same release"
        )
    return SwarmError(code, f"the call failed in transit ({code.value}): check the log of the node that was called")


def _trailing_metadata(failure: grpc.Call | grpc.aio.AioRpcError) -> dict[str, str]:
    pairs = failure.trailing_metadata() or ()
    return {key: value if isinstance(value, str) else value.decode("utf-8", "replace") for key, value in pairs}

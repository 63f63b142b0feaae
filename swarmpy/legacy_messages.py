"""Compatibility with releases up to 0.2.0, which send no `Reason` and match message texts instead.

This is the only module that may inspect the text of our own messages. Do not reword any string in it.

- The constants are phrases that those releases look for in messages from newer nodes. Build such messages from them.
- The functions recover a reason from a text that those releases sent or stored. Use them only if no reason is present.
"""

from __future__ import annotations

import re
from typing import Final

from swarmpy.reasons import Reason

HELD_BY_OTHER_TASK: Final = "another task here still has it"
"""The status message of a task that waits for a host-mode port or a GPU must end with this text."""
NODE_REMOVED: Final = "this node was removed from the cluster: run `swarmpy swarm leave --force`, and join again"
"""Old releases compare the whole error message with this text, so nothing may be added to it."""
UNHEALTHY_PREFIX: Final = "unhealthy: "
"""Precedes the health check's output in a task's status."""

# Old releases search for these phrases anywhere in an error message.
FILE_NOT_FOUND: Final = "Could not find the file"
LAST_MANAGER: Final = "is the last manager: promote"
OVERLAPS: Final = "overlaps"

# Old releases search for these phrases anywhere in a task's `pending_reason`.
INSUFFICIENT_RESOURCES: Final = "insufficient resources"
HOST_PORT_IN_USE: Final = "host-mode port already in use"
MAX_REPLICAS: Final = "max replicas per node reached"
ANTI_AFFINITY: Final = "a task of"
NO_FREE_ADDRESS: Final = "no address is free"

_START_ERRORS: Final = {
    "command not found": Reason.COMMAND_NOT_FOUND,
    "its interpreter or loader is not in the image": Reason.INTERPRETER_NOT_FOUND,
    "is not executable": Reason.COMMAND_NOT_EXECUTABLE,
    "is for another platform": Reason.EXEC_FORMAT,
}
_ERRORS: Final = {
    "failed_precondition": {
        "needs to be unlocked": Reason.SWARM_LOCKED,
        "not part of a swarm": Reason.NOT_IN_SWARM,
        "not a swarm manager": Reason.NOT_A_MANAGER,
        "already part": Reason.ALREADY_IN_SWARM,
        LAST_MANAGER: Reason.LAST_MANAGER,
        **_START_ERRORS,
    },
    "invalid_argument": {f" {OVERLAPS} ": Reason.SUBNET_OVERLAP},
    "not_found": {FILE_NOT_FOUND: Reason.FILE_NOT_FOUND},
    "node_removed": {NODE_REMOVED: Reason.NODE_REMOVED},
}
"""Phrases by error code; the first match wins."""
_PENDING: Final = {
    INSUFFICIENT_RESOURCES: Reason.INSUFFICIENT_RESOURCES,
    HOST_PORT_IN_USE: Reason.HOST_PORT_IN_USE,
    MAX_REPLICAS: Reason.MAX_REPLICAS,
    ANTI_AFFINITY: Reason.ANTI_AFFINITY,
    NO_FREE_ADDRESS: Reason.NO_FREE_ADDRESS,
}
_FIELD_PATH: Final = r"(?:^|; )([a-z_]+(?:\.[a-z_]+|\[(?:\d+|'[^';]*')\])*): "


def error_reason(code: str, message: str) -> Reason:
    """Return the reason of an error with this `Code` and message."""
    return _first_match(_ERRORS.get(code, {}), message)


def node_error_reason(message: str) -> Reason:
    """Return the reason of the error in a node's info."""
    return Reason.NODE_REMOVED if message == NODE_REMOVED else Reason.NONE


def status_reason(error: str, not_ready_reason: str) -> Reason:
    """Return the reason of a task status with these texts."""
    if error.startswith("out of memory:"):
        return Reason.OUT_OF_MEMORY
    if (error or not_ready_reason).startswith(UNHEALTHY_PREFIX):
        return Reason.UNHEALTHY
    if not_ready_reason.endswith(HELD_BY_OTHER_TASK):
        return Reason.HELD_BY_OTHER_TASK
    return _first_match(_START_ERRORS, error)


def pending_causes(pending_reason: str) -> tuple[Reason, ...]:
    """Return those causes in a task's `pending_reason` that stopping another task may resolve."""
    return tuple(reason for phrase, reason in _PENDING.items() if phrase in pending_reason)


def problems(message: str) -> list[tuple[str, str]]:
    """Split a validation error into `(field path, message)` pairs. The list is empty if it names no field."""
    head, *rest = re.split(_FIELD_PATH, message)
    pairs = list(zip(rest[::2], rest[1::2], strict=True))
    return [("", head), *pairs] if head and pairs else pairs


def _first_match(phrases: dict[str, Reason], text: str) -> Reason:
    return next((reason for phrase, reason in phrases.items() if phrase in text), Reason.NONE)

"""The reason of a task status that a release up to 0.2.0 has stored, which has texts but no `Reason`.

Do not reword the phrases: they are those of the stored texts, whatever today's messages say.
"""

from __future__ import annotations

from typing import Final

from swarmpy.reasons import Reason

_START_ERRORS: Final = {
    "command not found": Reason.COMMAND_NOT_FOUND,
    "its interpreter or loader is not in the image": Reason.INTERPRETER_NOT_FOUND,
    "is not executable": Reason.COMMAND_NOT_EXECUTABLE,
    "is for another platform": Reason.EXEC_FORMAT,
}


def status_reason(error: str, not_ready_reason: str) -> Reason:
    """Return the reason of a stored task status with these texts. Use it only if the status has no reason."""
    if error.startswith("out of memory:"):
        return Reason.OUT_OF_MEMORY
    if (error or not_ready_reason).startswith("unhealthy: "):
        return Reason.UNHEALTHY
    if not_ready_reason.endswith("another task here still has it"):
        return Reason.HELD_BY_OTHER_TASK
    return next((reason for phrase, reason in _START_ERRORS.items() if phrase in error), Reason.NONE)

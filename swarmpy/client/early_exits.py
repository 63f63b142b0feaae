"""Public names kept for compatibility; see `swarmpy.client.exits` and its extension for older managers."""

from swarmpy.client.exits import EARLY_S, has_exited_unexpectedly
from swarmpy.legacy.convergence import MIN_UPTIME_S, EarlyExits
from swarmpy.model.task import Task

__all__ = ["EARLY_S", "MIN_UPTIME_S", "EarlyExits", "exit_reason", "has_exited_unexpectedly"]


def exit_reason(task: Task) -> str:
    return task.exit_reason

"""Result types of the log calls for services and containers."""

from __future__ import annotations

from swarmpy.model.base import Model


class LogLine(Model, frozen=True):
    """One log line. `at` is a Unix timestamp. `data` keeps the newline in container logs, but not in service logs.

    A `partial` line had no newline. It either continues in the next line of the same task and stream, or is the
    program's final output.
    """

    task_id: str
    node_id: str
    at: float
    data: bytes
    stderr: bool = False
    partial: bool = False


class LogBatch(Model, frozen=True):
    """A batch of log lines, with warnings about missing ones (for example from an unresponsive node)."""

    lines: tuple[LogLine, ...] = ()
    warnings: tuple[str, ...] = ()

"""Result types of the log calls for services and containers."""

from __future__ import annotations

from swarmpy.model.base import Model


class LogLine(Model, frozen=True):
    """One log line. `at` is a Unix timestamp. `data` keeps the newline in container logs, but not in service logs.

    A `partial` line had no newline. It either continues in the next line of the same task and stream, or is the
    program's final output. Only `search_logs` sets `service`, `slot` and `node_name`. In a search with context,
    `starts_group` marks a line that does not directly follow its task's previous one.
    """

    task_id: str
    node_id: str
    at: float
    data: bytes
    stderr: bool = False
    partial: bool = False
    service: str = ""
    slot: str = ""
    node_name: str = ""
    starts_group: bool = False


class MissingNode(Model, frozen=True):
    """A node whose logs could not all be read. `reason` continues a sentence that starts with the node's name.

    `has_tasks` is true if the swarm lists one of the selected tasks on the node. Any node may have removed tasks' logs.
    """

    node_id: str
    name: str
    reason: str
    has_tasks: bool = False

    def __str__(self) -> str:
        return f"node {self.name} {self.reason}"


class LogBatch(Model, frozen=True):
    """A batch of log lines, with warnings about missing ones (for example from an unresponsive node).

    Only `search_logs` sets `missing` and `caught_up`. `warnings` also has a message for each `missing` node.
    `caught_up` marks the batch after which all stored lines have been sent.
    """

    lines: tuple[LogLine, ...] = ()
    warnings: tuple[str, ...] = ()
    missing: tuple[MissingNode, ...] = ()
    caught_up: bool = False


class PurgedLogs(Model, frozen=True):
    """The number and size of the task logs that were deleted, and the nodes that may still have some."""

    tasks: int
    size_bytes: int
    missing: tuple[MissingNode, ...] = ()

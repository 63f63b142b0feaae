"""A task: one try at running one replica. Flat, because there may be a million of them."""

import re
from typing import Final, Self

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.endpoints import HostPort, TargetPort
from swarmpy.model.network import NetworkAddress
from swarmpy.model.place import Place
from swarmpy.model.service import version_id
from swarmpy.model.states import TaskState

LONGEST_TEXT: Final = 2000
"""Characters of each text of a status."""

_ROW_BYTES: Final = 500
_MAX_PORTS_SHOWN: Final = 5
_STEERING: Final = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)|[@-Z\\^_])")
"""Sequences that begin with an escape: colours and the like, titles and links, single letters."""


class TaskStatus(Model, frozen=True):
    """What a worker reports of a task. Times are wall seconds; `exit_code` is None until it is known.

    `at` is when the task came into its state. An exit code below zero is `-signal`. `ready` says that the task may be
    given connections; `not_ready_reason` says in words why not: what a check said, or what its node is trying again. A
    REJECTED task has one if that was given up, though it may pass.

    `closed_ports` are the target ports on which the task has not listened yet. Only a task without a health or
    readiness check has any.
    """

    state: TaskState
    at: float = 0.0
    message: str = ""
    error: str = ""
    exit_code: int | None = None
    pid: int = 0
    ready: bool = False
    ready_since: float = 0.0
    not_ready_reason: str = ""
    host_ports: tuple[HostPort, ...] = ()
    closed_ports: tuple[TargetPort, ...] = ()

    def in_short(self) -> Self:
        """Return it with texts that can stand in a table: one line each, of words alone, and cut where they are long.

        There is one for each task, in memory, in messages and in the log.
        """
        texts = self.message + self.error + self.not_ready_reason
        if len(texts) <= LONGEST_TEXT and texts.isprintable():
            return self
        return msgspec.structs.replace(
            self,
            message=_in_short(self.message),
            error=_in_short(self.error),
            not_ready_reason=_in_short(self.not_ready_reason),
        )

    @property
    def size_bytes(self) -> int:
        """What it takes in memory and in a message, about."""
        return _ROW_BYTES + len(self.message) + len(self.error) + len(self.not_ready_reason)


def _in_short(text: str) -> str:
    """Return what a program may have said without what steers a terminal."""
    if not text.isprintable():
        words = _STEERING.sub("", text)
        text = " ".join("".join(one if one.isprintable() else " " for one in words).split())
    return f"{text[:LONGEST_TEXT]} ..." if len(text) > LONGEST_TEXT else text


class Task(Model, frozen=True):
    """One task. A stopped task never runs again: a new one takes its place.

    Writers: creation, `desired_state`, `desired_reason` and the restart fields the orchestrator; NEW to PENDING and
    `networks` (the task's addresses) the allocator; `node_id`, ASSIGNED and `pending_reason` (why it waits, in words)
    the scheduler; the status from ACCEPTED on the worker, through the dispatcher.

    A task has a `slot`, numbered from 1 on, or is `pinned_to` the one node that it is for. `iteration` is the run
    of a job that it belongs to.

    `volume_warning` is written by the scheduler when the slot has data on another node than the task's.

    `hold_until` is the wall time before which a restart delay keeps the task at desired READY. `restarts` counts
    restarts in a row, for the back-off; `attempts` those since `attempts_since`, for the policy's window.
    """

    id: str
    service_id: str
    spec_version: int
    slot: int
    node_id: str = ""
    version: int = 0
    created_at: float = 0.0
    desired_state: TaskState = TaskState.RUNNING
    desired_reason: str = ""
    pending_reason: str = ""
    hold_until: float = 0.0
    restarts: int = 0
    attempts: int = 0
    attempts_since: float = 0.0
    state: TaskState = TaskState.NEW
    status_at: float = 0.0
    message: str = ""
    error: str = ""
    exit_code: int | None = None
    pid: int = 0
    ready: bool = False
    ready_since: float = 0.0
    not_ready_reason: str = ""
    host_ports: tuple[HostPort, ...] = ()
    networks: tuple[NetworkAddress, ...] = ()
    pinned_to: str = ""
    iteration: int = 0
    closed_ports: tuple[TargetPort, ...] = ()
    volume_warning: str = ""

    @property
    def status(self) -> TaskStatus:
        """The flat status fields as one value."""
        return TaskStatus(
            state=self.state,
            at=self.status_at,
            message=self.message,
            error=self.error,
            exit_code=self.exit_code,
            pid=self.pid,
            ready=self.ready,
            ready_since=self.ready_since,
            not_ready_reason=self.not_ready_reason,
            host_ports=self.host_ports,
            closed_ports=self.closed_ports,
        )

    def with_status(self, status: TaskStatus) -> Self:
        """Return this task with `status` in place of its own."""
        return msgspec.structs.replace(
            self,
            state=status.state,
            status_at=status.at,
            message=status.message,
            error=status.error,
            exit_code=status.exit_code,
            pid=status.pid,
            ready=status.ready,
            ready_since=status.ready_since,
            not_ready_reason=status.not_ready_reason,
            host_ports=status.host_ports,
            closed_ports=status.closed_ports,
        )

    @property
    def service_version_id(self) -> str:
        return version_id(self.service_id, self.spec_version)

    @property
    def place(self) -> Place:
        """What the task holds for its service."""
        return Place(self.slot, self.pinned_to, self.iteration)

    @property
    def place_key(self) -> str:
        """What the store finds all tasks of its place by, of whichever run."""
        return f"{self.service_id}/{self.slot or self.pinned_to}"

    @property
    def is_wanted(self) -> bool:
        """Whether the task is to run (or to wait for its start) and has not stopped: it holds its place."""
        return self.desired_state <= TaskState.RUNNING and self.state <= TaskState.RUNNING

    @property
    def is_settled(self) -> bool:
        """Whether the task ended by itself and that was dealt with: if it has no successor, it will have none."""
        return self.desired_state > TaskState.RUNNING and not self.desired_reason

    @property
    def gave_way(self) -> bool:
        """Whether its node could not prepare it for now: it never ran, and may be tried on another one."""
        return self.state is TaskState.REJECTED and bool(self.not_ready_reason)

    @property
    def is_endpoint(self) -> bool:
        """Whether connections may be given to the task."""
        return self.ready and self.desired_state == TaskState.RUNNING and self.state == TaskState.RUNNING

    @property
    def is_discoverable(self) -> bool:
        """Whether names resolve to the task: it is ready, or only waits for a listener on a port."""
        running = self.desired_state == TaskState.RUNNING and self.state == TaskState.RUNNING
        return running and (self.ready or bool(self.closed_ports))

    @property
    def port_warning(self) -> str:
        """The warning for a task that became ready without listening on all its target ports; otherwise empty."""
        if not self.is_endpoint or not self.closed_ports:
            return ""
        shown = ", ".join(map(str, self.closed_ports[:_MAX_PORTS_SHOWN]))
        hidden = len(self.closed_ports) - _MAX_PORTS_SHOWN
        noun = "port" if len(self.closed_ports) == 1 else "ports"
        return f"warning: nothing listens on {noun} {shown}" + (f" and {hidden} more" if hidden > 0 else "")

    @property
    def warning(self) -> str:
        """What a user should know about a task that is not failing; usually empty."""
        return "; ".join(filter(None, (self.volume_warning, self.port_warning)))

    @property
    def occupies_node(self) -> bool:
        """Whether the task holds its node's resources: assigned and not yet known to have stopped."""
        return bool(self.node_id) and TaskState.ASSIGNED <= self.state <= TaskState.RUNNING

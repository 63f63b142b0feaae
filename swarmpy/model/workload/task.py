"""Tasks. A task is one attempt to run one replica. The struct is flat because there may be a million of them."""

import re
from typing import Final, Self

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.networking.endpoints import HostPort, TargetPort, Transport
from swarmpy.model.networking.network import NetworkAddress
from swarmpy.model.states import HealthAction, KeptFiles, TaskState
from swarmpy.model.workload.service import version_id
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.smoke_test import SmokeTestResult, compare_statuses, describe_previous
from swarmpy.reasons import Reason

MAX_STATUS_TEXT_LENGTH: Final = 2000
"""The maximum length of each status text, in characters."""

# The leader reads a task's properties dozens of times during its start. Python 3.11 takes longer to read a member from
# its enum class than to run the rest of such a property.
_ASSIGNED: Final = TaskState.ASSIGNED
_RUNNING: Final = TaskState.RUNNING

_ROW_BYTES: Final = 500
_MAX_PORTS_SHOWN: Final = 5
_OTHER_LISTENERS: Final = (Reason.LISTENS_ELSEWHERE, Reason.AWAITS_EXPOSED_PORT)
_ESCAPE_SEQUENCE: Final = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)|[@-Z\\^_])")
"""Terminal escape sequences: CSI (such as colors), OSC (titles and links) and single-character ones."""


class LocalRestarts(Model, frozen=True):
    """The restarts of a task that its node has made by itself, because it could not reach the managers.

    Times are Unix times of the node's clock.

    `count` is the number of restarts. `restarts`, `attempts` and `attempts_since` are the restart counters, as in
    `Task`. `crash_times` and `oom_times` list only the exits that led to these restarts. The remaining fields describe
    the last exit, like a final `TaskStatus`. See `swarmpy.model.workload.local_restart`.
    """

    count: int = 0
    restarts: int = 0
    attempts: int = 0
    attempts_since: float = 0.0
    crash_times: tuple[float, ...] = ()
    oom_times: tuple[float, ...] = ()
    state: TaskState = TaskState.FAILED
    exited_at: float = 0.0
    ready_since: float = 0.0
    exit_code: int | None = None
    error: str = ""
    reason: str = ""


class TaskStatus(Model, frozen=True):
    """A task's status as reported by its worker. Times are Unix timestamps.

    `at` is when the task entered its state. `exit_code` is None until known, and `-signal` after a signal. `ready`
    means that the task may receive connections. Otherwise `not_ready_reason` holds a check's output or the error that
    the node is retrying. A REJECTED task has a `not_ready_reason` if the node gave up on an error that may be
    transient.

    `closed_ports` are the target ports on which the task has not listened yet. A task with a health or readiness check
    reports closed ports only while it is ready. If its program listens elsewhere, `reason` is LISTENS_ELSEWHERE, and
    `message` says where. The reason is AWAITS_EXPOSED_PORT instead if the image exposes a closed port, since the
    program may still open that port. With AWAITS_LISTENER, only a missing listener keeps the task from being ready;
    see `PortHistory`.

    `reason` is the `Reason` value for `error` or `not_ready_reason`, if one applies. `oom_kills` counts the task's
    processes that the kernel has killed for lack of memory.

    `image_volumes` are the paths at which the task needs a named volume; they are stored with its service.
    `hidden_files` says which of its image's files a volume hides.
    `has_listened` means that a container has had a TCP listener on a non-loopback address. A container with target
    ports does not always report it. `is_initializing` means that a database is filling a new volume, and does not
    listen yet. `half_initialized` names the task's volumes on which a first start has failed.

    `http_status` is the task's last status in its smoke test, and `previous_http_status` the previous version's status
    for the same request. See `swarmpy.model.workload.smoke_test`.

    `local_restarts` is None unless the node has restarted the task in place.

    `listening_ports` are the TCP ports on which a container was last seen to listen on a non-loopback address. Until
    `has_listened` is set, the field holds the container's loopback ports instead.

    `health_action` is the node's decision about an unhealthy task. With `is_last_resort`, the task gets traffic only
    while no replica is healthy: either it is unhealthy, or its check cannot run. If it is still STARTING, that
    traffic comes only from other tasks. With the reason CHECK_PROGRAM_MISSING, `message` names the program and the fix.
    `missed_deadlines` counts the replica's consecutive starts that were stopped because they had not passed their
    check in time; a new task inherits it. See `swarmpy.model.workload.health_policy`.

    `kept_files` tells whether the container has files for the replica's next task. It is current when the task has
    stopped or is unhealthy. For any other running task, it may be a minute old.

    `primary_claim` is None without a primary check, and 0 unless that check says yes; `primary_output` is then its
    output. See `swarmpy.model.workload.primary`.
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
    reason: str = ""
    oom_kills: int = 0
    image_volumes: tuple[str, ...] = ()
    hidden_files: str = ""
    has_listened: bool = False
    is_initializing: bool = False
    half_initialized: tuple[str, ...] = ()
    http_status: int = 0
    previous_http_status: int = 0
    local_restarts: LocalRestarts | None = None
    listening_ports: tuple[int, ...] = ()
    health_action: HealthAction = HealthAction.FAIL
    is_last_resort: bool = False
    missed_deadlines: int = 0
    kept_files: KeptFiles = KeptFiles.NONE
    primary_claim: int | None = None
    primary_output: str = ""

    def in_short(self) -> Self:
        """Return the status with each text reduced to one printable line and truncated.

        The limit matters because every task's status is held in memory, in messages and in the Raft log.
        """
        history = self.local_restarts
        texts = self.message + self.error + self.not_ready_reason + self.hidden_files + self.primary_output
        texts += history.error if history else ""
        if len(texts) <= MAX_STATUS_TEXT_LENGTH and texts.isprintable():
            return self
        return msgspec.structs.replace(
            self,
            message=sanitize_text(self.message),
            error=sanitize_text(self.error),
            not_ready_reason=sanitize_text(self.not_ready_reason),
            hidden_files=sanitize_text(self.hidden_files),
            primary_output=sanitize_text(self.primary_output),
            local_restarts=history and msgspec.structs.replace(history, error=sanitize_text(history.error)),
        )

    @property
    def is_discoverable(self) -> bool:
        """Whether clients can find a running task with this status. See `Task.is_discoverable`."""
        may_serve = self.ready or self.is_last_resort or bool(self.primary_claim)
        return may_serve or bool(self.closed_ports) or self.reason == Reason.AWAITS_LISTENER

    @property
    def size_bytes(self) -> int:
        """The approximate size in memory and in a message."""
        history_bytes = _ROW_BYTES + len(self.local_restarts.error) if self.local_restarts else 0
        text_bytes = len(self.message) + len(self.error) + len(self.not_ready_reason) + len(self.primary_output)
        return _ROW_BYTES + text_bytes + history_bytes


def sanitize_text(text: str) -> str:
    """Strip escape sequences and control characters from program output, and truncate it."""
    if not text.isprintable():
        stripped = _ESCAPE_SEQUENCE.sub("", text)
        text = " ".join("".join(character if character.isprintable() else " " for character in stripped).split())
    return f"{text[:MAX_STATUS_TEXT_LENGTH]} ..." if len(text) > MAX_STATUS_TEXT_LENGTH else text


class Task(Model, frozen=True):
    """A stored task. A stopped task never runs again; a new task replaces it.

    A task either has a `slot`, numbered from 1, or is `pinned_to` a node. `iteration` is its job run. `hold_until` is
    the Unix time until which a restart delay keeps its desired state at READY. `restarts` counts consecutive restarts,
    for the backoff; `attempts` counts those since `attempts_since`, for the restart policy's window.

    The orchestrator creates the task and writes `desired_state`, `desired_reason` and the restart fields. The allocator
    moves it to PENDING and writes its addresses, `networks`. The scheduler moves it to ASSIGNED and writes `node_id`,
    `pending_reason` and, if the slot has data on another node, `volume_warning`. From ACCEPTED on, the worker writes
    the status through the dispatcher.

    The scheduler also writes `hostname`, the name that a replica with data keeps. The container has
    it unless its spec sets another. The task of a before-update hook only passes the name on.

    The API writes `accepts_data` when a user accepts half initialized volumes. When it removes a
    service that allows at most one copy, it sets `at_most_one` on the tasks that may still run.

    `status_reason` and `pending_causes` hold the `Reason` values behind the status and `pending_reason`.

    `total_restarts`, `crash_times` and `oom_times` are the history of the replica in this version.
    The orchestrator copies them from the task's predecessor, and the dispatcher appends the leader's time of each
    failure. See `swarmpy.model.workload.failures`. When the node reports `local_restarts`, the dispatcher adds them to
    this history and to the restart fields, so that the row looks like that of a replacement.

    The orchestrator sets `follows_unhealthy` if a health check has given the replica a new task, and none has been
    ready since. It also writes `continues`, the earlier task whose container's files this task gets if both are on one
    node, and `is_left_behind`, for a task that it stops while the task's node is down.

    The dispatcher writes `primary_rank` with each new `primary_claim`.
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
    status_reason: str = ""
    pending_causes: tuple[str, ...] = ()
    oom_kills: int = 0
    total_restarts: int = 0
    crash_times: tuple[float, ...] = ()
    oom_times: tuple[float, ...] = ()
    hostname: str = ""
    hidden_files: str = ""
    has_listened: bool = False
    is_initializing: bool = False
    half_initialized: tuple[str, ...] = ()
    accepts_data: bool = False
    http_status: int = 0
    previous_http_status: int = 0
    local_restarts: LocalRestarts | None = None
    at_most_one: bool = False
    listening_ports: tuple[int, ...] = ()
    health_action: HealthAction = HealthAction.FAIL
    is_last_resort: bool = False
    missed_deadlines: int = 0
    follows_unhealthy: bool = False
    kept_files: KeptFiles = KeptFiles.NONE
    shared_database: str = ""  # only in rows that 0.9.0 has stored
    continues: str = ""
    is_left_behind: bool = False
    primary_claim: int | None = None
    primary_output: str = ""
    primary_rank: int = 0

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
            reason=self.status_reason,
            oom_kills=self.oom_kills,
            hidden_files=self.hidden_files,
            has_listened=self.has_listened,
            is_initializing=self.is_initializing,
            half_initialized=self.half_initialized,
            http_status=self.http_status,
            previous_http_status=self.previous_http_status,
            local_restarts=self.local_restarts,
            listening_ports=self.listening_ports,
            health_action=self.health_action,
            is_last_resort=self.is_last_resort,
            missed_deadlines=self.missed_deadlines,
            kept_files=self.kept_files,
            primary_claim=self.primary_claim,
            primary_output=self.primary_output,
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
            status_reason=status.reason,
            oom_kills=status.oom_kills,
            hidden_files=status.hidden_files,
            has_listened=status.has_listened,
            is_initializing=status.is_initializing,
            half_initialized=status.half_initialized,
            http_status=status.http_status,
            previous_http_status=status.previous_http_status,
            local_restarts=status.local_restarts,
            listening_ports=status.listening_ports,
            health_action=status.health_action,
            is_last_resort=status.is_last_resort,
            missed_deadlines=status.missed_deadlines,
            kept_files=status.kept_files,
            primary_claim=status.primary_claim,
            primary_output=status.primary_output,
        )

    @property
    def previous_run(self) -> Self | None:
        """The task's run before its last in-place restart, represented as a `Task` that has exited and was replaced."""
        if (last := self.local_restarts) is None:
            return None
        ended = TaskStatus(
            state=last.state,
            at=last.exited_at,
            error=last.error,
            exit_code=last.exit_code,
            ready_since=last.ready_since,
            reason=last.reason,
            has_listened=self.has_listened,
        )
        return msgspec.structs.replace(
            self.with_status(ended),
            desired_state=TaskState.SHUTDOWN,
            desired_reason="",
            restarts=max(0, last.restarts - 1),
            attempts=max(0, last.attempts - 1),
        )

    @property
    def service_version_id(self) -> str:
        return version_id(self.service_id, self.spec_version)

    @property
    def slot_id(self) -> SlotId:
        """The task's position in its service: its replica slot or, for a global service, its node."""
        return SlotId(self.slot, self.pinned_to, self.iteration)

    @property
    def slot_key(self) -> str:
        """The store's index key for all tasks of the same slot or node, across job runs."""
        return f"{self.service_id}/{self.slot or self.pinned_to}"

    @property
    def is_wanted(self) -> bool:
        """Whether the task is desired to run (or to wait for its start) and has not stopped."""
        return self.desired_state <= _RUNNING and self.state <= _RUNNING

    @property
    def is_settled(self) -> bool:
        """Whether the task exited by itself and the orchestrator has already decided whether to replace it."""
        return self.desired_state > _RUNNING and not self.desired_reason

    @property
    def was_rejected_transiently(self) -> bool:
        """Whether the task was rejected for a possibly transient error, so that another node may be tried."""
        return self.state is TaskState.REJECTED and bool(self.not_ready_reason)

    @property
    def has_program_fault(self) -> bool:
        """Whether the task did not start, or has no node, because a node's program is missing or broken."""
        return self.status_reason == Reason.PROGRAM_FAULT or (
            not self.node_id and Reason.PROGRAM_FAULT in self.pending_causes
        )

    @property
    def awaits_program(self) -> bool:
        """Whether a missing or broken program on a node blocks the task, and the task has not been replaced yet."""
        return self.has_program_fault and self.desired_state <= _RUNNING

    @property
    def is_endpoint(self) -> bool:
        """Whether the task may receive connections."""
        return self.ready and self.desired_state == _RUNNING and self.state == _RUNNING

    @property
    def claims_primary(self) -> bool:
        """Whether the task is running, is meant to, and passes its primary check. A later claim may outrank it."""
        return bool(self.primary_claim) and self.desired_state == _RUNNING and self.state == _RUNNING

    @property
    def is_unhealthy(self) -> bool:
        """Whether the task keeps running although it fails its health check."""
        return self.health_action in (HealthAction.REPLACE, HealthAction.KEEP) and self.is_wanted

    @property
    def may_be_serving(self) -> bool:
        """Whether the task is ready, or may get traffic without passing its check, as a busy database does."""
        has_started = self.is_unhealthy or (self.state == _RUNNING and self.is_wanted)
        return self.is_endpoint or self.claims_primary or (has_started and self.is_last_resort)

    @property
    def lacks_check_program(self) -> bool:
        """Whether the task keeps running without the program of its health check, and no longer waits for it."""
        return self.status_reason == Reason.CHECK_PROGRAM_MISSING and self.is_wanted

    @property
    def may_have_run(self) -> bool:
        """Whether the task has started, or may have started although its node has not reported that yet."""
        is_held = self.desired_state is TaskState.READY and self.state < TaskState.STARTING
        is_failing_to_prepare = self.state is TaskState.PREPARING and bool(self.not_ready_reason)
        return bool(self.node_id) and not (is_held or is_failing_to_prepare or self.state is TaskState.REJECTED)

    @property
    def awaits_healthy_successor(self) -> bool:
        """Whether the task is unhealthy, and must stop once a successor is healthy."""
        return self.health_action is HealthAction.REPLACE and self.is_wanted

    @property
    def may_need_successor(self) -> bool:
        """Whether the task keeps running, but may be replaced because it fails its health check or its smoke test."""
        return self.awaits_healthy_successor or (self.status_reason == Reason.SMOKE_TEST_FAILED and self.is_wanted)

    @property
    def is_healing(self) -> bool:
        """Whether a health check is the reason why the task stops, or why it has started and is not ready yet."""
        is_replaced = self.health_action is HealthAction.RESTART
        return is_replaced or (self.follows_unhealthy and not self.ready_since and not self.health_action)

    @property
    def is_discoverable(self) -> bool:
        """Whether DNS resolves to the task: it is ready, waits only for its ports, or is a last resort or primary."""
        running = self.desired_state == _RUNNING and self.state == _RUNNING
        may_serve = self.ready or self.is_last_resort or bool(self.primary_claim)
        return running and (may_serve or bool(self.closed_ports) or self.awaits_listener)

    @property
    def awaits_listener(self) -> bool:
        """Whether the task would be ready if it listened where it is expected to. Its node limits that wait."""
        return self.status_reason == Reason.AWAITS_LISTENER

    @property
    def serves_no_port(self) -> bool:
        """Whether the task has TCP ports, and became ready without listening on any of its ports."""
        if not self.closed_ports or not self.is_endpoint:
            return False
        ports = {port.target_port for port in self.host_ports}
        return any(port.transport is Transport.TCP for port in ports) and ports.issubset(self.closed_ports)

    @property
    def port_problem(self) -> str:
        """A message that names the ports on which a ready task does not listen, and where it listens instead; or ""."""
        if not self.is_endpoint or not self.closed_ports:
            return ""
        shown = ", ".join(map(str, self.closed_ports[:_MAX_PORTS_SHOWN]))
        hidden = len(self.closed_ports) - _MAX_PORTS_SHOWN
        noun = "port" if len(self.closed_ports) == 1 else "ports"
        elsewhere = f"; {self.message}" if self.status_reason in _OTHER_LISTENERS else ""
        return f"nothing listens on {noun} {shown}" + (f" and {hidden} more" if hidden > 0 else "") + elsewhere

    def describe_unserved_ports(self) -> str:
        """Return the cause and the fix for a task that listens on none of its ports.

        The text starts with `serves none of its ports`, so the caller must put the sentence's subject before it.
        """
        is_elsewhere = self.status_reason in _OTHER_LISTENERS
        cause = (self.message if self.ready else self.not_ready_reason) if is_elsewhere else "nothing listens there"
        ports = ", ".join(map(str, self.closed_ports))
        return f"serves none of its ports ({ports}): {cause}; if the port is wrong, correct or remove it"

    @property
    def port_warning(self) -> str:
        """`port_problem` as a warning."""
        return self.port_problem and f"warning: {self.port_problem}"

    @property
    def health_warning(self) -> str:
        """A warning if the task is ready, but its health check cannot run; otherwise ""."""
        return f"warning: {self.message}" if self.is_endpoint and self.is_last_resort else ""

    @property
    def smoke_test_warning(self) -> str:
        """A warning if the task became ready although its smoke test got a bad status; otherwise ""."""
        previous, status = self.previous_http_status, self.http_status
        if not self.is_endpoint or compare_statuses(previous, status, has_check=True) is SmokeTestResult.PASS:
            return ""
        response = f"status {status}" if status > 0 else "no response"
        return f"its smoke test got {response}{describe_previous(previous, status)}"

    @property
    def readiness_problem(self) -> str:
        """Why the task does not serve all of its ports yet, as far as that is known."""
        return self.not_ready_reason or self.pending_reason or self.port_problem

    @property
    def exit_reason(self) -> str:
        """Why a task that was meant to keep running has ended by itself."""
        return self.error or "exited with code 0, but a service's command must keep running"

    @property
    def data_warning(self) -> str:
        """A warning about volume data or image files that the task cannot see; empty if there are none."""
        return "; ".join(filter(None, (self.volume_warning, self.hidden_files if self.is_wanted else "")))

    @property
    def warning(self) -> str:
        """What a user should know about a task that is not failing; usually empty."""
        return "; ".join(filter(None, (self.data_warning, self.health_warning, self.port_warning)))

    @property
    def occupies_node(self) -> bool:
        """Whether the task holds its node's resources: assigned and not yet known to have stopped."""
        return bool(self.node_id) and _ASSIGNED <= self.state <= _RUNNING

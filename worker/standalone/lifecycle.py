"""State transitions of a container's record on start, status update and exit, and its restart policy. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from swarmpy.model.networking.endpoints import HostPort, Transport
from swarmpy.model.spec.container import ContainerConfig, PortBinding, RestartKind, RestartRule
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import ServiceVersion, version_id
from swarmpy.model.workload.task import TaskStatus
from swarmpy.reasons import Reason
from swarmpy.util.backoff import exponential_s
from swarmpy.util.units import is_whole_number
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.standalone.record import ContainerRecord

EXIT_UNKNOWN: Final = 255
EXIT_NOT_FOUND: Final = 127
EXIT_NOT_EXECUTABLE: Final = 126
EXIT_NOT_STARTED: Final = 128
UNLIMITED_GRACE_S: Final = 1e9
_TRANSPORTS: Final = {"tcp": Transport.TCP, "udp": Transport.UDP}
_START_CODES: Final = {
    Reason.COMMAND_NOT_FOUND: EXIT_NOT_FOUND,
    Reason.INTERPRETER_NOT_FOUND: EXIT_NOT_FOUND,
    Reason.COMMAND_NOT_EXECUTABLE: EXIT_NOT_EXECUTABLE,
    Reason.EXEC_FORMAT: EXIT_NOT_EXECUTABLE,
}

STABLE_RUN_S: Final = 10.0
"""A run that lasts this long resets the count of consecutive restarts."""
_MIN_DELAY_S: Final = 1.0
_MAX_DELAY_S: Final = 30.0


def with_next_run(record: ContainerRecord, *, by_user: bool) -> ContainerRecord:
    """Return the container's record with its run number (the count of its starts) advanced for another start."""
    counters = {"restarts": 0, "in_a_row": 0} if by_user else {"restarts": record.restarts + 1}
    return msgspec.structs.replace(
        record,
        run=record.run + 1,
        wanted=True,
        starts_again=False,
        by_hand=False,
        paused=False,
        next_run_at=0.0,
        error="",
        error_reason="",
        oom_killed=False,
        **counters,
    )


def apply_status(record: ContainerRecord, status: TaskStatus, now: float) -> ContainerRecord:
    """Return the record updated with the task runner's status, or the same object if nothing changed.

    Args:
        now: Unix time, from which the restart delay is counted.
    """
    if not record.is_live:
        return record
    if status.pid and record.started_run < record.run:
        record = msgspec.structs.replace(
            record,
            started_run=record.run,
            pid=status.pid,
            started_at=status.at,
            ports=effective_bindings(record.bindings, status.host_ports),
        )
    return _apply_exit(record, status, now) if status.state.is_stopped else record


def _apply_exit(record: ContainerRecord, status: TaskStatus, now: float) -> ContainerRecord:
    started = record.started_run == record.run
    reason = Reason.parse(status.reason)
    code = (
        status.exit_code if status.exit_code is not None else EXIT_UNKNOWN if started else start_error_exit_code(reason)
    )
    normal_exit = started and status.exit_code is not None
    was_stable = started and status.at - record.started_at >= STABLE_RUN_S
    consecutive_restarts = 0 if was_stable or record.starts_again else record.in_a_row
    first = not started and not record.restarts  # if a user's start fails, report that instead of retrying
    again = record.starts_again or (
        record.wanted
        and not first
        and should_restart(record.config.restart, exit_code=code, by_hand=record.by_hand, in_a_row=consecutive_restarts)
    )
    return msgspec.structs.replace(
        record,
        ended_run=record.run,
        pid=0,
        ports=(),
        paused=False,
        finished_at=status.at if started else record.finished_at,
        exit_code=code,
        error="" if normal_exit else status.error,
        error_reason="" if normal_exit else status.reason,
        oom_killed=reason is Reason.OUT_OF_MEMORY,
        wanted=again,
        in_a_row=consecutive_restarts + 1 if again else consecutive_restarts,
        next_run_at=now + backoff_s(consecutive_restarts) if again else 0.0,
    )


def start_error_exit_code(reason: Reason, default: int = EXIT_NOT_STARTED) -> int:
    """Map the reason of a start error to an exit code, following shell and Docker conventions.

    Args:
        default: the code for all other reasons.
    """
    return _START_CODES.get(reason, default)


def effective_bindings(bindings: tuple[PortBinding, ...], ports: tuple[HostPort, ...]) -> tuple[PortBinding, ...]:
    """Return the bindings with their allocated host ports filled in."""
    pairs = zip(bindings, ports, strict=False)
    return tuple(msgspec.structs.replace(binding, port=port.port, last=0) for binding, port in pairs)


def port_bindings(config: ContainerConfig, exposed: tuple[tuple[int, Transport], ...]) -> tuple[PortBinding, ...]:
    """Return a container's port bindings. With `publish_all`, include the ports that its image exposes.

    Args:
        exposed: port number and protocol of each exposed port.
    """
    bound = {(binding.target, binding.transport) for binding in config.ports}
    rest = [PortBinding(target=t, transport=p) for t, p in exposed if config.publish_all and (t, p) not in bound]
    return (*config.ports, *rest)


def parse_exposed_ports(texts: Iterable[str]) -> tuple[tuple[int, Transport], ...]:
    """Parse exposed ports such as `80/tcp` into port number and protocol, skipping unsupported entries."""
    pairs = (text.partition("/") for text in texts)
    return tuple(
        (int(number), _TRANSPORTS[protocol or "tcp"])
        for number, _, protocol in pairs
        if is_whole_number(number) and (protocol or "tcp") in _TRANSPORTS
    )


def to_assignment(
    record: ContainerRecord, *, stop: bool = False, grace_s: float | None = None, stop_signal: str = ""
) -> Assignment:
    """Return a container's current run as an `Assignment` for the task runner.

    Args:
        stop: whether the run should stop.
        grace_s: time from the stop signal to SIGKILL. None uses the container's; a negative value waits forever.
        stop_signal: overrides the container's stop signal.
    """
    task = record.config.task
    container = task.container
    if grace_s is None:
        grace_s = container.stop_grace_period_s
    container = msgspec.structs.replace(container, stop_grace_period_s=grace_s if grace_s >= 0 else UNLIMITED_GRACE_S)
    if stop_signal:
        container = msgspec.structs.replace(container, stop_signal=stop_signal)
    version = ServiceVersion(
        id=version_id(record.id, 1),
        service_id="",
        number=1,
        name=record.name,
        task=msgspec.structs.replace(task, container=container),
    )
    return Assignment(
        id=record.id,
        service_id="",
        slot=0,
        version=version,
        desired_state=TaskState.SHUTDOWN if stop else TaskState.RUNNING,
        desired_reason="stopped by its user" if stop else "",
        row_state=TaskState.RUNNING if record.is_running else TaskState.ASSIGNED,
        local=True,
        run=record.run,
        networks=record.networks,
        bindings=record.bindings,
        stdin=record.config.open_stdin,
        host_config=record.config.host_config,
    )


def should_restart(rule: RestartRule, *, exit_code: int, by_hand: bool, in_a_row: int) -> bool:
    """Return whether the restart policy restarts a container that has exited.

    Args:
        by_hand: whether the user stopped it.
        in_a_row: restarts since the last run of at least `STABLE_RUN_S`.
    """
    if by_hand:
        return False
    match rule.kind:
        case RestartKind.NO:
            return False
        case RestartKind.ON_FAILURE:
            return exit_code != 0 and (not rule.most or in_a_row < rule.most)
        case RestartKind.ALWAYS | RestartKind.UNLESS_STOPPED:
            return True


def should_start_with_node(rule: RestartRule, *, exit_code: int, by_hand: bool, in_a_row: int) -> bool:
    """Return whether a stopped container is started when the node restarts.

    With ALWAYS it is started even if the user stopped it; that is the difference from UNLESS_STOPPED.
    """
    if rule.kind is RestartKind.ALWAYS:
        return True
    return should_restart(rule, exit_code=exit_code, by_hand=by_hand, in_a_row=in_a_row)


def time_until_restart_s(next_run_at: float, now: float) -> float:
    """Return the seconds until the Unix time `next_run_at`, capped in case the clock was set back."""
    return min(_MAX_DELAY_S, max(0.0, next_run_at - now))


def retry_delay_s(overdue_s: float) -> float:
    """Return the delay before retrying a restart that could not begin: as long as it is overdue, but 1 to 30 s."""
    return min(_MAX_DELAY_S, max(_MIN_DELAY_S, overdue_s))


def backoff_s(consecutive_restarts: int) -> float:
    """Return the backoff in seconds after `consecutive_restarts` consecutive restarts: 0, 1, 2, 4, ... up to 30."""
    return (
        exponential_s(consecutive_restarts - 1, base_s=_MIN_DELAY_S, cap_s=_MAX_DELAY_S)
        if consecutive_restarts
        else 0.0
    )

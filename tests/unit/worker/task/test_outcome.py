from __future__ import annotations

import signal

import pytest

from swarmpy.errors import SwarmError, invalid
from swarmpy.model.states import TaskState
from swarmpy.worker.executor.protocol import TaskExitResult, signal_name, signal_number
from swarmpy.worker.task.outcome import outcome_from_error, outcome_from_exit


def end(code: int | None, **more: object) -> TaskExitResult:
    return TaskExitResult(code, 1.0, **more)  # type: ignore[arg-type]  # keywords of the tests below


@pytest.mark.parametrize(
    ("ended", "stopping", "unhealthy", "state", "error"),
    [
        (end(0), False, "", TaskState.COMPLETE, ""),
        (end(0), True, "", TaskState.SHUTDOWN, ""),
        (end(2), False, "", TaskState.FAILED, "exited with code 2"),
        (end(2, last_output="boom\n"), False, "", TaskState.FAILED, "exited with code 2: boom"),
        (end(2), True, "", TaskState.SHUTDOWN, ""),
        (end(-9), False, "", TaskState.FAILED, "killed by signal 9 (SIGKILL)"),
        (end(-9, last_output="Server 1.2"), False, "", TaskState.FAILED, "killed by signal 9 (SIGKILL)"),
        (end(137, by_signal=True, last_output="v1"), False, "", TaskState.FAILED, "exited with code 137 (SIGKILL)"),
        (end(-6, last_output="boom"), False, "", TaskState.FAILED, "killed by signal 6 (SIGABRT): boom"),
        (end(-15), True, "no answer", TaskState.FAILED, "unhealthy: no answer"),
        (end(None, problem="gone"), False, "", TaskState.FAILED, "gone"),
        (end(None, problem="gone"), True, "", TaskState.SHUTDOWN, ""),
        (end(-9, oom_limit_bytes=1 << 26), True, "", TaskState.FAILED, "out of memory: killed at limit 64 MiB"),
        (end(0, oom_limit_bytes=1 << 26), False, "", TaskState.COMPLETE, ""),
        (None, True, "", TaskState.SHUTDOWN, ""),
    ],
)
def test_exit_determines_final_state_and_error(
    ended: TaskExitResult | None, stopping: bool, unhealthy: str, state: TaskState, error: str
) -> None:
    outcome = outcome_from_exit(ended=ended, stopping=stopping, unhealthy=unhealthy, reason="")
    assert (outcome.state, outcome.error) == (state, error)


@pytest.mark.parametrize(
    ("said", "hint"),
    [
        ("python3: can't open file '/w/app.py': [Errno 2] No such file or directory", True),
        ("sh: 0: cannot open app.py: No such file", True),
        ("Error: Unable to access jarfile app.py", True),
        ("app.py, line 3: KeyError: 'PORT'", False),
        ("No such file or directory: '/etc/app.conf'", False),
    ],
)
def test_missing_relative_script_suggests_workdir(said: str, hint: bool) -> None:
    ended = end(2, last_output=said)
    command = ("python3", "-u", "app.py", "/etc/app.conf")
    outcome = outcome_from_exit(ended=ended, stopping=False, unhealthy="", reason="", relative=command)
    expected = f"exited with code 2: {said}"
    assert outcome.error == (
        f"{expected}; use --workdir to set the directory that contains app.py" if hint else expected
    )
    assert outcome_from_exit(ended=ended, stopping=False, unhealthy="", reason="").error == expected


def test_port_conflict_suggests_the_port_variable() -> None:
    ended = end(1, last_output="OSError: [Errno 98] Address already in use")
    outcome = outcome_from_exit(ended=ended, stopping=False, unhealthy="", reason="", port=20116)
    assert outcome.error == (
        "exited with code 1: OSError: [Errno 98] Address already in use; make it listen on $PORT (20116)"
    )
    assert "$PORT" not in outcome_from_exit(ended=ended, stopping=False, unhealthy="", reason="").error


def test_message_includes_the_managers_reason() -> None:
    assert (
        outcome_from_exit(ended=end(0), stopping=True, unhealthy="", reason="scaled down").message
        == "stopped: scaled down"
    )
    outcome = outcome_from_exit(ended=None, stopping=True, unhealthy="", reason="updated")
    assert outcome.message == "stopped: updated before it was started"


def test_a_fatal_error_rejects_before_the_start_and_fails_after() -> None:
    assert outcome_from_error(invalid("no"), TaskState.READY).state is TaskState.REJECTED
    assert outcome_from_error(invalid("no"), TaskState.STARTING).state is TaskState.FAILED


def test_signals_are_parsed_by_name_or_number() -> None:
    assert signal_number("") == signal.SIGTERM
    assert signal_number("SIGINT") == signal_number("int") == signal_number("2") == signal.SIGINT
    for nonsense in ("SIGNO", "0", "99", "-1"):
        with pytest.raises(SwarmError, match="unknown signal"):
            signal_number(nonsense)
    assert (signal_name(9), signal_name(70)) == ("SIGKILL", "signal 70")


def test_real_time_signal_names_are_supported() -> None:
    for text, number in (("SIGRTMIN+3", 37), ("rtmin+15", 49), ("RTMAX-14", 50), ("SIGRTMAX", 64), ("SIGRTMIN", 34)):
        assert signal_number(text) == number
        assert signal_name(number) == f"SIG{text.upper().removeprefix('SIG')}"
    with pytest.raises(SwarmError, match="unknown signal 'SIGRTMIN\\+16'"):
        signal_number("SIGRTMIN+16")

"""`swarmpy system shutdown`, with a fake systemctl and a supervisor that records its requests."""

from __future__ import annotations

import io
import json
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from swarmpy.cli.main import run
from swarmpy.cli.session import Session
from swarmpy.linux.systemd import is_machine_shutting_down
from tests.unit.swarmpy.cli.conftest import Shell


@pytest.mark.parametrize(("said", "expected"), [("stopping", True), ("running", False), ("degraded", False)])
def test_machine_shutdown_is_detected_through_systemd(tmp_path: Path, said: str, expected: bool) -> None:
    systemctl = tmp_path / "systemctl"
    systemctl.write_text(f"#!/bin/sh\necho {said}\nexit 1\n")
    systemctl.chmod(0o755)
    assert is_machine_shutting_down({"PATH": str(tmp_path)}) is expected


def test_no_machine_shutdown_is_detected_without_systemd(tmp_path: Path) -> None:
    assert not is_machine_shutting_down({"PATH": str(tmp_path)})


def test_tasks_are_stopped_before_the_node(manager: Shell) -> None:
    with supervisor_of(manager.state_dir) as told:
        done = manager("swarmpy system shutdown")
    assert done.status == 0
    assert "web.2.stubborn did not stop in time" in done.err
    assert told == [{"op": "shutdown", "tasks": True}]


def test_state_directory_is_read_from_the_systemd_main_process(manager: Shell, tmp_path: Path) -> None:
    """`SWARMPYD_OPTIONS="--state-dir /data/swarmpy"` is for swarmpyd alone: systemd tells `ExecStop=` its pid."""
    systemctl = tmp_path / "systemctl"
    systemctl.write_text("#!/bin/sh\necho stopping\nexit 1\n")
    systemctl.chmod(0o755)
    swarmpyd = ["sh", "-c", "read -r _", "lean.py", f"--state-dir={manager.state_dir}", "--addr=192.0.2.1"]
    with subprocess.Popen(swarmpyd, stdin=subprocess.PIPE) as service, supervisor_of(manager.state_dir) as told:
        environ = {"PATH": str(tmp_path), "MAINPID": str(service.pid)}
        session = Session(out=io.StringIO(), err=io.StringIO(), environ=environ)
        status = run(["system", "shutdown", "--only-with-machine"], session)
        service.communicate()
    assert status == 0
    assert told == [{"op": "shutdown", "tasks": True}]


@contextmanager
def supervisor_of(state_dir: Path) -> Iterator[list[object]]:
    """Answer one request in the place of the node's supervisor, and note it."""
    told: list[object] = []
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(state_dir / "run" / "supervisor.sock"))
        listener.listen(1)
        listener.settimeout(10)

        def serve() -> None:
            connection, _ = listener.accept()
            with connection, connection.makefile("rw") as lines:
                told.append(json.loads(lines.readline()))
                lines.write('{"ok": true}\n')

        supervisor = threading.Thread(target=serve)
        supervisor.start()
        yield told
        supervisor.join()


def test_systemd_unit_does_not_restart_after_shutdown() -> None:
    unit = (Path(__file__).parents[5] / "scripts" / "systemd" / "swarmpyd.service").read_text()
    assert "\nRestart=on-failure\n" in unit  # it ends with status 0 then


def test_systemd_unit_has_no_start_timeout() -> None:
    """It would begin anew each time, and never get there: a busy machine, or a manager with a long log."""
    unit = (Path(__file__).parents[5] / "scripts" / "systemd" / "swarmpyd.service").read_text()
    assert "\nTimeoutStartSec=infinity\n" in unit

"""Tests of the watchdog of a trial, with a scripted supervisor."""

from __future__ import annotations

import json
import os
import signal
import socketserver
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.daemon.client import socket_path
from swarmpy.daemon.installation import FAILURE_RECORD, Installation
from swarmpy.daemon.watchdog import Watchdog
from swarmpy.linux import syscalls

TIMED_OUT = "the managers did not find it ready within 0 s"


class Trial:
    """A trial of the release `new`. Its swarmpyd is an idle process, and this object responds in its place."""

    def __init__(self, directory: Path, daemon: subprocess.Popen[bytes]) -> None:
        (directory / "run").mkdir()
        (directory / "current").symlink_to("releases/old")
        self.installation = Installation(str(directory), "old")
        self.installation.begin_trial("new")
        self.directory, self.daemon = directory, daemon
        self.status: object = {"ok": True, "release": "new", "processes": {}}
        self.exits_on_request = True

    def respond(self, op: str) -> bytes:
        if op == "status":
            return self.status if isinstance(self.status, bytes) else json.dumps(self.status).encode()
        if self.exits_on_request:
            self.daemon.terminate()
        return json.dumps({"ok": self.exits_on_request}).encode()

    def watch(self, timeout_s: float = 0.0) -> str:
        """Run the watchdog, and return the failure that it has recorded."""
        pidfd = syscalls.pidfd_open(self.daemon.pid)
        try:
            Watchdog(self.installation, self.directory, "new", pidfd).run(timeout_s)
        finally:
            os.close(pidfd)
        record = self.directory / "run" / FAILURE_RECORD
        return record.read_text() if record.exists() else ""

    def exit_status(self) -> int:
        """Return 0 if swarmpyd was left alone, and otherwise the negated signal that it got."""
        self.daemon.communicate()
        return self.daemon.returncode


@pytest.fixture
def trial() -> Iterator[Trial]:
    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            if line := self.rfile.readline():
                self.wfile.write(found.respond(json.loads(line)["op"]) + b"\n")

    idle = [sys.executable, "-S", "-c", "import sys; sys.stdin.read()"]
    with tempfile.TemporaryDirectory() as directory, subprocess.Popen(idle, stdin=subprocess.PIPE) as daemon:
        found = Trial(Path(directory), daemon)
        with socketserver.UnixStreamServer(str(socket_path(directory)), Handler) as server:
            threading.Thread(target=server.serve_forever, args=(0.01,)).start()
            yield found
            server.shutdown()


def test_confirmed_trial_is_left_alone(trial: Trial) -> None:
    trial.installation.confirm_trial()
    assert (trial.watch(), trial.exit_status(), trial.installation.current) == ("", 0, "new")


def test_failed_process_ends_the_trial_and_a_late_confirmation_has_no_effect(trial: Trial) -> None:
    trial.status = {"ok": True, "release": "new", "processes": {"worker": {"state": "failed", "error": "no disk"}}}
    assert trial.watch(timeout_s=60.0) == "its worker process failed (no disk)"
    trial.installation.confirm_trial()
    assert (trial.exit_status(), trial.installation.current) == (-signal.SIGTERM, "old")


@pytest.mark.parametrize(
    "status",
    [
        {"ok": True},
        {"ok": True, "release": "new", "processes": ["worker"]},
        {"ok": True, "release": "new", "processes": {"worker": "running"}},
        {"ok": True, "release": "new", "processes": {"worker": {"restarts": None}}},
        ["ok"],
        b"not JSON",
    ],
    ids=str,
)
def test_timeout_ends_the_trial_of_a_release_with_an_unknown_status(trial: Trial, status: object) -> None:
    trial.status = status
    assert (trial.watch(), trial.exit_status(), trial.installation.trial) == (TIMED_OUT, -signal.SIGTERM, "")


@pytest.mark.parametrize(
    "stopping", [{}, {"stopping": True, "restarting": True}], ids=["running", "stuck in the switch"]
)
def test_swarmpyd_that_refuses_to_exit_is_killed(trial: Trial, stopping: dict[str, bool]) -> None:
    trial.status, trial.exits_on_request = {"ok": True, **stopping}, False
    assert (trial.watch(), trial.exit_status()) == (TIMED_OUT, -signal.SIGKILL)


def test_shutdown_ends_the_trial_and_may_take_as_long_as_it_needs(trial: Trial) -> None:
    trial.status = {"ok": True, "release": "new", "stopping": True, "restarting": False}
    trial.exits_on_request = False
    assert (trial.watch(), trial.exit_status(), trial.installation.trial) == ("swarmpyd was stopped", 0, "")

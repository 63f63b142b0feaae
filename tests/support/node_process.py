"""A real swarmpyd in a temporary directory, with a fake worker, data plane and manager."""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import sys
import tempfile
import uuid
from pathlib import Path
from types import TracebackType
from typing import Any, Self, TypeVar

from scripts.cluster import blocking_until
from scripts.cluster.forks import ForkedProcess
from scripts.cluster.processes import is_running
from swarmpy.daemon.client import SupervisorClient, socket_path
from swarmpy.errors import SwarmError
from swarmpy.linux import proc

MARK = "SWARMPY_TEST_MARK"
TIMEOUT_S = 60.0
# The shell absorbs the options passed to children, which `sleep` would reject.
FAKE = ["/bin/sh", "-c", "exec sleep 1000"]

T = TypeVar("T")


class JsonLinesClient:
    """A blocking client for JSON-lines protocols, such as the task host's."""

    def __init__(self, path: Path) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(TIMEOUT_S)
        try:
            self.sock.connect(str(path))
        except OSError:
            self.sock.close()
            raise
        self._read = self.sock.makefile("rb")

    def send(self, **request: object) -> None:
        self.sock.sendall(json.dumps(request).encode() + b"\n")

    def receive(self) -> dict[str, Any]:
        line = self._read.readline()
        assert line, "the other side has closed the connection"
        result = json.loads(line)
        assert isinstance(result, dict)
        return result

    def call(self, **request: object) -> dict[str, Any]:
        self.send(**request)
        return self.receive()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._read.close()
        self.sock.close()


class NodeProcess:
    """A swarmpyd, started by `start`. Leaving the context kills all marked processes and removes the directory."""

    def __init__(self, *options: str, **processes: list[str]) -> None:
        # Not pytest's directory: its path may be too long for a UNIX socket.
        self.directory = Path(tempfile.mkdtemp(prefix="swarmpy-"))
        self.state = self.directory / "state"
        self.mark = uuid.uuid4().hex
        self.options = options
        self.environment = {**os.environ, MARK: self.mark}
        self.daemon: ForkedProcess | None = None
        self._table = self.directory / "processes.json"
        self._table.write_text(json.dumps({"worker": FAKE, "dataplane": FAKE, "manager": FAKE, **processes}))

    def command(self) -> list[str]:
        options = ["--state-dir", str(self.state), "--addr", "127.0.0.1", "--processes", str(self._table)]
        return [sys.executable, "-m", "swarmpy.daemon", *options, *self.options]

    def start(self) -> Self:
        """Start swarmpyd, and wait until it and the task host respond."""
        with (self.directory / "log").open("ab") as log, Path(os.devnull).open("r+b") as null:
            streams = (null.fileno(), null.fileno(), log.fileno())
            self.daemon = ForkedProcess(self.command(), self.environment, streams)
        blocking_until(self._has_started, what="swarmpyd answers")
        return self

    def _has_started(self) -> bool:
        assert self.daemon is not None
        assert self.daemon.poll() is None, (self.directory / "log").read_text()
        return self.is_responding(self.daemon.pid)

    def is_responding(self, supervisor_pid: int) -> bool:
        try:
            with self.supervisor() as client:
                if client.status()["pid"] != supervisor_pid:
                    return False
            with self.taskhost() as lines:
                return bool(lines.call(op="list")["ok"])
        except (SwarmError, OSError, AssertionError):
            return False

    def supervisor(self) -> SupervisorClient:
        return SupervisorClient(socket_path(self.state))

    def taskhost(self) -> JsonLinesClient:
        return JsonLinesClient(self.state / "run" / "taskhost.sock")

    def process(self, name: str) -> dict[str, Any]:
        with self.supervisor() as client:
            process = client.status()["processes"][name]
            assert isinstance(process, dict)
            return process

    def pid(self, name: str) -> int:
        if name == "supervisor":
            assert self.daemon is not None
            return self.daemon.pid
        # Read the pid file, so that this also works without a supervisor.
        return int(json.loads((self.state / "run" / f"{name}.pid").read_text())["pid"])

    def kill(self, name: str) -> None:
        """Kill one process with SIGKILL, and wait for it to exit."""
        pid = self.pid(name)
        os.kill(pid, signal.SIGKILL)
        if name == "supervisor":
            assert self.daemon is not None
            self.daemon.wait(TIMEOUT_S)
        else:
            blocking_until(lambda: not is_running(pid), what=f"{name} is dead")

    def stop(self, *, tasks: bool) -> None:
        """Stop swarmpyd, optionally with its tasks, and wait for it to exit."""
        with self.supervisor() as client:
            client.shutdown(tasks=tasks)
        assert self.daemon is not None
        self.daemon.wait(TIMEOUT_S)

    def task(self, task_id: str, script: str, **fields: object) -> dict[str, Any]:
        """Return the `start` request for a shell script, with this node's `MARK` in its environment."""
        env = {MARK: self.mark, "PATH": os.environ["PATH"]}
        output = {"stdout": "/dev/null", "stderr": "/dev/null"}
        return {"op": "start", "id": task_id, "argv": ["/bin/sh", "-c", script], "env": env, **output, **fields}

    def run_task(self, task_id: str, script: str, **fields: object) -> int:
        """Start a task and return its pid."""
        with self.taskhost() as lines:
            result = lines.call(**self.task(task_id, script, **fields))
            assert result["ok"], result
            return int(result["pid"])

    def tasks(self) -> dict[str, dict[str, Any]]:
        with self.taskhost() as lines:
            return {row["id"]: row for row in lines.call(op="list")["tasks"]}

    def wait_for_exit(self, task_id: str) -> dict[str, Any]:
        """Wait until a task has exited, and return its row."""

        def poll() -> dict[str, Any] | None:
            try:
                row = self.tasks()[task_id]
            except (OSError, AssertionError):
                return None
            return row if row["state"] == "exited" else None

        return blocking_until(poll, what=f"{task_id} has exited")

    def marked_pids(self) -> list[int]:
        """Return all processes with this node's `MARK` in their environment."""
        needle = f"{MARK}={self.mark}".encode()
        return [pid for pid in proc.all_pids() if needle in proc.read(pid, "environ")]

    def log(self) -> str:
        return (self.directory / "log").read_text()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        def none_left() -> bool:
            pids = self.marked_pids()
            for pid in pids:
                proc.kill(pid)
            if self.daemon:
                self.daemon.poll()
            return not pids

        blocking_until(none_left, what="everything is killed")
        if self.daemon:
            self.daemon.wait(TIMEOUT_S)
            if error is not None:
                error.add_note(f"the node's log:\n{self.log()}")
        shutil.rmtree(self.directory)

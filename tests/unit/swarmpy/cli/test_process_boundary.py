"""The CLI's process boundary: closed pipes, Ctrl-C, unexpected exceptions and terminals."""

from __future__ import annotations

import contextlib
import io
import os
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any, TextIO

import pytest

from swarmpy.cli import main as entry
from swarmpy.cli.session import Session
from swarmpy.client.blocking import BlockingClient
from tests.support.control import FakeCluster
from tests.unit.swarmpy.cli.conftest import Shell


class ClosedPipe(io.StringIO):
    def write(self, text: str) -> int:
        raise BrokenPipeError


def make_session(out: TextIO, **fields: Any) -> Session:
    return Session(out=out, err=io.StringIO(), environ=fields.pop("environ", {}), **fields)


class Result:
    """Counts how often it is written out, which may take long."""

    shown = 0

    def __repr__(self) -> str:
        self.shown += 1
        return "a result"


def test_run_does_not_call_repr_on_its_result(tmp_path: Path) -> None:
    result = Result()

    async def work(_client: object = None) -> Result:
        return result

    assert make_session(io.StringIO(), state_dir=tmp_path).run(work) is result
    with BlockingClient(state_dir=tmp_path) as client:
        assert client.run(work()) is result
    assert result.shown == 0


def test_progress_reaches_a_pipe_while_the_command_runs() -> None:
    reader, writer = os.pipe2(os.O_NONBLOCK)
    with os.fdopen(reader, "rb", buffering=0) as received, os.fdopen(writer, "w") as out:
        make_session(out).echo("node1: draining")
        assert received.read() == b"node1: draining\n"


def test_a_closed_pipe_fails_a_command_only_after_its_work(manager: Shell, cluster: FakeCluster) -> None:
    for name in "ab":
        assert manager(f"swarmpy service create -d --no-resolve-image --name {name} nginx").status == 0
    reader, writer = os.pipe()
    os.close(reader)
    with contextlib.suppress(BrokenPipeError), os.fdopen(writer, "w") as out:  # closing flushes again
        status = entry.run(["service", "rm", "a", "b"], make_session(out, state_dir=manager.state_dir))
    assert (status, cluster.services) == (1, {})


def test_broken_pipe_prints_no_error() -> None:
    session = make_session(ClosedPipe())
    assert entry.run(["version"], session) == 1
    assert session.err.getvalue() == ""  # type: ignore[attr-defined]  # a StringIO here


def test_unexpected_exception_shows_traceback_only_in_debug_mode(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*args: Any, **kwargs: Any) -> None:
        raise KeyError("oops")

    monkeypatch.setattr(entry.cli, "main", broken)
    session = make_session(io.StringIO())
    assert entry.run(["--version"], session) == 1
    assert "swarmpy failed (KeyError: 'oops'); this is a bug" in session.err.getvalue()  # type: ignore[attr-defined]  # a StringIO here
    with pytest.raises(KeyError):
        entry.run(["--version"], make_session(io.StringIO(), environ={"SWARMPY_DEBUG": "1"}))


def test_invalid_utf8_argument_is_a_user_error(manager: Shell) -> None:
    outcome = manager("swarmpy service create -d --process --name web --env A=\udcff sleep 1")
    assert (outcome.status, outcome.err) == (1, "Error: 'A=\\udcff' is not valid UTF-8\n")


def test_ctrl_c_while_waiting_reports_background_operation(
    manager: Shell, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def interrupted(*args: Any, **kwargs: Any) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("swarmpy.deploy.rollout.watcher.RolloutWatcher.wait", interrupted)
    outcome = manager("swarmpy service create --process --name web sleep 1")
    assert outcome.status == 130
    assert outcome.err == "Operation continuing in background. Use `swarmpy service ps web` to check progress.\n"
    assert [service.name for service in cluster.services.values()] == ["web"]


def test_a_group_without_a_command_shows_its_help(shell: Shell) -> None:
    outcome = shell("swarmpy service")
    assert outcome.status == 0
    assert "Revert a service to an earlier spec" in outcome.out


def test_env_file_entries_are_merged_in_order(manager: Shell, cluster: FakeCluster, tmp_path: Path) -> None:
    file = tmp_path / "web.env"
    file.write_text("# defaults\nA=1\nB=2\nHOME\n")
    manager.environ["HOME"] = "/home/ann"
    outcome = manager(f"swarmpy service create --process --name web -d --env-file {file} -e B=3 -e C sleep 1")
    assert outcome.err == ""
    (service,) = cluster.services.values()
    assert service.spec.task.container.env == ("A=1", "B=3", "HOME=/home/ann", "C")


@pytest.mark.parametrize("words", ["--help", "--version", "swarm --help"])
def test_output_write_failure_prints_an_error(words: str) -> None:
    command = f"{shlex.join([sys.executable, '-c', 'from swarmpy.cli.main import main; main()'])} {words}"
    ended = subprocess.run(["sh", "-c", f"exec {command} >/dev/full"], stderr=subprocess.PIPE, text=True, check=False)
    assert (ended.stderr, ended.returncode) == (
        "Error: cannot write the output: no space left on device; the requested change may still have been applied\n",
        1,
    )


def test_closed_stdout_prints_no_error() -> None:
    command = shlex.join([sys.executable, "-c", "from swarmpy.cli.main import main; main()", "--version"])
    ended = subprocess.run(["sh", "-c", f"exec {command} >&-"], stderr=subprocess.PIPE, text=True, check=False)
    assert (ended.stderr, ended.returncode) == ("", 0)


def test_open_failure_is_not_reported_as_output_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*args: Any, **kwargs: Any) -> None:
        raise OSError(28, "No space left on device", "/some/file")

    monkeypatch.setattr(entry.cli, "main", broken)
    session = make_session(io.StringIO())
    assert entry.run(["--version"], session) == 1
    assert "this is a bug" in session.err.getvalue()  # type: ignore[attr-defined]  # a StringIO here


def test_inaccessible_path_is_not_reported_as_a_bug(shell: Shell) -> None:
    path = "a" * 300
    done = shell(f"swarmpy build -t web {path}")
    assert (done.status, done.err) == (1, f"Error: cannot use {path}: file name too long\n")

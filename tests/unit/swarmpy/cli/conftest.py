"""Fixtures that run the CLI against a fake cluster."""

from __future__ import annotations

import io
import os
import shlex
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from scripts.cluster.command_line import without_keepalives
from swarmpy.cli.main import run
from swarmpy.cli.session import Session
from tests.support.control import NOW, FakeCluster
from tests.support.control_server import FakeServer
from tests.support.golden import CommandResult


@dataclass
class Shell:
    """Runs commands in this process, a little over five seconds after everything happened."""

    state_dir: Path
    # Without a repository, a deploy from inside this checkout does not wait for `git status` or depend on its result.
    environ: dict[str, str] = field(default_factory=lambda: {"GIT_DIR": os.devnull})
    stdin: str = ""
    called: str = "swarmpy"

    def __call__(self, line: str) -> CommandResult:
        words = shlex.split(line)
        assert words[0] == "swarmpy", line
        out, err = io.StringIO(), io.StringIO()
        session = Session(
            out=out,
            err=err,
            environ=self.environ,
            state_dir=self.state_dir,
            timeout_s=5.0,
            called=self.called,
            now=lambda: NOW + 5.25,
            stdin=lambda: io.TextIOWrapper(io.BytesIO(self.stdin.encode())),
        )
        status = run(words[1:], session)
        return CommandResult(without_keepalives(out.getvalue()), err.getvalue(), status)


@pytest.fixture
def cluster() -> Iterator[FakeCluster]:
    with closing(FakeCluster()) as fake:
        yield fake


@pytest.fixture
def shell(tmp_path: Path) -> Shell:
    """A shell whose node does not run."""
    return Shell(tmp_path)


@pytest.fixture
def manager(tmp_path: Path, cluster: FakeCluster, shell: Shell) -> Iterator[Shell]:
    """A shell on a manager of `cluster`."""
    with FakeServer(cluster, tmp_path):
        yield shell

"""Each test run cleans up after earlier runs that were killed, and touches nothing else."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from scripts.cluster.processes import is_running
from scripts.cluster.sandbox import RUN_VARIABLE, clean_up_abandoned_runs

pytestmark = pytest.mark.e2e

BEGIN = """
import subprocess, sys, tempfile
from scripts.cluster.sandbox import isolated_run, namespace_prefix
with isolated_run(in_memory=True) as directory:
    sleeper = subprocess.Popen(["sleep", "1000"], start_new_session=True)
    # A task has an environment of its own.
    task = subprocess.Popen(["sleep", "1000"], env={"SWARMPY_TASK_ID": "a"}, cwd=directory, start_new_session=True)
    print(directory, sleeper.pid, task.pid, namespace_prefix(), tempfile.mkdtemp(), flush=True)
    sys.stdin.read()
"""


@contextmanager
def begun(top: Path) -> Iterator[tuple[subprocess.Popen[str], Path, list[int], str]]:
    """Start a run below `top`; yield its process, directory, children, and the name of its namespaces."""
    environ = {name: value for name, value in os.environ.items() if name != RUN_VARIABLE} | {"TMPDIR": str(top)}
    command = [sys.executable, "-c", BEGIN]
    with subprocess.Popen(command, env=environ, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        directory, *children, name, temporary = process.stdout.readline().split()
        assert Path(temporary).parent == Path(directory)
        yield process, Path(directory), [*map(int, children)], name


def test_only_abandoned_runs_are_cleaned_up(tmp_path: Path) -> None:
    other = tmp_path / "swarmpy-of-somebody"
    other.mkdir()
    with begun(tmp_path) as (lost, directory, children, _), begun(tmp_path) as (_, living, alive, _):
        assert clean_up_abandoned_runs(tmp_path) == []
        lost.kill()
        lost.wait()
        assert all(map(is_running, children))
        assert clean_up_abandoned_runs(tmp_path) == [directory]
        assert not any(map(is_running, children))
        assert all(map(is_running, alive))
        assert sorted(tmp_path.iterdir()) == sorted([other, living])
    assert not any(map(is_running, alive))
    assert list(tmp_path.iterdir()) == [other], "a run that ends by itself leaves nothing either"


@pytest.mark.needs("netns")
def test_cleanup_removes_mounts_and_namespaces(tmp_path: Path) -> None:
    with begun(tmp_path) as (lost, directory, _, name):
        (directory / "disk").mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "none", directory / "disk"], check=True)
        (directory / "disk/run").touch()  # not a node's directory; a source tree has such a file
        subprocess.run(["ip", "netns", "add", f"{name}-host"], check=True)
        lost.kill()
        lost.wait()
        assert clean_up_abandoned_runs(tmp_path) == [directory]
    assert str(directory) not in Path("/proc/self/mountinfo").read_text()
    assert not Path("/run/netns", f"{name}-host").exists()

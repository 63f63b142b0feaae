"""crun as a node's default runtime: the probe, the fallback to runc, and the workarounds."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from swarmpy.daemon.node_file import NAME, NodeConfigFile
from swarmpy.errors import Code, SwarmError
from swarmpy.linux import oom_score
from swarmpy.model.spec.service_spec import Isolation
from swarmpy.worker.containerd.oci_runtimes import OciRuntimes, is_new_node, read_chosen_runtime
from swarmpy.worker.executor.container.crun_probe import check_status, choose_default_runtime, find_problem
from swarmpy.worker.executor.container.crun_workarounds import apply_oom_score, exec_streams
from tests.support.container_tasks import task
from tests.support.executor_harness import ExecutorHarness

REFUSED = SwarmError(Code.INTERNAL, "failed to create shim task: OCI runtime create failed: openat2 `etc`: unknown")
SPEC = {"linux": {"seccomp": {}}, "process": {"capabilities": {"bounding": ["CAP_CHOWN"]}}}


def prefer(harness: ExecutorHarness, runtime: str) -> None:
    harness.preparer.runtimes = OciRuntimes(NodeConfigFile(), {"crun": "/bin/crun"}.get, chosen=runtime)


def binary(harness: ExecutorHarness) -> str:
    return harness.containerd.records["one"].runc.binary_name


@pytest.mark.parametrize(
    ("status", "problem"),
    [
        ("CapBnd:\t0000000000000001\nSeccomp:\t2\n", ""),
        ("CapBnd:\t0000000000000001\nSeccomp:\t0\n", "it does not apply the seccomp profile"),
        ("CapBnd:\t000001ffffffffff\nSeccomp:\t2\n", "it does not limit capabilities"),
        ("", "it does not apply the seccomp profile"),
    ],
)
def test_the_probe_requires_confinement(status: str, problem: str) -> None:
    assert check_status(status, SPEC) == problem


@pytest.mark.parametrize("script", ["exit 1", "exit 0", None])
async def test_a_crun_that_runs_no_container_is_not_chosen(tmp_path: Path, script: str | None) -> None:
    for name in ("run", "worker"):
        (tmp_path / name).mkdir()
    if script is not None:
        (tmp_path / "crun").write_text(f"#!/bin/sh\necho crun version 1.21\n{script}\n")
        (tmp_path / "crun").chmod(0o755)
    (tmp_path / NAME).write_text(f'[containers.runtimes]\ncrun = "{tmp_path}/crun"\n')
    await choose_default_runtime(tmp_path)
    assert (read_chosen_runtime(tmp_path), list((tmp_path / "run").iterdir())) == ("", [])


@pytest.mark.parametrize(
    ("version", "is_tried"), [("0.17", False), ("UNKNOWN", False), ("1.8.1", True), ("1.21", True)]
)
async def test_an_old_crun_is_not_tried(tmp_path: Path, version: str, is_tried: bool) -> None:
    (tmp_path / "run").mkdir()
    (tmp_path / "crun").write_text(f'#!/bin/sh\n[ "$1" = --version ] && echo crun version {version} || exit 7\n')
    (tmp_path / "crun").chmod(0o755)
    expected = "it exited with status 7" if is_tried else "its version is not 1.8 or later"
    assert await find_problem(str(tmp_path / "crun"), tmp_path) == expected


def test_a_node_that_has_used_containerd_is_not_new(tmp_path: Path) -> None:
    assert is_new_node(tmp_path)
    (tmp_path / "containerd").mkdir()
    (tmp_path / "containerd" / "driver").write_text("overlayfs\n")
    assert not is_new_node(tmp_path)


async def test_a_container_keeps_runc_after_the_fallback(harness: ExecutorHarness) -> None:
    prefer(harness, "crun")
    ports = await harness.executor.prepare(task("one"), ())
    assert binary(harness) == "/bin/crun"
    harness.containerd.errors["create"] = [REFUSED]
    assert (await harness.executor.start(task("one"), ports)).pid
    await harness.executor.prepare(task("one"), ports)
    assert binary(harness) == ""
    assert not (harness.state / "tasks" / "one" / "container" / "crun").exists()


@pytest.mark.parametrize(("first", "later", "expected"), [("crun", "", "/bin/crun"), ("", "crun", "")])
async def test_a_container_keeps_its_runtime_when_the_default_changes(
    harness: ExecutorHarness, first: str, later: str, expected: str
) -> None:
    for runtime in (first, later):
        prefer(harness, runtime)
        await harness.executor.prepare(task("one"), ())
    assert binary(harness) == expected
    assert (harness.state / "tasks" / "one" / "container" / "crun").exists() is bool(expected)


@pytest.mark.parametrize(
    ("runtime", "errors", "attempts"),
    [
        ("", [REFUSED, REFUSED, REFUSED], 2),
        ("crun", [REFUSED], 1),
        ("", [SwarmError(Code.DEADLINE_EXCEEDED, "OCI runtime create failed: context deadline exceeded")], 1),
        ("", [SwarmError(Code.INTERNAL, "OCI runtime create failed: container `one` already exists: unknown")], 1),
    ],
)
async def test_runc_gets_one_try_and_only_after_a_definite_failure_of_the_default(
    harness: ExecutorHarness, runtime: str, errors: list[SwarmError], attempts: int
) -> None:
    prefer(harness, "crun")
    one = task("one", isolation=Isolation(runtime=runtime))
    ports = await harness.executor.prepare(one, ())
    harness.containerd.errors["create"] = list(errors)
    with pytest.raises(SwarmError):
        await harness.executor.start(one, ports)
    assert harness.containerd.calls.count("create one") == attempts


async def test_an_error_names_the_fifos_directory(harness: ExecutorHarness) -> None:
    harness.logs.holds_run_fifos = lambda: True
    (harness.state / "run").mkdir(exist_ok=True)
    (harness.state / "run" / "fifos").touch()
    with pytest.raises(SwarmError, match=r"cannot write \S+/run/fifos/one"):
        await harness.executor.prepare(task("one"), ())


def test_only_a_command_of_another_user_gets_pipes_for_its_missing_streams() -> None:
    streams = {"stdout": "/out", "stderr": "/err"}
    assert exec_streams({"user": {"uid": 0, "gid": 0}}, streams) == streams
    assert exec_streams({"user": {"uid": 7, "gid": 7}, "terminal": True}, streams) == streams
    assert exec_streams({"user": {"uid": 0, "gid": 7}}, streams) == {"stdin": os.devnull, **streams}


def test_the_oom_score_reaches_a_child_that_has_already_started() -> None:
    command = ["sh", "-c", "exec 3<&0; cat <&3 & echo $!; wait"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
        assert shell.stdout is not None
        child = int(shell.stdout.readline())
        apply_oom_score(shell.pid, {"oomScoreAdj": 1000})
        assert (oom_score.read(shell.pid), oom_score.read(child)) == (1000, 1000)

"""crun as a node's default runtime: containers behave and are confined as under runc, which is its fallback."""

from __future__ import annotations

import asyncio
import itertools
import os
import shlex
import shutil
import signal
import sys
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any, Final

import pytest

from scripts.cluster import Cluster, Namespaces, until
from scripts.cluster.processes import is_running
from swarmpy.daemon.node_file import NodeConfigFile
from swarmpy.model.spec.service_spec import Isolation, Mount, Resources
from swarmpy.model.states import MountType, TaskState
from swarmpy.worker.containerd.oci_runtimes import OciRuntimes
from tests.support.container_rig import ContainerRig, RigWorker
from tests.support.container_tasks import IMAGE, task
from tests.support.images import busybox_image, directory, write_layout_tar

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers", "crun")]
NUMBERS: Final = itertools.count()
PYTHON: Final = str(Path(sys.executable).resolve())

# crun refuses a machine whose controllers are spread over both versions of control groups: it is shown the first alone.
CRUN: Final = """#!/bin/sh
[ -d /sys/fs/cgroup/unified ] || exec {crun} "$@"
exec unshare --mount sh -c 'mount -t tmpfs none /sys/fs/cgroup/unified && exec {crun} "$@"' sh "$@"
"""
DESCRIBE: Final = r"""
exec 2>&1
grep -E '^(Umask|Uid|Gid|Groups|Cap|NoNewPrivs|Seccomp:|SigBlk|SigIgn)' /proc/self/status
cat /proc/self/limits /proc/self/oom_score_adj /proc/sys/net/ipv4/ip_unprivileged_port_start
env | grep -vE '^(HOSTNAME|SWARMPY_)' | sort; pwd; stat -c '%a %u' .; ls /proc/self/fd
stat -c '%n %F %a %t:%T' /dev/* /dev/pts/* | grep -v /dev/core
awk '$5 !~ /cgroup/ { print $5 }' /proc/self/mountinfo | sort
cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes 2>/dev/null
cat /sys/fs/cgroup/pids.max /sys/fs/cgroup/pids/pids.max 2>/dev/null
mkdir /sys/fs/cgroup/pids/new /sys/firmware/new /new; echo 1 > /proc/sys/net/ipv4/ip_forward; wc -c /proc/keys
mknod /dev/loop b 7 0 && true < /dev/loop
mknod /dev/tun c 10 200 && true < /dev/tun
true
"""
CALL_ALL: Final = """
import ctypes, errno, os, platform, signal
libc = ctypes.CDLL(None, use_errno=True)
socket, personality, clone, sync = {"x86_64": (41, 135, 56, 162), "aarch64": (198, 92, 220, 81)}[platform.machine()]
def is_denied(number, first, rest=-1):
    if not (pid := os.fork()):
        signal.setitimer(signal.ITIMER_REAL, 1)
        failed = libc.syscall(number, *map(ctypes.c_long, (first, *[rest] * 5))) == -1
        os._exit(ctypes.get_errno() if failed else 0)
    return {errno.EPERM: "EPERM", errno.ENOSYS: "ENOSYS"}.get(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), "ran")
for number in sorted(set(range(480)) - {sync}):
    print(number, is_denied(number, -2))
for family in range(48):
    print("socket", family, is_denied(socket, family, 0))
for persona in (0, 8, 0x20000, 0x40000, 0x400000):
    print("personality", persona, is_denied(personality, persona))
print("clone", is_denied(clone, 0x10000000 | signal.SIGCHLD, 0))
"""
"""Prints the error of each system call, whose arguments are invalid so that it has no effect."""


def write_crun(path: Path, before: str = "") -> Path:
    """Write a crun that works on this machine. It first runs the shell commands `before`."""
    path.write_text(CRUN.format(crun=shutil.which("crun")).replace("\n", f"\n{before}\n", 1))
    path.chmod(0o755)
    return path


def set_default(worker: RigWorker, runtime: str, crun: Path) -> None:
    worker.containers.preparer.runtimes = OciRuntimes(NodeConfigFile(runtimes={"crun": str(crun)}), chosen=runtime)


def null_owner() -> int:
    return Path(os.devnull).stat().st_uid


async def runtime_of(worker: RigWorker, task_id: str) -> str:
    return Path((await worker.containers.client.containers.get(task_id)).runc.binary_name).name or "runc"


@pytest.fixture(scope="module")
def rig() -> Iterator[ContainerRig]:
    with ContainerRig() as rig:
        asyncio.run(rig.load(web_1=busybox_image(files=[directory("data"), directory("dev/shm")])))
        yield rig


@pytest.fixture(params=["runc", "crun"])
async def worker(rig: ContainerRig, tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[RigWorker]:
    async with rig.worker() as worker:
        set_default(worker, request.param, write_crun(tmp_path / "crun"))
        yield worker
    await rig.clean()


async def said(worker: RigWorker, command: str, *mounts: Mount, **settings: Any) -> str:
    # An id of its own: the shim of a former task of that id may still be there, in a directory that is gone.
    task_id = f"task{next(NUMBERS)}"
    output = await worker.run_to_completion(task(task_id, ("sh", "-c", command), mounts=mounts, **settings))
    assert await runtime_of(worker, task_id) == ("crun" if worker.containers.preparer.runtimes.prefers_crun else "runc")
    return output


@pytest.mark.parametrize("flags", ["ro", "rw,nosuid,nodev,noexec"])
async def test_a_volume_keeps_the_flags_of_its_mount(worker: RigWorker, flags: str) -> None:
    options = {"type": "tmpfs", "device": "tmpfs", "o": flags}
    volume = Mount(type=MountType.VOLUME, target="/disk", driver_options=options)
    has = await said(worker, "awk '$5 == \"/disk\" { print $6 }' /proc/self/mountinfo", volume)
    assert set(has.strip().split(",")) - {"relatime"} == set(flags.split(","))


async def test_tmpfs_has_the_mode_of_its_mount_point(worker: RigWorker) -> None:
    mounts = (Mount(type=MountType.TMPFS, target=target) for target in ("/data", "/new/deep", "/dev/shm"))
    assert await said(worker, "stat -c %a /data /new /new/deep /dev/shm", *mounts) == "755\n755\n1777\n1777\n"


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("nosuch", "'nosuch' is not in the container's PATH"),
        ("/no/such", "the image has no '/no/such'"),
        ("/etc/passwd", "in the image is not executable"),
        ("/data", "in the image is not executable"),
    ],
)
async def test_exec_failure_is_reported(worker: RigWorker, command: str, error: str) -> None:
    runtime = "crun" if worker.containers.preparer.runtimes.prefers_crun else ""  # a named one has no fallback
    worker.put(task(task_id := f"bad{next(NUMBERS)}", (command,), isolation=Isolation(runtime=runtime)))
    assert error in (await worker.wait_for_state(task_id, TaskState.FAILED)).error


ONCE: Final = pytest.mark.parametrize("worker", ["crun"], indirect=True)


@ONCE
@pytest.mark.parametrize(
    "settings",
    [
        {"workdir": "/made/here", "env": ("HOME=",), "limits": Resources(memory_bytes=64 << 20, pids=99)},
        {"user": "1000:1000", "read_only": True, "oom_score_adj": 100, "isolation": Isolation(no_new_privileges=True)},
    ],
)
async def test_a_container_sees_the_same_under_both(
    worker: RigWorker, tmp_path: Path, settings: dict[str, Any]
) -> None:
    under_crun = await said(worker, DESCRIBE, **settings)
    set_default(worker, "runc", tmp_path / "crun")
    assert under_crun.splitlines() == (await said(worker, DESCRIBE, **settings)).splitlines()


@ONCE
@pytest.mark.needs("tini")
async def test_read_only_files_and_init_need_no_fallback_to_runc(worker: RigWorker, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("text")
    file = Mount(type=MountType.BIND, source=str(tmp_path / "file"), target="/file", read_only=True)
    tree = Mount(type=MountType.BIND, source="/dev", target="/tree", read_only=True)
    script = "cat /file; for path in /file /tree/shm; do touch $path 2>/dev/null || printf ' ro'; done; echo"
    assert await said(worker, script, file, tree, init=True) == "text ro ro\n"  # `said` checks the runtime


@ONCE
async def test_system_calls_fail_alike_under_both(worker: RigWorker, tmp_path: Path) -> None:
    host = Mount(type=MountType.BIND, source="/", target="/host", read_only=True)
    command = shlex.join(["chroot", "/host", PYTHON, "-ISc", CALL_ALL])
    under_crun = (await said(worker, command, host)).splitlines()
    set_default(worker, "runc", tmp_path / "crun")
    under_runc = (await said(worker, command, host)).splitlines()
    assert {"479 ENOSYS", "425 EPERM", "socket 40 EPERM", "clone EPERM"} <= set(under_crun)
    # Calls that no kernel has any more, or that the runtime's libseccomp does not know, fail either way.
    differences = {(ours, theirs) for ours, theirs in zip(under_crun, under_runc, strict=True) if ours != theirs}
    assert {(ours.split()[-1], theirs.split()[-1]) for ours, theirs in differences} <= {("ENOSYS", "EPERM")}


@ONCE
@pytest.mark.parametrize("failure", ["exit 1", 'set -- "$@" --unknown-option'])
async def test_runc_creates_what_crun_cannot(worker: RigWorker, tmp_path: Path, failure: str) -> None:
    write_crun(tmp_path / "crun", f'case "$*" in *" create "*) {failure} ;; esac')
    task_ids = [f"task{next(NUMBERS)}" for _ in range(3)]
    outputs = await asyncio.gather(
        *(worker.run_to_completion(task(task_id, ("echo", "hello"))) for task_id in task_ids)
    )
    assert set(outputs) == {"hello\n"}
    assert {await runtime_of(worker, task_id) for task_id in task_ids} == {"runc"}


async def test_a_new_node_chooses_crun_and_keeps_its_logs_off_the_disk(tmp_path: Path) -> None:
    write_crun(tmp_path / "crun")
    write_layout_tar(tmp_path / "image.tar", {IMAGE: busybox_image()})
    environ = {**os.environ, "SWARMPY_CONTAINERD": "", "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    async with Cluster(network=Namespaces(), environ=environ) as cluster:
        node = cluster.manager
        assert " Default Runtime: crun\n" in (await node.cli("info")).out
        await node.cli("load", "--input", str(tmp_path / "image.tar"))
        command = "until [ -e /go ]; do sleep 0.05; done; echo last words"
        flags = ("--detach", "--name=one", "--pids-limit=50", "--oom-score-adj=100")
        await node.cli("run", *flags, IMAGE, "sh", "-c", command)
        owner = null_owner()
        await node.cli("exec", "--user=1000", "one", "sh", "-c", "until grep 100 /proc/self/oom_score_adj; do :; done")
        assert null_owner() == owner
        await node.cli("exec", "--user=1000", "--tty", "one", "sh", "-c", "until [ -O $(tty) ]; do sleep 0.05; done")
        await node.cli("exec", "one", "sh", "-c", "sleep 999 >/dev/null 2>&1 & echo $! >/daemon")
        assert (await node.cli("exec", "one", "sh", "-c", "cat /proc/$(cat /daemon)/oom_score_adj")).out == "100\n"
        await node.cli("update", "--pids-limit=-1", "one")
        runtime, pid = (await node.cli("inspect", "--format={{.HostConfig.Runtime}} {{.State.Pid}}", "one")).out.split()
        assert runtime == "crun"
        assert [path.name for path in node.state_dir.glob("run/fifos/*/stdout")] == ["stdout"]
        assert not list(node.state_dir.glob("tasks/*/stdout"))
        os.kill(worker_pid := node.pids()["worker"], signal.SIGSTOP)
        await asyncio.to_thread(Path(f"/proc/{pid}/root/go").touch)
        await until(lambda: not is_running(int(pid)), what="the container has exited")
        os.kill(worker_pid, signal.SIGKILL)
        await until(lambda: not list(node.state_dir.glob("run/fifos/*/stdout")), what="the next worker has read them")
        assert (await node.cli("logs", "one")).out == "last words\n"
        await node.cli("rm", "one")
        await until(lambda: not list(node.state_dir.glob("run/fifos/*")), what="the FIFOs' directory is gone")

        confined = "grep -c -e '^Seccomp:.2' -e '^Uid:.1000' /proc/self/status; ls /proc/self/fd | wc -l; echo $A"
        flags = ("--detach", "--name=two", "--user=1000", "--env=A=set", f"--health-cmd={confined}")
        await node.cli("run", *flags, IMAGE, "sleep", "999")

        async def check_output() -> list[str]:
            shown = await node.cli("inspect", "--format={{range .State.Health.Log}}{{.Output}} {{end}}", "two")
            return shown.out.split()[:3]

        assert await until(check_output, what="the check has run") == ["2", "4", "set"]
        assert list(node.state_dir.glob("run/containerd/*/*/*/*.crun.pid"))  # the worker has run crun itself
        assert null_owner() == owner
        (tmp_path / "crun").unlink()
        await node.cli("restart", "--timeout=0", "two")
        shown = await node.cli("inspect", "--format={{.HostConfig.Runtime}} {{.State.Status}}", "two")
        assert shown.out == "runc running\n"

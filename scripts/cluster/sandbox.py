"""Isolation and cleanup for a run of tests or benchmarks.

Each run has its own directory, which it keeps locked while it is alive. State directories are created under it,
processes have its path in their environment, and network namespaces are named after it. If a run is killed, the next
run finds the lock free and can clean up after it without touching anything else on the machine.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from scripts.cluster import processes
from swarmpy.linux import proc
from swarmpy.registry.settings import DEFAULT_REGISTRY_VARIABLE
from swarmpy.worker.machine.resources import total_memory_bytes
from swarmpy.worker.volume.mount_syscalls import mount, unmount, unmount_below

RUN_VARIABLE: Final = "SWARMPY_RUN"
"""Environment variable that names the directory of the run that a process belongs to."""
NO_DOCKER_HUB: Final = {DEFAULT_REGISTRY_VARIABLE: "127.0.0.1:1"}
"""Environment that sends requests for short image names such as `bb:1` to a closed local port."""
_PREFIX: Final = "swarmpy-"
_LOCK: Final = "lock"
_NAMESPACES: Final = Path("/run/netns")
_CGROUPS: Final = Path("/sys/fs/cgroup")
_MIN_MEMORY_BYTES: Final = 6 << 30
"""The RAM required to put a run on a tmpfs. The files of the whole test suite peak at about 300 MB."""


@contextlib.contextmanager
def isolated_run(*, in_memory: bool = False) -> Iterator[Path]:
    """Put the temporary files of this process and its children in a run directory, and clean up on exit.

    A nested call reuses the enclosing run.

    Args:
        in_memory: use a tmpfs, if mounting is permitted and the machine has enough memory.
    """
    if RUN_VARIABLE in os.environ:
        yield Path(os.environ[RUN_VARIABLE])
        return
    top = Path(tempfile.gettempdir())
    clean_up_abandoned_runs(top)
    directory, lock = _create_run_directory(top, in_memory=in_memory)
    variables = {RUN_VARIABLE: str(directory), "TMPDIR": str(directory), **NO_DOCKER_HUB}
    before = {name: os.environ.get(name) for name in variables}
    os.environ |= variables
    tempfile.tempdir = None  # clear the cached value
    try:
        yield directory
    finally:
        for name, value in before.items():
            os.environ.pop(name)
            if value is not None:
                os.environ[name] = value
        tempfile.tempdir = None
        _clean_up(directory)
        os.close(lock)


def namespace_prefix() -> str:
    """Return the name prefix of this run's network namespaces."""
    return Path(os.environ.get(RUN_VARIABLE, "swarmpy")).name


def clean_up_abandoned_runs(top: Path) -> list[Path]:
    """Clean up after killed runs under `top`, and return their directories."""
    abandoned = []
    for path in top.glob(f"{_PREFIX}*/{_LOCK}"):
        if (lock := _try_lock(path)) is not None:
            _clean_up(path.parent)
            os.close(lock)
            abandoned.append(path.parent)
    return abandoned


def _create_run_directory(top: Path, *, in_memory: bool) -> tuple[Path, int]:
    while True:
        directory = Path(tempfile.mkdtemp(prefix=_PREFIX, dir=top))
        if in_memory and total_memory_bytes(Path("/proc/meminfo").read_text()) >= _MIN_MEMORY_BYTES:
            with contextlib.suppress(PermissionError):
                mount("tmpfs", str(directory), "tmpfs", 0, "")
        directory.chmod(0o711)  # tasks that run as other users must traverse it
        (directory / _LOCK).touch()
        # Until it is locked, another run may consider it abandoned and remove it.
        if (lock := _try_lock(directory / _LOCK)) is not None:
            return directory, lock


def _try_lock(path: Path) -> int | None:
    """Lock an existing file and return the descriptor, or None if another process has locked or removed it."""
    try:
        fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    except OSError:
        return None
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if path.stat().st_ino == os.fstat(fd).st_ino:
            return fd
    except OSError:
        pass  # its run is alive, or was just cleaned up
    os.close(fd)
    return None


def _clean_up(directory: Path) -> None:
    """Kill a run's processes, unmount its file systems and remove its directory.

    Raises:
        RuntimeError: a mount remains, so nothing was deleted.
        TimeoutError: a process could not be killed.
    """
    processes.kill_all(lambda: _run_pids(directory))
    if os.geteuid() == 0:
        _release_kernel_resources(directory)
    if directory.is_mount() and (problem := unmount(str(directory))):
        raise RuntimeError(problem)
    shutil.rmtree(directory)


def _run_pids(directory: Path) -> list[int]:
    """Return the pids of a run's processes: those that it started, and the programs in its containers."""
    mark = f"{RUN_VARIABLE}={directory}".encode()
    below = f"{directory}/".encode()

    def is_member(pid: int) -> bool:
        environment = proc.read(pid, "environ").split(b"\0")
        if mark in environment:
            return True
        is_task = any(word.startswith(b"SWARMPY_TASK_ID=") for word in environment)
        if is_task and (below in b"\0".join(environment) or processes.uses_directory(pid, directory)):
            return True
        mounts = (line.split() for line in proc.read(pid, "mountinfo").splitlines())
        return any(line[4] == b"/" and below in line[-1] for line in mounts)

    return [pid for pid in proc.all_pids() if pid != os.getpid() and is_member(pid) and processes.is_running(pid)]


def _release_kernel_resources(directory: Path) -> None:
    """Remove the networks, cgroups, namespaces and mounts of a run's nodes."""
    # Slow to import, and rarely needed.
    from swarmpy.worker.network.teardown import tear_down_networks
    from swarmpy.worker.runtime import node_key

    for run_directory in filter(Path.is_dir, (*directory.glob("*/run"), *directory.glob("*/*/run"))):
        key = node_key(run_directory.parent)
        tear_down_networks(run_directory.parent, key)
        for group in (f"swarmpy/{key}", f"swarmpy-{key}"):
            for top in (*_CGROUPS.glob(group), *_CGROUPS.glob(f"*/{group}")):
                for path in (*sorted(filter(Path.is_dir, top.rglob("*")), reverse=True), top):
                    path.rmdir()
    for pin in _NAMESPACES.glob(f"{directory.name}-*"):
        subprocess.run(["ip", "netns", "delete", pin.name], check=True)
    if problems := unmount_below(directory.resolve()):
        raise RuntimeError(f"cannot remove {directory}, which still contains mounts: {'; '.join(problems)}")

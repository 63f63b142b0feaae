"""Finds and signals a node's processes through /proc, so it works even if the node is unresponsive."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from scripts.cluster.polling import blocking_until
from swarmpy.linux import proc

MARK_VARIABLE: Final = "SWARMPY_CLUSTER_MARK"
"""Environment variable whose value identifies the processes of one node."""

PROCESSES: Final = ("taskhost", "dataplane", "worker", "manager", "containerd", "haproxy", "haproxy-proxy-protocol")
# These identify a node's processes by their command lines, regardless of who started them.
MODULES: Final = frozenset({b"swarmpy.daemon", b"swarmpy.worker", b"swarmpy.worker.dataplane", b"swarmpy.manager"})
SCRIPTS: Final = (b"/swarmpyd", b"/daemon/lean.py", b"/taskhost/__main__.py")
_KTHREADD: Final = 2


def is_running(pid: int) -> bool:
    """Return whether the process exists and is not a zombie."""
    stat = proc.read_stat(pid)
    return stat is not None and not stat.zombie


def recorded_pids(state_dir: Path) -> dict[str, int]:
    """Return the pids of swarmpyd's running children, from its pid files."""
    found = {}
    for name in PROCESSES:
        with contextlib.suppress(OSError, ValueError):
            record = json.loads((state_dir / "run" / f"{name}.pid").read_text())
            stat = proc.read_stat(record["pid"])
            if stat is not None and not stat.zombie and stat.start_time == record["start_time"]:
                found[name] = int(record["pid"])
    return found


def node_pids(state_dir: Path, mark: str) -> list[int]:
    """Return the pids of a node's running processes, including tasks but not clients."""
    marked, any_mark = f"{MARK_VARIABLE}={mark}".encode(), f"{MARK_VARIABLE}=".encode()

    def is_ours(pid: int) -> bool:
        environment = proc.read(pid, "environ")
        if any_mark in environment and b"SWARMPY_TASK_ID=" not in environment:
            return marked in environment
        return (
            marked in environment
            or (b"SWARMPY_TASK_ID=" in environment and str(state_dir).encode() in environment)
            or _is_node_process(pid, state_dir)
            or uses_directory(pid, state_dir)
        )

    return [pid for pid in _other_pids() if is_ours(pid) and is_running(pid)]


def _other_pids() -> list[int]:
    """Return the pids of all other processes, skipping kernel threads, which are the majority."""
    is_kernel = proc.read(_KTHREADD, "comm") == b"kthreadd\n"
    excluded = {os.getpid(), *map(int, proc.read(_KTHREADD, f"task/{_KTHREADD}/children").split() if is_kernel else ())}
    return [pid for pid in proc.all_pids() if pid not in excluded]


def send_signal(pids: Iterable[int], number: signal.Signals) -> None:
    """Signal processes, ignoring those that have exited."""
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def kill_all(find: Callable[[], list[int]]) -> None:
    """Kill all processes that `find` returns, as in a power failure.

    Raises:
        TimeoutError: processes keep appearing, or do not die.
    """
    if not (found := find()):
        return
    send_signal(found, signal.SIGSTOP)  # so that no process can react to another's death

    def none_left() -> bool:
        pids = find()
        send_signal(pids, signal.SIGKILL)
        for pid in pids:
            _thaw(pid)
        return not pids

    blocking_until(none_left, what="everything is killed")


def _thaw(pid: int) -> None:
    """Resume the paused container of a process. With cgroup v1, even SIGKILL has no effect until then."""
    for path in re.findall(rb"^\d+:freezer:(/swarmpy/.+)$", proc.read(pid, "cgroup"), re.MULTILINE):
        with contextlib.suppress(OSError):  # the container is gone
            Path(f"/sys/fs/cgroup/freezer{path.decode()}/freezer.state").write_text("THAWED")


def read_command_line(pid: int) -> str:
    """Return a process's command line, formatted for display."""
    return proc.read(pid, "cmdline").replace(b"\0", b" ").decode(errors="replace") or "(gone)"


def _is_node_process(pid: int, state_dir: Path) -> bool:
    """Return whether this is swarmpyd or one of its children, rather than a client of the same state directory."""
    args = proc.read(pid, "cmdline").rstrip(b"\0").split(b"\0")  # forked processes have trailing padding
    argument = str(state_dir).encode()
    if argument not in args and b"--state-dir=" + argument not in args:
        return False
    return any(arg in MODULES or arg.endswith(SCRIPTS) for arg in args)


def uses_directory(pid: int, directory: Path) -> bool:
    """Return whether the process's working directory, stdout or stderr is under `directory`, as for tasks."""
    for link in ("cwd", "fd/1", "fd/2"):
        with contextlib.suppress(OSError):
            target = os.readlink(f"/proc/{pid}/{link}")  # noqa: PTH115  # hot path: runs for every process
            if f"{target}/".startswith(f"{directory}/"):
                return True
    return False

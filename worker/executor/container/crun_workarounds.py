"""Workarounds that make processes under crun start as they do under runc."""

from __future__ import annotations

import os
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from swarmpy.linux import oom_score, proc


def exec_streams(process: Mapping[str, Any], streams: Mapping[str, str]) -> dict[str, str]:
    """Return the paths for a command's standard streams, so that crun never gets the node's `/dev/null` as one.

    crun gives a command's streams to its user, in older releases even if they are devices (containers/crun#1845). For a
    stream without a path, the shim passes `/dev/null` itself. For a named one, it passes a pipe and copies the data.
    """
    is_root = not process["user"]["uid"] and not process["user"]["gid"]
    if is_root or process.get("terminal"):
        return dict(streams)
    return {name: streams.get(name) or os.devnull for name in ("stdin", "stdout", "stderr")}


def apply_oom_score(pid: int, process: Mapping[str, Any]) -> None:
    """Give a new process and its descendants the `oomScoreAdj` of their spec.

    crun ignores it for a command, and 1.8 also if it is 0. They would keep the shim's protection from the OOM killer.
    """
    pids = [pid]
    for current in pids:
        with suppress(OSError):  # the process has exited, or the node may not lower scores
            Path(f"/proc/{current}/oom_score_adj").write_text(str(process.get("oomScoreAdj", 0)))
            pids += _read_children(current)


def apply_oom_score_to_orphans(main_pid: int, process: Mapping[str, Any]) -> None:
    """Do the same for the background processes of a command that has already exited. PID 1 has inherited them."""
    if (main := proc.read_stat(main_pid)) is not None:
        shim_score = oom_score.read(main.parent)
        for pid in _read_children(main_pid):
            if oom_score.read(pid) == shim_score:
                apply_oom_score(pid, process)


def chown_terminal(pid: int, process: Mapping[str, Any]) -> None:
    """Give a command's terminal to its user. crun 1.8 leaves it to root, so that `/dev/stdout` cannot be opened."""
    if process.get("terminal") and (owner := proc.read_stat(pid)) is not None:
        with suppress(OSError):  # the command has exited
            descriptor = os.open(f"/proc/{pid}/fd/0", os.O_PATH | os.O_CLOEXEC)
            try:
                found = os.fstat(descriptor)  # the command may have put any other file there
                if stat.S_ISCHR(found.st_mode) and owner.terminal and found.st_rdev == owner.terminal:
                    os.chown(f"/proc/self/fd/{descriptor}", process["user"]["uid"], -1)
            finally:
                os.close(descriptor)


def _read_children(pid: int) -> list[int]:
    """Return the children of a process's main thread, without the scan of all processes that `proc.child_pids` does."""
    return [int(child) for child in proc.read(pid, f"task/{pid}/children").split()]

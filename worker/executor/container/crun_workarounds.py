"""Workarounds that make processes under crun start as they do under runc."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any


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
            pids += map(int, Path(f"/proc/{current}/task/{current}/children").read_text().split())

"""Finds a host's containers through cgroups and /proc, which works without managers and during a network partition."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scripts.cluster import Node
from swarmpy.linux import proc

_PID_1_OF_CONTAINER: Final = re.compile(rb"^NSpid:\t\d+\t.*\b1$", re.MULTILINE)


@dataclass(frozen=True, order=True)
class Program:
    """The main process of a task's container. A restart in place keeps the task, and changes the pid."""

    service: str
    task_id: str
    host: str
    pid: int


def cgroup_leaders(node: Node) -> Iterator[tuple[Path, int]]:
    """Yield the cgroup and the first process of each container."""
    return ((cgroup, pids[0]) for cgroup, pids in _cgroups(node) if pids)


def running_programs(node: Node) -> Iterator[Program]:
    """Yield the main process of each task on a host. Containers that are created but not started are skipped."""
    for pid in (pid for _, pids in _cgroups(node) for pid in pids):
        if _PID_1_OF_CONTAINER.search(proc.read(pid, "status")):
            environ = dict(re.findall(r"(SWARMPY_\w+)=([^\0]*)", proc.read(pid, "environ").decode(errors="replace")))
            if task_id := environ.get("SWARMPY_TASK_ID"):
                yield Program(environ["SWARMPY_SERVICE_NAME"], task_id, node.name, pid)


def _cgroups(node: Node) -> Iterator[tuple[Path, list[int]]]:
    """Yield a host's cgroups with their processes, from one of the cgroup hierarchies."""
    for top in sorted(node.cgroups(), key=lambda path: "memory" not in path.parts)[:1]:
        for directory, _, _ in os.walk(top):  # unlike rglob, it skips the directories that vanish
            with contextlib.suppress(OSError):  # the container has ended
                yield Path(directory), list(map(int, Path(directory, "cgroup.procs").read_text().split()))

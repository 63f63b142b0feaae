"""The resource counters of tasks: from cgroups for containers, and from procfs for plain processes.

A plain process has a cgroup only on a node that runs as root, and procfs needs no root.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from swarmpy.worker.machine.kernel_files import (
    TICKS_PER_S,
    find_value,
    read_file,
    read_interfaces,
    sum_interfaces,
)
from swarmpy.worker.session.stats.counters import UNKNOWN, ResourceCounters

_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")
# Bytes read and written, by device, in cgroup v2 and v1.
_READ: Final = re.compile(rb"(?: rbytes=| Read )(\d+)")
_WRITTEN: Final = re.compile(rb"(?: wbytes=| Write )(\d+)")


class SampledTask(NamedTuple):
    """A live task. `pid` is its main process, which is a Unix session leader."""

    id: str
    pid: int
    is_container: bool
    has_own_network: bool


class _CgroupFiles(NamedTuple):
    """The paths of a container's counter files; empty for one that the kernel lacks."""

    cpu: str
    memory: str
    io: str


class _Process(NamedTuple):
    parent: int
    session: int
    ticks: int  # includes the children that it has waited for
    resident_pages: int


class TaskUsageReader:
    """Reads the counters of tasks. It blocks, so call it from a thread, and only one at a time.

    Args:
        cgroups: returns the directories of a task's cgroups.
        proc: where procfs is mounted.
    """

    def __init__(self, cgroups: Callable[[str], Sequence[Path]], proc: str) -> None:
        self._cgroups = cgroups
        self._proc = proc
        self._files: dict[str, _CgroupFiles] = {}

    def read(self, tasks: Sequence[SampledTask]) -> dict[str, ResourceCounters]:
        """Return the counters by task id, leaving out tasks that have exited."""
        self._files = {
            task.id: self._files.get(task.id) or _find_files(self._cgroups(task.id))
            for task in tasks
            if task.is_container
        }
        trees = self._process_trees({task.pid for task in tasks if not task.is_container})
        found = {}
        for task in tasks:
            counters = _read_cgroup(self._files[task.id]) if task.is_container else self._sum_tree(trees[task.pid])
            if counters == UNKNOWN:
                continue
            if task.has_own_network:
                received, sent = sum_interfaces(read_interfaces(f"{self._proc}/{task.pid}/net/dev"))
                counters = counters._replace(received_bytes=received, sent_bytes=sent)
            found[task.id] = counters
        return found

    def _process_trees(self, leaders: Collection[int]) -> dict[int, dict[int, _Process]]:
        """Return the processes of each Unix session leader: those in its session, and their descendants elsewhere."""
        trees: dict[int, dict[int, _Process]] = {leader: {} for leader in leaders}
        if not trees:
            return trees
        names = (entry.name for entry in os.scandir(self._proc) if entry.name.isdigit())
        processes = {int(name): found for name in names if (found := _read_process(f"{self._proc}/{name}/stat"))}
        for pid, process in processes.items():
            ancestor: _Process | None = process
            for _ in processes:  # bounded, because a pid that is reused during the scan can form a cycle
                if ancestor is None:
                    break
                if ancestor.session in trees:
                    trees[ancestor.session][pid] = process
                    break
                ancestor = processes.get(ancestor.parent)
        return trees

    def _sum_tree(self, tree: dict[int, _Process]) -> ResourceCounters:
        if not tree:
            return UNKNOWN
        files = [read_file(f"{self._proc}/{pid}/io") for pid in tree]
        return ResourceCounters(
            cpu_s=sum(process.ticks for process in tree.values()) / TICKS_PER_S,
            memory_bytes=sum(process.resident_pages for process in tree.values()) * _PAGE_BYTES,
            read_bytes=_sum_values(files, b"read_bytes:"),
            written_bytes=_sum_values(files, b"write_bytes:"),
        )


def _read_process(path: str) -> _Process | None:
    text = read_file(path)
    if not text:
        return None
    # Split after the last `)`, because the command name in parentheses may contain any character.
    fields = text.rpartition(b")")[2].split(maxsplit=22)
    return _Process(int(fields[1]), int(fields[3]), sum(map(int, fields[11:15])), int(fields[21]))


def _sum_values(files: Sequence[bytes | None], key: bytes) -> int | None:
    """Return the sum of a value over several files; None if any file lacks the value.

    A partial sum would make the counter jump once all files can be read.
    """
    values = [value for text in files if (value := find_value(text, key)) is not None]
    return sum(values) if len(values) == len(files) else None


def _find_files(directories: Sequence[Path]) -> _CgroupFiles:
    def find(*names: str) -> str:
        paths = (directory / name for name in names for directory in directories)
        return next((str(path) for path in paths if path.exists()), "")

    return _CgroupFiles(
        cpu=find("cpuacct.usage", "cpu.stat"),
        memory=find("memory.usage_in_bytes", "memory.current"),
        io=find("blkio.throttle.io_service_bytes_recursive", "io.stat"),
    )


def _read_cgroup(files: _CgroupFiles) -> ResourceCounters:
    io = read_file(files.io)
    if io == b"Total 0\n":  # with cgroup v1, recent kernels count only the I/O of disks that have a throttle
        io = None
    return ResourceCounters(
        cpu_s=_cpu_s(read_file(files.cpu)),
        memory_bytes=_memory_bytes(files.memory),
        read_bytes=None if io is None else sum(map(int, _READ.findall(io))),
        written_bytes=None if io is None else sum(map(int, _WRITTEN.findall(io))),
    )


def _cpu_s(text: bytes | None) -> float | None:
    if text and text[:1].isdigit():  # cgroup v1
        return int(text) / 1e9
    microseconds = find_value(text, b"usage_usec ")
    return None if microseconds is None else microseconds / 1e6


def _memory_bytes(usage_path: str) -> int | None:
    """Return a cgroup's memory without its inactive page cache, as `docker stats` does."""
    usage = read_file(usage_path)
    if not usage:
        return None
    key = b"inactive_file " if usage_path.endswith(".current") else b"total_inactive_file "
    cache = find_value(read_file(f"{usage_path.rpartition('/')[0]}/memory.stat"), key)
    return max(0, int(usage) - (cache or 0))

"""The resource counters and disk space of the whole machine."""

from __future__ import annotations

import os
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from msgspec.structs import replace

from swarmpy.model.reports.stats_report import DiskSample
from swarmpy.worker.machine.kernel_files import TICKS_PER_S, find_value, read_file, read_interfaces, sum_interfaces
from swarmpy.worker.machine.memory import read_memory
from swarmpy.worker.session.stats.counters import ResourceCounters


@dataclass(frozen=True, slots=True)
class HostUsageSample:
    """The machine's resource usage counters, with its capacities such as the number of CPUs."""

    counters: ResourceCounters
    cpu_count: int | None
    memory_total_bytes: int | None


def read_machine(proc: str, sys: str) -> HostUsageSample:
    """Read the machine's counters from procfs and sysfs, which are mounted at these paths."""
    cpus = [line for line in (read_file(f"{proc}/stat") or b"").splitlines() if line.startswith(b"cpu")]
    memory, vmstat = read_memory(proc, sys), read_file(f"{proc}/vmstat")
    counters = ResourceCounters(
        _busy_s(cpus[0]) if cpus else None,
        memory.total_bytes - memory.available_bytes if memory else None,
        *sum_interfaces(_external_interfaces(proc, sys)),
        _kib(find_value(vmstat, b"pgpgin ")),
        _kib(find_value(vmstat, b"pgpgout ")),
    )
    return HostUsageSample(counters, len(cpus[1:]) or None, memory.total_bytes if memory else None)


def _kib(value: int | None) -> int | None:
    return None if value is None else value * 1024


def _busy_s(line: bytes) -> float:
    user, nice, system, _idle, _iowait, irq, softirq = map(int, line.split()[1:8])
    return (user + nice + system + irq + softirq) / TICKS_PER_S


def _external_interfaces(proc: str, sys: str) -> dict[str, tuple[int, int]]:
    """Return the network cards, or, in a container without any, the interfaces of the default routes.

    Bridges, tunnels and veth pairs would count the same bytes again.
    """
    interfaces = read_interfaces(f"{proc}/net/dev")
    names = interfaces.keys() & _network_cards(sys)
    if not names:
        routes = (line.split() for line in (read_file(f"{proc}/net/route") or b"").splitlines())
        names = interfaces.keys() & {os.fsdecode(route[0]) for route in routes if route[1:2] == [b"00000000"]}
    return {name: interfaces[name] for name in names}


def _network_cards(sys: str) -> set[str]:
    try:
        virtual = {path.name for path in Path(sys, "devices/virtual/net").iterdir()}
        return {path.name for path in Path(sys, "class/net").iterdir()} - virtual
    except OSError:
        return set()  # sysfs is not mounted


def read_fullest_disk(directories: Iterable[Path]) -> DiskSample | None:
    """Return the space on the fullest file system among those of the directories that exist."""
    disks, inode_ratio = [], 0.0
    for directory in directories:
        try:
            space = os.statvfs(directory)
        except OSError:
            continue
        if space.f_files > space.f_ffree >= 0:  # btrfs has no fixed number of inodes, and reports 0
            inode_ratio = max(inode_ratio, 1 - space.f_ffree / space.f_files)
        used = space.f_blocks - space.f_bfree
        if used >= 0 and (total := used + space.f_bavail):
            size = space.f_frsize
            disks.append(DiskSample(path=str(directory), used_bytes=used * size, total_bytes=total * size))
    return replace(max(disks, key=lambda disk: disk.byte_ratio), inode_ratio=inode_ratio) if disks else None

"""The kernel's accounting and limits of memory and of process IDs, for the machine and for cgroups."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final, Protocol

from swarmpy.model.spec import Resources
from swarmpy.reasons import Reason
from swarmpy.worker.machine.kernel_files import find_value, read_file, read_memory
from swarmpy.worker.reserve.policy import Reading
from swarmpy.worker.task.outcome import format_size

_MAX_BURST_BYTES: Final = 2 << 30
"""What tasks can allocate between two readings. With more available, a limit would only slow down their file I/O."""


class Meter(Protocol):
    """One resource that tasks can exhaust.

    Attributes:
        cgroup: the parent of the tasks' cgroups.
        tolerance: an amount that is too small to evict a task for.
    """

    cgroup: Path
    reason: Reason
    tolerance: int

    def read(self) -> Reading:
        """Return the current state, or raise OSError."""

    def default_reserve(self, total: int) -> int: ...

    def used_by(self, cgroup: Path) -> int:
        """Return the use of a cgroup and its children; 0 if it is gone."""

    def reserved_by(self, reservations: Resources) -> int: ...

    def set_limit(self, limit: int | None) -> None:
        """Limit all tasks together, without killing any. This may block, and raises OSError."""

    def explain(self, used: int) -> str:
        """Return the error of a task that is evicted while it uses this much."""


class MemoryMeter:
    """Memory and swap together, without the caches that the kernel can reclaim.

    The limit applies to resident memory, so that the tasks are swapped out and the node is not. If they exceed it all
    the same, they cannot be swapped, or not fast enough, and free swap no longer counts as available.
    """

    reason = Reason.OUT_OF_MEMORY
    tolerance = 16 << 20

    def __init__(self, cgroup: Path, proc: str = "/proc") -> None:
        self.cgroup, self._proc = cgroup, proc
        self._is_v2 = (cgroup / "memory.current").exists()
        self._high_bytes: int | None = None
        self._usable_swap_bytes = 0

    def read(self) -> Reading:
        if (memory := read_memory(self._proc)) is None:
            raise OSError(f"cannot read MemAvailable from {self._proc}/meminfo")
        high_bytes = self._high_bytes
        is_over_limit = high_bytes and _read_number(f"{self.cgroup}/memory.current") >= high_bytes + self.tolerance
        self._usable_swap_bytes = 0 if is_over_limit else memory.free_swap_bytes
        # MemAvailable sets aside up to half of the page cache. That is part of the reserve, not additional to it.
        available_bytes = max(memory.available_bytes, memory.page_cache_bytes) + self._usable_swap_bytes
        return Reading(memory.total_bytes, available_bytes, self.used_by(self.cgroup))

    def default_reserve(self, total: int) -> int:
        """Return enough for the page cache of running programs, and for a login."""
        return min((128 << 20) + total // 100, total // 6, 512 << 20)

    def used_by(self, cgroup: Path) -> int:
        if self._is_v2:
            return self._resident_bytes(cgroup) + _read_number(f"{cgroup}/memory.swap.current")
        return _sum_values(read_file(f"{cgroup}/memory.stat"), b"total_rss ", b"total_shmem ", b"total_swap ")

    def _resident_bytes(self, cgroup: Path) -> int:
        add = partial(_sum_values, read_file(f"{cgroup}/memory.stat"))
        in_kernel = add(b"kernel_stack ", b"pagetables ", b"sock ", b"slab_unreclaimable ")
        in_kernel = max(in_kernel, add(b"kernel ", b"sock ") - add(b"slab_reclaimable "))  # since Linux 5.18
        return add(b"anon ", b"shmem ") + in_kernel

    def reserved_by(self, reservations: Resources) -> int:
        return reservations.memory_bytes

    def set_limit(self, limit: int | None) -> None:
        if not self._is_v2:
            return  # it has no limit that slows tasks down instead of killing the largest process
        high_bytes = None
        if limit is not None:
            resident_bytes, used_bytes = self._resident_bytes(self.cgroup), self.used_by(self.cgroup)
            growth_bytes = limit - used_bytes - self._usable_swap_bytes
            if growth_bytes < _MAX_BURST_BYTES:
                kept_bytes = min(resident_bytes + 2 * self.tolerance, self._high_bytes or limit)
                high_bytes = max(resident_bytes + growth_bytes, kept_bytes)  # no other program squeezes the tasks out
        (self.cgroup / "memory.high").write_text(str(high_bytes or "max"))
        self._high_bytes = high_bytes

    def explain(self, used: int) -> str:
        return f"out of memory: evicted at {format_size(used)}, because its node ran out"


class ProcessMeter:
    """Process IDs, of which each thread takes one."""

    reason = Reason.OUT_OF_PROCESSES
    tolerance = 100

    def __init__(self, cgroup: Path, proc: str = "/proc") -> None:
        self.cgroup, self._proc = cgroup, proc

    def read(self) -> Reading:
        total = min(int(Path(self._proc, "sys/kernel", name).read_bytes()) for name in ("pid_max", "threads-max"))
        existing = int(Path(self._proc, "loadavg").read_bytes().partition(b"/")[2].partition(b" ")[0])
        return Reading(total, total - existing, self.used_by(self.cgroup))

    def default_reserve(self, total: int) -> int:
        return total // 8

    def used_by(self, cgroup: Path) -> int:
        return _read_number(f"{cgroup}/pids.current")

    def reserved_by(self, reservations: Resources) -> int:
        return reservations.pids

    def set_limit(self, limit: int | None) -> None:
        (self.cgroup / "pids.max").write_text("max" if limit is None else str(limit))

    def explain(self, used: int) -> str:
        return f"evicted with {used} processes and threads, because its node ran out of process IDs"


def _sum_values(stat: bytes | None, *keys: bytes) -> int:
    return sum(find_value(stat, key) or 0 for key in keys)


def _read_number(path: str) -> int:
    return int(read_file(path) or 0)

"""The kernel's accounting and limits of memory and of process IDs, for the machine and for cgroups."""

from __future__ import annotations

from pathlib import Path
from typing import Final, Protocol

from swarmpy.model.spec.service_spec import Resources
from swarmpy.reasons import Reason
from swarmpy.util.units import human_bytes
from swarmpy.worker.machine.kernel_files import read_file, read_number, sum_values
from swarmpy.worker.machine.memory import read_memory, resident_bytes
from swarmpy.worker.reserve.policy import ResourceReading

_MAX_BURST_BYTES: Final = 2 << 30
"""The most memory that tasks can allocate between two checks of their usage.

While more than this is free, no cgroup limit is set, because it would only slow down file I/O.
"""


class Meter(Protocol):
    """Measures and limits the tasks' usage of one resource that they can exhaust, such as memory.

    Attributes:
        cgroup: the parent of the tasks' cgroups.
        tolerance: an amount that is too small to evict a task for.
    """

    cgroup: Path
    reason: Reason
    tolerance: int

    def read(self) -> ResourceReading:
        """Return the current state, or raise OSError."""

    def default_reserve(self, total: int) -> int: ...

    def used_by(self, cgroup: Path) -> int:
        """Return the use of a cgroup and its children; 0 if it is gone."""

    def reserved_by(self, reservations: Resources) -> int: ...

    def set_limit(self, limit: int | None) -> None:
        """Limit all tasks together, without killing any. This may block, and raises OSError."""

    def explain(self, used: int) -> str:
        """Return the error message for a task that is evicted while its usage is `used`."""


class MemoryMeter:
    """Measures and limits memory usage. It counts RAM and swap together, without reclaimable caches.

    The limit applies to resident memory, so that the tasks are swapped out and the node is not. If the tasks exceed the
    limit anyway, swapping is impossible or too slow, so free swap no longer counts as available.
    """

    reason = Reason.OUT_OF_MEMORY
    tolerance = 16 << 20

    def __init__(self, cgroup: Path, proc: str = "/proc", sys: str = "/sys") -> None:
        self.cgroup, self._proc, self._sys = cgroup, proc, sys
        self._is_v2 = (cgroup / "memory.current").exists()
        self._high_bytes: int | None = None
        self._usable_swap_bytes = 0

    def read(self) -> ResourceReading:
        if (memory := read_memory(self._proc, self._sys)) is None:
            raise OSError(f"cannot read MemAvailable from {self._proc}/meminfo")
        high_bytes = self._high_bytes
        is_over_limit = high_bytes and _read_use(f"{self.cgroup}/memory.current") >= high_bytes + self.tolerance
        self._usable_swap_bytes = 0 if is_over_limit else memory.free_swap_bytes
        # MemAvailable leaves out up to half of the page cache. Count the whole cache as available, since the node's
        # memory reserve already allows for the cache that programs need.
        available_bytes = max(memory.available_bytes, memory.page_cache_bytes) + self._usable_swap_bytes
        return ResourceReading(memory.total_bytes, available_bytes, self.used_by(self.cgroup))

    def default_reserve(self, total: int) -> int:
        """Return a reserve that is large enough for the page cache of running programs, and for an admin to log in."""
        return min((128 << 20) + total // 100, total // 6, 512 << 20)

    def used_by(self, cgroup: Path) -> int:
        stat = read_file(f"{cgroup}/memory.stat")
        if not self._is_v2:
            return sum_values(stat, b"total_rss ", b"total_shmem ", b"total_swap ")
        # Pages that are in RAM as well as in swap count once, or a task would seem to grow when it is swapped.
        swapped_bytes = _read_use(f"{cgroup}/memory.swap.current") - sum_values(stat, b"swapcached ", b"zswap ")
        return resident_bytes(stat) + max(swapped_bytes, 0)

    def reserved_by(self, reservations: Resources) -> int:
        return reservations.memory_bytes

    def set_limit(self, limit: int | None) -> None:
        if not self._is_v2:
            return  # cgroup v1 has no `memory.high`, only a hard limit that kills the largest process
        high_bytes = None
        if limit is not None:
            in_ram_bytes = resident_bytes(read_file(f"{self.cgroup}/memory.stat"))
            growth_bytes = limit - self.used_by(self.cgroup) - self._usable_swap_bytes
            if growth_bytes < _MAX_BURST_BYTES:
                kept_bytes = min(in_ram_bytes + 2 * self.tolerance, self._high_bytes or limit)
                # `kept_bytes` is a floor, so that another program's growth does not push the tasks out of RAM.
                high_bytes = max(in_ram_bytes + growth_bytes, kept_bytes)
        (self.cgroup / "memory.high").write_text(str(high_bytes or "max"))
        self._high_bytes = high_bytes

    def explain(self, used: int) -> str:
        return f"out of memory: evicted at {human_bytes(used, ' ')}, because its node ran out"


class ProcessMeter:
    """Measures and limits the usage of process IDs. Each thread takes one ID."""

    reason = Reason.OUT_OF_PROCESSES
    tolerance = 100

    def __init__(self, cgroup: Path, proc: str = "/proc", sys: str = "/sys") -> None:
        self.cgroup, self._proc, self._sys = cgroup, proc, sys

    def read(self) -> ResourceReading:
        total = min(int(_read_required(f"{self._proc}/sys/kernel/{name}")) for name in ("pid_max", "threads-max"))
        existing = int(_read_required(f"{self._proc}/loadavg").partition(b"/")[2].partition(b" ")[0])
        available = total - existing
        for container in (f"{self._sys}/fs/cgroup", f"{self._sys}/fs/cgroup/pids"):  # the v2 and the v1 path
            if (limit := read_number(f"{container}/pids.max")) is not None:
                total, available = min(total, limit), min(available, limit - _read_use(f"{container}/pids.current"))
        return ResourceReading(total, available, self.used_by(self.cgroup))

    def default_reserve(self, total: int) -> int:
        return total // 8

    def used_by(self, cgroup: Path) -> int:
        return _read_use(f"{cgroup}/pids.current")

    def reserved_by(self, reservations: Resources) -> int:
        return reservations.pids

    def set_limit(self, limit: int | None) -> None:
        (self.cgroup / "pids.max").write_text("max" if limit is None else str(limit))

    def explain(self, used: int) -> str:
        return f"evicted with {used} processes and threads, because its node ran out of process IDs"


def _read_required(path: str) -> bytes:
    if (data := read_file(path)) is None:
        raise OSError(f"cannot read {path}")
    return data


def _read_use(path: str) -> int:
    return read_number(path) or 0

"""The CPU time and peak memory of groups of processes during one piece of work, and the machine's own limits."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

INTERVAL_S: Final = 0.25
_SAMPLE_MEGABYTES: Final = 500
# The positions in /proc/PID/stat, after the command's name.
_USER_TICKS, _SYSTEM_TICKS, _RESIDENT_PAGES = 11, 12, 21


@dataclass
class Usage:
    """A group's CPU time, and the highest sum of its processes' resident memory."""

    cpu_s: float = 0.0
    peak_mb: float = 0.0


@contextlib.asynccontextmanager
async def sample_usage(groups: Mapping[str, Callable[[], Iterable[int]]]) -> AsyncIterator[dict[str, Usage]]:
    """Yield each group's usage, which is complete when the block ends. A group is a function that returns pids."""
    usages = {name: Usage() for name in groups}
    last_cpu_s = {pid: cpu_s for pids in groups.values() for pid, (cpu_s, _) in _read(pids()).items()}

    async def sample() -> None:
        while True:
            await asyncio.sleep(INTERVAL_S)
            for name, pids in groups.items():
                readings, usage = _read(pids()), usages[name]
                usage.peak_mb = max(usage.peak_mb, sum(memory_mb for _, memory_mb in readings.values()))
                for pid, (cpu_s, _) in readings.items():
                    usage.cpu_s += cpu_s - last_cpu_s.get(pid, 0.0)
                    last_cpu_s[pid] = cpu_s

    async with asyncio.TaskGroup() as group:
        sampling = group.create_task(sample())
        yield usages
        sampling.cancel()


def _read(pids: Iterable[int]) -> dict[int, tuple[float, float]]:
    """Return the CPU seconds and the resident megabytes of each process that still exists."""
    readings = {}
    for pid in pids:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            ticks = int(fields[_USER_TICKS]) + int(fields[_SYSTEM_TICKS])
            resident_bytes = int(fields[_RESIDENT_PAGES]) * os.sysconf("SC_PAGE_SIZE")
            readings[pid] = ticks / os.sysconf("SC_CLK_TCK"), resident_bytes / 1e6
    return readings


def machine_rates(directory: Path) -> dict[str, float]:
    """Return the MB/s at which one core computes SHA-256, and at which the disk of `directory` stores a file."""
    block, hasher, started_s = os.urandom(1_000_000), hashlib.sha256(), time.monotonic()
    for _ in range(_SAMPLE_MEGABYTES):
        hasher.update(block)
    hashed_s = time.monotonic()
    with (path := directory / "sample").open("wb") as file:
        for _ in range(_SAMPLE_MEGABYTES):
            file.write(block)
        file.flush()
        os.fsync(file.fileno())
    times_s = {"sha256_mb_s": hashed_s - started_s, "disk_mb_s": time.monotonic() - hashed_s}
    path.unlink()
    return {name: round(_SAMPLE_MEGABYTES / seconds) for name, seconds in times_s.items()}

"""Readers for the counter files of procfs and cgroups. A missing or unreadable file is normal: processes exit."""

from __future__ import annotations

import os
import re
from typing import Final, NamedTuple

TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")
_READ_BYTES: Final = 64 * 1024
_SENT_BYTES_COLUMN: Final = 8
_ZFS_CACHE_SIZES: Final = re.compile(rb"^(size|c_min) +\d+ +(\d+)$", re.MULTILINE)


def read_file(path: str) -> bytes | None:
    """Return a file's contents, or None if it cannot be read. Half the cost of `open`, for thousands of files."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            data = b""
            while chunk := os.read(descriptor, _READ_BYTES):
                data += chunk
            return data
        finally:
            os.close(descriptor)
    except OSError:
        return None


def find_value(text: bytes | None, key: bytes) -> int | None:
    """Return the number on the line that starts with `key`, which includes the separator; None if there is none."""
    _, found, rest = (b"\n" + (text or b"")).partition(b"\n" + key)
    return int(rest.split(maxsplit=1)[0]) if found else None


def read_interfaces(path: str) -> dict[str, tuple[int, int]]:
    """Return the bytes received and sent by each interface in a `net/dev` file, except loopback."""
    found = {}
    for line in (read_file(path) or b"").splitlines()[2:]:
        name, _, rest = line.rpartition(b":")
        counters = rest.split()
        found[os.fsdecode(name.strip())] = int(counters[0]), int(counters[_SENT_BYTES_COLUMN])
    found.pop("lo", None)
    return found


def sum_interfaces(interfaces: dict[str, tuple[int, int]]) -> tuple[int | None, int | None]:
    """Return the total bytes received and sent; None without any interface."""
    if not interfaces:
        return None, None
    return sum(pair[0] for pair in interfaces.values()), sum(pair[1] for pair in interfaces.values())


class MachineMemory(NamedTuple):
    total_bytes: int
    available_bytes: int
    free_swap_bytes: int
    page_cache_bytes: int


def read_memory(proc: str) -> MachineMemory | None:
    """Return the machine's memory, or None if it cannot be read. Caches that can be reclaimed count as available."""
    meminfo = read_file(f"{proc}/meminfo")
    total, available, swap = (find_value(meminfo, key) for key in (b"MemTotal:", b"MemAvailable:", b"SwapFree:"))
    if total is None or available is None:
        return None
    cache = sum(find_value(meminfo, key) or 0 for key in (b"Active(file):", b"Inactive(file):"))
    available_bytes = (available << 10) + _reclaimable_zfs_cache_bytes(proc)
    return MachineMemory(total << 10, available_bytes, (swap or 0) << 10, cache << 10)


def _reclaimable_zfs_cache_bytes(proc: str) -> int:
    """Return the part of ZFS's cache that it gives up on demand. `MemAvailable` counts none of it."""
    rows = dict(_ZFS_CACHE_SIZES.findall(read_file(f"{proc}/spl/kstat/zfs/arcstats") or b""))
    return max(int(rows.get(b"size", 0)) - int(rows.get(b"c_min", 0)), 0)

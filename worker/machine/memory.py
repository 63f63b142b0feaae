"""The memory that is really available to this node. Both the memory reserve and the stats use it.

The node is bound by the lower of two limits: the machine's RAM, and the limit of the container that it runs in. A cache
counts as available only under the limit that it is charged to. Swap counts only if it is stored outside RAM.
"""

from __future__ import annotations

import re
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from swarmpy.worker.machine.kernel_files import find_value, read_file, read_number, sum_values

_ZFS_CACHE_SIZES: Final = re.compile(rb"^(size|c_min) +\d+ +(\d+)$", re.MULTILINE)
_ZRAM_SIZE_AND_USE: Final = re.compile(rb"^(?:/dev)?/zram\S*+\s++partition\s++(\d++)\s++(\d+)", re.MULTILINE)


class NodeMemory(NamedTuple):
    """A node's total and available memory. `available_bytes` includes reclaimable caches, but not swap."""

    total_bytes: int
    available_bytes: int
    free_swap_bytes: int
    page_cache_bytes: int


def read_memory(proc: str, sys: str) -> NodeMemory | None:
    """Return the node's memory, or None if it cannot be read. procfs and sysfs are mounted at these paths."""
    root_cgroup = f"{sys}/fs/cgroup"  # in a container, this is the container's own cgroup
    if (machine := _read_meminfo(proc, root_cgroup)) is None:
        return None
    container = _read_cgroup_v2(root_cgroup, machine) or _read_cgroup_v1(f"{root_cgroup}/memory", machine)
    return NodeMemory(*map(min, machine, container or machine))


def resident_bytes(stat: bytes | None) -> int:
    """Return the RAM that a cgroup uses, without the caches that can be reclaimed, given its `memory.stat` in v2."""
    add = partial(sum_values, stat)
    in_kernel = add(b"kernel_stack ", b"pagetables ", b"sock ", b"slab_unreclaimable ")
    in_kernel = max(in_kernel, add(b"kernel ", b"sock ") - add(b"slab_reclaimable "))  # since Linux 5.18
    return add(b"anon ", b"shmem ") + in_kernel


def _read_meminfo(proc: str, root_cgroup: str) -> NodeMemory | None:
    meminfo = read_file(f"{proc}/meminfo")
    total, available, free = (find_value(meminfo, key) for key in (b"MemTotal:", b"MemAvailable:", b"MemFree:"))
    if total is None or available is None:
        return None
    total_bytes, available_bytes, free_bytes = total << 10, available << 10, (free or 0) << 10
    cache_bytes = sum_values(meminfo, b"Active(file):", b"Inactive(file):") << 10
    if not _is_mounted_over(proc, "meminfo"):
        available_bytes += _reclaimable_zfs_cache_bytes(proc, used_bytes=total_bytes - free_bytes)
    elif cache_bytes:
        # With LXCFS, /proc/meminfo describes the container, which is not charged for ZFS's cache. LXCFS's MemAvailable
        # leaves out the reclaimable slab, and in some versions the page cache, so compute the value here.
        slab_bytes = sum_values(read_file(f"{root_cgroup}/memory.stat"), b"slab_reclaimable ")
        available_bytes = free_bytes + cache_bytes + slab_bytes
    return NodeMemory(total_bytes, min(available_bytes, total_bytes), _free_swap_bytes(proc, meminfo), cache_bytes)


def _is_mounted_over(proc: str, name: str) -> bool:
    try:
        return Path(proc, name).stat().st_dev != Path(proc).stat().st_dev
    except OSError:
        return True  # only a stopped LXCFS makes stat fail; the kernel's own file never does


def _reclaimable_zfs_cache_bytes(proc: str, used_bytes: int) -> int:
    """Return the part of ZFS's cache that it gives up on demand. `MemAvailable` counts none of it."""
    rows = dict(_ZFS_CACHE_SIZES.findall(read_file(f"{proc}/spl/kstat/zfs/arcstats") or b""))
    size_bytes = int(rows.get(b"size", 0))
    if size_bytes > used_bytes:
        return 0  # the cache is the host's, while /proc/meminfo describes only this container
    return max(size_bytes - int(rows.get(b"c_min", 0)), 0)


def _free_swap_bytes(proc: str, meminfo: bytes | None) -> int:
    """Return the free swap on disks.

    zram is left out, because each page swapped to it takes an unknown amount of RAM. The RAM that zram has already
    saved is in `MemAvailable`. zswap needs no correction, since each of its pages has a slot reserved on a disk.
    """
    free = min(sum_values(meminfo, key) for key in (b"SwapFree:", b"SwapTotal:"))  # LXCFS's free swap can underflow
    devices = _ZRAM_SIZE_AND_USE.findall(read_file(f"{proc}/swaps") or b"") if free else []
    return max(free - sum(int(size) - int(used) for size, used in devices), 0) << 10


def _read_cgroup_v2(cgroup: str, machine: NodeMemory) -> NodeMemory | None:
    """Return the memory available under a v2 cgroup's limits; None if it has no limit below the machine's memory."""
    limit_bytes = read_number(f"{cgroup}/memory.max")
    if limit_bytes is None or limit_bytes > machine.total_bytes:
        return None
    stat, swap_bytes = read_file(f"{cgroup}/memory.stat"), machine.free_swap_bytes
    if (swap_limit_bytes := read_number(f"{cgroup}/memory.swap.max")) is not None:
        swap_bytes = swap_limit_bytes - (read_number(f"{cgroup}/memory.swap.current") or 0)
    cache_bytes = sum_values(stat, b"active_file ", b"inactive_file ")
    return NodeMemory(limit_bytes, max(limit_bytes - resident_bytes(stat), 0), max(swap_bytes, 0), cache_bytes)


def _read_cgroup_v1(cgroup: str, machine: NodeMemory) -> NodeMemory | None:
    """Like `_read_cgroup_v2`, for cgroup v1, where the `memsw` limit covers memory and swap together."""
    limit_bytes = read_number(f"{cgroup}/memory.limit_in_bytes")
    if limit_bytes is None or limit_bytes > machine.total_bytes:
        return None
    add, swap_bytes = partial(sum_values, read_file(f"{cgroup}/memory.stat")), machine.free_swap_bytes
    if (combined_limit_bytes := read_number(f"{cgroup}/memory.memsw.limit_in_bytes")) is not None:
        swap_bytes = combined_limit_bytes - limit_bytes - add(b"total_swap ")
    available_bytes = max(limit_bytes - add(b"total_rss ", b"total_shmem "), 0)
    cache_bytes = add(b"total_active_file ", b"total_inactive_file ")
    return NodeMemory(limit_bytes, available_bytes, max(swap_bytes, 0), cache_bytes)

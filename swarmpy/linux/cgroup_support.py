"""Detection of the optional cgroup limits that this machine supports, beyond memory, CPU time and PIDs.

Each limit is named after the `HostConfig` field that requests it; `reservation` is the memory reservation.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

ROOT: Final = Path("/sys/fs/cgroup")
RESERVATION: Final = "reservation"
_V1_FILES: Final[Mapping[str, tuple[str, ...]]] = {
    "cpu_shares": ("cpu/cpu.shares",),
    "cpu_quota_us": ("cpu/cpu.cfs_quota_us",),
    "cpus": ("cpuset/cpuset.cpus",),
    "memory_nodes": ("cpuset/cpuset.mems",),
    RESERVATION: ("memory/memory.soft_limit_in_bytes",),
    "swap_bytes": ("memory/memory.memsw.limit_in_bytes",),
    "swappiness": ("memory/memory.swappiness",),
    "no_oom_kill": ("memory/memory.oom_control",),
    "blkio_weight": ("blkio/blkio.weight", "blkio/blkio.bfq.weight"),
}
_V2_FILES: Final[Mapping[str, tuple[str, ...]]] = {
    "cpu_shares": ("*/cpu.weight",),
    "cpu_quota_us": ("*/cpu.max",),
    "cpus": ("*/cpuset.cpus",),
    "memory_nodes": ("*/cpuset.mems",),
    RESERVATION: ("*/memory.low",),
    "swap_bytes": ("*/memory.swap.max",),
    "swappiness": (),
    "no_oom_kill": (),
    "blkio_weight": ("*/io.weight", "*/io.bfq.weight"),
}
"""Glob patterns for each limit's cgroup v2 files. They match child cgroups, since the root has none of these files."""
_V2_CONTROLLERS: Final[Mapping[str, str]] = {
    "cpu_shares": "cpu",
    "cpu_quota_us": "cpu",
    "cpus": "cpuset",
    "memory_nodes": "cpuset",
    RESERVATION: "memory",
    "blkio_weight": "io",
}
"""The cgroup v2 controller that provides each limit.

A controller's files exist only once it is enabled, which the container runtime does on demand.
"""
DESCRIPTIONS: Final[Mapping[str, str]] = {
    "cpu_shares": "CPU shares",
    "cpu_quota_us": "CPU cfs quota",
    "cpus": "cpuset",
    "memory_nodes": "cpuset",
    RESERVATION: "memory soft limit",
    "swap_bytes": "swap limit",
    "swappiness": "memory swappiness",
    "no_oom_kill": "OomKillDisable",
    "blkio_weight": "Block I/O weight",
}
"""Docker's names for the limits."""
V1_ONLY: Final = frozenset(name for name, paths in _V2_FILES.items() if not paths)


def is_unified(root: Path = ROOT) -> bool:
    """Return whether the machine uses only cgroup v2."""
    return (root / "cgroup.controllers").exists()


def unsupported_limits(root: Path = ROOT) -> frozenset[str]:
    """Return the names of the limits that this machine does not support."""
    if not is_unified(root):
        return _without_files(root, _V1_FILES)
    # If a controller is enabled, check for its files: a kernel can have the `io` controller without `io.weight`.
    enabled = _controllers(root / "cgroup.subtree_control") if any(root.glob("*/cgroup.procs")) else set()
    not_enabled = _controllers(root / "cgroup.controllers") - enabled
    return frozenset(name for name in _without_files(root, _V2_FILES) if _V2_CONTROLLERS.get(name) not in not_enabled)


def _without_files(root: Path, files: Mapping[str, tuple[str, ...]]) -> frozenset[str]:
    return frozenset(name for name, paths in files.items() if not any(any(root.glob(path)) for path in paths))


def _controllers(file: Path) -> set[str]:
    return set(file.read_text().split()) if file.exists() else set()

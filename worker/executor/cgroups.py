"""Pure helpers for cgroup v1, v2 and hybrid setups: locating controllers and computing limit settings."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType
from typing import Final

from swarmpy.model.cluster.node import Capability
from swarmpy.model.spec.service_spec import Resources

CONTROLLER_BY_CAPABILITY: Final[Mapping[Capability, str]] = MappingProxyType(
    {Capability.LIMIT_MEMORY: "memory", Capability.LIMIT_CPU: "cpu", Capability.LIMIT_PIDS: "pids"}
)
_CPU_PERIOD_US: Final = 100_000
_MIN_CPU_QUOTA_US: Final = 1_000


@dataclass(frozen=True, slots=True)
class CgroupHierarchy:
    """The mount point and cgroup version (1 or 2) of a controller."""

    mount: Path
    version: int


@dataclass(frozen=True, slots=True)
class CgroupSetting:
    """A value to write to a cgroup file. An `optional` file may be missing on this kernel."""

    controller: str
    file: str
    value: str
    optional: bool = False


def find_hierarchies(mountinfo: str, v2_controllers: Callable[[Path], str]) -> dict[str, CgroupHierarchy]:
    """Return the hierarchy of each controller that swarmpy uses.

    Args:
        mountinfo: the contents of `/proc/self/mountinfo`.
        v2_controllers: returns the contents of `cgroup.controllers` for a v2 mount. If it raises `OSError`, the mount
            is hidden or inaccessible and is skipped.
    """
    found: dict[str, CgroupHierarchy] = {}
    wanted = set(CONTROLLER_BY_CAPABILITY.values())
    for line in mountinfo.splitlines():
        head, _, tail = line.partition(" - ")
        kind, _, options = tail.split(" ", 2) if tail.count(" ") >= 2 else ("", "", "")
        fields = head.split()
        if kind not in ("cgroup", "cgroup2") or len(fields) < 5:
            continue
        mount = Path(fields[4].replace("\\040", " "))
        version = 1 if kind == "cgroup" else 2
        try:
            names = options.split(",") if version == 1 else v2_controllers(mount).split()
        except OSError:
            continue
        for name in wanted.intersection(names):
            found.setdefault(name, CgroupHierarchy(mount, version))
    return found


def find_cgroup_mounts(mountinfo: str) -> tuple[Path, ...]:
    """Return the distinct cgroup v1 and v2 mount points in the contents of `/proc/self/mountinfo`."""
    found = []
    for line in mountinfo.splitlines():
        head, _, tail = line.partition(" - ")
        fields = head.split()
        if tail.split(" ", 1)[0] in ("cgroup", "cgroup2") and len(fields) >= 5:
            found.append(Path(fields[4].replace("\\040", " ")))
    return tuple(dict.fromkeys(found))


def limit_settings(limits: Resources, by_controller: Mapping[str, CgroupHierarchy]) -> list[CgroupSetting]:
    """Return the cgroup settings for `limits`, in the order that the kernel requires.

    A memory limit also limits swap; otherwise a task could exceed it by swapping.
    """
    wanted: list[CgroupSetting] = []
    if limits.memory_bytes:
        wanted += _memory_settings(limits.memory_bytes, by_controller["memory"].version)
    if limits.nano_cpus:
        quota_us = max(_MIN_CPU_QUOTA_US, limits.nano_cpus * _CPU_PERIOD_US // 10**9)
        if by_controller["cpu"].version == 2:
            wanted.append(CgroupSetting("cpu", "cpu.max", f"{quota_us} {_CPU_PERIOD_US}"))
        else:
            wanted.append(CgroupSetting("cpu", "cpu.cfs_period_us", str(_CPU_PERIOD_US)))
            wanted.append(CgroupSetting("cpu", "cpu.cfs_quota_us", str(quota_us)))
    if limits.pids:
        wanted.append(CgroupSetting("pids", "pids.max", str(limits.pids)))
    return wanted


def _memory_settings(size_bytes: int, version: int) -> list[CgroupSetting]:
    text = str(size_bytes)
    if version == 2:
        return [
            CgroupSetting("memory", "memory.max", text),
            CgroupSetting("memory", "memory.swap.max", "0", optional=True),
        ]
    return [
        CgroupSetting("memory", "memory.limit_in_bytes", text),
        CgroupSetting("memory", "memory.memsw.limit_in_bytes", text, optional=True),
    ]


def required_capabilities(limits: Resources) -> tuple[Capability, ...]:
    """Return the node capabilities needed to enforce `limits`."""
    requested = (
        (limits.memory_bytes, Capability.LIMIT_MEMORY),
        (limits.nano_cpus, Capability.LIMIT_CPU),
        (limits.pids, Capability.LIMIT_PIDS),
    )
    return tuple(capability for amount, capability in requested if amount)


def parse_oom_kills(text: str) -> int:
    """Parse the OOM kill count from `memory.oom_control` (v1) or `memory.events` (v2)."""
    for line in text.splitlines():
        key, _, value = line.partition(" ")
        if key == "oom_kill" and value.strip().isdigit():
            return int(value)
    return 0


def required_controllers(settings_wanted: Iterable[CgroupSetting]) -> tuple[str, ...]:
    """Return the distinct controllers in which a cgroup must be created for these settings."""
    return tuple(dict.fromkeys(s.controller for s in settings_wanted))

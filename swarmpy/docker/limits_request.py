"""Conversion of a container's cgroup limits to and from the Engine API's `HostConfig`."""

from __future__ import annotations

import re
from collections.abc import Container, Mapping
from typing import Any, Final

from msgspec.structs import replace

from swarmpy.control_groups import RESERVATION
from swarmpy.docker.fields import Fields
from swarmpy.errors import invalid
from swarmpy.model.container import ContainerConfig, Fitting
from swarmpy.model.spec import Resources

_NUMBERS: Final = {
    "CpuShares": "cpu_shares",
    "CpuPeriod": "cpu_period_us",
    "CpuQuota": "cpu_quota_us",
    "MemorySwap": "swap_bytes",
    "BlkioWeight": "blkio_weight",
}
_TEXTS: Final = {"CpusetCpus": "cpus", "CpusetMems": "memory_nodes"}
_LACKING: Final[Mapping[str, tuple[str, str]]] = {
    "CpuShares": ("cpu_shares", "CPU shares"),
    "CpuQuota": ("cpu_quota_us", "CPU cfs quota"),
    "CpusetCpus": ("cpus", "cpuset"),
    "CpusetMems": ("memory_nodes", "cpuset"),
    "MemoryReservation": (RESERVATION, "memory soft limit"),
    "MemorySwap": ("swap_bytes", "swap limit"),
    "MemorySwappiness": ("swappiness", "memory swappiness"),
    "OomKillDisable": ("no_oom_kill", "OomKillDisable"),
    "BlkioWeight": ("blkio_weight", "Block I/O weight"),
}
_UNSET: Final = (None, 0, -1, "", False)
_LEAST_MEMORY: Final = 6 * 1024 * 1024
_WEIGHTS: Final = range(10, 1001)
_LEAST_QUOTA_US: Final = 1000
_PERIODS_US: Final = range(1000, 1_000_001)
_NUMBERS_LIST: Final = re.compile(r"\d+(-\d+)?(,\d+(-\d+)?)*")


def with_limits(config: ContainerConfig, asked: Fields) -> ContainerConfig:
    """Return `config` with the requested limits applied; other limits are unchanged.

    Args:
        asked: `HostConfig`, or the body of `POST /containers/{id}/update`.

    Raises:
        SwarmError: INVALID_ARGUMENT, the limits are invalid.
    """
    task = config.task
    limits = Resources(
        nano_cpus=asked.whole("NanoCpus") or task.limits.nano_cpus,
        memory_bytes=asked.whole("Memory") or task.limits.memory_bytes,
        pids=max(0, asked.whole("PidsLimit")) if asked.has("PidsLimit") else task.limits.pids,
    )
    reserved = asked.whole("MemoryReservation") or task.reservations.memory_bytes
    fields: dict[str, Any] = {ours: asked.whole(name) for name, ours in _NUMBERS.items() if asked.whole(name)}
    fields |= {ours: asked.text(name) for name, ours in _TEXTS.items() if asked.text(name)}
    if asked.has("MemorySwappiness") and asked.whole("MemorySwappiness") >= 0:
        fields["swappiness"] = asked.whole("MemorySwappiness")
    if asked.has("OomKillDisable"):
        fields["no_oom_kill"] = asked.flag("OomKillDisable")
    fitting = replace(config.fitting, **fields)
    _check(limits, reserved, fitting)
    task = replace(task, limits=limits, reservations=replace(task.reservations, memory_bytes=reserved))
    return replace(config, task=task, fitting=fitting)


def _check(limits: Resources, reserved: int, fitting: Fitting) -> None:
    """Validate limits with the same rules and messages as Docker Engine."""
    memory, swap = limits.memory_bytes, fitting.swap_bytes
    if memory and memory < _LEAST_MEMORY:
        raise invalid("Minimum memory limit allowed is 6MB")
    if memory and reserved > memory:
        raise invalid("Minimum memory limit can not be less than memory reservation limit, see usage")
    if swap > 0 and not memory:
        raise invalid("You should always set the Memory limit when using Memoryswap limit, see usage")
    if 0 < swap < memory:
        raise invalid("Minimum memoryswap limit should be larger than memory limit, see usage")
    if fitting.cpu_shares < 0:
        raise invalid(f"invalid CPU shares ({fitting.cpu_shares}): the value must be a positive integer")
    if 0 < fitting.cpu_quota_us < _LEAST_QUOTA_US:
        raise invalid("CPU cfs quota can not be less than 1ms (i.e. 1000)")
    if fitting.cpu_period_us and fitting.cpu_period_us not in _PERIODS_US:
        raise invalid("CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)")
    for name, numbers in (("cpus", fitting.cpus), ("mems", fitting.memory_nodes)):
        if numbers and not _NUMBERS_LIST.fullmatch(numbers):
            raise invalid(f"Invalid value {numbers} for cpuset {name}: write numbers and ranges, such as 0-2,4")
    if limits.nano_cpus and (fitting.cpu_quota_us > 0 or fitting.cpu_period_us):
        raise invalid("Conflicting options: Nano CPUs and CPU Period or Quota cannot both be set")
    if fitting.blkio_weight and fitting.blkio_weight not in _WEIGHTS:
        raise invalid("Range of blkio weight is from 10 to 1000")
    if fitting.swappiness is not None and fitting.swappiness > 100:
        raise invalid(f"Invalid value: {fitting.swappiness}, valid memory swappiness range is 0-100")


def limit_warnings(asked: Fields, lacking: Container[str]) -> tuple[str, ...]:
    """Return a warning for each requested limit that the machine's cgroups do not support."""
    return tuple(
        f"Your kernel does not support {what} or the cgroup is not mounted. It has no effect (HostConfig.{name})."
        for name, (ours, what) in _LACKING.items()
        if ours in lacking and asked.raw(name) not in _UNSET
    )


def limits_document(config: ContainerConfig) -> dict[str, Any]:
    """Return the limit fields of `HostConfig`."""
    fitting, limits = config.fitting, config.task.limits
    return {
        **{name: getattr(fitting, ours) for name, ours in (_NUMBERS | _TEXTS).items()},
        "MemorySwappiness": fitting.swappiness,
        "OomKillDisable": fitting.no_oom_kill or None,
        "Memory": limits.memory_bytes,
        "MemoryReservation": config.task.reservations.memory_bytes,
        "NanoCpus": limits.nano_cpus,
        "PidsLimit": limits.pids or None,
    }

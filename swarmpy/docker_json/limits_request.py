"""Conversion of a container's cgroup limits to and from the Engine API's `HostConfig`."""

from __future__ import annotations

import re
from collections.abc import Container, Mapping
from typing import Any, Final

from msgspec.structs import replace

from swarmpy.docker_json.fields import JsonObject
from swarmpy.errors import invalid
from swarmpy.linux.cgroup_support import DESCRIPTIONS, RESERVATION
from swarmpy.model.spec.container import ContainerConfig, HostConfig
from swarmpy.model.spec.service_spec import Resources

_INT_FIELDS: Final = {
    "CpuShares": "cpu_shares",
    "CpuPeriod": "cpu_period_us",
    "CpuQuota": "cpu_quota_us",
    "MemorySwap": "swap_bytes",
    "BlkioWeight": "blkio_weight",
}
_STRING_FIELDS: Final = {"CpusetCpus": "cpus", "CpusetMems": "memory_nodes"}
_KERNEL_FEATURES: Final[Mapping[str, str]] = {
    "CpuShares": "cpu_shares",
    "CpuQuota": "cpu_quota_us",
    "CpusetCpus": "cpus",
    "CpusetMems": "memory_nodes",
    "MemoryReservation": RESERVATION,
    "MemorySwap": "swap_bytes",
    "MemorySwappiness": "swappiness",
    "OomKillDisable": "no_oom_kill",
    "BlkioWeight": "blkio_weight",
}
_UNSET: Final = (None, 0, -1, "", False)
_MIN_MEMORY_BYTES: Final = 6 * 1024 * 1024
_WEIGHTS: Final = range(10, 1001)
_MIN_QUOTA_US: Final = 1000
_PERIODS_US: Final = range(1000, 1_000_001)
_CPUSET: Final = re.compile(r"\d+(-\d+)?(,\d+(-\d+)?)*")


def with_limits(config: ContainerConfig, request: JsonObject) -> ContainerConfig:
    """Return `config` with the requested limits applied; other limits are unchanged.

    Args:
        request: `HostConfig`, or the body of `POST /containers/{id}/update`.

    Raises:
        SwarmError: INVALID_ARGUMENT, the limits are invalid.
    """
    task = config.task
    limits = Resources(
        nano_cpus=request.get_int("NanoCpus") or task.limits.nano_cpus,
        memory_bytes=request.get_int("Memory") or task.limits.memory_bytes,
        pids=max(0, request.get_int("PidsLimit")) if request.has("PidsLimit") else task.limits.pids,
    )
    reserved = request.get_int("MemoryReservation") or task.reservations.memory_bytes
    fields: dict[str, Any] = {
        attribute: request.get_int(name) for name, attribute in _INT_FIELDS.items() if request.get_int(name)
    }
    fields |= {attribute: request.get_str(name) for name, attribute in _STRING_FIELDS.items() if request.get_str(name)}
    if request.has("MemorySwappiness") and request.get_int("MemorySwappiness") >= 0:
        fields["swappiness"] = request.get_int("MemorySwappiness")
    if request.has("OomKillDisable"):
        fields["no_oom_kill"] = request.get_bool("OomKillDisable")
    settings = replace(config.host_config, **fields)
    _validate_limits(limits, reserved, settings)
    task = replace(task, limits=limits, reservations=replace(task.reservations, memory_bytes=reserved))
    return replace(config, task=task, fitting=settings)


def _validate_limits(limits: Resources, reserved: int, settings: HostConfig) -> None:
    """Validate limits with the same rules and messages as Docker Engine."""
    memory, swap = limits.memory_bytes, settings.swap_bytes
    if memory and memory < _MIN_MEMORY_BYTES:
        raise invalid("Minimum memory limit allowed is 6MB")
    if memory and reserved > memory:
        raise invalid("Minimum memory limit can not be less than memory reservation limit, see usage")
    if swap > 0 and not memory:
        raise invalid("You should always set the Memory limit when using Memoryswap limit, see usage")
    if 0 < swap < memory:
        raise invalid("Minimum memoryswap limit should be larger than memory limit, see usage")
    if settings.cpu_shares < 0:
        raise invalid(f"invalid CPU shares ({settings.cpu_shares}): the value must be a positive integer")
    if 0 < settings.cpu_quota_us < _MIN_QUOTA_US:
        raise invalid("CPU cfs quota can not be less than 1ms (i.e. 1000)")
    if settings.cpu_period_us and settings.cpu_period_us not in _PERIODS_US:
        raise invalid("CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)")
    for name, numbers in (("cpus", settings.cpus), ("mems", settings.memory_nodes)):
        if numbers and not _CPUSET.fullmatch(numbers):
            raise invalid(f"Invalid value {numbers} for cpuset {name}: write numbers and ranges, such as 0-2,4")
    if limits.nano_cpus and (settings.cpu_quota_us > 0 or settings.cpu_period_us):
        raise invalid("Conflicting options: Nano CPUs and CPU Period or Quota cannot both be set")
    if settings.blkio_weight and settings.blkio_weight not in _WEIGHTS:
        raise invalid("Range of blkio weight is from 10 to 1000")
    if settings.swappiness is not None and settings.swappiness > 100:
        raise invalid(f"Invalid value: {settings.swappiness}, valid memory swappiness range is 0-100")


def limit_warnings(request: JsonObject, unsupported: Container[str]) -> tuple[str, ...]:
    """Return a warning for each requested limit that the machine's cgroups do not support."""
    return tuple(
        f"Your kernel does not support {DESCRIPTIONS[limit]} or the cgroup is not mounted. "
        f"It has no effect (HostConfig.{name})."
        for name, limit in _KERNEL_FEATURES.items()
        if limit in unsupported and request.raw(name) not in _UNSET
    )


def limits_document(config: ContainerConfig) -> dict[str, Any]:
    """Return the limit fields of `HostConfig`."""
    settings, limits = config.host_config, config.task.limits
    return {
        **{name: getattr(settings, attribute) for name, attribute in (_INT_FIELDS | _STRING_FIELDS).items()},
        "MemorySwappiness": settings.swappiness,
        "OomKillDisable": settings.no_oom_kill or None,
        "Memory": limits.memory_bytes,
        "MemoryReservation": config.task.reservations.memory_bytes,
        "NanoCpus": limits.nano_cpus,
        "PidsLimit": limits.pids or None,
    }

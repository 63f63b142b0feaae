"""The resource limits of a container's OCI spec: CPU, memory, PIDs, ulimits, devices and sysctls."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final

import msgspec

from swarmpy.linux.cgroup_support import RESERVATION
from swarmpy.model.spec.container import DEFAULT_HOST_CONFIG, HostConfig
from swarmpy.model.spec.service_spec import Isolation, TaskSpec, Ulimit
from swarmpy.worker.oci.inputs import Device, NodeContainerFeatures

_CPU_PERIOD_US: Final = 100_000
_MIN_CPU_QUOTA_US: Final = 1_000
_SHARES_PER_CPU: Final = 1_024
_MIN_SHARES: Final = 2
_UNLIMITED: Final = 2**64 - 1
DEFAULT_OPEN_FILES: Final = 1024
_NANO_CPUS_PER_CPU: Final = 10**9
_MAX_SHARES: Final = 262_144
_MAX_BYTES: Final = 2**63 - 1
# zero, null, urandom, random, tty and console: harmless, and needed by almost every program.
_CHARACTER_DEVICES: Final = ((1, 5), (1, 3), (1, 9), (1, 8), (5, 0), (5, 1))
TUN_RULE: Final = {"allow": True, "type": "c", "major": 10, "minor": 200, "access": "rwm"}
"""runc always allows `/dev/net/tun`, which VPN images create themselves."""
DEFAULT_SYSCTLS: Final[Mapping[str, str]] = MappingProxyType(
    {
        # As in Docker: low ports and ping are harmless in a private network namespace.
        "net.ipv4.ip_unprivileged_port_start": "0",
        "net.ipv4.ping_group_range": "0 2147483647",
    }
)


def build_resources(
    task: TaskSpec,
    features: NodeContainerFeatures,
    devices: Iterable[Device] = (),
    host_config: HostConfig = DEFAULT_HOST_CONFIG,
) -> dict[str, Any]:
    """Return `linux.resources`, omitting limits that this machine's cgroups do not support."""
    given = msgspec.structs.replace(
        host_config, **{name: getattr(DEFAULT_HOST_CONFIG, name) for name in _unsupported_fields(host_config, features)}
    )
    wanted: dict[str, Any] = {"devices": _device_rules(devices, task.container.isolation)}
    cpu = _cpu_limits(task, given)
    if "cpu_shares" in features.unsupported_limits:
        cpu.pop("shares", None)
    if cpu:
        wanted["cpu"] = cpu
    if memory := _memory_limits(task, given, features):
        wanted["memory"] = memory
    if task.limits.pids:
        wanted["pids"] = {"limit": task.limits.pids}
    if given.blkio_weight:
        wanted["blockIO"] = {"weight": given.blkio_weight}
    return wanted


def _unsupported_fields(host_config: HostConfig, features: NodeContainerFeatures) -> list[str]:
    return [name for name in host_config.__struct_fields__ if name in features.unsupported_limits]


def _cpu_limits(task: TaskSpec, host_config: HostConfig) -> dict[str, Any]:
    """Return the CPU limits. A reservation becomes CPU shares, which only matter under contention."""
    cpu: dict[str, Any] = {}
    if task.limits.nano_cpus:
        cpu["period"] = _CPU_PERIOD_US
        cpu["quota"] = max(_MIN_CPU_QUOTA_US, task.limits.nano_cpus * _CPU_PERIOD_US // _NANO_CPUS_PER_CPU)
    if task.reservations.nano_cpus:
        cpu["shares"] = max(_MIN_SHARES, task.reservations.nano_cpus * _SHARES_PER_CPU // _NANO_CPUS_PER_CPU)
    chosen = {
        "period": host_config.cpu_period_us,
        "quota": host_config.cpu_quota_us,
        "shares": host_config.cpu_shares and min(max(host_config.cpu_shares, _MIN_SHARES), _MAX_SHARES),
        "cpus": host_config.cpus,
        "mems": host_config.memory_nodes,
    }
    return cpu | {name: value for name, value in chosen.items() if value}


def _memory_limits(task: TaskSpec, host_config: HostConfig, features: NodeContainerFeatures) -> dict[str, Any]:
    """Return the memory limits. A reservation is a soft limit: memory below it is reclaimed last.

    As in Docker, a container may use as much swap as memory by default, so it survives the same usage peaks.
    """
    memory: dict[str, Any] = {}
    if task.limits.memory_bytes:
        memory["limit"] = task.limits.memory_bytes
        if features.swap_limit:
            memory["swap"] = host_config.swap_bytes or min(2 * task.limits.memory_bytes, _MAX_BYTES)
    if task.reservations.memory_bytes and RESERVATION not in features.unsupported_limits:
        memory["reservation"] = task.reservations.memory_bytes
    if host_config.swappiness is not None:
        memory["swappiness"] = host_config.swappiness
    if host_config.no_oom_kill:
        memory["disableOOMKiller"] = True
    return memory


def _device_rules(devices: Iterable[Device], isolation: Isolation) -> list[dict[str, Any]]:
    if isolation.privileged:
        return [{"allow": True, "access": "rwm"}]
    rules: list[dict[str, Any]] = [{"allow": False, "access": "rwm"}]
    rules += [
        {"allow": True, "type": "c", "major": major, "minor": minor, "access": "rwm"}
        for major, minor in _CHARACTER_DEVICES
    ]
    rules += [{"allow": True, "type": d.kind, "major": d.major, "minor": d.minor, "access": d.access} for d in devices]
    return rules + [_parse_device_rule(text) for text in isolation.device_rules]


def _parse_device_rule(text: str) -> dict[str, Any]:
    """Parse a device cgroup rule such as `c 10:* rwm`. Wildcard numbers are omitted."""
    kind, numbers, access = text.split()
    major, minor = numbers.split(":")
    given = {"major": major, "minor": minor}
    exact = {name: int(number) for name, number in given.items() if number != "*"}
    return {"allow": True, "type": kind, **exact, "access": access}


def device_nodes(devices: Iterable[Device]) -> list[dict[str, Any]]:
    """Return `linux.devices`: the device nodes to create in the container."""
    return [
        {
            "path": d.path,
            "type": d.kind,
            "major": d.major,
            "minor": d.minor,
            "fileMode": d.mode,
            "uid": d.uid,
            "gid": d.gid,
        }
        for d in devices
    ]


def build_rlimits(wanted: Sequence[Ulimit], open_files: int) -> list[dict[str, Any]]:
    """Return `process.rlimits`. A value of -1 means unlimited.

    Args:
        open_files: this node's hard limit on open files, or 0 if unknown. It is the container's default hard limit. The
            default soft limit is kept low, because some programs iterate over every possible descriptor.
    """
    if open_files and all(limit.name != "nofile" for limit in wanted):
        wanted = (*wanted, Ulimit(name="nofile", soft=min(DEFAULT_OPEN_FILES, open_files), hard=open_files))
    return [
        {"type": f"RLIMIT_{limit.name.upper()}", "soft": _rlimit_value(limit.soft), "hard": _rlimit_value(limit.hard)}
        for limit in wanted
    ]


def _rlimit_value(value: int) -> int:
    return _UNLIMITED if value < 0 else value

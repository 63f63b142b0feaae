"""The cgroup limit flags that `run`, `create` and `update` have for containers, but services do not have."""

from __future__ import annotations

from typing import Final

from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.values import FlagValues
from swarmpy.model.spec.container import ContainerConfig
from swarmpy.util import units

COMMON_FLAGS: Final = (
    Flag("blkio-weight", "NUMBER", "Relative block I/O weight, from 10 to 1000"),
    Flag("cpu-period", "MICROSECONDS", "CPU CFS period for --cpu-quota (default: 100000)"),
    Flag("cpu-quota", "MICROSECONDS", "CPU CFS quota: maximum CPU time in each --cpu-period"),
    Flag("cpu-shares", "NUMBER", "Relative CPU weight (default: 1024)", short="c"),
    Flag("cpuset-cpus", "LIST", "CPUs that the container may use, such as 0-2,4"),
    Flag("cpuset-mems", "LIST", "NUMA memory nodes that the container may use, such as 0,1"),
    Flag("memory-reservation", "BYTES", "Memory soft limit"),
    Flag("memory-swap", "BYTES", "Limit on memory plus swap, -1 for unlimited (default: twice --memory)"),
)
CREATE_FLAGS: Final = (
    *COMMON_FLAGS,
    Flag("memory-swappiness", "NUMBER", "Memory swappiness, from 0 to 100"),
    Flag("oom-kill-disable", "", "Disable the OOM killer; the container waits for memory instead"),
)
UPDATE_FLAGS: Final = (
    *COMMON_FLAGS,
    Flag("cpus", "CPUS", "CPU limit, such as 0.5"),
    Flag("memory", "BYTES", "Memory limit, such as 64m", short="m"),
    Flag("pids-limit", "NUMBER", "Limit on processes and threads, 0 for unlimited"),
)


def with_limits(config: ContainerConfig, flags: FlagValues, *, whole: bool = False) -> ContainerConfig:
    """Return `config` with the resource limit flags applied. Other limits are unchanged.

    Args:
        whole: also apply `--cpus`, `--memory` and `--pids-limit`.

    Raises:
        SwarmError: INVALID_ARGUMENT if the limits are invalid.
    """
    requested = {
        "BlkioWeight": flags.number("blkio-weight"),
        "CpuPeriod": flags.number("cpu-period"),
        "CpuQuota": flags.number("cpu-quota", lowest=-1),
        "CpuShares": flags.number("cpu-shares"),
        "CpusetCpus": flags.text("cpuset-cpus"),
        "CpusetMems": flags.text("cpuset-mems"),
        "MemoryReservation": flags.memory_bytes("memory-reservation"),
        "MemorySwap": flags.parse("memory-swap", lambda text: -1 if text == "-1" else units.parse_memory_bytes(text)),
        "MemorySwappiness": flags.number("memory-swappiness", lowest=-1, highest=100),
        "OomKillDisable": flags.enabled("oom-kill-disable") or None,
    }
    if whole:
        requested |= {
            "NanoCpus": flags.nano_cpus("cpus"),
            "Memory": flags.memory_bytes("memory"),
            "PidsLimit": flags.number("pids-limit", lowest=-1),
        }
    requested = {name: value for name, value in requested.items() if value is not None}
    if not requested:
        return config
    from swarmpy.docker_json import limits_request
    from swarmpy.docker_json.fields import JsonObject

    return limits_request.with_limits(config, JsonObject(requested))

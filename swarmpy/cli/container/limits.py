"""cgroup limit flags of `run`, `create` and `update`, beyond those that services also have."""

from __future__ import annotations

from typing import Final

from swarmpy import units
from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.values import FlagValues
from swarmpy.model.container import ContainerConfig

BOTH: Final = (
    Flag("blkio-weight", "NUMBER", "Share of the disks, from 10 to 1000"),
    Flag("cpu-period", "MICROSECONDS", "Time in which --cpu-quota may be used (100000)"),
    Flag("cpu-quota", "MICROSECONDS", "Most CPU time in each --cpu-period"),
    Flag("cpu-shares", "NUMBER", "Share of the processors where they are scarce (1024)", short="c"),
    Flag("cpuset-cpus", "LIST", "Processors that it may use, such as 0-2,4"),
    Flag("cpuset-mems", "LIST", "Memory nodes that it may use, such as 0,1"),
    Flag("memory-reservation", "BYTES", "Memory that it is left where that is scarce"),
    Flag("memory-swap", "BYTES", "Most memory and swap together, -1 for no limit (twice --memory)"),
)
CREATE: Final = (
    *BOTH,
    Flag("memory-swappiness", "NUMBER", "How readily its memory is swapped out, from 0 to 100"),
    Flag("oom-kill-disable", "", "Let it wait for memory instead of killing it"),
)
UPDATE: Final = (
    *BOTH,
    Flag("cpus", "CPUS", "Most CPU time, such as 0.5"),
    Flag("memory", "BYTES", "Most memory, such as 64m", short="m"),
    Flag("pids-limit", "NUMBER", "Most processes and threads, 0 for no limit"),
)


def with_limits(config: ContainerConfig, given: FlagValues, *, whole: bool = False) -> ContainerConfig:
    """Return `config` with the resource limit flags applied. Other limits are unchanged.

    Args:
        whole: also apply `--cpus`, `--memory` and `--pids-limit`.

    Raises:
        SwarmError: INVALID_ARGUMENT if the limits are invalid.
    """
    asked = {
        "BlkioWeight": given.number("blkio-weight"),
        "CpuPeriod": given.number("cpu-period"),
        "CpuQuota": given.number("cpu-quota", lowest=-1),
        "CpuShares": given.number("cpu-shares"),
        "CpusetCpus": given.text("cpuset-cpus"),
        "CpusetMems": given.text("cpuset-mems"),
        "MemoryReservation": given.memory_bytes("memory-reservation"),
        "MemorySwap": given.parse("memory-swap", lambda text: -1 if text == "-1" else units.parse_memory_bytes(text)),
        "MemorySwappiness": given.number("memory-swappiness", lowest=-1, highest=100),
        "OomKillDisable": given.switch("oom-kill-disable") or None,
    }
    if whole:
        asked |= {
            "NanoCpus": given.nano_cpus("cpus"),
            "Memory": given.memory_bytes("memory"),
            "PidsLimit": given.number("pids-limit", lowest=-1),
        }
    asked = {name: value for name, value in asked.items() if value is not None}
    if not asked:
        return config
    from swarmpy.docker import limits_request
    from swarmpy.docker.fields import Fields

    return limits_request.with_limits(config, Fields(asked))

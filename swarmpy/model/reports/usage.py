"""Resource usage stats and process lists of containers."""

from __future__ import annotations

from swarmpy.model.base import Model


class ContainerFigures(Model, frozen=True):
    """A container's resource usage. `cpu_ratio` 1 is one core; counters are cumulative. A limit of 0 is unlimited.

    `memory_cache_bytes` is reclaimable page cache and is not included in `memory_bytes`.
    """

    id: str = ""
    name: str = ""
    cpu_ratio: float = 0.0
    memory_bytes: int = 0
    memory_limit_bytes: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0
    read_bytes: int = 0
    written_bytes: int = 0
    pids: int = 0
    running: bool = False
    cpu_ns: int = 0
    pids_limit: int = 0
    memory_cache_bytes: int = 0
    cpu_kernel_ns: int = 0
    cpu_user_ns: int = 0
    cpu_periods: int = 0
    throttled_periods: int = 0
    throttled_ns: int = 0
    received_packets: int = 0
    received_errors: int = 0
    received_dropped: int = 0
    sent_packets: int = 0
    sent_errors: int = 0
    sent_dropped: int = 0


class ContainerProcess(Model, frozen=True):
    """A process in a container, with PIDs as seen on the host. `started_at` is a Unix timestamp."""

    pid: int = 0
    parent_pid: int = 0
    user: str = ""
    started_at: float = 0.0
    cpu_s: float = 0.0
    terminal: str = ""
    command: str = ""

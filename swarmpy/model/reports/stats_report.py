"""The sample that a worker sends to the leader every few seconds.

Workers send rates and increments, never cumulative counters, so the leader need not detect counter resets. The bounds
make decoding reject negative, infinite and NaN values. Rows are encoded as arrays: only ever append fields to them.
"""

from typing import Annotated, Final

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.cluster.activities import MAX_FAULTS, ActivityFault
from swarmpy.model.networking.ping import MAX_PEER_FAULTS, PeerFault
from swarmpy.model.storage.unsaved_files import MAX_REPORTED, UnsavedFiles

MIN_PERIOD_S: Final = 5.0
MAX_PERIOD_S: Final = 60.0
MAX_ROWS: Final = 10_000
"""The maximum number of tasks in a report, and also of traffic rows."""
MAX_REPORT_BYTES: Final = 4 * 1024 * 1024
MAX_CONSUMERS: Final = 3
"""How many of the largest consumers are named in an issue about a node's resources."""
MAX_NAME_LENGTH: Final = 256
DISK_RECOVERED: Final = 0.80
"""The used fraction of a disk's space or inodes up to which the disk needs no attention."""
RECENT_EVICTION_S: Final = 600.0

Name = Annotated[str, msgspec.Meta(max_length=MAX_NAME_LENGTH)]
Amount = Annotated[float, msgspec.Meta(ge=0, le=1e18)]
Count = Annotated[int, msgspec.Meta(ge=0, le=10**12)]
Size = Annotated[int, msgspec.Meta(ge=0, le=10**18)]


class ResourceSample(Model, frozen=True, array_like=True):
    """The usage of a task or a machine. The fields are the first ones of `swarmpy.model.reports.stats.Usage`."""

    cpu_cores: Amount | None = None
    memory_bytes: Amount | None = None
    received_bytes_per_s: Amount | None = None
    sent_bytes_per_s: Amount | None = None
    read_bytes_per_s: Amount | None = None
    written_bytes_per_s: Amount | None = None


class DiskConsumer(Model, frozen=True, array_like=True):
    """The disk usage of a task or a volume."""

    name: Name
    size_bytes: Size
    inodes: Size


class DiskSample(Model, frozen=True):
    """The space on the file system of `path`. `total_bytes` excludes the blocks that are reserved for root.

    `inode_ratio` is the highest used fraction of inodes among the node's file systems. If the disk is fuller than the
    ratio `DISK_RECOVERED`, `consumers` lists the tasks and volumes that use the most bytes, and those that use the most
    inodes. `removed_volumes` then has the largest volumes that were set aside, under their plain names.
    """

    path: Annotated[str, msgspec.Meta(max_length=4096)]
    used_bytes: Size
    total_bytes: Size
    inode_ratio: Annotated[float, msgspec.Meta(ge=0, le=1)] = 0.0
    consumers: Annotated[tuple[DiskConsumer, ...], msgspec.Meta(max_length=2 * MAX_CONSUMERS)] = ()
    removed_volumes: Annotated[tuple[DiskConsumer, ...], msgspec.Meta(max_length=MAX_CONSUMERS)] = ()

    @property
    def byte_ratio(self) -> float:
        return self.used_bytes / self.total_bytes if self.total_bytes else 0.0

    @property
    def fullness(self) -> float:
        """The used fraction of the space or of the inodes, whichever is higher."""
        return max(self.byte_ratio, self.inode_ratio)


class Traffic(Model, frozen=True, array_like=True):
    """The traffic to a task that a load balancer has counted since its previous report.

    If `task_id` is empty, the counts are for the whole service. `active` is not an increment: it is the number of
    connections open now.
    """

    service_id: str
    task_id: str = ""
    active: Count = 0
    connections: Count = 0
    requests: Count = 0
    errors: Count = 0


class RouteCounts(Model, frozen=True, array_like=True):
    """The responses of a route's tasks since the previous report, for the status classes 1xx to 5xx.

    `failures` counts the requests that got no response from a task. Nodes before 0.8 do not report it.
    """

    service_id: str
    address: str
    responses: tuple[Count, Count, Count, Count, Count]
    latency_s: Amount = 0.0
    failures: Count = 0


class RouteSample(Model, frozen=True):
    """What a node's HAProxy has counted during `elapsed_s`. Routes without responses have no row."""

    elapsed_s: Annotated[float, msgspec.Meta(ge=0.001, le=1e9)]
    rows: Annotated[tuple[RouteCounts, ...], msgspec.Meta(max_length=MAX_ROWS)] = ()


class StatsReport(Model, frozen=True):
    """One node's sample.

    Attributes:
        period_s: when the next report is due.
        tasks: the tasks on this node, by id.
        traffic: the traffic through this node's load balancer, to tasks on any node; None if it is unknown.
        traffic_s: the time during which `traffic` was counted.
        routes: the responses by route; None if the node serves no routes, or they are unknown.
        peer_faults: the broken paths to other nodes; None if they are unknown.
        sent_at: the node's Unix time; None if it is unknown.
        evicted_task: the last task that was evicted for lack of memory within `RECENT_EVICTION_S`, or empty.
        unsaved_files: the data that tasks have written outside their volumes; None if that is not known yet.
        lossy_peers: the lossy paths. A leader before 0.8 would take them for broken if they were in `peer_faults`.
        activity_faults: the background work that keeps failing, or hangs.
    """

    period_s: Annotated[float, msgspec.Meta(ge=MIN_PERIOD_S, le=MAX_PERIOD_S)] = MIN_PERIOD_S
    machine: ResourceSample = ResourceSample()
    cpu_count: Count | None = None
    memory_total_bytes: Size | None = None
    disk: DiskSample | None = None
    tasks: Annotated[dict[str, ResourceSample], msgspec.Meta(max_length=MAX_ROWS)] = {}
    traffic: Annotated[tuple[Traffic, ...], msgspec.Meta(max_length=MAX_ROWS)] | None = None
    traffic_s: Annotated[float, msgspec.Meta(ge=0.001, le=1e9)] = MIN_PERIOD_S
    routes: RouteSample | None = None
    peer_faults: Annotated[tuple[PeerFault, ...], msgspec.Meta(max_length=MAX_PEER_FAULTS)] | None = None
    sent_at: Annotated[float, msgspec.Meta(ge=0, le=1e12)] | None = None
    evicted_task: Name = ""
    unsaved_files: Annotated[tuple[UnsavedFiles, ...], msgspec.Meta(max_length=MAX_REPORTED)] | None = ()
    lossy_peers: Annotated[tuple[PeerFault, ...], msgspec.Meta(max_length=MAX_PEER_FAULTS)] = ()
    activity_faults: Annotated[tuple[ActivityFault, ...], msgspec.Meta(max_length=MAX_FAULTS)] = ()


def round_period_s(period_s: float) -> float:
    """Round a sampling period up to a multiple of `MIN_PERIOD_S`, at most `MAX_PERIOD_S`.

    Load balancer processes report at that interval, so other periods would make their rates oscillate.
    """
    return min(MAX_PERIOD_S, max(1.0, -(-period_s // MIN_PERIOD_S)) * MIN_PERIOD_S)

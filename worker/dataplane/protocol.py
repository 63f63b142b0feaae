"""Messages and framing of the control socket between the worker and the data plane.

Sans-IO: `encode` turns a message into a frame, and `FrameDecoder` turns bytes into messages. A frame is a 4-byte
big-endian length followed by a MessagePack map, whose "type" key names the message type.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final, Generic, TypeVar

import msgspec

from swarmpy.errors import Code, SwarmError
from swarmpy.model.reports.stats_report import Traffic
from swarmpy.model.reports.version_counts import VersionCounts
from swarmpy.worker.dataplane.proxy.api import TrafficCounterRow, TransportName

MAX_FRAME_BYTES: Final = 256 * 1024 * 1024
_LENGTH = struct.Struct("!I")
TASK_NAME_SERVER: Final = "127.0.0.11"
"""The address of the DNS server inside each task's own network namespace."""
_ENCODER: Final = msgspec.msgpack.Encoder()


class Message(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=True, gc=False):
    """Base class of control messages. Fields may be added (with a default), but never renamed or retyped."""


# ---- worker to data plane


class Configure(Message, frozen=True):
    """Identifies the worker; always the first message. A new cluster ID clears the data plane's endpoints."""

    node_id: str
    cluster_id: str


class Endpoints(Message, frozen=True):
    """A manager's encoded `swarmpy.model.networking.endpoints.EndpointsUpdate`, forwarded unchanged."""

    payload: bytes


class UnreachableNodes(Message, frozen=True):
    """Lists all nodes that the worker cannot reach. A `Configure` message clears the list.

    `blocked_overlays` are the nodes that can be reached, except over overlay networks.
    """

    node_ids: frozenset[str]
    blocked_overlays: frozenset[str] = frozenset()


class GetCounters(Message, frozen=True):
    """Requests a `Counters` message."""


class TakeTraffic(Message, frozen=True):
    """Requests a `TrafficCounts` message."""


class TakeVersionCounts(Message, frozen=True):
    """Requests a `VersionTraffic` message."""


# ---- worker to data plane, on a separate connection that needs no `Configure`


class LocalNetworkEndpoint(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A task's names and address on a node-local network. Managers know neither."""

    network_id: str
    network: str
    subnet: str
    address: str
    names: tuple[str, ...] = ()


class NodePort(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A port on all of the node's addresses that nftables forwards (DNAT) to one task."""

    transport: TransportName
    port: int


class TaskNamespace(Message, frozen=True):
    """Requests a DNS server in a task's network namespace. Replaces the previous message for that task.

    Attributes:
        netns: the path at which the namespace is pinned.
        servers: upstream servers, queried from inside the namespace. If empty, the host's are queried from the host.
        forward: whether queries for external names are forwarded.
        networks: the task's networks, in addition to those in its `Neighbour` row.
        port: the port to listen on: 53, unless that is redirected inside the namespace.
        local_endpoints: the task's names on node-local networks.
        nicknames: aliases for other tasks that only this task resolves.
        ports: node ports forwarded to the task. DNAT covers IPv4; the load balancer handles IPv6 clients.
        stack: the task's stack, whose short service names take precedence. A task without networks cannot resolve the
            names of other stacks.
    """

    task_id: str
    netns: str
    servers: tuple[str, ...] = ()
    forward: bool = True
    networks: tuple[str, ...] = ()
    port: int = 53
    local_endpoints: tuple[LocalNetworkEndpoint, ...] = msgspec.field(default=(), name="places")
    nicknames: dict[str, str] = {}
    ports: tuple[NodePort, ...] = ()
    stack: str = ""


class Tasks(Message, frozen=True):
    """The full list of task namespaces. The data plane releases all others."""

    tasks: tuple[TaskNamespace, ...]


class TaskGone(Message, frozen=True):
    """Stops serving DNS in a task's namespace. Unknown tasks are ignored."""

    task_id: str


# ---- data plane to worker


class TaskServed(Message, frozen=True):
    """The reply to each `TaskNamespace`, including those in `Tasks`. `problem` is set if DNS is not served yet."""

    task_id: str
    problem: str = ""


class Hello(Message, frozen=True):
    """The reply to `Configure`, resent whenever a field changes.

    The data plane then resends every current `PortProblem`, so the worker should discard the problems it has stored.

    `dns_port` is 0 and `vip_prefix` (such as "127.93") is empty until the node has acquired them. `revision` is the
    last applied revision, or 0. Revisions are comparable only within one `cluster_id`.
    """

    dns_address: str
    dns_port: int
    vip_prefix: str
    cluster_id: str
    revision: int


class Applied(Message, frozen=True):
    """Reports that the endpoint updates up to `revision` are in effect.

    `busy` lists the tasks that were removed from load balancing but still have connections. If `opening` is set, ports
    for these updates are still being bound. Another `Applied` then follows, after any `PortProblem`s.
    """

    revision: int
    busy: tuple[str, ...] = ()
    opening: bool = False


class PortProblem(Message, frozen=True):
    """Reports that a service or DNS port cannot be bound. The data plane keeps retrying."""

    transport: str
    address: str
    port: int
    message: str


class PortCleared(Message, frozen=True):
    """Reports that the port of an earlier `PortProblem` is now bound or no longer needed."""

    transport: str
    address: str
    port: int


class ClientWaiting(Message, frozen=True):
    """Reports that a client is waiting for a service that scales to zero.

    The report is repeated while the client waits, so losing one does no harm.
    """

    service_id: str


class Counters(Message, frozen=True):
    """Totals since the process started.

    Event loop lag is measured only after the first `Counters` message. `loop_lag_max_s` is the maximum lag since the
    previous message.
    """

    dns: dict[str, int]
    balancer: tuple[TrafficCounterRow, ...]
    loop_lag_max_s: float
    rss_bytes: int
    loop_lag_total_s: float | None = None  # COMPAT(0.11.0): workers of 0.9.0 need a number here to decode this struct


class TrafficCounts(Message, frozen=True):
    """The load balancer's counts since the previous `TrafficCounts`."""

    rows: tuple[Traffic, ...]


class VersionTraffic(Message, frozen=True):
    """The load balancer's request counts by service version, since the previous `VersionTraffic`."""

    rows: tuple[VersionCounts, ...]


ToDataPlane = (
    Configure
    | Endpoints
    | UnreachableNodes
    | GetCounters
    | TakeTraffic
    | TakeVersionCounts
    | TaskNamespace
    | Tasks
    | TaskGone
)
ToWorker = (
    Hello | Applied | PortProblem | PortCleared | ClientWaiting | Counters | TrafficCounts | VersionTraffic | TaskServed
)
M = TypeVar("M", bound=Message)


def encode(message: Message) -> bytes:
    """Return `message` as one frame.

    Raises:
        SwarmError: RESOURCE_EXHAUSTED, the message is larger than `MAX_FRAME_BYTES`.
    """
    body = _ENCODER.encode(message)
    if len(body) > MAX_FRAME_BYTES:
        raise SwarmError(
            Code.RESOURCE_EXHAUSTED,
            f"a {type(message).__name__} message of {len(body)} bytes is larger than the data plane's limit of"
            f" {MAX_FRAME_BYTES}; the cluster has too many endpoints for one update",
        )
    return _LENGTH.pack(len(body)) + body


class FrameDecoder(Generic[M]):
    """Decodes a byte stream, fed in arbitrary chunks, into the messages of one direction."""

    def __init__(self, decoder: msgspec.msgpack.Decoder[M]) -> None:
        self._decoder = decoder
        self._buffer = bytearray()

    def feed(self, data: bytes) -> Iterator[M]:
        """Buffer `data` and yield each message that is now complete.

        Raises:
            SwarmError: CORRUPT if a frame is too large or not a known message. The connection is then unusable.
        """
        self._buffer += data
        while len(self._buffer) >= _LENGTH.size:
            (size,) = _LENGTH.unpack_from(self._buffer)
            if size > MAX_FRAME_BYTES:
                raise SwarmError(
                    Code.CORRUPT,
                    f"a frame of {size} bytes on the data plane's socket exceeds the limit of {MAX_FRAME_BYTES}; the "
                    "peer is using a different protocol",
                )
            end = _LENGTH.size + size
            if len(self._buffer) < end:
                return
            body = bytes(self._buffer[_LENGTH.size : end])
            del self._buffer[:end]
            yield self._decode(body)

    def _decode(self, body: bytes) -> M:
        try:
            return self._decoder.decode(body)
        except msgspec.DecodeError as error:
            raise SwarmError(
                Code.CORRUPT,
                f"invalid message on the data plane's socket ({error}); the worker and the data plane are running "
                "different versions, restart both",
            ) from error


def data_plane_decoder() -> FrameDecoder[ToDataPlane]:
    """Return a decoder for messages sent to the data plane."""
    return FrameDecoder(msgspec.msgpack.Decoder(ToDataPlane))


def worker_decoder() -> FrameDecoder[ToWorker]:
    """Return a decoder for messages sent to the worker."""
    return FrameDecoder(msgspec.msgpack.Decoder(ToWorker))

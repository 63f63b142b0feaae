"""The results of testing the network between nodes."""

import enum
import re
from typing import Annotated, Final

import msgspec

from swarmpy.model.base import Model

MAX_PING_NODES: Final = 1000
"""The maximum number of nodes in one test."""
MAX_PEER_FAULTS: Final = 32
"""The maximum number of faulty paths that a node reports. The nodes at the other ends report the rest."""
LOSSY_FROM: Final = 0.1
"""The share of unanswered probes from which a path counts as lossy."""

_NOTICE_PREFIX: Final = b"swarmpy>"
_HOST_AND_PORT: Final = re.compile(r"[\w.:\[\]-]{3,260}", re.ASCII)
_Count = Annotated[int, msgspec.Meta(ge=0, le=65535)]
_Seconds = Annotated[float, msgspec.Meta(ge=0, le=1e12)]


class PathMtu(Model, frozen=True):
    """A path's MTU: `largest` is the largest IP packet that arrives; `expected` is what the sender's kernel assumes."""

    largest: _Count
    expected: _Count

    @property
    def is_black_hole(self) -> bool:
        """Whether full-size packets are lost, and no ICMP error tells the sender."""
        return self.largest < self.expected


class OverlayKind(enum.StrEnum):
    """The kinds of overlay network, each of which has its own path between two nodes."""

    PLAIN = "plain"
    ENCRYPTED = "encrypted"


_OverlayKinds = Annotated[tuple[OverlayKind, ...], msgspec.Meta(max_length=len(OverlayKind))]


class PathMeasurement(Model, frozen=True):
    """What a node has measured toward one address. `mtu` is None if it was not tested, or no datagram was answered."""

    sent: _Count
    received: _Count
    round_trip_s: _Seconds | None = None
    mtu: PathMtu | None = None
    blocked_overlays: _OverlayKinds = ()


class PeerFault(Model, frozen=True):
    """A peer that has not answered for `duration_s`.

    If `mtu` is set, only full-size packets were lost. If `blocked_overlays` is set, only the packets of those kinds of
    overlay network were lost. If `loss` is set, only that share of the probes was lost.
    """

    node_id: Annotated[str, msgspec.Meta(max_length=64)]
    duration_s: _Seconds
    mtu: PathMtu | None = None
    blocked_overlays: _OverlayKinds = ()
    loss: Annotated[float, msgspec.Meta(ge=0, le=1)] = 0.0


class PingStatus(enum.StrEnum):
    """The outcome of a network test. The last three values mean that a node could not test its paths to other nodes."""

    OK = "ok"
    UNREACHABLE = "unreachable"
    OVERLAY_BLOCKED = "overlay-blocked"
    UDP_BLOCKED = "udp-blocked"
    MTU_BLACK_HOLE = "mtu-black-hole"
    LOSSY = "lossy"
    NODE_DOWN = "node-down"
    OLDER_RELEASE = "older-release"
    NOT_TESTED = "not-tested"


class PingResult(Model, frozen=True):
    """The test result for the network path from one node to another.

    If `target` is empty, the source node could not run its tests.

    Attributes:
        source, target: the nodes' names.
        status: a `PingStatus` value; a newer manager may send others.
        address: the target's address that was tested.
        sent, received: the number of probes and of their answers.
        round_trip_s: the median; None without an answer.
        mtu: the size of the largest IP packet that arrives; None if it is unknown.
        cause, fix: plain text, for any status but `ok`.
    """

    source_id: str
    source: str
    status: str
    target_id: str = ""
    target: str = ""
    address: str = ""
    sent: int = 0
    received: int = 0
    round_trip_s: float | None = None
    mtu: int | None = None
    cause: str = ""
    fix: str = ""

    @property
    def is_failure(self) -> bool:
        """Whether the result is a failure.

        A node that is too old to run tests (OLDER_RELEASE) is not a failure, because other nodes test the paths to it.
        """
        return self.status not in (PingStatus.OK, PingStatus.OLDER_RELEASE)


class MoveNotice(Model, frozen=True):
    """A datagram to a node's echo port, announcing that a manager has moved from one of `former_addrs` to `addr`.

    It is not authenticated, and only makes the node try that address. TLS decides whether a manager is there.
    """

    addr: str
    former_addrs: tuple[str, ...]

    def encode(self) -> bytes:
        return _NOTICE_PREFIX + " ".join((self.addr, *self.former_addrs)).encode()

    @classmethod
    def decode(cls, datagram: bytes) -> "MoveNotice | None":
        """Return the notice in a datagram, or None if it is something else."""
        if not datagram.startswith(_NOTICE_PREFIX):
            return None
        addr, *former_addrs = datagram.removeprefix(_NOTICE_PREFIX).decode(errors="replace").split(" ")
        return cls(addr, tuple(former_addrs)) if _HOST_AND_PORT.fullmatch(addr) else None

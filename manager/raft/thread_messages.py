"""The messages between the main loop and the Raft thread."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TypeAlias

from swarmpy.manager.raft.delivery import ApplyBatch, Waiter
from swarmpy.manager.raft.log.snapshot_file import SnapshotReader
from swarmpy.manager.raft.node import RaftNode
from swarmpy.manager.raft.transport.inbound import InboundPeerStream
from swarmpy.manager.raft.transport.router import PeerRouter
from swarmpy.manager.raft.types import Message


@dataclass(frozen=True, slots=True)
class Proposal:
    """Data to append to the log. `waiter` gets the committed entry's log position, or a SwarmError."""

    data: bytes
    waiter: Waiter


@dataclass(frozen=True, slots=True)
class RaftNodeCommand:
    """A function to run on the `RaftNode`, with no direct result. The node itself resolves any waiter involved."""

    action: Callable[[RaftNode], None]


@dataclass(frozen=True, slots=True)
class RaftNodeCall:
    """A function to run on the `RaftNode` between WAL writes; `waiter` gets its return value."""

    action: Callable[[RaftNode], object]
    waiter: Waiter


@dataclass(frozen=True, slots=True)
class InboundMessageBatch:
    """An encoded batch of messages from an inbound peer stream."""

    inbound: InboundPeerStream
    data: bytes


@dataclass(frozen=True, slots=True)
class PeerResponses:
    """Decoded messages from an outbound peer stream."""

    messages: Sequence[Message]


@dataclass(frozen=True, slots=True)
class PeerRouterCommand:
    """An action to run on the `PeerRouter`, which owns the peer streams."""

    action: Callable[[PeerRouter], None]


@dataclass(frozen=True, slots=True)
class StopRequest:
    """A request to stop the thread after all earlier items."""


@dataclass(frozen=True, slots=True)
class StateMachineWorkItem:
    """Work for the state machine, sent to the main loop. `reader` is the open snapshot if one must be restored."""

    delivery: ApplyBatch
    reader: SnapshotReader | None = None


@dataclass(frozen=True, slots=True)
class RaftThreadExit:
    """The Raft thread's final message. `error` is None after a clean stop."""

    error: Exception | None


InboxItem: TypeAlias = (
    Proposal | RaftNodeCommand | RaftNodeCall | InboundMessageBatch | PeerResponses | PeerRouterCommand | StopRequest
)
MainLoopItem: TypeAlias = StateMachineWorkItem | RaftThreadExit

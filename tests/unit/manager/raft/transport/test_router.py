"""Routing of Raft messages to streams."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from swarmpy.manager.raft.api import RaftPeer
from swarmpy.manager.raft.log.errors import LogFailedError
from swarmpy.manager.raft.thread_queue import ThreadQueue
from swarmpy.manager.raft.transport import snapshots
from swarmpy.manager.raft.transport.inbound import InboundPeerStream
from swarmpy.manager.raft.transport.outbound import TransportConfig
from swarmpy.manager.raft.transport.router import PeerRouter, QueuedResponse
from swarmpy.manager.raft.transport.wire import decode_batch, encode_batch
from swarmpy.manager.raft.types import ConfState, LogMetadata, Message, MessageKind, SnapshotMark
from tests.support.clock import FakeClock

HEARTBEAT = Message(MessageKind.HEARTBEAT, 2, 1, 3)
ANSWER = Message(MessageKind.HEARTBEAT_RESPONSE, 1, 2, 3)


class Board:
    """A switchboard of member 1; `answered` is what goes back, and on which stream."""

    def __init__(self) -> None:
        self.answered: list[tuple[InboundPeerStream, list[Message]]] = []
        self.told: list[object] = []
        self.work: list[Coroutine[Any, Any, None]] = []
        self._answers: ThreadQueue[QueuedResponse] = ThreadQueue(asyncio.get_running_loop(), lambda: None)
        self.files = ThreadPoolExecutor(1)
        self.switchboard = PeerRouter(
            LogMetadata("c1", 1), TransportConfig(_nobody), self, self._answers,
            spawn=self._spawn, file_thread=self.files, clock=FakeClock(), rng=random.Random(1),
        )  # fmt: skip

    def _spawn(self, work: Coroutine[Any, Any, None]) -> Callable[[], object]:
        self.work.append(work)
        return work.close

    def sent_back(self, message: Message) -> InboundPeerStream | None:
        """Send an answer; return the stream that it takes."""
        self.switchboard.send([message])
        answer = self._answers.pop()
        if answer is None:
            return None
        inbound, data = answer
        assert data is not None and decode_batch(data) == [message]
        return inbound

    def on_messages(self, messages: Sequence[Message]) -> None:
        self.told.append(messages)

    def on_dropped(self, member_id: int) -> None:
        self.told.append(("dropped", member_id))

    def on_connected(self, member_id: int) -> None:
        self.told.append(("found", member_id))

    def on_disconnected(self, member_id: int) -> None:
        self.told.append(("lost", member_id))

    def snapshot_sent(self, member_id: int, *, ok: bool) -> None:
        self.told.append((member_id, ok))


def _nobody() -> Any:
    raise AssertionError("nobody is dialled here")


async def test_response_uses_the_stream_of_its_request() -> None:
    board = Board()
    alive, dead = InboundPeerStream(2), InboundPeerStream(2)
    board.switchboard.opened(alive)
    board.switchboard.opened(dead)  # dialled earlier, and given up, but heard of later
    assert board.switchboard.decode_inbound(alive, encode_batch([HEARTBEAT])) == [HEARTBEAT]
    assert board.sent_back(ANSWER) is alive
    board.switchboard.closed(dead)
    assert board.sent_back(ANSWER) is alive
    board.switchboard.closed(alive)
    assert board.sent_back(ANSWER) is None
    assert board.told == [("lost", 2)]
    board.files.shutdown()


async def test_older_stream_is_reused_after_a_newer_one_closes() -> None:
    board = Board()
    alive, dead = InboundPeerStream(2), InboundPeerStream(2)
    board.switchboard.opened(alive)
    board.switchboard.opened(dead)
    board.switchboard.closed(dead)
    board.switchboard.decode_inbound(alive, encode_batch([HEARTBEAT]))
    assert board.sent_back(ANSWER) is alive
    board.files.shutdown()


def addresses(board: Board, member_id: int) -> list[str]:
    """Return where a member is dialled, one place after the other."""
    link = board.switchboard._links[member_id][1]
    return list(link._addresses)


async def test_address_hints_are_tried_alongside_the_known_address() -> None:
    board = Board()
    board.switchboard.set_peers({2: RaftPeer("node2", "old:1"), 3: RaftPeer("node3", "three:1")})
    board.switchboard.set_reported_address(2, "newer:1")
    assert addresses(board, 2) == ["newer:1", "old:1"]
    stream = InboundPeerStream(2, "newest:1")
    board.switchboard.opened(stream)
    assert addresses(board, 2) == ["newest:1", "old:1"]
    board.switchboard.set_reported_address(2, "newer:1")  # by one who has not heard of it, while it is here
    assert addresses(board, 2) == ["newest:1", "old:1"]
    board.switchboard.closed(stream)
    board.switchboard.set_reported_address(2, "newer:1")
    assert addresses(board, 2) == ["newer:1", "newest:1", "old:1"]
    for work in board.work:
        work.close()
    board.files.shutdown()


class Unreadable:
    """A snapshot on a disk that fails."""

    mark = SnapshotMark(40, 3, ConfState((1, 2)))

    def __init__(self) -> None:
        self.closed = False

    def chunks(self) -> Any:
        raise LogFailedError(Path("snap"), "reading", OSError(5, "Input/output error"))

    def close(self) -> None:
        self.closed = True


async def test_snapshot_read_error_stops_the_raft_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    board = Board()

    async def send(_channel: Any, _hello: Any, _message: Any, chunks: AsyncIterator[bytes], _progress: Any) -> bool:
        return [chunk async for chunk in chunks] == []

    class Up:
        channel = object()

    monkeypatch.setattr(snapshots, "send", send)
    board.switchboard._links[2] = (None, Up(), lambda: None)  # type: ignore[assignment]  # a stream that is up
    reader: Any = Unreadable()
    board.switchboard.send_snapshot(Message(MessageKind.SNAPSHOT, 1, 2, 3, snapshot=reader.mark), reader)
    with pytest.raises(LogFailedError):
        await board.work[0]
    assert reader.closed and board.told == [(2, False)]
    board.files.shutdown()


async def test_second_address_of_a_member_is_ignored_while_the_first_is_connected() -> None:
    board = Board()
    router, original, clone = board.switchboard, InboundPeerStream(2, "a:1"), InboundPeerStream(2, "b:1")
    router.set_peers({2: RaftPeer("n2", "a:1")})
    router._links[2][1].channel = object()  # type: ignore[assignment]  # only its presence is read
    router.opened(original)
    router.opened(clone)
    assert router.decode_inbound(clone, encode_batch([HEARTBEAT])) == []
    assert (board.sent_back(ANSWER), addresses(board, 2)) == (original, ["a:1"])

    router._links[2][1].channel = None  # the member has really moved
    assert router.decode_inbound(clone, encode_batch([HEARTBEAT])) == [HEARTBEAT]
    assert (board.sent_back(ANSWER), addresses(board, 2)[0]) == (clone, "b:1")
    router.set_peers({})
    board.files.shutdown()

"""Cancellation of a peer link that fails at the same moment."""

from __future__ import annotations

import asyncio
import random

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.transport.outbound import OutboundPeerStream, PeerSendQueue, TransportConfig
from swarmpy.manager.raft.types import Entry, EntryKind, LogMetadata, Message, MessageKind
from swarmpy.security.identity import Identity
from tests.support.clock import FakeClock
from tests.unit.manager.raft.transport.test_router import Board


def heartbeat(commit: int = 0) -> Message:
    return Message(MessageKind.HEARTBEAT, 1, 2, 1, commit=commit)


def append(size_bytes: int) -> Message:
    return Message(MessageKind.APPEND, 1, 2, 1, entries=(Entry(1, 1, EntryKind.NORMAL, bytes(size_bytes)),))


async def test_queued_messages_are_taken_in_order_in_one_batch() -> None:
    outbox = PeerSendQueue()
    messages = [heartbeat(1), append(10), heartbeat(2)]
    assert all(outbox.put(message) for message in messages)
    assert await outbox.take() == messages
    assert len(outbox) == 0


async def test_batch_is_size_limited_but_holds_at_least_one_message() -> None:
    outbox = PeerSendQueue(batch_bytes=1000)
    for _ in range(3):
        outbox.put(append(400))
    assert len(await outbox.take()) == 1
    outbox.put(append(5000))
    assert len(await outbox.take()) == 1
    assert len(await outbox.take()) == 1
    assert (await outbox.take())[0].entries[0].data == bytes(5000)


async def test_take_blocks_until_a_message_is_queued() -> None:
    outbox = PeerSendQueue()
    taking = asyncio.ensure_future(outbox.take())
    await asyncio.sleep(0)
    assert not taking.done()
    outbox.put(heartbeat())
    assert await taking == [heartbeat()]


async def test_full_outbox_drops_entries_first() -> None:
    outbox = PeerSendQueue(max_bytes=1000)
    assert outbox.put(heartbeat(1))
    assert outbox.put(append(500))
    assert not outbox.put(append(600)), "the loss is told"
    assert [len(m.entries) for m in await outbox.take()] == [0, 1]
    outbox = PeerSendQueue(max_messages=3)
    for commit in range(5):
        outbox.put(heartbeat(commit))
    assert [m.commit for m in await outbox.take()] == [2, 3, 4]


async def test_message_larger_than_the_outbox_is_sent_alone() -> None:
    outbox = PeerSendQueue(max_bytes=100)
    assert outbox.put(append(5000))
    assert len(await outbox.take()) == 1


class BreakingLink(OutboundPeerStream):
    """A link whose stream breaks while it is being cancelled: of the two, its group raises the failure."""

    def __init__(self) -> None:
        board = Board()
        super().__init__(
            LogMetadata("c1", 1), 2, "n2", ("127.0.0.1:1",), TransportConfig(_nobody), board,
            board.switchboard.set_reported_address,
            clock=FakeClock(), rng=random.Random(1),
        )  # fmt: skip
        self.serving = asyncio.Event()

    async def _serve(self) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(_broken())
                self.serving.set()
                await asyncio.Event().wait()
        except ExceptionGroup as failures:
            raise failures.exceptions[0] from None


async def test_link_that_fails_during_cancellation_stops() -> None:
    link = BreakingLink()
    running = asyncio.ensure_future(link.run())
    await link.serving.wait()
    running.cancel()
    done, _ = await asyncio.wait({running}, timeout=20.0)
    assert done == {running}
    assert running.cancelled()


async def _broken() -> None:
    try:
        await asyncio.Event().wait()
    except asyncio.CancelledError as error:
        raise SwarmError(Code.UNAVAILABLE, "the stream broke") from error


def _nobody() -> Identity:
    pytest.fail("nobody is dialled")

"""The Raft thread's loop: input ordering and error reporting."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from swarmpy.manager.raft.delivery import ApplyBatch
from swarmpy.manager.raft.engine import RaftEngine
from swarmpy.manager.raft.node import RaftNode
from swarmpy.manager.raft.thread_messages import (
    InboxItem,
    MainLoopItem,
    Proposal,
    RaftNodeCommand,
    RaftThreadExit,
    StateMachineWorkItem,
    StopRequest,
)
from swarmpy.manager.raft.thread_queue import ThreadQueue
from swarmpy.manager.raft.transport.router import QueuedResponse
from swarmpy.manager.raft.types import LeadershipStatus
from tests.support.clock import FakeClock
from tests.support.disk import FakeDisk
from tests.support.raft_member import MEMBER_DIR, METADATA, SMALL_CONFIG, new_log


class Run:
    """One life of an engine with an only member; `said` is what it handed to the main loop."""

    def __init__(self, tick_s: float = 1.0) -> None:
        disk = FakeDisk()
        new_log(disk)
        self.node = RaftNode.open(disk, MEMBER_DIR, METADATA, SMALL_CONFIG, rng=random.Random(1))
        self.said: list[MainLoopItem] = []
        self.handed_index = 0
        self._ended: asyncio.Future[RaftThreadExit] = asyncio.get_running_loop().create_future()
        self._to_main: ThreadQueue[MainLoopItem] = ThreadQueue(asyncio.get_running_loop(), self._take)
        answers: ThreadQueue[QueuedResponse] = ThreadQueue(asyncio.get_running_loop(), lambda: None)
        self._files = ThreadPoolExecutor(1)
        self.engine = RaftEngine(
            self.node, METADATA, self._to_main, answers, network=None, clock=FakeClock(), rng=random.Random(1),
            file_thread=self._files, tick_s=lambda: tick_s, max_frame_bytes=1 << 20,
        )  # fmt: skip

    def _take(self) -> None:
        while (item := self._to_main.pop()) is not None:
            self.said.append(item)
            if isinstance(item, RaftThreadExit):
                self._ended.set_result(item)

    async def with_items(self, *items: InboxItem) -> Exception | None:
        """Post `items` before the thread runs, and return what it ended with."""
        for item in items:
            self.engine.inbox.post(item)
        await asyncio.to_thread(self.engine.run)
        ended = await self._ended
        self.engine.close()
        self._files.shutdown()
        return ended.error


async def test_early_inputs_wait_for_the_node_to_start() -> None:
    run = Run()
    led: list[bool] = []
    error = await run.with_items(RaftNodeCommand(lambda node: led.append(node.is_leader)), StopRequest())
    assert error is None
    assert led == [True]
    told = [item.delivery.leadership for item in run.said if isinstance(item, StateMachineWorkItem)]
    assert LeadershipStatus(is_leader=True, term=1, leader_id=7) in told


async def test_a_lone_leader_ticks_only_until_everything_is_applied_and_after_each_input() -> None:
    run, scripts, ticks = Run(tick_s=0.0), [], []
    engine = run.engine

    async def count_ticks() -> None:
        before = engine.ticks
        for _ in range(100):
            await asyncio.sleep(0)
        ticks.append(engine.ticks - before)

    async def script() -> None:
        await count_ticks()
        engine.applied(engine.status.last_index)
        await count_ticks()
        await count_ticks()
        engine.inbox.put(RaftNodeCommand(lambda node: None))
        await count_ticks()
        engine.inbox.put(StopRequest())

    assert await run.with_items(RaftNodeCommand(lambda node: scripts.append(asyncio.create_task(script())))) is None
    while_applying, _, while_idle, after_input = ticks
    assert (while_applying > 50, while_idle, after_input) == (True, 0, 1)


def explode(_node: RaftNode) -> None:
    raise ValueError("boom")


@pytest.mark.parametrize("item", [RaftNodeCommand(explode)])
async def test_error_on_the_thread_is_reported(item: InboxItem) -> None:
    error = await Run().with_items(item, StopRequest())
    assert isinstance(error, ValueError)


async def test_inputs_arriving_during_a_frame_are_deferred() -> None:
    run = Run()
    order: list[str] = []

    def nested(name: str) -> Callable[[RaftNode], None]:
        return lambda _node: order.append(name)

    def outer(_node: RaftNode) -> None:
        run.engine.inbox.put(RaftNodeCommand(nested("inner")))
        order.append("outer")

    assert await run.with_items(RaftNodeCommand(outer), RaftNodeCommand(nested("next")), StopRequest()) is None
    assert order[:2] == ["outer", "next"], "nothing happens within something else"


async def test_inbox_is_polled_while_a_long_log_is_delivered() -> None:
    """The first look at the inbox comes after one hand-out, not after all of them."""
    run, left = Run(), list[int]()
    handed = run.engine.deliver

    def deliver(delivery: ApplyBatch) -> None:
        handed(delivery)
        status = run.node.status()
        if len(delivery.entries) > 1 and not left:
            left.append(0)
            run.engine.inbox.put(RaftNodeCommand(lambda node: left.append(status.commit_index - run.handed_index)))
        if delivery.last_index == status.last_index > 1000:
            run.engine.inbox.put(StopRequest())
        run.handed_index = max(run.handed_index, delivery.last_index)

    run.engine.deliver = deliver  # type: ignore[method-assign]  # the node's outlet, overheard
    assert await run.with_items(*(Proposal(b"x", object()) for _ in range(1000))) is None
    assert left[1] > 800

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from swarmpy.model.logs.search import LogContext
from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.worker.logs import subscriptions as module
from swarmpy.worker.logs.follow import MAX_BATCH_BYTES, LogRange, split_batches
from swarmpy.worker.logs.format import LogLine, Stream
from swarmpy.worker.logs.reader import MAX_BATCH_LINES
from swarmpy.worker.logs.store import LogStore
from swarmpy.worker.logs.subscriptions import LogChunk, LogSubscriptions, Subscription
from tests.support.clock import FakeClock, settle
from tests.support.inline_executor import InlineExecutor


@dataclass
class SubscriptionsHarness:
    directory: Path
    group: asyncio.TaskGroup
    live: set[str] = field(default_factory=set)
    sent: list[LogChunk] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.clock = FakeClock()
        self.store = LogStore(self.directory, self.clock, InlineExecutor())
        self.room = asyncio.Event()
        self.room.set()
        self.subscriptions = LogSubscriptions(self.store, self.live.__contains__, self.send, self.group)

    async def send(self, chunk: LogChunk) -> None:
        await self.room.wait()
        self.sent.append(chunk)

    async def prints(self, task_id: str, text: str) -> None:
        log = self.store.get(task_id)
        if log is None:
            (self.directory / task_id).mkdir()
            log = self.store.open(task_id, LogDriver())
            self.live.add(task_id)
        descriptor = os.open(log.fifo(Stream.STDOUT), os.O_WRONLY)
        os.write(descriptor, text.encode())
        os.close(descriptor)
        await settle()

    async def ends(self, task_id: str) -> None:
        self.live.discard(task_id)
        await self.store.finish(task_id)
        await settle()

    def text(self, subscription_id: str = "s") -> str:
        chunks = [c for c in self.sent if c.subscription_id == subscription_id]
        return b"".join(line.data for c in chunks for line in c.lines).decode()

    def done(self, subscription_id: str = "s") -> bool:
        return any(c.done for c in self.sent if c.subscription_id == subscription_id)


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncIterator[SubscriptionsHarness]:
    async with asyncio.TaskGroup() as group:
        (tmp_path / "tasks").mkdir()
        harness = SubscriptionsHarness(tmp_path / "tasks", group)
        yield harness
        harness.subscriptions.close()
    harness.store.close()


async def test_existing_lines_are_sent_and_then_done(harness: SubscriptionsHarness) -> None:
    await harness.prints("a", "one\ntwo\n")
    harness.subscriptions.start(Subscription("s", ("a",)))
    await settle()
    assert (harness.text(), harness.done()) == ("one\ntwo\n", True)
    harness.subscriptions.start(Subscription("t", ("a",), LogRange(tail=1)))
    await settle()
    assert harness.text("t") == "two\n"


async def test_following_ends_with_the_task(harness: SubscriptionsHarness) -> None:
    await harness.prints("a", "one\n")
    harness.subscriptions.start(Subscription("s", ("a",), LogRange(follow=True, tail=0)))
    await settle()
    await harness.prints("a", "two\n")
    assert (harness.text(), harness.done()) == ("two\n", False)
    await harness.prints("a", "last words")
    await harness.ends("a")
    assert (harness.text(), harness.done()) == ("two\nlast words", True)


@pytest.mark.parametrize(
    ("searched", "expected"), [("M\na\n", "b\nd\nM\n"), ("a\n", "d\nM\n"), ("M\na\nb\n", "d\nM\n")]
)
async def test_context_continues_that_of_the_search(
    harness: SubscriptionsHarness, searched: str, expected: str
) -> None:
    await harness.prints("a", searched)
    since = {"a": harness.clock.now() + 1}
    harness.subscriptions.start(Subscription("s", ("a",), LogRange(follow=True), since, "M", context=LogContext(1, 2)))
    await harness.clock.advance(2)
    for text in ("b\nc\n", "d\n", "M\n"):
        await harness.prints("a", text)
    assert harness.text() == expected


async def test_new_match_gets_context_from_before_the_subscription(harness: SubscriptionsHarness) -> None:
    await harness.prints("a", "a\nM\nb\nc\n")
    since = {"a": harness.clock.now() + 1}
    harness.subscriptions.start(Subscription("s", ("a",), LogRange(follow=True), since, "M", context=LogContext(3, 1)))
    await harness.clock.advance(2)
    await harness.prints("a", "M\n")
    assert harness.text() == "c\nM\n"


async def test_a_task_that_is_not_prepared_yet_is_waited_for(harness: SubscriptionsHarness) -> None:
    harness.live.add("a")
    harness.subscriptions.start(Subscription("s", ("a",), LogRange(follow=True)))
    await settle()
    assert not harness.done()
    await harness.prints("a", "one\n")
    assert harness.text() == "one\n"
    await harness.ends("a")
    assert harness.done()


async def test_unknown_task_is_reported(harness: SubscriptionsHarness) -> None:
    harness.subscriptions.start(Subscription("s", ("x",), LogRange(follow=True)))
    await settle()
    assert harness.sent == [
        LogChunk("s", "x", problem="task x has no log on this node"),
        LogChunk("s", done=True),
    ]


async def test_task_that_is_removed_before_or_while_it_is_read_loses_no_lines(harness: SubscriptionsHarness) -> None:
    await harness.prints("a", "one\n")
    await harness.ends("a")
    log, kept = harness.store.directory("a"), harness.store.archive.directory("a")
    (log / "json.log.1").write_bytes((log / "json.log").read_bytes().replace(b"one", b"rotated"))
    harness.room.clear()
    harness.subscriptions.start(Subscription("slow", ("a",), LogRange(follow=True)))
    await settle()
    kept.parent.mkdir()
    log.rename(kept)
    harness.subscriptions.start(Subscription("late", ("a",), LogRange(follow=True)))
    harness.room.set()
    await settle()
    assert harness.text("slow") == harness.text("late") == "rotated\none\n"


async def test_tasks_may_join_a_subscription(harness: SubscriptionsHarness) -> None:
    await harness.prints("a", "from a\n")
    harness.subscriptions.start(Subscription("s", ("a",), LogRange(follow=True)))
    await settle()
    await harness.prints("b", "from b\n")
    harness.subscriptions.start(Subscription("s", ("a", "b"), LogRange(follow=True)))
    await settle()
    assert harness.text() == "from a\nfrom b\n"
    await harness.ends("a")
    assert not harness.done()
    await harness.ends("b")
    assert harness.done()


async def test_task_can_be_added_to_a_just_finished_subscription(harness: SubscriptionsHarness) -> None:
    await harness.prints("a", "from a\n")
    harness.subscriptions.start(Subscription("s", ("a",), LogRange(follow=True)))
    await settle()
    harness.room.clear()
    await harness.ends("a")
    await harness.prints("b", "from b\n")
    harness.subscriptions.start(Subscription("s", ("b",), LogRange(follow=True, tail=0), {"b": 1.0}))
    await settle()
    harness.room.set()
    await settle()
    assert harness.text() == "from a\nfrom b\n"


async def test_cancelled_subscription_sends_nothing(harness: SubscriptionsHarness) -> None:
    await harness.prints("a", "one\n")
    harness.subscriptions.start(Subscription("s", ("a",), LogRange(follow=True)))
    await settle()
    harness.subscriptions.cancel("s")
    harness.subscriptions.cancel("unknown")
    await harness.prints("a", "two\n")
    assert (harness.text(), harness.done()) == ("one\n", False)


async def test_a_slow_reader_is_waited_for_not_buffered(harness: SubscriptionsHarness) -> None:
    await harness.prints("a", "x\n" * (MAX_BATCH_LINES * 3))
    harness.room.clear()
    harness.subscriptions.start(Subscription("s", ("a",)))
    await settle()
    assert harness.sent == []
    harness.room.set()
    await settle()
    assert harness.text() == "x\n" * (MAX_BATCH_LINES * 3)
    assert all(len(c.lines) <= MAX_BATCH_LINES for c in harness.sent)


async def test_close_cancels_blocked_sends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its ends and refusals may still be waiting for room, which nobody makes any more."""
    monkeypatch.setattr(module, "MAX_SUBSCRIPTIONS", 1)
    async with asyncio.timeout(10), asyncio.TaskGroup() as group:
        harness = SubscriptionsHarness(tmp_path, group)
        harness.room.clear()
        harness.subscriptions.start(Subscription("s", ("a",)))
        harness.subscriptions.start(Subscription("refused", ("a",)))
        await settle()
        harness.subscriptions.close()
    assert not harness.sent


async def test_too_many_subscriptions_are_refused(
    harness: SubscriptionsHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MAX_SUBSCRIPTIONS", 1)
    harness.live.add("a")
    harness.subscriptions.start(Subscription("first", ("a",), LogRange(follow=True)))
    harness.subscriptions.start(Subscription("second", ("a",), LogRange(follow=True)))
    await settle()
    assert harness.done("second")
    assert not harness.done("first")


def test_batches_are_bounded() -> None:
    lines = [LogLine(0.0, Stream.STDOUT, b"x" * 1000) for _ in range(300)]
    cut = list(split_batches(lines))
    assert [line for part in cut for line in part] == lines
    assert all(sum(len(line.data) for line in part) <= MAX_BATCH_BYTES for part in cut)
    assert list(split_batches([LogLine(0.0, Stream.STDOUT, b"x" * (MAX_BATCH_BYTES + 1))])) != []

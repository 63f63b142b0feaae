"""Tests of the network thread: repairing deleted tables, and reopening."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from typing import cast

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.network.host_network import HostNetwork
from swarmpy.worker.network.kernel_thread import NetworkThread
from swarmpy.worker.network.repair_loop import REPAIR_INTERVAL_S, SETTLE_S
from tests.support.clock import FakeClock, settle


class Kept:
    """Notes how often the tables were looked after."""

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        self.loop = loop or asyncio.get_running_loop()
        self.times: asyncio.Queue[None] = asyncio.Queue()
        self.led_on: list[bool] = []

    def sync(self) -> None:
        self.loop.call_soon_threadsafe(self.times.put_nowait, None)

    def close(self, *, leads_on: bool) -> None:
        self.led_on.append(leads_on)


async def test_deleted_table_is_repaired_promptly() -> None:
    """Containers are cut off until then: `systemctl reload nftables` begins by `flush ruleset`."""
    told: list[Callable[[], None]] = []

    @contextmanager
    def removals(on_removed: Callable[[], None]) -> Iterator[None]:
        told.append(on_removed)
        yield

    clock, machine = FakeClock(), Kept()
    thread = NetworkThread(lambda: cast("HostNetwork", machine), clock, removals)
    thread.request_open()
    running = asyncio.create_task(thread.run(lambda: None))
    await thread.open()
    for _ in range(2):
        told[0]()
        told[0]()
        await clock.advance(SETTLE_S)
        await machine.times.get()
        await thread.submit(lambda _: None)  # who had it done knows, too, that it is
    assert machine.times.empty()
    running.cancel()
    await asyncio.wait([running])
    assert machine.led_on == [True], "clients are refused while swarmpyd is restarted"


async def test_reopen_replaces_the_host_network() -> None:
    made: list[Kept] = []

    def make() -> HostNetwork:
        made.append(Kept(loop))
        return cast("HostNetwork", made[-1])

    loop, opened = asyncio.get_running_loop(), asyncio.Queue[None]()
    thread = NetworkThread(make, FakeClock(), lambda _: nullcontext())
    running = asyncio.create_task(thread.run(lambda: opened.put_nowait(None)))
    await thread.open()
    await opened.get()
    thread.reopen()
    await opened.get()
    assert await thread.submit(lambda machine: cast(Kept, machine)) is made[1]
    assert made[0].led_on == [False]
    running.cancel()
    await asyncio.wait([running])


async def test_waiter_gets_the_reopened_host_network() -> None:
    made: list[Kept] = []
    may_open = threading.Event()

    def make() -> HostNetwork:
        made.append(Kept(loop))
        may_open.wait()
        return cast("HostNetwork", made[-1])

    loop = asyncio.get_running_loop()
    thread = NetworkThread(make, FakeClock(), lambda _: nullcontext())
    running = asyncio.create_task(thread.run(lambda: None))
    waiting = asyncio.create_task(thread.open())
    await settle()
    thread.reopen()
    may_open.set()
    await waiting
    assert await thread.submit(lambda machine: cast(Kept, machine)) is made[1]
    running.cancel()
    await asyncio.wait([running])


async def test_work_queued_during_a_failure_does_not_block_the_loop() -> None:
    """The node would fall silent for its managers, and lose its tasks to others."""
    failed, first, last = asyncio.Event(), threading.Event(), threading.Event()

    class Broken(Kept):
        def sync(self) -> None:
            raise SwarmError(Code.UNAVAILABLE, "the kernel refuses the table")

    @contextmanager
    def removals(_on_removed: Callable[[], None]) -> Iterator[None]:
        try:
            yield
        finally:
            failed.set()

    clock, machine = FakeClock(), Broken()
    thread = NetworkThread(lambda: cast("HostNetwork", machine), clock, removals)
    running = asyncio.create_task(thread.run(lambda: None))
    await thread.open()
    before = thread.submit(lambda _: first.wait())
    await clock.advance(REPAIR_INTERVAL_S)
    after = thread.submit(lambda _: last.wait())
    first.set()
    await failed.wait()
    last.set()
    assert await before
    assert await after
    running.cancel()
    await asyncio.wait([running])
    assert machine.led_on[0] is False, "nobody follows the endpoints while the balancer goes on"
    assert running.cancelled()

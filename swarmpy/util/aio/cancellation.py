"""Helpers that make cancellation safe: in retry loops, around work that must finish, in groups, and on sockets."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Coroutine, Iterable
from typing import Any, TypeVar

from swarmpy.util.aio.exception_groups import unwrap_exception_group

T = TypeVar("T")


def pending_cancellations() -> int:
    """Return the number of pending cancellation requests of the current task."""
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()


def raise_if_cancelled() -> None:
    """Raise CancelledError if the current task has been cancelled. Call this in retry loops.

    A TaskGroup that is cancelled while one of its tasks fails raises only the failure. A retry loop would miss the
    cancellation and run forever.
    """
    if pending_cancellations():
        raise asyncio.CancelledError


async def run_to_completion(work: Coroutine[Any, Any, T]) -> T:
    """Run `work` to completion and return its result, deferring any cancellation until it is done."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task])
        raise


async def race(*coroutines: Coroutine[Any, Any, T]) -> T:
    """Return the result of the coroutine that finishes first, or raise its exception, after cancelling the others.

    If several finish at once, the earliest argument wins.
    """
    tasks = [asyncio.ensure_future(coroutine) for coroutine in coroutines]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    return next(task for task in tasks if task in done).result()


async def run_all(works: Iterable[Awaitable[T]]) -> list[T]:
    """Run coroutines together, and return their results. The first error cancels the others."""

    async def run(work: Awaitable[T]) -> T:
        return await work

    with unwrap_exception_group():
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(run(work)) for work in works]
            # Wait here, and not in the TaskGroup's exit. On older Python versions, a child task that fails during that
            # exit leaves the current task marked as cancelled.
            if tasks:
                await asyncio.wait(tasks)
    return [task.result() for task in tasks]


async def accept_connection(listener: socket.socket) -> tuple[socket.socket, Any]:
    """Return the next connection of a non-blocking listener, and the peer's address.

    `loop.sock_accept` leaks a connection that arrives just as the call is cancelled. This function leaves such a
    connection in the listen queue.
    """
    while True:
        try:
            sock, peer = listener.accept()
        except BlockingIOError:
            await wait_readable(listener.fileno())
        else:
            sock.setblocking(False)
            return sock, peer


async def wait_readable(descriptor: int) -> None:
    """Wait until a file descriptor is readable, without reading from it.

    Unlike `loop.sock_recv`, this cannot lose data when it is cancelled.
    """
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(descriptor, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(descriptor)

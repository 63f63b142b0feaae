"""Connects the local terminal and standard streams to a container: raw mode, window size, signals, detach keys."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import os
import signal
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Final

import click

from swarmpy.cli.output.raw import write_bytes
from swarmpy.cli.session import Session
from swarmpy.errors import invalid
from swarmpy.parsing.detach_keys import DetachKeyDetector
from swarmpy.util.aio.exception_groups import unwrap_exception_group

if TYPE_CHECKING:
    from swarmpy.client.sessions import ContainerSession, Ended

FORWARDED_SIGNALS: Final = ("SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2", "SIGCONT")
MAX_STOP_SIGNALS: Final = 3
"""Number of SIGINT or SIGTERM signals after which the CLI exits anyway, since PID 1 may ignore them."""
_READ_BYTES: Final = 256 * 1024
_STDIN_QUEUE_SIZE: Final = 16


def window_size() -> tuple[int, int] | None:
    """Return the terminal size as (columns, lines), or None if there is no terminal."""
    for descriptor in (1, 0, 2):
        with contextlib.suppress(OSError):
            size = os.get_terminal_size(descriptor)
            return (size.columns, size.lines)
    return None


def require_terminal(tty: bool, stdin: bool) -> None:
    """Check that stdin is a TTY when both `-t` and `-i` are given.

    Raises:
        SwarmError: INVALID_ARGUMENT if it is not.
    """
    if tty and stdin and not os.isatty(0):
        raise invalid("the input device is not a TTY: omit -t, or run this in a terminal")


async def relay_streams(
    session: Session, attachment: ContainerSession, *, stdin: bool, sig_proxy: bool, keys: bytes = b""
) -> Ended:
    """Relay input and output between this process and a container until the session ends, and return the result.

    Args:
        stdin: forward stdin. If the container has a TTY, the local terminal is put in raw mode.
        sig_proxy: forward signals, unless the terminal is in raw mode.
        keys: the key sequence that detaches when typed at a terminal.
    """
    with unwrap_exception_group():
        return await _relay_streams(session, attachment, stdin=stdin, sig_proxy=sig_proxy, keys=keys)


async def _relay_streams(
    session: Session, attachment: ContainerSession, *, stdin: bool, sig_proxy: bool, keys: bytes
) -> Ended:
    from swarmpy.client.sessions import Ended, Output, Ready

    async with asyncio.TaskGroup() as group, contextlib.AsyncExitStack() as stack:
        tasks: list[asyncio.Task[None]] = []
        try:
            async for event in attachment.events():
                match event:
                    case Output(data=data, stderr=stderr):
                        write_bytes(session.err if stderr else session.out, data)
                    case Ready(tty=tty):
                        at_terminal = tty and stdin and os.isatty(0)
                        if at_terminal:
                            stack.enter_context(_raw_mode(0))
                        if tty:
                            await stack.enter_async_context(_forward_resizes(attachment, group))
                        if sig_proxy and not at_terminal:
                            stack.enter_context(_forward_signals(attachment, group))
                        if stdin:
                            tasks.append(group.create_task(_forward_stdin(attachment, keys if at_terminal else b"")))
                    case Ended():
                        return event
        finally:
            for task in tasks:
                task.cancel()
    return Ended(error="the connection to the node was lost")


async def _forward_stdin(attachment: ContainerSession, keys: bytes) -> None:
    detector = DetachKeyDetector(keys)
    async for data in _read_stdin():
        passed, detach = detector.feed(data)
        if passed:
            await attachment.send_input(passed)
        if detach:
            await attachment.detach()
            return
    await attachment.close_input()


async def _read_stdin() -> AsyncIterator[bytes]:
    """Yield chunks of stdin. A thread reads them because stdin may be a file, a pipe or a terminal."""
    loop = asyncio.get_running_loop()
    queue: asyncio.Queue[bytes] = asyncio.Queue(_STDIN_QUEUE_SIZE)

    def read() -> None:
        while True:
            try:
                data = os.read(0, _READ_BYTES)
            except OSError:
                data = b""
            try:
                asyncio.run_coroutine_threadsafe(queue.put(data), loop).result()
            except (RuntimeError, concurrent.futures.CancelledError):
                return  # the session has ended
            if not data:
                return

    # The thread is never joined: its last read may block until the process exits.
    threading.Thread(target=read, daemon=True, name="stdin").start()
    while data := await queue.get():
        yield data


@contextmanager
def _raw_mode(descriptor: int) -> Iterator[None]:
    """Put the terminal in raw mode, and restore it on exit."""
    import termios
    import tty

    before = termios.tcgetattr(descriptor)
    tty.setraw(descriptor)
    try:
        yield
    finally:
        termios.tcsetattr(descriptor, termios.TCSADRAIN, before)


@asynccontextmanager
async def _forward_resizes(attachment: ContainerSession, group: asyncio.TaskGroup) -> AsyncIterator[None]:
    loop = asyncio.get_running_loop()

    def on_resize() -> None:
        size = window_size()
        if size is not None:
            group.create_task(attachment.resize(*size))

    loop.add_signal_handler(signal.SIGWINCH, on_resize)
    on_resize()
    try:
        yield
    finally:
        loop.remove_signal_handler(signal.SIGWINCH)


@contextmanager
def _forward_signals(attachment: ContainerSession, group: asyncio.TaskGroup) -> Iterator[None]:
    loop = asyncio.get_running_loop()
    numbers = {name: getattr(signal, name) for name in FORWARDED_SIGNALS}

    stop_signals = 0

    async def abort() -> None:
        raise click.Abort("The container is still running: stop it with `swarmpy stop` or `swarmpy kill`.")

    def handler(name: str) -> None:
        nonlocal stop_signals
        stop_signals += name in ("SIGINT", "SIGTERM")
        group.create_task(abort() if stop_signals == MAX_STOP_SIGNALS else attachment.signal(name))

    for name, number in numbers.items():
        loop.add_signal_handler(number, handler, name)
    try:
        yield
    finally:
        for number in numbers.values():
            loop.remove_signal_handler(number)
        sys.stdout.flush()

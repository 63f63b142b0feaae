"""Tests of direct client access to an exec'd command's FIFOs, which the worker holds open."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.client.lent_pipes import StdioPipes
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.standalone.pipes import OutputReader
from tests.support.clock import settle


@pytest.fixture
def fifos(tmp_path: Path) -> dict[Stream, Path]:
    for name in ("stdin", "stdout", "stderr"):
        os.mkfifo(tmp_path / name)
    return {Stream.STDOUT: tmp_path / "stdout", Stream.STDERR: tmp_path / "stderr"}


class Command:
    """What the shim has of a command: its ends of all three."""

    def __init__(self, directory: Path) -> None:
        self.stdin = os.open(directory / "stdin", os.O_RDONLY | os.O_NONBLOCK)
        self.stdout = os.open(directory / "stdout", os.O_WRONLY | os.O_NONBLOCK)

    def end(self) -> None:
        os.close(self.stdin)
        os.close(self.stdout)


@pytest.fixture
def command(fifos: dict[Stream, Path]) -> Iterator[Command]:
    held = os.open(fifos[Stream.STDOUT], os.O_RDWR)  # or there would be nobody to write to
    yield Command(fifos[Stream.STDOUT].parent)
    os.close(held)


async def test_output_before_and_after_exit_is_delivered(fifos: dict[Stream, Path], tmp_path: Path) -> None:
    output = OutputReader(fifos, lent=True)
    command = Command(tmp_path)
    os.write(command.stdout, b"early ")
    pipes = StdioPipes.open(tmp_path, stdin=True)
    assert pipes is not None
    output.resolve_handoff(has_pipes=True)
    os.write(command.stdout, b"late")
    command.end()
    output.disable_backpressure()
    output.finish()
    assert (pipes.read(), pipes.read()) == ((b"early late", False), None)
    await pipes.write(b"nobody reads this")
    pipes.close()


async def test_command_keeps_running_after_the_client_disconnects(fifos: dict[Stream, Path], tmp_path: Path) -> None:
    output = OutputReader(fifos, lent=True)
    command = Command(tmp_path)
    with pytest.raises(BlockingIOError):
        while True:
            os.write(command.stdout, bytes(4096))
    output.discard()
    await output.wait_for_handoff()
    writable = asyncio.Event()
    asyncio.get_running_loop().add_writer(command.stdout, writable.set)
    await writable.wait()
    asyncio.get_running_loop().remove_writer(command.stdout)
    command.end()
    output.finish()


async def test_output_is_streamed_if_the_client_cannot_open_the_pipes(
    fifos: dict[Stream, Path], tmp_path: Path
) -> None:
    assert StdioPipes.open(tmp_path / "elsewhere", stdin=False) is None
    output = OutputReader(fifos, lent=True)
    command = Command(tmp_path)
    os.write(command.stdout, b"hello")
    output.resolve_handoff(has_pipes=False)
    assert output.tap is not None
    assert await output.tap.read() == [(Stream.STDOUT, b"hello")]
    command.end()
    output.finish()


async def test_stdin_applies_backpressure(command: Command, tmp_path: Path) -> None:
    pipes = StdioPipes.open(tmp_path, stdin=True)
    assert pipes is not None
    writing = asyncio.create_task(pipes.write(bytes(300_000)))
    taken = 0
    while taken < 300_000:
        try:
            taken += len(os.read(command.stdin, 65_536))
        except BlockingIOError:
            await asyncio.sleep(0)
    await writing
    pipes.close_input()
    assert os.read(command.stdin, 1) == b""
    command.end()
    pipes.close()


async def test_closing_stdin_ends_a_blocked_write(command: Command, tmp_path: Path) -> None:
    pipes = StdioPipes.open(tmp_path, stdin=True)
    assert pipes is not None
    writing = asyncio.create_task(pipes.write(bytes(300_000)))
    await settle()
    assert not writing.done()
    pipes.close_input()
    await settle()
    assert writing.done()
    command.end()
    pipes.close()

"""Attach streams when the node's worker exits."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import cast

from swarmpy.client.sessions import ContainerSession, Ended, Output, SessionEvent
from swarmpy.engine_api.handlers.container_streams import relay_streams
from swarmpy.engine_api.hijack import HijackedConnection
from swarmpy.engine_api.output import STDOUT, SYSTEM_ERROR, frame
from swarmpy.errors import Code, SwarmError


class Connection:
    """A client that listens."""

    def __init__(self) -> None:
        self.heard: list[bytes] = []

    async def write(self, data: bytes) -> None:
        self.heard.append(data)

    async def input(self) -> AsyncIterator[bytes]:
        await self.wait_disconnected()
        yield b""

    async def wait_disconnected(self) -> None:
        await asyncio.get_running_loop().create_future()


async def parted() -> AsyncIterator[SessionEvent]:
    yield Output(data=b"begun")
    raise SwarmError(Code.UNAVAILABLE, "the worker has gone")


async def test_error_is_sent_in_the_stream() -> None:
    client = Connection()
    nobody = cast(ContainerSession, None)
    ended = await relay_streams(cast(HijackedConnection, client), nobody, parted(), raw=False, keys=b"")
    assert ended == Ended(error="the worker has gone")
    assert client.heard == [frame(STDOUT, b"begun"), frame(SYSTEM_ERROR, b"the worker has gone")]

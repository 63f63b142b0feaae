"""The messages that the leader exchanges with a worker between its hello and the welcome."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import Final, NoReturn

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.errors import Code, SwarmError

REPLY_DEADLINE_S: Final = 5.0


@dataclass(frozen=True)
class Handshake:
    """The stream of a worker that has sent its hello, and has no session yet."""

    node_id: str
    hello: pb.Hello
    requests: AsyncIterator[pb.WorkerMessage]
    write: Callable[[pb.ManagerMessage], Awaitable[None]]

    async def probe(self, probe: pb.Probe) -> pb.ProbeReply:
        """Return the worker's reply to a probe. Raises UNAVAILABLE if none arrives in time."""
        try:
            async with asyncio.timeout(REPLY_DEADLINE_S):
                await self.write(pb.ManagerMessage(probe=probe))
                message = await anext(self.requests, None)
        except TimeoutError:
            message = None
        if message is None or message.WhichOneof("message") != "probe_reply":
            raise SwarmError(Code.UNAVAILABLE, "the node did not reply to the manager's probe: reconnect")
        return message.probe_reply

    async def refuse(self, refusal: pb.Refusal, error: SwarmError) -> NoReturn:
        """Tell the worker what to do without a session, and raise `error`."""
        if self.hello.answers_probes:  # an outdated node does not understand a refusal
            await self.write(pb.ManagerMessage(refusal=refusal))
        raise error

"""One rsync pass of a volume move: connects the old node's `Send` call with the new node's `Receive` call."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Final, NoReturn, Protocol

from swarmpy.api.v1 import transfers_pb2 as pb
from swarmpy.errors import precondition
from swarmpy.model.storage.copy_check import CopyCheck
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.rpc.convert import from_proto
from swarmpy.util.aio.cancellation import race

_FAR_FUTURE: Final = 2.0**32
"""The `changed_since` timestamp of a pass that only checks a copy. With 0, the sender would measure the volume."""


class RawCall(Protocol):
    """A streaming call of serialized messages. None marks the end of either direction."""

    async def write(self, request: bytes | None) -> None:
        """Send a request. It is dropped if the call has ended."""

    async def read(self) -> bytes | None:
        """Return the next response. Raises SwarmError if the call has failed."""

    async def raise_when_lost(self) -> NoReturn:
        """Wait for a failure that `read` and `write` would not notice."""


@dataclass(frozen=True, slots=True)
class RsyncPass:
    """A newly opened pair of calls to the sending and the receiving node, to be used for one copy or one check."""

    sending: RawCall
    receiving: RawCall

    async def copy(self, transfer: VolumeTransfer, volume: str, changed_since: float, *, is_final: bool) -> float:
        """Copy a volume, and return the `changed_since` for the next pass."""
        begin = pb.RsyncBegin(transfer_id=transfer.id, name=volume, is_final=is_final, purpose=pb.RSYNC_PURPOSE_COPY)
        begin.changed_since = changed_since
        first, _ = await self._run(begin, transfer.node_id)
        return pb.RsyncMessage.FromString(first).header.checkpoint

    async def check(self, transfer: VolumeTransfer, volume: str, checked_since: float, *, is_final: bool) -> CopyCheck:
        """Compare the copy with the volume. The next pass repairs the files that differ."""
        begin = pb.RsyncBegin(transfer_id=transfer.id, name=volume, is_final=is_final, purpose=pb.RSYNC_PURPOSE_CHECK)
        begin.changed_since, begin.checked_since = _FAR_FUTURE, checked_since
        _, last = await self._run(begin, transfer.node_id)
        if not (result := pb.RsyncMessage.FromString(last)).HasField("check"):
            raise precondition(f"node {transfer.node_name} has not checked its copy of {volume}: see that node's log")
        return from_proto(result.check, CopyCheck)

    async def _run(self, begin: pb.RsyncBegin, receiver_node_id: str) -> tuple[bytes, bytes]:
        """Run the pass. Return the sender's first response and the receiver's last, which has the pass's result."""
        sending, receiving = self.sending, self.receiving
        begin.receiver_node_id = receiver_node_id

        async def exchange() -> tuple[bytes, bytes]:
            for call in (sending, receiving):
                await call.write(pb.RsyncMessage(begin=begin).SerializeToString())
            first = await sending.read() or b""
            await receiving.write(first)
            return first, await race(_relay(receiving, sending), _relay_forever(sending, receiving))

        return await race(exchange(), sending.raise_when_lost(), receiving.raise_when_lost())


async def _relay(source: RawCall, sink: RawCall) -> bytes:
    """Forward the responses of `source` to `sink` until `source` ends, and return the last response."""
    last = b""
    while (message := await source.read()) is not None:
        await sink.write(last := message)
    await sink.write(None)
    return last


async def _relay_forever(source: RawCall, sink: RawCall) -> bytes:
    await _relay(source, sink)
    return await asyncio.Future[bytes]()

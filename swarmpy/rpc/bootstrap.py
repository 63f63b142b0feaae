"""The bootstrap (node join) protocol. A frame is a 4-byte big-endian length, then a protobuf message."""

from __future__ import annotations

import asyncio
from typing import Any, Final, TypeVar

from google.protobuf.message import DecodeError, Message

from swarmpy.errors import Code, SwarmError, invalid

MAX_FRAME_BYTES: Final = 64 * 1024

M = TypeVar("M", bound=Message)


async def read_frame(reader: asyncio.StreamReader, message_type: type[M]) -> M:
    """Read one message.

    Raises:
        SwarmError: INVALID_ARGUMENT for an oversized or malformed frame, UNAVAILABLE if the peer closed the connection.
    """
    try:
        size = int.from_bytes(await reader.readexactly(4), "big")
        if size > MAX_FRAME_BYTES:
            raise invalid(f"a bootstrap message of {size} bytes is too large: the maximum is {MAX_FRAME_BYTES}")
        return message_type.FromString(await reader.readexactly(size))
    except asyncio.IncompleteReadError as error:
        raise SwarmError(Code.UNAVAILABLE, "the peer closed the connection") from error
    except DecodeError as error:
        raise invalid("a bootstrap message is malformed") from error


async def write_frame(writer: asyncio.StreamWriter, message: Message) -> None:
    """Write one message and drain the writer."""
    data = message.SerializeToString()
    writer.write(len(data).to_bytes(4, "big") + data)
    await writer.drain()


def membership_request_id(request: Any) -> str:
    """Return the id under which the store records a node's request to join or leave."""
    if not 0 < len(request.request_id) <= 64:
        raise invalid("request_id is missing or longer than 64 characters: generate it once and reuse it for retries")
    # The prefix keeps these ids apart from the request ids of other calls, whose stored results are not node ids.
    return f"{type(request).__name__}/{request.request_id}"

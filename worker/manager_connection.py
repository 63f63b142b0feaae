"""RPCs to the managers over the channel of the node's session."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import grpc
import grpc.aio

from swarmpy.errors import Code, SwarmError
from swarmpy.rpc.status import to_error
from swarmpy.util.aio.cancellation import pending_cancellations
from swarmpy.util.clock import Clock
from swarmpy.util.retry import retry

CALL_DEADLINE_S: Final = 10.0
RETRY_S: Final = 0.2
_NO_SESSION: Final = "this node cannot reach any swarm manager; check `swarmpy info` and try again"
T = TypeVar("T")


class ManagerConnection:
    """Makes RPCs to the leader with retries, so that a leader election causes a delay rather than an error."""

    def __init__(self, channel: Callable[[], grpc.aio.Channel | None], clock: Clock) -> None:
        """
        Args:
            channel: returns the session's channel, or None without a session. It is closed when the session ends.
        """
        self._channel = channel
        self._clock = clock

    async def request(self, call: Callable[[grpc.aio.Channel], Awaitable[T]]) -> T:
        """Return the result of `call(channel)`, retrying retryable errors for up to `CALL_DEADLINE_S`.

        Raises:
            SwarmError: the manager's error, or UNAVAILABLE if no manager responded.
        """
        return await retry(
            lambda: self._request_once(call),
            self._clock,
            when=lambda error: error.retryable,
            delay_s=RETRY_S,
            timeout_s=CALL_DEADLINE_S,
        )

    async def _request_once(self, call: Callable[[grpc.aio.Channel], Awaitable[T]]) -> T:
        channel = self._channel()
        if channel is None:
            raise SwarmError(Code.UNAVAILABLE, _NO_SESSION)
        try:
            return await call(channel)
        except grpc.RpcError as error:
            raise to_error(error) from error
        except (asyncio.CancelledError, grpc.aio.UsageError) as error:
            if pending_cancellations():
                raise
            # The session ended and closed its channel.
            raise SwarmError(Code.UNAVAILABLE, _NO_SESSION) from error

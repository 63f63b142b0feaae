"""Records when each token was last used, whichever manager served it."""

from __future__ import annotations

import itertools
from typing import Any, Final

import grpc.aio
import structlog

from swarmpy.api.v1 import access_pb2 as pb
from swarmpy.api.v1 import access_pb2_grpc
from swarmpy.errors import SwarmError
from swarmpy.manager.api.forwarding import LeaderForwarder
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import TOKEN_USES, TOKENS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.access.users import TokenUse
from swarmpy.util.aio.stalls import must_finish
from swarmpy.util.clock import Clock

# ruff: noqa: N802  # the methods have the names that the proto gives them

RESOLUTION_S: Final = 3600.0
"""A use is stored only if the token's last stored use is at least this old, so that a busy token causes few writes."""
FLUSH_INTERVAL_S: Final = 30.0
MAX_USES_PER_FLUSH: Final = 5000

_log = structlog.get_logger()


class TokenUseRecorder(access_pb2_grpc.TokenUseWriterServicer):
    """Records when each token was last used.

    The times are collected in memory and sent to the leader in batches, so that no API call waits for a write.
    """

    def __init__(self, store: Store, clock: Clock, forwarder: LeaderForwarder) -> None:
        self._store, self._clock, self._forwarder = store, clock, forwarder
        self._pending: dict[str, float] = {}  # at most one entry for each stored token

    def note(self, token_id: str) -> None:
        """Note that a token has authenticated a call."""
        stored, now = self._store.view().get(TOKEN_USES, token_id), self._clock.now()
        if stored is None or abs(now - stored.at) >= RESOLUTION_S:
            self._pending[token_id] = now

    async def run(self) -> None:
        """Send the noted uses until cancelled. Those that no leader has confirmed are sent again."""
        while True:
            await self._clock.sleep(FLUSH_INTERVAL_S)
            if self._pending:
                try:
                    await self._flush()
                except SwarmError as error:
                    _log.info("token_uses_not_stored", reason=error.message)

    @must_finish
    async def _flush(self) -> None:
        request = pb.StoreTokenUsesRequest(used_at=dict(itertools.islice(self._pending.items(), MAX_USES_PER_FLUSH)))

        async def on_leader(channel: grpc.aio.Channel, remaining_s: float) -> pb.StoreTokenUsesResponse:
            stub = access_pb2_grpc.TokenUseWriterStub(channel)
            response: pb.StoreTokenUsesResponse = await stub.StoreTokenUses(request, timeout=remaining_s)
            return response

        await self._forwarder.call(lambda: self.StoreTokenUses(request, None), on_leader)
        for token_id in request.used_at:
            del self._pending[token_id]

    async def StoreTokenUses(self, request: pb.StoreTokenUsesRequest, context: Any) -> pb.StoreTokenUsesResponse:
        await self._store.update_each([TokenUse(token_id, at) for token_id, at in request.used_at.items()], _store_use)
        return pb.StoreTokenUsesResponse()


def _store_use(tx: Transaction, use: TokenUse) -> None:
    stored = tx.get(TOKEN_USES, use.id)
    if stored is None and tx.get(TOKENS, use.id) is not None:
        tx.create(TOKEN_USES, use)
    # A stored time that is far in the future came from a wrong clock, so it is overwritten too.
    elif stored is not None and not 0 <= stored.at - use.at < RESOLUTION_S:
        tx.update(TOKEN_USES, TokenUse(use.id, use.at, stored.version))

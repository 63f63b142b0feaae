"""The control loop that deletes expired tokens. They stop working when they expire, not when they are deleted."""

from __future__ import annotations

from typing import Final

from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import STACK_DEPLOYS, TOKEN_USES, TOKENS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.access.users import Token, TokenKind
from swarmpy.util.clock import Clock, ClockJumpDetector

INTERVAL_S: Final = 600.0
KEEP_EXPIRED_S: Final = 30 * 86400.0
"""An expired token is kept this long, so that `token ls` and error messages can explain why a CI job fails."""
KEEP_EXPIRED_SESSION_S: Final = 3600.0
TRUST_CLOCK_AFTER_S: Final = 86400.0
"""How long the leader's clock must have run without a jump before expired tokens are deleted. A clock that is far ahead
would delete valid tokens. Expired sessions are deleted without this wait, since their users can log in again."""


def is_obsolete(token: Token, now_s: float) -> bool:
    return token.is_expired(now_s - (KEEP_EXPIRED_SESSION_S if token.kind is TokenKind.SESSION else KEEP_EXPIRED_S))


class TokenReaper:
    def __init__(self, store: Store, clock: Clock) -> None:
        self._store, self._clock = store, clock

    async def run(self) -> None:
        jumps, steady_since_s = ClockJumpDetector(self._clock), self._clock.monotonic()
        while True:
            if jumps.has_jumped():
                steady_since_s = self._clock.monotonic()
            now_s, is_trusted = self._clock.now(), self._clock.monotonic() - steady_since_s >= TRUST_CLOCK_AFTER_S
            tokens = (
                token for token in self._store.view().all(TOKENS) if is_trusted or token.kind is TokenKind.SESSION
            )
            deploying = {
                deploy.run.token_id
                for deploy in self._store.view().all(STACK_DEPLOYS)
                if deploy.run and deploy.is_active
            }
            obsolete = [token.id for token in tokens if is_obsolete(token, now_s) and token.id not in deploying]
            await self._store.update_each(obsolete, _delete)
            view = self._store.view()
            unowned = [use.id for use in view.all(TOKEN_USES) if view.get(TOKENS, use.id) is None]
            await self._store.update_each(unowned, lambda tx, token_id: tx.delete(TOKEN_USES, token_id))
            await self._clock.sleep(INTERVAL_S)


def _delete(tx: Transaction, token_id: str) -> None:
    if tx.get(TOKENS, token_id) is not None:
        tx.delete(TOKENS, token_id)

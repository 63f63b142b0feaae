"""The sessions of the shared dashboard. Each has its own client, mirror and query cache, and lives only in memory."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import structlog

from swarmpy.client import Client, Code, SwarmError
from swarmpy.dashboard.handlers import BrowserSession
from swarmpy.dashboard.state import ClusterState
from swarmpy.util.aio.cancellation import race
from swarmpy.util.clock import Clock
from swarmpy.util.digest import hex_digest

log = structlog.get_logger()

MAX_SESSIONS: Final = 100
MAX_SESSIONS_PER_USER: Final = 5
"""The maximum number of sessions per user. A login beyond this limit ends the user's oldest session."""
MAX_IDLE_S: Final = 3600.0
MAX_AGE_S: Final = 24 * 3600.0
CHECK_INTERVAL_S: Final = 60.0
REVOKE_TIMEOUT_S: Final = 3.0


@dataclass(eq=False)
class _Entry:
    session: BrowserSession
    owns_token: bool
    used_s: float
    is_loaded: asyncio.Event = field(default_factory=asyncio.Event)
    error: SwarmError | None = None


class SessionStore:
    """Opens, finds and ends sessions by the secret in their cookie.

    Args:
        connect: returns a client that acts with a token.
        group: runs one asyncio task for the lifetime of each session.
    """

    def __init__(self, connect: Callable[[str], Client], clock: Clock, group: asyncio.TaskGroup) -> None:
        self._connect, self._clock, self._group = connect, clock, group
        self._entries: dict[str, _Entry] = {}
        self._unloaded: set[_Entry] = set()

    async def open(self, token: str, *, owns_token: bool) -> str:
        """Return the secret of a new session. With `owns_token`, the token is revoked when the session ends.

        Raises:
            SwarmError: the token is not valid or has no role, or there are too many sessions.
        """
        session = BrowserSession(ClusterState(self._connect(token), self._clock))
        entry, secret = _Entry(session, owns_token, self._clock.monotonic()), secrets.token_urlsafe(32)
        self._group.create_task(self._run(hex_digest(secret), entry))
        await entry.is_loaded.wait()
        if entry.error is not None:
            raise entry.error
        return secret

    def find(self, secret: str) -> BrowserSession | None:
        entry = self._entries.get(hex_digest(secret)) if secret.isascii() else None
        if entry is None or entry.session.ended.is_set():
            return None
        entry.used_s = self._clock.monotonic()
        return entry.session

    def end_all(self) -> None:
        for entry in (*self._entries.values(), *self._unloaded):
            entry.session.ended.set()

    async def _run(self, key: str, entry: _Entry) -> None:
        session = entry.session
        self._unloaded.add(entry)
        try:
            await race(self._serve(key, entry), session.ended.wait(), self._until_expired(entry))
        except SwarmError as error:
            entry.error = error
        except Exception:  # boundary: a bug in one session must not end the others
            log.exception("dashboard_session_failed")
        finally:
            if not entry.is_loaded.is_set() and entry.error is None:
                entry.error = SwarmError(Code.UNAVAILABLE, "the session ended before it was ready: try again")
            self._unloaded.discard(entry)
            self._entries.pop(key, None)
            session.ended.set()
            entry.is_loaded.set()
            async with session.state.client:
                await self._revoke(entry)

    async def _serve(self, key: str, entry: _Entry) -> None:
        state = entry.session.state
        if not entry.owns_token:  # audit this sign-in; a single sign-on has been audited already
            await state.client.users.whoami(is_sign_in=True)
        await state.identify()  # check the token first, so that invalid tokens cannot use up the session limit
        self._enforce_session_limits(state.identity.user)
        self._entries[key] = entry
        self._unloaded.discard(entry)
        await state.load()
        entry.is_loaded.set()
        await state.run(lambda: entry.session.open_sockets > 0)

    def _enforce_session_limits(self, user: str) -> None:
        current = [entry.session for entry in self._entries.values() if not entry.session.ended.is_set()]
        own = [session for session in current if session.state.identity.user == user]
        if len(own) >= MAX_SESSIONS_PER_USER:
            own[0].ended.set()
        elif len(current) >= MAX_SESSIONS:
            raise SwarmError(
                Code.RESOURCE_EXHAUSTED,
                f"the dashboard has reached its limit of {MAX_SESSIONS} sessions: try again later",
            )

    async def _until_expired(self, entry: _Entry) -> None:
        started_s = now_s = self._clock.monotonic()
        while now_s - entry.used_s < MAX_IDLE_S and now_s - started_s < MAX_AGE_S:
            await self._clock.sleep(CHECK_INTERVAL_S)
            now_s = self._clock.monotonic()
            if entry.session.open_sockets:
                entry.used_s = now_s

    async def _revoke(self, entry: _Entry) -> None:
        state = entry.session.state
        is_invalid = entry.error is not None and entry.error.code is Code.UNAUTHENTICATED
        if entry.owns_token and state.identity.token is not None and not is_invalid:
            try:
                await state.client.tokens.revoke(state.identity.token.id, timeout_s=REVOKE_TIMEOUT_S)
            except SwarmError as error:  # logging the failure is enough: no one else has the token, and it will expire
                log.warning("dashboard_token_not_revoked", user=state.identity.user, error=error.message)

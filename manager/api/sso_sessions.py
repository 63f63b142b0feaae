"""Storage of the sessions that single sign-on has verified, on the leader."""

from __future__ import annotations

from typing import Any, Final

import grpc.aio

from swarmpy.api.v1 import sso_pb2 as pb
from swarmpy.api.v1 import sso_pb2_grpc
from swarmpy.errors import invalid, precondition
from swarmpy.manager.access.audit.trail import AuditTrail
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.api.forwarding import LeaderForwarder
from swarmpy.manager.api.users import add_token
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SSO_ISSUERS, TOKENS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.sso import IssuerKind, IssuerSpec
from swarmpy.model.access.users import Token, TokenKind
from swarmpy.rpc.convert import pack, unpack
from swarmpy.rpc.policy import PACKAGE

# ruff: noqa: N802  # the methods have the names that the proto gives them

MAX_SESSIONS_PER_IDENTITY: Final = {IssuerKind.BROWSER: 20, IssuerKind.CI: 100}
"""A login beyond this limit ends the oldest session. CI gets more, as the parallel jobs of a branch share an identity.
"""
MAX_SESSIONS_PER_ISSUER: Final = 5000


class SessionWriter(sso_pb2_grpc.SessionWriterServicer):
    """Stores a session on the leader. Only this step of a login is retried, since a code can be redeemed only once."""

    def __init__(self, store: Store, audit: AuditTrail, forwarder: LeaderForwarder) -> None:
        self._store, self._audit, self._forwarder = store, audit, forwarder

    async def store(self, token: Token, source: str) -> Token:
        """Store a session and its audit record, unless one with its digest exists. Return the stored session."""
        request = pb.StoreSessionRequest(token=pack(token), source=source)

        async def on_leader(channel: grpc.aio.Channel, remaining_s: float) -> pb.StoreSessionResponse:
            stub = sso_pb2_grpc.SessionWriterStub(channel)
            response: pb.StoreSessionResponse = await stub.StoreSession(request, timeout=remaining_s)
            return response

        response = await self._forwarder.call(lambda: self.StoreSession(request, None), on_leader)
        return unpack(response.token, Token)

    async def StoreSession(self, request: pb.StoreSessionRequest, context: Any) -> pb.StoreSessionResponse:
        token = unpack(request.token, Token)
        caller = Principal(token.created_by, (), token.id, source=request.source, method=f"{PACKAGE}Sso/Login")

        def change(tx: Transaction) -> Token:
            if (earlier := find_session(tx, token.digest)) is not None:
                return earlier
            if (issuer := tx.get(SSO_ISSUERS, token.issuer_id)) is None:
                raise precondition("the issuer was removed during the login")
            _enforce_session_limits(tx, token, issuer.spec)
            created = add_token(tx, token)
            self._audit.record_changes(tx, caller, tx.changes())
            return created

        return pb.StoreSessionResponse(token=pack(await self._store.update(change)))


def find_session(view: StoreView, digest: str) -> Token | None:
    token = next(iter(view.find(TOKENS, "digest", digest)), None)
    if token is not None and token.kind is not TokenKind.SESSION:
        raise invalid("the secret of this login session is already used by another credential: log in again")
    return token


def _enforce_session_limits(tx: Transaction, token: Token, spec: IssuerSpec) -> None:
    """Delete a login session if that is needed to make room for `token`.

    If the identity is at its session limit, delete its oldest session. Otherwise, if the issuer is at its limit, delete
    an expired session, or raise FAILED_PRECONDITION if none has expired.
    """
    sessions = sorted(
        tx.find(TOKENS, "issuer_id", token.issuer_id), key=lambda token: (token.expires_at, token.version)
    )
    own = [session for session in sessions if session.subject == token.subject]
    if len(own) >= MAX_SESSIONS_PER_IDENTITY[spec.kind]:
        tx.delete(TOKENS, min(own, key=lambda token: token.version).id)
    elif len(sessions) >= MAX_SESSIONS_PER_ISSUER:
        if not sessions[0].is_expired(token.created_at):
            raise precondition(f"issuer {spec.name} has {MAX_SESSIONS_PER_ISSUER} open sessions: try again later")
        tx.delete(TOKENS, sessions[0].id)

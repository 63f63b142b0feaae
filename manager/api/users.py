"""The Access gRPC service: users and their tokens."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, cast

import msgspec

from swarmpy.api.v1 import access_pb2 as pb
from swarmpy.api.v1 import access_pb2_grpc, control_pb2
from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.manager.access.authentication import grants_of
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.visibility import unfiltered
from swarmpy.manager.api.paging import read_page
from swarmpy.manager.api.preconditions import check_version, checked_request_id
from swarmpy.manager.api.resolve import MIN_SPEC_ID_PREFIX, find_named
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import TOKEN_USES, TOKENS, USERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model.access.users import CallerIdentity, Grant, Token, TokenKind, User
from swarmpy.model.validate.access import check_name, normalize_grants
from swarmpy.rpc.convert import from_proto, to_proto
from swarmpy.security.user_certificates import csr_key_digest, issue_user_certificate
from swarmpy.security.x509 import RootCaKeyPair
from swarmpy.util.clock import Clock
from swarmpy.util.digest import is_hex_digest
from swarmpy.util.ids import RandomBytes, new_id

# ruff: noqa: N802  # the methods have the names that the proto gives them

MAX_USERS: Final = 10_000
MAX_TOKENS: Final = 50_000
MAX_TOKENS_PER_USER: Final = 100
"""One transaction must be able to remove a user with all its tokens."""
MAX_TTL_S: Final = 3650 * 86400.0


class AccessServicer(access_pb2_grpc.AccessServicer):
    def __init__(self, store: ApiStore, clock: Clock, random_bytes: RandomBytes) -> None:
        self._store, self._clock, self._random_bytes = store, clock, random_bytes

    async def WhoAmI(self, request: pb.WhoAmIRequest, context: Any) -> pb.WhoAmIResponse:
        caller = current_caller()
        token = self._store.view().get(TOKENS, caller.token_id)
        identity = CallerIdentity(user=caller.user, grants=caller.grants, token=token and _without_digest(token))
        return pb.WhoAmIResponse(identity=cast(pb.CallerIdentity, to_proto(identity)))

    async def CreateUser(self, request: pb.CreateUserRequest, context: Any) -> pb.UserResponse:
        check_name("user", request.name)
        now_s, grants = self._clock.now(), _parse_grants(request.grants)
        user = User(id=new_id(self._random_bytes), name=request.name, grants=grants, created_at=now_s, updated_at=now_s)

        def change(tx: Transaction) -> User:
            if tx.find(USERS, "name", user.name):
                raise SwarmError(
                    Code.ALREADY_EXISTS, f"user {user.name} already exists: add roles with `swarmpy user grant`"
                )
            if tx.size(USERS) >= MAX_USERS:
                raise precondition(f"a cluster can have {MAX_USERS} users: remove some first")
            return tx.create(USERS, user)

        created = await self._store.update(change, request_id=checked_request_id(request))
        return pb.UserResponse(user=_user_to_proto(created))

    async def GetUser(self, request: pb.GetUserRequest, context: Any) -> pb.UserResponse:
        return pb.UserResponse(user=_user_to_proto(find_user(self._store.view(), request.ref)))

    async def ListUsers(self, request: pb.ListUsersRequest, context: Any) -> pb.ListUsersResponse:
        page = read_page(self._store.view(), USERS, control_pb2.Page(token=request.page_token), lambda _: True)
        return pb.ListUsersResponse(users=map(_user_to_proto, page.rows), next_page=page.next_page)

    async def UpdateUser(self, request: pb.UpdateUserRequest, context: Any) -> pb.UserResponse:
        now_s, grants = self._clock.now(), _parse_grants(request.grants)

        def change(tx: Transaction) -> User:
            user = find_user(tx, request.ref)
            check_version(f"user {user.name}", request.version, user.version)
            return tx.update(USERS, msgspec.structs.replace(user, grants=grants, updated_at=now_s))

        updated = await self._store.update(change, request_id=checked_request_id(request))
        return pb.UserResponse(user=_user_to_proto(updated))

    async def RemoveUser(self, request: pb.RemoveUserRequest, context: Any) -> pb.RemoveUserResponse:
        def change(tx: Transaction) -> None:
            user = find_user(tx, request.ref)
            tx.delete(USERS, user.id)
            for token in list(tx.find(TOKENS, "user_id", user.id)):
                tx.delete(TOKENS, token.id)

        await self._store.update(change, request_id=checked_request_id(request))
        return pb.RemoveUserResponse()

    async def CreateToken(self, request: pb.CreateTokenRequest, context: Any) -> pb.TokenResponse:
        check_name("token", request.name)
        if bool(request.user) == bool(request.grants):
            raise invalid("a token needs either a user or a role of its own: give --user, or --role and --stack")
        digest = csr_key_digest(request.csr_pem) if request.csr_pem else request.digest
        check_digest(digest)
        if not 0 <= request.ttl_s <= MAX_TTL_S:
            raise invalid("the token's lifetime must be at most 3650 days: for no expiry, use --ttl never")
        now_s = self._clock.now()
        token = Token(
            id=new_id(self._random_bytes),
            name=request.name,
            kind=TokenKind.CERTIFICATE if request.csr_pem else TokenKind.TOKEN,
            grants=_parse_grants(request.grants),
            digest=digest,
            expires_at=now_s + request.ttl_s if request.ttl_s else 0.0,
            created_by=current_caller().user,
            created_at=now_s,
        )

        def change(tx: Transaction) -> Token:
            user_id = find_user(tx, request.user).id if request.user else ""
            return add_token(tx, msgspec.structs.replace(token, user_id=user_id))

        created = await self._store.update(change, request_id=checked_request_id(request))
        response = pb.TokenResponse(token=token_to_proto(self._store.view(), created))
        # A retried request gets a second certificate. That is harmless, since the stored token identifies the client's
        # key and not a particular certificate.
        if request.csr_pem:
            root_ca = get_cluster(self._store.view()).root_ca
            root = RootCaKeyPair(root_ca.cert_pem.encode(), root_ca.key_pem.encode())
            response.root_pem = root.cert_pem
            response.certificate_pem = issue_user_certificate(
                root, request.csr_pem, created.id, expires_s=created.expires_at
            )
        return response

    async def ListTokens(self, request: pb.ListTokensRequest, context: Any) -> pb.ListTokensResponse:
        view = self._store.view()
        page = read_page(view, TOKENS, control_pb2.Page(token=request.page_token), lambda _: True)
        return pb.ListTokensResponse(tokens=[token_to_proto(view, row) for row in page.rows], next_page=page.next_page)

    async def UpdateToken(self, request: pb.UpdateTokenRequest, context: Any) -> pb.TokenResponse:
        grants = _parse_grants(request.grants)

        def change(tx: Transaction) -> Token:
            token = find_named(tx, TOKENS, request.ref, least=MIN_SPEC_ID_PREFIX)
            if token.user_id or token.issuer_id:
                raise precondition(f"token {token.name} gets its roles from its user or SSO issuer: change them there")
            if not grants:
                raise invalid(
                    f"token {token.name} must keep at least one role: to remove all of its access, revoke the token"
                )
            check_version(f"token {token.name}", request.version, token.version)
            return tx.update(TOKENS, msgspec.structs.replace(token, grants=grants))

        updated = await self._store.update(change, request_id=checked_request_id(request))
        return pb.TokenResponse(token=token_to_proto(self._store.view(), updated))

    async def RevokeToken(self, request: pb.RevokeTokenRequest, context: Any) -> pb.RevokeTokenResponse:
        def change(tx: Transaction) -> None:
            tx.delete(TOKENS, find_named(tx, TOKENS, request.ref, least=MIN_SPEC_ID_PREFIX).id)

        await self._store.update(change, request_id=checked_request_id(request))
        return pb.RevokeTokenResponse()


def find_user(view: StoreView, ref: str) -> User:
    """Return a user by name or id. A short prefix of an id does not count, or a typo could select someone else."""
    return find_named(view, USERS, ref, least=MIN_SPEC_ID_PREFIX)


def check_digest(digest: str) -> None:
    if not is_hex_digest(digest):
        raise invalid("the token's digest must be a SHA-256 in 64 hexadecimal digits")


def add_token(tx: Transaction, token: Token) -> Token:
    """Store a token, replacing an expired token of the same name. Names must be unique, except for session tokens.

    Raises:
        SwarmError: ALREADY_EXISTS if the name is taken; FAILED_PRECONDITION if there are too many tokens.
    """
    named = [] if token.kind is TokenKind.SESSION else list(tx.find(TOKENS, "name", token.name))
    for other in (token for token in named if token.kind is not TokenKind.SESSION):
        if not other.is_expired(token.created_at):
            raise SwarmError(
                Code.ALREADY_EXISTS, f"token {other.name} already exists: choose another name, or revoke that token"
            )
        tx.delete(TOKENS, other.id)
    if token.user_id and tx.count(TOKENS, "user_id", token.user_id) >= MAX_TOKENS_PER_USER:
        raise precondition(f"a user can have {MAX_TOKENS_PER_USER} tokens: revoke some first")
    if tx.size(TOKENS) >= MAX_TOKENS:
        raise precondition(f"a cluster can have {MAX_TOKENS} tokens: revoke some first")
    return tx.create(TOKENS, token)


def _parse_grants(messages: Iterable[pb.Grant]) -> tuple[Grant, ...]:
    return normalize_grants([from_proto(message, Grant) for message in messages])


def _without_digest(token: Token) -> Token:
    return msgspec.structs.replace(token, digest="")


def _user_to_proto(user: User) -> pb.User:
    return cast(pb.User, to_proto(user))


def token_to_proto(view: StoreView, token: Token) -> pb.Token:
    """Return a token as responses have it: without its digest and, for a session, with its current grants."""
    if (use := unfiltered(view).get(TOKEN_USES, token.id)) is not None:
        token = msgspec.structs.replace(token, last_used_at=use.at)
    if token.issuer_id:
        token = msgspec.structs.replace(token, grants=grants_of(unfiltered(view), token))
    return cast(pb.Token, to_proto(_without_digest(token)))

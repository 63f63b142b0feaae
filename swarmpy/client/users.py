"""Client calls for users and their tokens."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, cast

from swarmpy.api.v1 import access_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.model.access.users import CallerIdentity, Grant, Token, User
from swarmpy.rpc.convert import from_proto, to_proto
from swarmpy.security.user_tokens import new_user_token

if TYPE_CHECKING:
    from swarmpy.api.v1.access_pb2_grpc import AccessAsyncStub  # exists only in the type stubs
    from swarmpy.client.cluster import ClusterCalls

DEFAULT_TTL_S: Final = 90 * 86400.0


@dataclass(frozen=True, slots=True)
class CreatedToken:
    """A new token. `text` is what its holder presents; it cannot be read again."""

    token: Token
    text: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class CreatedBundle:
    """A new client certificate for the Docker CLI, with its private key and the cluster's root certificate, in PEM."""

    token: Token
    root_pem: bytes
    cert_pem: bytes
    key_pem: bytes = field(repr=False)


class Users:
    """The cluster's users (`client.users`). All calls but `whoami` need the admin role."""

    def __init__(self, stub: AccessAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def whoami(self, *, timeout_s: float | None = None, is_sign_in: bool = False) -> CallerIdentity:
        """Return the identity with which this client is authenticated, including its grants and its token.

        Args:
            is_sign_in: record the call in the audit log as a sign-in to the dashboard.
        """
        response = await self._call(self._stub.WhoAmI, pb.WhoAmIRequest(is_sign_in=is_sign_in), timeout_s)
        return from_proto(response.identity, CallerIdentity)

    async def create(self, name: str, grants: Sequence[Grant] = (), *, timeout_s: float | None = None) -> User:
        """Create a user. The user cannot connect until a token is created for it."""
        request = pb.CreateUserRequest(request_id=self._call.request_id(), name=name, grants=_to_proto(grants))
        return from_proto((await self._call(self._stub.CreateUser, request, timeout_s)).user, User)

    async def get(self, ref: str, *, timeout_s: float | None = None) -> User:
        """Return a user by name or id."""
        return from_proto((await self._call(self._stub.GetUser, pb.GetUserRequest(ref=ref), timeout_s)).user, User)

    async def update(self, user: User, grants: Sequence[Grant], *, timeout_s: float | None = None) -> User:
        """Replace a user's grants, for all its tokens at once. `user` is the object as last read.

        Raises:
            SwarmError: OUT_OF_SEQUENCE if the user has changed since it was read.
        """
        request = pb.UpdateUserRequest(
            request_id=self._call.request_id(), ref=user.id, version=user.version, grants=_to_proto(grants)
        )
        return from_proto((await self._call(self._stub.UpdateUser, request, timeout_s)).user, User)

    async def remove(self, ref: str, *, timeout_s: float | None = None) -> None:
        """Remove a user and revoke its tokens."""
        request = pb.RemoveUserRequest(request_id=self._call.request_id(), ref=ref)
        await self._call(self._stub.RemoveUser, request, timeout_s)

    async def list(self, *, timeout_s: float | None = None) -> list[User]:
        """Return the users in order of name."""
        request, users = pb.ListUsersRequest(), list[User]()
        while True:
            response = await self._call(self._stub.ListUsers, request, timeout_s)
            users += (from_proto(message, User) for message in response.users)
            if not response.next_page:
                return sorted(users, key=lambda user: user.name)
            request.page_token = response.next_page


class UserTokens:
    """The tokens with which users and CI jobs connect (`client.tokens`)."""

    def __init__(self, stub: AccessAsyncStub, call: Caller, cluster: ClusterCalls) -> None:
        self._stub = stub
        self._call = call
        self._cluster = cluster

    async def create(
        self,
        name: str,
        *,
        user: str = "",
        grants: Sequence[Grant] = (),
        ttl_s: float = DEFAULT_TTL_S,
        timeout_s: float | None = None,
    ) -> CreatedToken:
        """Create a token, either for a user or with grants of its own. Needs the admin role.

        Args:
            ttl_s: its lifetime; 0 for no expiry.
        """
        cluster = (await self._cluster.get(timeout_s=timeout_s)).cluster
        secret = new_user_token(cluster.root_ca.digest, self._call.random_bytes)
        request = pb.CreateTokenRequest(
            request_id=self._call.request_id(),
            name=name,
            user=user,
            grants=_to_proto(grants),
            digest=secret.digest,
            ttl_s=ttl_s,
        )
        response = await self._call(self._stub.CreateToken, request, timeout_s)
        return CreatedToken(from_proto(response.token, Token), secret.text)

    async def create_bundle(
        self, name: str, *, user: str, ttl_s: float = DEFAULT_TTL_S, timeout_s: float | None = None
    ) -> CreatedBundle:
        """Create a client certificate for a user, which is listed and revoked like a token. Needs the admin role.

        Args:
            ttl_s: its lifetime; 0 for no expiry.
        """
        from swarmpy.security.x509 import new_csr_pem, new_key_pem

        key_pem = new_key_pem()
        request = pb.CreateTokenRequest(
            request_id=self._call.request_id(), name=name, user=user, csr_pem=new_csr_pem(key_pem), ttl_s=ttl_s
        )
        response = await self._call(self._stub.CreateToken, request, timeout_s)
        return CreatedBundle(from_proto(response.token, Token), response.root_pem, response.certificate_pem, key_pem)

    async def update(self, token: Token, grants: Sequence[Grant], *, timeout_s: float | None = None) -> Token:
        """Replace the grants of a token that belongs to no user or issuer. Its secret stays. Needs the admin role.

        Raises:
            SwarmError: OUT_OF_SEQUENCE if the token has changed since it was read.
        """
        request = pb.UpdateTokenRequest(
            request_id=self._call.request_id(), ref=token.id, version=token.version, grants=_to_proto(grants)
        )
        return from_proto((await self._call(self._stub.UpdateToken, request, timeout_s)).token, Token)

    async def revoke(self, ref: str, *, timeout_s: float | None = None) -> None:
        """Revoke a token by name or id, and end the streams opened with it. Users may revoke their own tokens."""
        request = pb.RevokeTokenRequest(request_id=self._call.request_id(), ref=ref)
        await self._call(self._stub.RevokeToken, request, timeout_s)

    async def list(self, *, timeout_s: float | None = None) -> list[Token]:
        """Return the tokens in order of name: all for an admin, otherwise the caller's own."""
        request, tokens = pb.ListTokensRequest(), list[Token]()
        while True:
            response = await self._call(self._stub.ListTokens, request, timeout_s)
            tokens += (from_proto(message, Token) for message in response.tokens)
            if not response.next_page:
                return sorted(tokens, key=lambda token: (token.name, token.created_at))
            request.page_token = response.next_page


def _to_proto(grants: Sequence[Grant]) -> list[pb.Grant]:
    return [cast(pb.Grant, to_proto(grant)) for grant in grants]

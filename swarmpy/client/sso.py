"""Client calls for single sign-on."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, cast
from urllib.parse import quote, urlencode

from swarmpy.api.v1 import sso_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.client.users import CreatedToken
from swarmpy.model.access.sso import Issuer, IssuerSpec
from swarmpy.model.access.users import Token
from swarmpy.rpc.convert import from_proto, to_proto
from swarmpy.security import pkce
from swarmpy.security.user_tokens import UserToken, new_user_token

if TYPE_CHECKING:
    from swarmpy.api.v1.sso_pb2_grpc import SsoAsyncStub  # exists only in the type stubs

_ISSUER_WAIT_S: Final = 15.0
"""Added to the timeout of calls for which the manager contacts the issuer."""


@dataclass(frozen=True, slots=True)
class PendingLogin:
    """A login to continue in a browser at `url`. Accept only a redirect with this `state`; keep `verifier` secret."""

    url: str
    state: str
    verifier: str = field(repr=False)


class Sso:
    """Single sign-on (`client.sso`). Logins need no token: use `Client.connect_to(hosts, root_digest=...)`.

    The other calls need the admin role.
    """

    def __init__(self, stub: SsoAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call
        self._timeout_s = call.timeout_s + _ISSUER_WAIT_S

    async def add(self, spec: IssuerSpec, *, client_secret: str = "") -> Issuer:
        """Trust an issuer. Raises FAILED_PRECONDITION if the leader cannot fetch its configuration and keys."""
        request = pb.AddIssuerRequest(
            request_id=self._call.request_id(), spec=cast(pb.IssuerSpec, to_proto(spec)), client_secret=client_secret
        )
        return from_proto((await self._call(self._stub.AddIssuer, request, self._timeout_s)).issuer, Issuer)

    async def update(self, issuer: Issuer, spec: IssuerSpec, *, client_secret: str | None = None) -> Issuer:
        """Replace an issuer's settings and rules, also for open sessions. `issuer` is the object as last read.

        Args:
            client_secret: None keeps the secret, and an empty text removes it.

        Raises:
            SwarmError: OUT_OF_SEQUENCE if the issuer has changed since it was read.
        """
        request = pb.UpdateIssuerRequest(
            request_id=self._call.request_id(),
            ref=issuer.id,
            version=issuer.version,
            spec=cast(pb.IssuerSpec, to_proto(spec)),
            client_secret=client_secret,
        )
        return from_proto((await self._call(self._stub.UpdateIssuer, request, self._timeout_s)).issuer, Issuer)

    async def remove(self, ref: str) -> None:
        """Remove an issuer by name or id, which ends its sessions."""
        await self._call(self._stub.RemoveIssuer, pb.RemoveIssuerRequest(request_id=self._call.request_id(), ref=ref))

    async def list(self) -> list[Issuer]:
        """Return the issuers in order of name."""
        response = await self._call(self._stub.ListIssuers, pb.ListIssuersRequest())
        return [from_proto(message, Issuer) for message in response.issuers]

    async def start_login(self, redirect_uri: str) -> PendingLogin:
        """Start a person's login. The provider sends the browser to `redirect_uri` with `state` and `code`."""
        settings = await self._call(self._stub.GetLoginSettings, pb.GetLoginSettingsRequest(), self._timeout_s)
        verifier = pkce.new_verifier(self._call.random_bytes)
        query = {
            "response_type": "code",
            "client_id": settings.client_id,
            "redirect_uri": redirect_uri,
            "scope": " ".join(settings.scopes),
            "state": pkce.state_of(verifier),
            "nonce": pkce.nonce_of(verifier),
            "code_challenge": pkce.challenge_of(verifier),
            "code_challenge_method": "S256",
        }
        endpoint = settings.authorization_endpoint
        url = f"{endpoint}{'&' if '?' in endpoint else '?'}{urlencode(query, quote_via=quote)}"
        return PendingLogin(url, query["state"], verifier)

    async def finish_login(self, redirect_uri: str, verifier: str, code: str) -> CreatedToken:
        """Exchange the code of a login for a session token.

        Raises:
            SwarmError: UNAUTHENTICATED if the code is not valid; PERMISSION_DENIED if the person has no role.
        """
        return await self._log_in(pb.SsoLoginRequest(code=code, verifier=verifier, redirect_uri=redirect_uri))

    async def exchange(self, jwt: str) -> CreatedToken:
        """Exchange a CI job's JWT for a token that is valid for 15 minutes.

        Raises:
            SwarmError: UNAUTHENTICATED if the JWT is not valid; PERMISSION_DENIED if it meets no rule.
        """
        return await self._log_in(pb.SsoLoginRequest(jwt=jwt.strip()))

    async def _log_in(self, request: pb.SsoLoginRequest) -> CreatedToken:
        secret = new_user_token("", self._call.random_bytes)
        request.digest = secret.digest
        response = await self._call(self._stub.Login, request, self._timeout_s)
        return CreatedToken(from_proto(response.token, Token), UserToken(response.root_digest, secret.secret).text)

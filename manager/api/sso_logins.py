"""Logins by single sign-on: from an authorization code or a CI job's JWT to a stored session."""

from __future__ import annotations

import dataclasses
from typing import Any, Final

from swarmpy.api.v1 import sso_pb2 as pb
from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.manager.access.audit.trail import AuditTrail
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.sso.http import IssuerHttp
from swarmpy.manager.access.sso.identity import add_user_info, identify, lacks_claims, no_role_error
from swarmpy.manager.access.sso.provider import ProviderClient
from swarmpy.manager.api.sso_sessions import SessionWriter, find_session
from swarmpy.manager.api.users import check_digest, token_to_proto
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SSO_ISSUERS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.access.sso import CI_SESSION_TTL_S, Issuer, IssuerKind, IssuerSpec
from swarmpy.model.access.users import Token, TokenKind
from swarmpy.model.validate.sso import is_secure_url
from swarmpy.security import sealing
from swarmpy.security.pkce import is_verifier, nonce_of
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id
from swarmpy.util.rate_limit import RateLimiter

BASE_SCOPES: Final = ("openid", "profile", "email")
LOGIN_BURST: Final = 200
LOGINS_PER_S: Final = 0.1
"""The login rate limit for each identity. Without it, one identity could push everything else out of the audit log."""


def secret_purpose(issuer: Issuer) -> str:
    return f"client secret of issuer {issuer.id}"


class SsoLogins:
    """Verifies logins on the manager that receives them.

    Its callers are anonymous, so it reads the store unfiltered.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        random_bytes: RandomBytes,
        audit: AuditTrail,
        http: IssuerHttp,
        sessions: SessionWriter,
    ) -> None:
        self._store, self._clock, self._random_bytes = store, clock, random_bytes
        self._audit, self._http, self._sessions = audit, http, sessions
        self._providers: dict[tuple[str, str], ProviderClient] = {}
        self._login_limit = RateLimiter(clock, per_second=LOGINS_PER_S, burst=LOGIN_BURST)

    async def check_issuer(self, spec: IssuerSpec) -> None:
        """Raise FAILED_PRECONDITION unless an issuer's configuration and keys can be fetched now."""
        try:
            await ProviderClient(spec, self._http, self._clock).metadata()
        except SwarmError as error:
            raise precondition(error.message) from error

    async def settings(self) -> pb.LoginSettings:
        issuer = self._browser_issuer()
        discovery = (await self._provider(issuer).metadata()).discovery
        return pb.LoginSettings(
            authorization_endpoint=discovery.authorization_endpoint or "",
            client_id=issuer.spec.audience,
            scopes=dict.fromkeys((*BASE_SCOPES, *issuer.spec.scopes)),
        )

    async def log_in(self, request: pb.SsoLoginRequest) -> pb.SsoLoginResponse:
        check_digest(request.digest)
        if bool(request.jwt) == bool(request.code):
            raise invalid("a login needs either a JWT or an authorization code")
        # An authorization code can be redeemed only once, so a retried login looks up the session that its first
        # attempt stored under the same token digest.
        token = find_session(self._store.view(), request.digest)
        if token is None:
            issuer, claims = await (self._verify_job(request.jwt) if request.jwt else self._verify_browser(request))
            token = await self._open_session(issuer, claims, request.digest)
        root_digest = get_cluster(self._store.view()).root_ca.digest
        return pb.SsoLoginResponse(token=token_to_proto(self._store.view(), token), root_digest=root_digest)

    async def _verify_job(self, jwt: str) -> tuple[Issuer, dict[str, Any]]:
        from swarmpy.manager.access.sso.verification import peek

        url = peek(jwt).issuer
        for issuer in self._store.view().all(SSO_ISSUERS):
            if issuer.spec.kind is IssuerKind.CI and issuer.spec.url == url:
                return issuer, await self._provider(issuer).verify(jwt)
        raise SwarmError(
            Code.UNAUTHENTICATED,
            f"the JWT was rejected: its issuer {ascii(url)[:200]} is not trusted for CI jobs; see `swarmpy sso ls`",
        )

    async def _verify_browser(self, request: pb.SsoLoginRequest) -> tuple[Issuer, dict[str, Any]]:
        if not is_verifier(request.verifier) or not is_secure_url(request.redirect_uri):
            raise invalid("a login with a code needs its PKCE verifier, and a redirect URI with HTTPS or on loopback")
        issuer, secret = self._browser_issuer(), b""
        if issuer.sealed_secret:
            key = get_cluster(self._store.view()).data_key
            secret = sealing.unseal(key, secret_purpose(issuer), issuer.sealed_secret) or b""
            if not secret:
                raise SwarmError(Code.CORRUPT, f"cannot decrypt the client secret of {issuer.name}: set it again")
        provider = self._provider(issuer)
        tokens = await provider.redeem(request.code, request.verifier, request.redirect_uri, secret.decode())
        claims = await provider.verify(tokens.id_token, nonce_of(request.verifier))
        if lacks_claims(issuer.spec, claims):
            claims = add_user_info(claims, await provider.user_info(tokens.access_token))
        return issuer, claims

    async def _open_session(self, issuer: Issuer, claims: dict[str, Any], digest: str) -> Token:
        spec, identity, now_s = issuer.spec, identify(issuer.spec, claims), self._clock.now()
        caller = dataclasses.replace(current_caller(), user=f"sso:{identity.name}", grants=())
        if not identity.rules:
            error = no_role_error(spec, identity, claims)
            await self._audit.record_failure(caller, error)
            raise error
        if not self._login_limit.allows(issuer.id + identity.subject):
            raise SwarmError(
                Code.RESOURCE_EXHAUSTED, f"{identity.name} has logged in too often: wait a minute", retryable=False
            )
        token = Token(
            id=new_id(self._random_bytes),
            name=identity.name,
            kind=TokenKind.SESSION,
            digest=digest,
            expires_at=now_s + (CI_SESSION_TTL_S if spec.kind is IssuerKind.CI else spec.session_ttl_s),
            created_by=caller.user,
            created_at=now_s,
            issuer_id=issuer.id,
            subject=identity.subject,
            conditions=tuple(dict.fromkeys(rule.condition for rule in identity.rules)),
        )
        return await self._sessions.store(token, caller.source)

    def _browser_issuer(self) -> Issuer:
        for issuer in self._store.view().all(SSO_ISSUERS):
            if issuer.spec.kind is IssuerKind.BROWSER:
                return issuer
        raise precondition("this cluster has no single sign-on: use a token, or ask an admin for `swarmpy sso add`")

    def _provider(self, issuer: Issuer) -> ProviderClient:
        """Return the cached client for an issuer.

        The cache key includes the CA, the only client setting that can change.
        """
        current = {(issuer.id, issuer.spec.ca_pem) for issuer in self._store.view().all(SSO_ISSUERS)}
        self._providers = {key: provider for key, provider in self._providers.items() if key in current}
        key = (issuer.id, issuer.spec.ca_pem)
        if key not in self._providers:
            self._providers[key] = ProviderClient(issuer.spec, self._http, self._clock)
        return self._providers[key]

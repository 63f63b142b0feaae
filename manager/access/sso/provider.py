"""The client of one issuer: its cached configuration and keys, and the exchange of authorization codes."""

from __future__ import annotations

import asyncio
import base64
import math
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar
from urllib.parse import quote

import msgspec
import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.sso.http import IssuerHttp, IssuerRequest, issuer_error
from swarmpy.model.access.sso import IssuerKind, IssuerSpec
from swarmpy.model.validate.sso import is_secure_url
from swarmpy.util.clock import Clock
from swarmpy.util.rate_limit import RateLimiter

if TYPE_CHECKING:
    from joserfc.jwk import Key

log = structlog.get_logger()

T = TypeVar("T")

MIN_REFRESH_INTERVAL_S: Final = 30.0
"""The minimum time between fetches of an issuer's keys. Anyone can trigger a fetch with a JWT that has an unknown
key."""
MAX_AGE_S: Final = 600.0
MAX_STALE_S: Final = 3600.0
"""How long keys are used while the issuer is unreachable."""
EXCHANGES_PER_S: Final = 5.0
EXCHANGE_BURST: Final = 50


class Discovery(msgspec.Struct, frozen=True):
    """The parts of an issuer's configuration that we use. Issuers for CI jobs have no endpoints."""

    issuer: str
    jwks_uri: str
    authorization_endpoint: str | None = None
    token_endpoint: str | None = None
    token_endpoint_auth_methods_supported: list[str] | None = None
    userinfo_endpoint: str | None = None


class _KeySet(msgspec.Struct):
    keys: list[dict[str, Any]]


class TokenResponse(msgspec.Struct):
    id_token: str = ""
    access_token: str | None = None
    error: str = ""


class IssuerMetadata(NamedTuple):
    discovery: Discovery
    keys: list[Key]


class ProviderClient:
    """Makes all requests to one issuer. Each kind of request is rate-limited, since anonymous callers trigger them."""

    def __init__(self, spec: IssuerSpec, http: IssuerHttp, clock: Clock) -> None:
        self._spec, self._http, self._clock = spec, http, clock
        self._refreshing: asyncio.Task[None] | None = None
        self._metadata: IssuerMetadata | None = None
        self._fetched_s = self._attempted_s = -math.inf
        self._failure = ""
        self._exchanges = RateLimiter(clock, per_second=EXCHANGES_PER_S, burst=EXCHANGE_BURST)

    async def metadata(self, max_age_s: float = MAX_AGE_S) -> IssuerMetadata:
        """Return the configuration and keys, refreshed if they are older than `max_age_s` and a fetch is due.

        Raises:
            SwarmError: UNAVAILABLE if they cannot be fetched, and no recent ones are cached.
        """
        if self._clock.monotonic() - self._fetched_s >= max_age_s:
            if self._refreshing is None or self._clock.monotonic() - self._attempted_s >= MIN_REFRESH_INTERVAL_S:
                self._attempted_s = self._clock.monotonic()
                self._refreshing = asyncio.create_task(self._refresh())
            # The fetch outlives its caller, until its own timeout. Otherwise anyone could abort every fetch by
            # disconnecting.
            await asyncio.shield(self._refreshing)
        if self._metadata is None or self._clock.monotonic() - self._fetched_s > MAX_STALE_S:
            raise SwarmError(Code.UNAVAILABLE, self._failure, retryable=False)
        return self._metadata

    async def verify(self, text: str, nonce: str | None = None) -> dict[str, Any]:
        """Return the claims of one of the issuer's JWTs. Raises UNAUTHENTICATED if it is not valid."""
        from swarmpy.manager.access.sso.verification import check_claims, verified_claims

        for max_age_s in (MAX_AGE_S, 0.0):  # the issuer may have rotated its keys
            claims = verified_claims(text, (await self.metadata(max_age_s)).keys)
            if claims is not None:
                check_claims(claims, self._spec, self._clock.now(), nonce)
                return claims
        raise SwarmError(
            Code.UNAUTHENTICATED,
            f"the JWT was rejected: no key of {self._spec.url} signed it; after a key rotation, try again in "
            f"{MIN_REFRESH_INTERVAL_S:g} s",
        )

    async def redeem(self, code: str, verifier: str, redirect_uri: str, client_secret: str) -> TokenResponse:
        """Exchange an authorization code for tokens. The ID token is not verified yet."""
        if not self._exchanges.allows(""):
            raise SwarmError(Code.RESOURCE_EXHAUSTED, "too many logins at once: try again", retryable=True)
        discovery, client_id = (await self.metadata()).discovery, self._spec.audience
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "code_verifier": verifier,
            "redirect_uri": redirect_uri,
        }
        methods, authorization = discovery.token_endpoint_auth_methods_supported, ""
        if client_secret and (not methods or "client_secret_basic" in methods):
            pair = f"{quote(client_id, safe='')}:{quote(client_secret, safe='')}"
            authorization = f"Basic {base64.b64encode(pair.encode()).decode()}"
        else:
            form |= {"client_id": client_id} | ({"client_secret": client_secret} if client_secret else {})
        url = discovery.token_endpoint or ""
        status, body = await self._http(IssuerRequest(url, self._spec.ca_pem, form, authorization))
        response = _decode(url, status, body, TokenResponse)
        if status != 200 or not response.id_token:
            is_misconfigured = response.error in ("", "invalid_client", "unauthorized_client")
            fix = "an admin must check the client ID and secret" if is_misconfigured else "log in again"
            reason = ascii(response.error[:80]) if response.error else "no ID token"
            raise SwarmError(Code.UNAUTHENTICATED, f"the provider refused the login with {reason}: {fix}")
        return response

    async def user_info(self, access_token: str | None) -> dict[str, Any]:
        """Return the claims from the UserInfo endpoint, or an empty dict if the request fails.

        Ignoring the failure is safe, because missing claims never give a user more roles.
        """
        url = (await self.metadata()).discovery.userinfo_endpoint
        if not access_token or not url or not self._is_safe_endpoint(url):
            return {}
        try:
            return await self._get(url, dict[str, Any], f"Bearer {access_token}")
        except SwarmError as error:
            log.warning("sso_user_info_not_fetched", issuer=self._spec.name, error=error.message)
            return {}

    async def _refresh(self) -> None:
        try:
            self._metadata = await self._fetch()
        except SwarmError as error:
            self._failure = error.message
            log.warning("sso_keys_not_fetched", issuer=self._spec.name, error=error.message)
        else:
            self._fetched_s = self._clock.monotonic()

    async def _fetch(self) -> IssuerMetadata:
        from swarmpy.manager.access.sso.verification import import_keys

        url = self._spec.url
        discovery = await self._get(f"{url.rstrip('/')}/.well-known/openid-configuration", Discovery)
        if discovery.issuer != url:
            raise issuer_error(url, f"it calls itself {discovery.issuer[:200]!r}, and the URL must be exactly that")
        endpoints = [discovery.jwks_uri]
        if self._spec.kind is IssuerKind.BROWSER:
            endpoints += [discovery.authorization_endpoint or "", discovery.token_endpoint or ""]
        if not all(map(self._is_safe_endpoint, endpoints)):
            raise issuer_error(url, "its configuration lacks an endpoint, or has one without HTTPS")
        keys = import_keys((await self._get(discovery.jwks_uri, _KeySet)).keys)
        if not keys:
            raise issuer_error(url, "it publishes no EC or 2048-bit RSA key; make it sign with RS256 or ES256")
        return IssuerMetadata(discovery, keys)

    def _is_safe_endpoint(self, url: str) -> bool:
        """Return whether an endpoint's URL is safe to call.

        Only an issuer that is itself on loopback may direct the manager to a plain HTTP port.
        """
        return is_secure_url(url) and (url.startswith("https:") or self._spec.url.startswith("http:"))

    async def _get(self, url: str, kind: type[T], authorization: str = "") -> T:
        status, body = await self._http(IssuerRequest(url, self._spec.ca_pem, authorization=authorization))
        if status != 200:
            raise issuer_error(url, f"HTTP status {status}")
        return _decode(url, status, body, kind)


def _decode(url: str, status: int, body: bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(body, type=kind)
    except (ValueError, RecursionError) as error:
        raise issuer_error(url, f"the response (HTTP status {status}) is not what OpenID Connect specifies") from error

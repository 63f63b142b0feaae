"""Registry authentication: WWW-Authenticate challenges, Basic credentials, and bearer tokens cached by scope."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final
from urllib.parse import urlencode, urljoin

import msgspec

from swarmpy.errors import Code
from swarmpy.registry.credentials import Credentials, Keychain
from swarmpy.registry.errors import RegistryError
from swarmpy.registry.response import BufferedRegistryResponse, host_of, origin
from swarmpy.registry.transport import USER_AGENT, Request, Transport
from swarmpy.util import lenient_json
from swarmpy.util.clock import Clock

_TOKEN: Final = r"[!#$%&'*+.^_`|~0-9A-Za-z-]+"
_PART: Final = re.compile(
    rf"""\s*(?:,\s*)?(?:
        (?P<key>{_TOKEN})\s*=\s*(?:"(?P<quoted>(?:[^"\\]|\\.)*)"|(?P<bare>[^\s,"]+))
        |(?P<scheme>{_TOKEN})(?=\s|,|$)
    )""",
    re.VERBOSE | re.ASCII,
)
MAX_HEADER: Final = 8192

DEFAULT_TOKEN_LIFETIME_S: Final = 60.0
EXPIRY_MARGIN_S: Final = 10.0
MAX_TOKEN_BYTES: Final = 1 << 20
MAX_TOKENS: Final = 256


@dataclass(frozen=True, slots=True)
class Challenge:
    """An authentication challenge. The scheme and the parameter names are in lower case."""

    scheme: str
    parameters: Mapping[str, str]


def parse_challenges(headers: Iterable[str]) -> tuple[Challenge, ...]:
    """Parse WWW-Authenticate headers into challenges, in order. A syntax error discards the rest of that header."""
    found: list[Challenge] = []
    for header in headers:
        position, scheme, parameters = 0, "", dict[str, str]()
        text = header[:MAX_HEADER]
        while position < len(text) and (match := _PART.match(text, position)):
            position = match.end()
            if match["scheme"] is not None:
                if scheme:
                    found.append(Challenge(scheme, parameters))
                scheme, parameters = match["scheme"].lower(), {}
            elif scheme:
                quoted = match["quoted"]
                parameters[match["key"].lower()] = match["bare"] if quoted is None else re.sub(r"\\(.)", r"\1", quoted)
        if scheme:
            found.append(Challenge(scheme, parameters))
    return tuple(found)


def choose_challenge(challenges: Iterable[Challenge]) -> Challenge | None:
    """Select the challenge to respond to, preferring Bearer to Basic. Return None if neither is offered."""
    usable = [c for c in challenges if c.scheme == "basic" or (c.scheme == "bearer" and c.parameters.get("realm"))]
    return min(usable, key=lambda c: c.scheme != "bearer", default=None)


def repository_scope(path: str, actions: str = "pull") -> str:
    """Return the token scope for a repository and `actions`, such as `pull,push`."""
    return f"repository:{path}:{actions}"


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The URL of a registry or mirror. `base` has no trailing slash; `registry` is the key for its credentials."""

    base: str
    registry: str
    is_mirror: bool = False


@dataclass(frozen=True, slots=True)
class CachedAuthorization:
    """An Authorization header, and whether it was obtained with credentials. `expires_s` is monotonic time."""

    header: str
    authenticated: bool
    expires_s: float = float("inf")
    identity_token: str = ""


class _RegistryTokenResponse(msgspec.Struct, frozen=True):
    token: str = ""
    access_token: str = ""
    expires_in: float | None = None
    refresh_token: str = ""


class RegistryAuthenticator:
    """Obtains and caches a `CachedAuthorization` per endpoint and scope. Concurrent callers share one token request."""

    def __init__(self, transport: Transport, keychain: Keychain, clock: Clock) -> None:
        self._transport = transport
        self._keychain = keychain
        self._clock = clock
        self._challenges: dict[str, Challenge] = {}
        self._grants: dict[tuple[str, tuple[str, ...]], CachedAuthorization] = {}
        self._widened: dict[tuple[str, tuple[str, ...]], tuple[str, ...]] = {}
        self._locks: dict[str, asyncio.Lock] = {}

    async def preemptive_grant(self, endpoint: Endpoint, scopes: tuple[str, ...]) -> CachedAuthorization | None:
        """Return an Authorization header based on the registry's earlier challenge, or None to send no credentials."""
        challenge = self._challenges.get(endpoint.base)
        wanted = self._widened.get((endpoint.base, scopes), scopes)
        return await self._grant(endpoint, challenge, wanted, None) if challenge else None

    async def handle_challenge(
        self,
        endpoint: Endpoint,
        scopes: tuple[str, ...],
        refused: BufferedRegistryResponse,
        used: CachedAuthorization | None,
    ) -> CachedAuthorization | None:
        """Return the Authorization header that a 401 response demands; None if it would be the one already `used`."""
        challenge = _challenge(endpoint, refused)
        if challenge is None:
            return None
        self._challenges[endpoint.base] = challenge
        # The challenge may demand more scopes than we asked for.
        demanded = tuple(challenge.parameters.get("scope", "").split()) or scopes
        wanted = tuple(dict.fromkeys((*scopes, *demanded)))
        if wanted != scopes:
            self._widened[endpoint.base, scopes] = wanted
        grant = await self._grant(endpoint, challenge, wanted, used)
        return None if grant is None or (used is not None and grant.header == used.header) else grant

    async def login(
        self, endpoint: Endpoint, credentials: Credentials, refused: BufferedRegistryResponse
    ) -> CachedAuthorization | None:
        """Return an Authorization header for these credentials, with an identity token if the registry issues one."""
        challenge = _challenge(endpoint, refused)
        if challenge is None:
            return None
        if challenge.scheme == "basic":
            return CachedAuthorization(credentials.basic(), authenticated=True)
        return await self._fetch_token(endpoint, challenge, (), credentials, offline=True)

    async def _grant(
        self, endpoint: Endpoint, challenge: Challenge, scopes: tuple[str, ...], rejected: CachedAuthorization | None
    ) -> CachedAuthorization | None:
        key = (endpoint.base, scopes)
        async with self._locks.setdefault(endpoint.base, asyncio.Lock()):
            found = self._grants.get(key)
            if found is not None and found != rejected and found.expires_s > self._clock.monotonic():
                return found
            credentials = await self._keychain.get(endpoint.registry)
            if challenge.scheme == "basic":
                return CachedAuthorization(credentials.basic(), authenticated=True) if credentials else None
            fetch = partial(self._fetch_token, endpoint, challenge, scopes, credentials)
            grant = await (fetch() if endpoint.is_mirror else self._transport.retrying(fetch))
            if len(self._grants) >= MAX_TOKENS:
                self._grants.clear()
                self._widened.clear()
            self._grants[key] = grant
            return grant

    async def _fetch_token(
        self,
        endpoint: Endpoint,
        challenge: Challenge,
        scopes: tuple[str, ...],
        credentials: Credentials | None,
        *,
        offline: bool = False,
    ) -> CachedAuthorization:
        if credentials is not None and (given := credentials.registry_token):
            if not given.isprintable() or not given.isascii():
                raise RegistryError(
                    Code.INVALID_ARGUMENT,
                    f"the token for {endpoint.registry} is not printable ASCII: correct the registry token",
                )
            return CachedAuthorization(f"Bearer {given}", authenticated=True)
        realm = urljoin(endpoint.base + "/", challenge.parameters["realm"])
        service = challenge.parameters.get("service", "")
        what = "a token for " + (" and ".join(scopes) or "this user")
        response, request = await self._request_token(realm, service, scopes, credentials, offline=offline, what=what)
        if response.status in (400, 401, 403) and credentials is not None:
            message = f"{endpoint.registry} rejected the username or password: run `swarmpy login {endpoint.registry}`"
            raise RegistryError(Code.UNAUTHENTICATED, message, status=response.status)
        if response.status != 200:
            raise self._transport.response_error(response, request, authenticated=credentials is not None)
        try:
            granted = lenient_json.decode(response.body, _RegistryTokenResponse)
        except msgspec.MsgspecError as error:
            message = f"{host_of(realm)}, the token server of {endpoint.registry}, sent an invalid token response"
            raise RegistryError(Code.CORRUPT, message) from error
        token = granted.token or granted.access_token
        if not token or not token.isprintable() or not token.isascii():
            message = f"{host_of(realm)}, the token server of {endpoint.registry}, sent no usable token"
            raise RegistryError(Code.CORRUPT, message)
        lifetime_s = max(granted.expires_in or DEFAULT_TOKEN_LIFETIME_S, DEFAULT_TOKEN_LIFETIME_S) - EXPIRY_MARGIN_S
        return CachedAuthorization(
            f"Bearer {token}", credentials is not None, self._clock.monotonic() + lifetime_s, granted.refresh_token
        )

    async def _request_token(
        self,
        realm: str,
        service: str,
        scopes: tuple[str, ...],
        credentials: Credentials | None,
        *,
        offline: bool,
        what: str,
    ) -> tuple[BufferedRegistryResponse, Request]:
        if credentials is not None and credentials.identity_token:
            form = {"grant_type": "refresh_token", "service": service, "client_id": USER_AGENT}
            form |= {"scope": " ".join(scopes), "refresh_token": credentials.identity_token}
            kind = {"Content-Type": "application/x-www-form-urlencoded"}
            request = Request("POST", realm, what, kind, urlencode(form).encode())
        else:
            fields = [("service", service)] if service else []
            fields += [("scope", scope) for scope in scopes]
            fields += [("account", credentials.username)] if credentials else []
            fields += [("offline_token", "true"), ("client_id", USER_AGENT)] if offline else []
            separator = "&" if "?" in realm else "?"
            headers = {"Authorization": credentials.basic()} if credentials else {}
            request = Request("GET", f"{realm}{separator}{urlencode(fields)}" if fields else realm, what, headers)
        return await self._transport.call(request, limit_bytes=MAX_TOKEN_BYTES), request


def _challenge(endpoint: Endpoint, rejected: BufferedRegistryResponse) -> Challenge | None:
    """Return the endpoint's own auth challenge.

    A challenge from a redirect to another origin is ignored, so that it cannot decide where the password is sent.
    """
    own = origin(rejected.url) == origin(endpoint.base)
    return choose_challenge(parse_challenges(rejected.challenges)) if own else None

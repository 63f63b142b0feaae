"""HTTP transport for registries: TLS, connection pooling, timeouts, retries, and redirects that leak no credentials."""

from __future__ import annotations

import asyncio
import random
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar, cast
from urllib.parse import urljoin, urlsplit

import tenacity

from swarmpy.errors import Code, precondition
from swarmpy.outbound_http import ThreadedDnsResolver, import_aiohttp, retry_after_s
from swarmpy.registry.errors import MAX_RETRY_AFTER_S, RegistryError, status_error
from swarmpy.registry.response import (
    BufferedRegistryResponse,
    StreamingRegistryResponse,
    host_of,
    origin,
    translate_http_errors,
    translate_proxy_errors,
)
from swarmpy.registry.settings import RegistrySettings, allows_plain_http
from swarmpy.security.tls_client import client_context, shared_client_context
from swarmpy.util.backoff import exponential_s
from swarmpy.util.clock import Clock

if TYPE_CHECKING:
    import aiohttp
    from aiohttp import AddrInfoType
    from aiohttp.abc import AbstractResolver


MAX_REDIRECTS: Final = 5
MAX_ERROR_BYTES: Final = 64 << 10
REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
USER_AGENT: Final = "swarmpy"
_KEEPALIVE: Final = {"TCP_KEEPIDLE": 15, "TCP_KEEPALIVE": 15, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}
"""The TCP keepalive options, by name because no platform has them all. macOS calls `TCP_KEEPIDLE` `TCP_KEEPALIVE`."""
RetryCallback = Callable[[BaseException], None]
"""Called with each error that will be retried, before the backoff."""
Body = bytes | Callable[[], AsyncIterator[bytes]] | None
Result = TypeVar("Result")


class RegistryTlsContexts:
    """Creates and caches one TLS context per registry host."""

    def __init__(self, settings: RegistrySettings) -> None:
        self._settings = settings
        self._contexts: dict[str, ssl.SSLContext] = {}

    def context(self, endpoint: str) -> ssl.SSLContext:
        """Return the TLS context for `host:port`.

        Raises:
            SwarmError: FAILED_PRECONDITION if a file in its certificate directory cannot be loaded.
        """
        found = self._contexts.get(endpoint)
        if found is None:
            found = self._contexts[endpoint] = self._make(endpoint)
        return found

    def _make(self, endpoint: str) -> ssl.SSLContext:
        authorities, certificates = self._files(endpoint, ".crt"), self._files(endpoint, ".cert")
        verify = bool(authorities) or not allows_plain_http(self._settings, endpoint)
        if verify and not authorities and not certificates:
            return shared_client_context()
        context = client_context(verify=verify)
        try:
            for authority in authorities:
                context.load_verify_locations(authority)
            for certificate in certificates:
                context.load_cert_chain(certificate, certificate.with_suffix(".key"))
        except (OSError, ssl.SSLError) as error:
            directory = Path(self._settings.certificates, endpoint)
            raise precondition(f"cannot use the certificates in {directory}: {error}") from error
        return context

    def _files(self, endpoint: str, suffix: str) -> list[Path]:
        """Return an endpoint's files with this suffix from the certificate directory, if one is configured."""
        directory = self._settings.certificates
        return sorted(Path(directory, endpoint).glob(f"*{suffix}")) if directory else []


@dataclass(frozen=True, slots=True)
class RegistryRetryPolicy:
    """Timeouts (in seconds) and retry policy for registry requests.

    Attributes:
        connect_s: timeout for the DNS lookup, and again for connecting.
        answer_s: timeout until a blob starts to arrive. A pull-through cache may have to fetch all of it first.
        idle_s: timeout for each further chunk.
        call_s: timeout for a whole response that is not a blob.
        attempts: the maximum number of attempts, at least 1.
        trying_s: if the attempts so far have taken this long in total, `attempts` is capped at two.
        first_pause_s, longest_pause_s: the range of the exponential backoff. Jitter shortens each delay.
        longest_retry_after_s: a longer `Retry-After` ends the retries.
    """

    connect_s: float = 10.0
    answer_s: float = 120.0
    idle_s: float = 30.0
    call_s: float = 60.0
    attempts: int = 5
    trying_s: float = 15.0
    first_pause_s: float = 0.2
    longest_pause_s: float = 10.0
    longest_retry_after_s: float = MAX_RETRY_AFTER_S


@dataclass(frozen=True, slots=True)
class Request:
    """An HTTP request. `what` describes it in error messages. A callable body creates a new stream per attempt."""

    method: str
    url: str
    what: str
    headers: Mapping[str, str]
    body: Body = None


class Transport:
    """Sends HTTP requests over pooled connections. Call `close` when done."""

    def __init__(
        self,
        settings: RegistrySettings,
        clock: Clock,
        rng: random.Random,
        retry_policy: RegistryRetryPolicy | None = None,
        on_retry: RetryCallback | None = None,
    ) -> None:
        self.retry_policy = retry_policy or RegistryRetryPolicy()
        self._settings = settings
        self._clock = clock
        self._rng = rng
        self._tls_contexts = RegistryTlsContexts(settings)
        self._session: aiohttp.ClientSession | None = None
        self._on_retry = on_retry

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()

    async def retrying(self, call: Callable[[], Awaitable[Result]]) -> Result:
        """Run `call` and return its result, retrying with backoff on transient errors
        (`RegistryError.should_retry`).
        """

        async def attempt() -> Result:
            return await call()

        return await tenacity.AsyncRetrying(
            retry=tenacity.retry_if_exception(self.may_retry),
            wait=lambda state: self.backoff_s(
                state.attempt_number, state.outcome.exception() if state.outcome else None
            ),
            stop=self._should_stop,
            sleep=self._clock.sleep,
            before_sleep=lambda state: self._notify_retry(state.outcome.exception() if state.outcome else None),
            reraise=True,
        )(attempt)

    def may_retry(self, error: BaseException) -> bool:
        """Return whether an error is transient, and any Retry-After delay is within the retry policy's limit."""
        if not isinstance(error, RegistryError):
            return False
        return error.should_retry and (error.retry_after_s or 0.0) <= self.retry_policy.longest_retry_after_s

    def _should_stop(self, state: tenacity.RetryCallState) -> bool:
        took_s = (state.seconds_since_start or 0.0) - state.idle_for
        max_attempts = (
            min(2, self.retry_policy.attempts) if took_s >= self.retry_policy.trying_s else self.retry_policy.attempts
        )
        return state.attempt_number >= max_attempts

    def backoff_s(self, failures: int, error: BaseException | None) -> float:
        """Return the backoff in seconds after `failures` (>= 1) consecutive failures, or the Retry-After if given."""
        if isinstance(error, RegistryError) and error.retry_after_s is not None:
            return error.retry_after_s
        policy = self.retry_policy
        delay_s = exponential_s(failures - 1, base_s=policy.first_pause_s, cap_s=policy.longest_pause_s)
        return delay_s * self._rng.uniform(0.5, 1.0)

    async def back_off(self, failures: int, error: BaseException | None) -> None:
        self._notify_retry(error)
        await self._clock.sleep(self.backoff_s(failures, error))

    def _notify_retry(self, error: BaseException | None) -> None:
        if error is not None and self._on_retry is not None:
            self._on_retry(error)

    async def call(
        self, request: Request, *, limit_bytes: int = MAX_ERROR_BYTES, deadline_s: float | None = None
    ) -> BufferedRegistryResponse:
        """Return the full response, whatever its status. `deadline_s` overrides the default timeout.

        Raises:
            RegistryError: if there is no response, or its body is longer than `limit_bytes`.
        """
        timeout_s = self.retry_policy.call_s if deadline_s is None else deadline_s
        try:
            async with asyncio.timeout(timeout_s), self.open(request) as reply:
                return await reply.read_all(limit_bytes)
        except TimeoutError as error:
            message = f"the request to {host_of(request.url)} for {request.what} timed out after {timeout_s:g} s"
            raise RegistryError(Code.DEADLINE_EXCEEDED, message, again=True) from error

    @asynccontextmanager
    async def open(
        self, request: Request, *, within_s: float | None = None
    ) -> AsyncIterator[StreamingRegistryResponse]:
        """Yield the response with its body unread. GET and HEAD follow redirects, dropping credentials across origins.

        Args:
            within_s: the timeout for the response headers; None leaves it to the caller.
        """
        host = host_of(request.url)
        with translate_http_errors(host, request.what):
            async with asyncio.timeout(within_s):
                response = await self._follow(request)
        reply = StreamingRegistryResponse(response, host, request.what, self.retry_policy.idle_s)
        try:
            yield reply
        finally:
            reply.close()

    def response_error(
        self, response: BufferedRegistryResponse, request: Request, *, authenticated: bool
    ) -> RegistryError:
        """Build the `RegistryError` for an error response."""
        return status_error(
            response.status,
            host=host_of(request.url),
            what=request.what,
            body=response.body,
            authenticated=authenticated,
            wait_s=retry_after_s(response.headers.get("retry-after", ""), self._clock.now()),
        )

    async def _follow(self, request: Request) -> aiohttp.ClientResponse:
        url, headers = request.url, dict(request.headers)
        for _ in range(MAX_REDIRECTS + 1):
            response = await self._send(request, url, headers)
            if response.status not in REDIRECTS or request.method not in ("GET", "HEAD"):
                return response
            target = urljoin(url, response.headers.get("Location", ""))
            response.release()
            self._check_redirect(request, url, target)
            if origin(target) != origin(url):
                headers.pop("Authorization", None)
            url = target
        message = (
            f"{host_of(request.url)} redirected the request for {request.what} too often: more than {MAX_REDIRECTS} "
            "redirects"
        )
        raise RegistryError(Code.FAILED_PRECONDITION, message)

    async def _send(self, request: Request, url: str, headers: Mapping[str, str]) -> aiohttp.ClientResponse:
        parts = urlsplit(url)
        if parts.scheme == "http" and not allows_plain_http(self._settings, parts.netloc):
            message = (
                f"cannot request {request.what} from {parts.netloc} over plain HTTP, which is only for loopback and "
                "registries"
            )
            raise RegistryError(Code.FAILED_PRECONDITION, f"{message} that the node's configuration lists as insecure")
        proxy = self._settings.proxies.for_url(url)
        if self._session is None:
            await import_aiohttp()
        import yarl

        with translate_proxy_errors(parts.netloc, proxy):
            return await self._get_session().request(
                request.method,
                # Keep the URL exactly as given: re-encoding breaks signed URLs.
                yarl.URL(url, encoded=True),
                headers=headers,
                data=request.body() if callable(request.body) else request.body,
                ssl=self._tls_contexts.context(parts.netloc) if parts.scheme == "https" else True,
                allow_redirects=False,
                proxy=yarl.URL(proxy) if proxy else None,
            )

    def _get_session(self) -> aiohttp.ClientSession:
        import aiohttp

        if self._session is None:
            retry_policy = self.retry_policy
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(
                    limit=64,
                    limit_per_host=16,
                    resolver=cast("AbstractResolver", ThreadedDnsResolver(retry_policy.connect_s)),
                    socket_factory=_keepalive_socket,
                ),
                timeout=aiohttp.ClientTimeout(total=None, sock_connect=retry_policy.connect_s),
                headers={"User-Agent": USER_AGENT, "Accept-Encoding": "identity"},
                cookie_jar=aiohttp.DummyCookieJar(),
                auto_decompress=False,
                read_bufsize=1 << 20,
            )
        return self._session

    def _check_redirect(self, request: Request, url: str, target: str) -> None:
        parts, host = urlsplit(target), host_of(request.url)
        if parts.scheme not in ("http", "https") or not parts.hostname or parts.username is not None:
            message = f"{host} redirected the request for {request.what} to the invalid URL {target[:200]!r}"
            raise RegistryError(Code.FAILED_PRECONDITION, message)
        if url.startswith("https:") and parts.scheme == "http" and not allows_plain_http(self._settings, parts.netloc):
            message = f"{host} redirected the request for {request.what} from HTTPS to plain HTTP at {parts.netloc}"
            raise RegistryError(Code.FAILED_PRECONDITION, message)


def _keepalive_socket(addr_info: AddrInfoType) -> socket.socket:
    """Create a socket whose TCP keepalive detects a dead host within 30 s, without timing out a host that is slow."""
    sock = socket.socket(*addr_info[:3])
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _KEEPALIVE.items():
        if (option := getattr(socket, name, None)) is not None:
            sock.setsockopt(socket.IPPROTO_TCP, option, value)
    return sock

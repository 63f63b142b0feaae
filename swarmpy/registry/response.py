"""HTTP response wrappers with streaming bodies, and translation of aiohttp errors to `RegistryError`."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from swarmpy.errors import Code, SwarmError
from swarmpy.outbound_http import is_unknown_host
from swarmpy.registry.errors import RegistryError, RegistryTlsError, UntrustedCertificateError, too_long_error
from swarmpy.util.proxies import redact_proxy_url

if TYPE_CHECKING:
    import aiohttp  # loaded with the first request: see `transport.Transport._send`


@dataclass(frozen=True, slots=True)
class BufferedRegistryResponse:
    """A fully read HTTP response. Header names are in lower case; `url` is the final URL after redirects."""

    status: int
    headers: Mapping[str, str]
    challenges: tuple[str, ...]
    body: bytes
    url: str


class StreamingRegistryResponse:
    """An HTTP response whose body is not read yet. Call `close` when done.

    `host` and `what` are used in error messages. `idle_s` is the timeout for each chunk.
    """

    def __init__(self, response: aiohttp.ClientResponse, host: str, what: str, idle_s: float) -> None:
        self._response = response
        self._host = host
        self._what = what
        self._idle_s = idle_s

    @property
    def status(self) -> int:
        return self._response.status

    def header(self, name: str) -> str:
        return self._response.headers.get(name, "")

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yield the body in chunks of up to a few MiB.

        Raises:
            RegistryError: if the body is truncated or a read times out.
        """
        while chunk := await self._read_chunk():
            yield chunk

    async def _read_chunk(self) -> bytes:
        with translate_http_errors(self._host, self._what):
            async with asyncio.timeout(self._idle_s):
                return await self._response.content.readany()

    async def read_all(self, limit_bytes: int) -> BufferedRegistryResponse:
        """Read the whole body and return the complete response.

        Raises:
            RegistryError: on a read error; CORRUPT if the body is longer than `limit_bytes`.
        """
        parts: list[bytes] = []
        size = 0
        async for chunk in self.chunks():
            size += len(chunk)
            if size > limit_bytes:
                raise too_long_error(self._host, self._what, limit_bytes)
            parts.append(chunk)
        headers = {name.lower(): value for name, value in self._response.headers.items()}
        challenges = tuple(self._response.headers.getall("WWW-Authenticate", ()))
        return BufferedRegistryResponse(self.status, headers, challenges, b"".join(parts), str(self._response.url))

    def close(self) -> None:
        """Return the connection to the pool if the body was fully read, otherwise close it."""
        if self._response.content.at_eof():
            self._response.release()
        else:
            self._response.close()


@contextmanager
def translate_proxy_errors(host: str, proxy: str) -> Iterator[None]:
    """Convert proxy errors raised in the block to RegistryErrors. `proxy` is empty if there is none."""
    import aiohttp

    try:
        yield
    except aiohttp.ClientHttpProxyError as error:
        message = (
            f"the proxy {redact_proxy_url(proxy)} did not connect to {host}: {error.status} {error.message}".rstrip()
        )
        raise RegistryError(Code.UNAVAILABLE, message, again=error.status >= 500) from error
    except (aiohttp.ClientProxyConnectionError, aiohttp.ClientConnectorDNSError) as error:
        if not proxy:
            raise
        reason = f"cannot reach the proxy {redact_proxy_url(proxy)} for {host}: {error.strerror or error}"
        raise RegistryError(Code.UNAVAILABLE, reason, again=not is_unknown_host(error.os_error)) from error


@contextmanager
def translate_http_errors(host: str, what: str) -> Iterator[None]:
    """Turn aiohttp's errors inside the block into RegistryErrors."""
    try:
        yield
    except SwarmError:
        raise
    except Exception as error:
        import aiohttp  # imported late, because the caller's block first imports it in a thread

        if not isinstance(error, aiohttp.ClientError | OSError | ValueError):
            raise
        raise _to_registry_error(host, what, error) from error


def _to_registry_error(host: str, what: str, error: Exception) -> RegistryError:
    import aiohttp

    match error:
        case aiohttp.ClientConnectorDNSError() if is_unknown_host(error.os_error):
            message = f"cannot resolve the registry {host}: check its name and this machine's DNS"
            return RegistryError(Code.FAILED_PRECONDITION, message)
        case aiohttp.ClientConnectorDNSError():
            message = f"DNS lookup failed for the registry {host}: {error.strerror}"
            return RegistryError(Code.UNAVAILABLE, message, again=True)
        case aiohttp.ClientConnectorCertificateError():
            cause = error.certificate_error
            reason = getattr(cause, "verify_message", "") or str(cause)
            hint = "add its CA certificate to the certificates directory, or list the registry as insecure"
            return UntrustedCertificateError(host, f"the certificate of {host} is not trusted ({reason})", hint)
        case aiohttp.ClientSSLError():
            hint = "if it uses plain HTTP, list it as insecure in the node's configuration"
            return RegistryTlsError(host, f"the TLS handshake with {host} failed", hint)
        case aiohttp.ConnectionTimeoutError():
            message = f"timed out connecting to {host} for {what}"
            return RegistryError(Code.DEADLINE_EXCEEDED, message, again=True)
        case TimeoutError():
            message = f"timed out waiting for {host} to send {what}"
            return RegistryError(Code.DEADLINE_EXCEEDED, message, again=True)
        case aiohttp.ClientConnectorError():
            message = f"cannot reach the registry {host}: {error.strerror or error}"
            if error.errno == errno.ENETUNREACH:
                message += (
                    "; if this server has only IPv6 and the registry only IPv4, use your provider's NAT64, "
                    "a registry mirror, or `swarmpy stack deploy --build`"
                )
            return RegistryError(Code.UNAVAILABLE, message, again=True)
        case aiohttp.ClientPayloadError():
            return RegistryError(Code.UNAVAILABLE, f"{host} interrupted the transfer of {what}", again=True)
        case aiohttp.ClientConnectionError() | OSError():
            return RegistryError(
                Code.UNAVAILABLE, f"{host} closed the connection during the request for {what}", again=True
            )
        case aiohttp.ClientResponseError() | aiohttp.InvalidURL():
            return RegistryError(
                Code.FAILED_PRECONDITION, f"{host} did not send a valid HTTP response: it is not a registry"
            )
    return RegistryError(Code.FAILED_PRECONDITION, f"the request to {host} for {what} failed: {error}")


def host_of(url: str) -> str:
    """Return the host, with its port if it is given."""
    return urlsplit(url).netloc


def origin(url: str) -> tuple[str, str, int]:
    """Return a URL's origin (scheme, host and port), to which credentials are scoped."""
    parts = urlsplit(url)
    return parts.scheme, parts.hostname or "", parts.port or (443 if parts.scheme == "https" else 80)

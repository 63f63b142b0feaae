"""Outbound HTTP with aiohttp: its import, DNS lookups, and single requests to URLs that users configure.

Many processes never send a request, so nothing here imports aiohttp before it is needed.
"""

from __future__ import annotations

import asyncio
import email.utils
import errno
import importlib
import os
import socket
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from datetime import UTC
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from swarmpy.errors import SwarmError
from swarmpy.security.tls_client import client_context
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.util.proxies import read_proxies
from swarmpy.util.units import is_whole_number

if TYPE_CHECKING:
    import ssl

    import aiohttp
    from aiohttp.abc import AbstractResolver, ResolveResult

_UNKNOWN_HOST_ERRORS: Final = (socket.EAI_NONAME, socket.EAI_NODATA)


class HttpRequestError(Exception):
    """A request got no complete response. The message contains no part of the URL, which may be a secret."""


async def import_aiohttp() -> None:
    """Import aiohttp in a thread, because the import loads all CA certificates, which would stall the event loop."""
    await asyncio.to_thread(importlib.import_module, "aiohttp")


@asynccontextmanager
async def open_request(
    url: str,
    body: bytes | Mapping[str, str] | None,
    headers: Mapping[str, str],
    *,
    environ: Mapping[str, str],
    timeout_s: float,
    create_tls_context: Callable[[], ssl.SSLContext] = client_context,
    is_url_encoded: bool = False,
) -> AsyncIterator[aiohttp.ClientResponse]:
    """POST bytes or a form, or GET if there is no body, on a new connection. Redirects are not followed.

    Args:
        environ: the environment variables, for `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.
        timeout_s: also covers the caller's `async with` block, which reads the response.
        create_tls_context: runs in a thread.
        is_url_encoded: send the URL exactly as given, since re-encoding breaks a signed one.

    Raises:
        HttpRequestError: for any failure, including one inside the `async with` block.
    """
    try:
        await import_aiohttp()
    except (ImportError, OSError) as error:  # out of file descriptors, or an upgrade is replacing the files
        raise HttpRequestError(f"the manager cannot load aiohttp: {error}") from error
    import aiohttp
    import yarl

    try:
        proxy = read_proxies({}, environ, "the environment").for_url(url)
        tls = await asyncio.to_thread(create_tls_context)
        resolver = cast("AbstractResolver", ThreadedDnsResolver(timeout_s))
        async with (
            asyncio.timeout(timeout_s),
            aiohttp.ClientSession(connector=aiohttp.TCPConnector(resolver=resolver, ssl=tls)) as session,
            session.request(
                "GET" if body is None else "POST",
                yarl.URL(url, encoded=is_url_encoded),
                data=body,
                headers=headers,
                allow_redirects=False,
                proxy=proxy or None,
            ) as response,
        ):
            yield response
    except TimeoutError:
        raise HttpRequestError(f"no response within {timeout_s:g} s") from None
    except Exception as error:  # noqa: BLE001  # boundary: a bad URL or response fails only its own request
        raise HttpRequestError(_describe_failure(error)) from None  # the original error quotes the URL


class ThreadedDnsResolver:
    """A DNS resolver that runs each lookup in its own thread, so that a hung name server blocks nothing else.

    It implements aiohttp's `AbstractResolver` without subclassing it, to avoid importing aiohttp.
    """

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        """Return the addresses of a host.

        Raises:
            OSError: if it has none or the lookup times out.
        """
        lookup = partial(
            socket.getaddrinfo, host, port, type=socket.SOCK_STREAM, family=family, flags=socket.AI_ADDRCONFIG
        )
        try:
            addresses = await run_in_dedicated_thread(lookup, self._timeout_s)
        except TimeoutError as error:
            raise socket.gaierror(socket.EAI_AGAIN, "the DNS lookup timed out") from error
        numeric = socket.AI_NUMERICHOST | socket.AI_NUMERICSERV
        return [
            {"hostname": host, "host": str(address[0]), "port": port, "family": found, "proto": proto, "flags": numeric}
            for found, _, proto, _, address in addresses
        ]

    async def close(self) -> None:
        """Do nothing; the resolver holds no resources."""


def is_unknown_host(error: OSError) -> bool:
    """Return whether a DNS error means that the host has no address, so that retrying will not help."""
    return isinstance(error, socket.gaierror) and error.errno in _UNKNOWN_HOST_ERRORS


def retry_after_s(header: str, now_s: float) -> float | None:
    """Parse a Retry-After header into seconds, or None if it is invalid. `now_s` is Unix time."""
    if is_whole_number(header.strip()):
        return float(header)
    try:
        at = email.utils.parsedate_to_datetime(header)
    except (ValueError, OverflowError):
        return None
    return max(0.0, at.replace(tzinfo=at.tzinfo or UTC).timestamp() - now_s)  # an HTTP date without a zone is UTC


def _describe_failure(error: Exception) -> str:
    """Return why an HTTP request failed, without quoting its URL."""
    import aiohttp

    match error:
        case SwarmError() | aiohttp.ClientHttpProxyError() | aiohttp.ClientProxyConnectionError():
            return "cannot connect through the proxy in the manager's HTTP_PROXY or HTTPS_PROXY"
        case aiohttp.ClientConnectorDNSError():
            return "the DNS lookup of the host failed"
        case aiohttp.ClientConnectorCertificateError():
            return "the server's TLS certificate is expired, for another host, or not trusted by the manager"
        case aiohttp.ClientSSLError():
            return "the TLS handshake failed"
        case aiohttp.ClientConnectorError():
            return f"cannot connect: {os.strerror(error.errno or errno.EHOSTUNREACH).lower()}"
        case aiohttp.ClientConnectionError() | OSError():
            return "the server closed the connection without a response"
        case ValueError():
            return "the URL is not valid"
        case aiohttp.ClientResponseError():
            return "the response is not valid HTTP"
    return f"the request failed ({type(error).__name__})"

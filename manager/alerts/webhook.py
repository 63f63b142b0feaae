"""The HTTP client for webhooks and heartbeats. No error that it raises contains any part of the URL."""

from __future__ import annotations

import asyncio
import errno
import importlib
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, Protocol, cast

from swarmpy import __version__
from swarmpy.errors import SwarmError
from swarmpy.manager.alerts.messages import WebhookMessage

if TYPE_CHECKING:
    from aiohttp.abc import AbstractResolver

TIMEOUT_S: Final = 10.0
_BAD_MESSAGE_STATUSES: Final = frozenset({400, 413, 422})


class WebhookDeliveryError(Exception):
    """A request was not accepted. `is_permanent` means that the receiver rejects this particular message."""

    def __init__(self, reason: str, *, is_permanent: bool = False) -> None:
        super().__init__(reason)
        self.reason, self.is_permanent = reason, is_permanent


class WebhookSender(Protocol):
    async def send(self, url: str, message: WebhookMessage | None) -> None:
        """POST a message, or GET the URL if there is none. Raises DeliveryError unless the status is 2xx."""


class HttpWebhookSender:
    """Sends each request on a new connection. It follows no redirect and reads no response body.

    Args:
        environ: the environment variables, for `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.
    """

    def __init__(self, environ: Mapping[str, str], timeout_s: float = TIMEOUT_S) -> None:
        self._environ, self._timeout_s = environ, timeout_s

    async def send(self, url: str, message: WebhookMessage | None) -> None:
        # Only managers with receivers need aiohttp, and importing it on the event loop would delay heartbeats.
        try:
            await asyncio.to_thread(importlib.import_module, "aiohttp")
        except (ImportError, OSError) as error:  # out of file descriptors, or an upgrade is replacing the files
            raise WebhookDeliveryError(f"the manager cannot load aiohttp: {error}") from error
        try:
            async with asyncio.timeout(self._timeout_s):
                status = await self._request(url, message)
        except TimeoutError:
            raise WebhookDeliveryError(f"no response within {self._timeout_s:g} s") from None
        except Exception as error:  # noqa: BLE001  # boundary: no URL or response may stop the control loops
            raise WebhookDeliveryError(describe_failure(error)) from None  # the original error quotes the URL
        if not 200 <= status < 300:
            hint = "; redirects are not followed, so use the final URL" if 300 <= status < 400 else ""
            raise WebhookDeliveryError(f"HTTP status {status}{hint}", is_permanent=status in _BAD_MESSAGE_STATUSES)

    async def _request(self, url: str, message: WebhookMessage | None) -> int:
        import aiohttp
        import yarl

        from swarmpy.registry.dns import ThreadedDnsResolver
        from swarmpy.registry.proxies import read_proxies

        headers = {"User-Agent": f"swarmpy/{__version__}"}
        if message is not None:
            headers |= {"Content-Type": "application/json", "Idempotency-Key": message.id}
        proxy = read_proxies({}, self._environ, "the environment").for_url(url)
        connector = aiohttp.TCPConnector(resolver=cast("AbstractResolver", ThreadedDnsResolver(self._timeout_s)))
        async with (
            aiohttp.ClientSession(connector=connector, headers=headers) as session,
            session.request(
                "GET" if message is None else "POST",
                yarl.URL(url, encoded=True),  # re-encoding would break a signed URL
                data=None if message is None else message.body,
                allow_redirects=False,
                proxy=proxy or None,
            ) as response,
        ):
            return response.status


def describe_failure(error: Exception) -> str:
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

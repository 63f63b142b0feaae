"""The HTTP client for webhooks and heartbeats. No error that it raises contains any part of the URL."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import importlib
import os
import re
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, cast

from swarmpy import __version__
from swarmpy.errors import SwarmError
from swarmpy.manager.alerts.messages import WebhookMessage

if TYPE_CHECKING:
    from aiohttp.abc import AbstractResolver

TIMEOUT_S: Final = 10.0
_BAD_MESSAGE_STATUSES: Final = frozenset({400, 413, 422})
_BODY_TIMEOUT_S: Final = 1.0
_BODY_PREFIX_BYTES: Final = 256
_IGNORED_HEARTBEAT: Final = re.compile(rb'\s*(OK \((?P<why>not found|rate limited)\)|\{\s*"ok"\s*:\s*false)')
"""Bodies with which monitors such as Healthchecks.io say, with status 200, that they did not record a heartbeat."""


class WebhookDeliveryError(Exception):
    """A request was not accepted.

    Args:
        is_permanent: the receiver rejects this particular message.
        retry_after_s: the delay that the receiver asked for, or 0.
    """

    def __init__(self, reason: str, *, is_permanent: bool = False, retry_after_s: float = 0.0) -> None:
        super().__init__(reason)
        self.reason, self.is_permanent, self.retry_after_s = reason, is_permanent, retry_after_s


class _Response(NamedTuple):
    status: int
    retry_after_s: float
    body_prefix: bytes


class WebhookSender(Protocol):
    async def send(self, url: str, message: WebhookMessage | None) -> None:
        """POST a message, or GET the URL if there is none. Raises WebhookDeliveryError unless it is accepted."""


class HttpWebhookSender:
    """Sends each request on a new connection. It follows no redirect, and never quotes a response body.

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
                status, retry_after_s, body = await self._request(url, message)
        except TimeoutError:
            raise WebhookDeliveryError(f"no response within {self._timeout_s:g} s") from None
        except Exception as error:  # noqa: BLE001  # boundary: no URL or response may stop the control loops
            raise WebhookDeliveryError(describe_failure(error)) from None  # the original error quotes the URL
        if not 200 <= status < 300:
            hint = "; redirects are not followed, so use the final URL" if 300 <= status < 400 else ""
            raise WebhookDeliveryError(
                f"HTTP status {status}{hint}", is_permanent=status in _BAD_MESSAGE_STATUSES, retry_after_s=retry_after_s
            )
        if ignored := _IGNORED_HEARTBEAT.match(body):
            why = (ignored["why"] or b"not ok").decode()
            raise WebhookDeliveryError(f"the monitor ignored the heartbeat ({why})", retry_after_s=60.0)

    async def _request(self, url: str, message: WebhookMessage | None) -> _Response:
        import aiohttp
        import yarl

        from swarmpy.registry.dns import ThreadedDnsResolver
        from swarmpy.registry.errors import retry_after_s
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
            body = b""
            if message is None:
                with contextlib.suppress(TimeoutError, aiohttp.ClientError):  # without a body, the status decides
                    async with asyncio.timeout(_BODY_TIMEOUT_S):
                        while chunk := await response.content.read(_BODY_PREFIX_BYTES - len(body)):
                            body += chunk
            delay_s = retry_after_s(response.headers.get("Retry-After", ""), time.time())
            return _Response(response.status, delay_s or 0.0, body)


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

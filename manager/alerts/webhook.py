"""The HTTP client for webhooks and heartbeats. No error that it raises contains any part of the URL."""

from __future__ import annotations

import asyncio
import contextlib
import re
import time
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from swarmpy import __version__
from swarmpy.manager.alerts.messages import WebhookMessage
from swarmpy.manager.alerts.transport import DeliveryError, Endpoint
from swarmpy.outbound_http import HttpRequestError, open_request, retry_after_s
from swarmpy.security.tls_client import client_context

if TYPE_CHECKING:
    import aiohttp

TIMEOUT_S: Final = 10.0
_BAD_MESSAGE_STATUSES: Final = frozenset({400, 413, 422})
_BODY_TIMEOUT_S: Final = 1.0
_BODY_PREFIX_BYTES: Final = 256
_IGNORED_HEARTBEAT: Final = re.compile(rb'\s*(OK \((?P<why>not found|rate limited)\)|\{\s*"ok"\s*:\s*false)')
"""Bodies with which monitors such as Healthchecks.io say, with status 200, that they did not record a heartbeat."""


class HttpWebhookSender:
    """Sends each request on a new connection. It follows no redirect.

    Args:
        environ: the environment variables, for `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.
    """

    def __init__(self, environ: Mapping[str, str], timeout_s: float = TIMEOUT_S) -> None:
        self._environ, self._timeout_s = environ, timeout_s

    async def send(self, endpoint: Endpoint, message: WebhookMessage | None) -> str:
        """POST a message, or GET the URL if there is none. Return the reply's status and the start of its body."""
        defaults = {"User-Agent": f"swarmpy/{__version__}"}
        if message is not None:
            defaults |= {"Content-Type": "application/json", "Idempotency-Key": message.id}
        overridden = {name.lower() for name in endpoint.headers}
        headers = {name: value for name, value in defaults.items() if name.lower() not in overridden}
        try:
            async with open_request(
                endpoint.url,
                None if message is None else message.body,
                {**headers, **endpoint.headers},
                environ=self._environ,
                timeout_s=self._timeout_s,
                create_tls_context=partial(client_context, ca_pem=endpoint.ca_pem or None),
                is_url_encoded=True,
            ) as response:
                status = response.status
                delay_s = retry_after_s(response.headers.get("Retry-After", ""), time.time()) or 0.0
                body = await _read_prefix(response)
        except HttpRequestError as error:
            raise DeliveryError(str(error)) from None
        quoted = endpoint.quote(body)
        if not 200 <= status < 300:
            hint = "; redirects are not followed, so use the final URL" if 300 <= status < 400 else ""
            raise DeliveryError(
                f"HTTP status {status}{hint}",
                is_permanent=status in _BAD_MESSAGE_STATUSES,
                retry_after_s=delay_s,
                body=quoted,
            )
        if message is None and (ignored := _IGNORED_HEARTBEAT.match(body)):
            why = (ignored["why"] or b"not ok").decode()
            raise DeliveryError(f"the monitor ignored the heartbeat ({why})", retry_after_s=60.0, body=quoted)
        return f"HTTP status {status}: {quoted}" if quoted else f"HTTP status {status}"


async def _read_prefix(response: aiohttp.ClientResponse) -> bytes:
    """Return the start of the body, or as much as arrives promptly. If it is empty, the status alone decides."""
    import aiohttp

    body = b""
    with contextlib.suppress(TimeoutError, aiohttp.ClientError):
        async with asyncio.timeout(_BODY_TIMEOUT_S):
            while chunk := await response.content.read(_BODY_PREFIX_BYTES - len(body)):
                body += chunk
    return body

"""HTTP requests to an issuer, with limits on their time and size."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Final, NamedTuple, Protocol

from swarmpy.errors import Code, SwarmError
from swarmpy.outbound_http import HttpRequestError, open_request
from swarmpy.security.tls_client import client_context

TIMEOUT_S: Final = 5.0
MAX_RESPONSE_BYTES: Final = 512 * 1024


class IssuerRequest(NamedTuple):
    """A GET request or, with a `form`, a POST request."""

    url: str
    ca_pem: str
    form: Mapping[str, str] | None = None
    authorization: str = ""


class IssuerHttp(Protocol):
    async def __call__(self, request: IssuerRequest, /) -> tuple[int, bytes]:
        """Return the response's status and body. Raises UNAVAILABLE if no response arrives."""


def issuer_error(url: str, reason: str) -> SwarmError:
    return SwarmError(Code.UNAVAILABLE, f"the manager cannot use {url}: {reason}", retryable=False)


async def send_request(environ: Mapping[str, str], request: IssuerRequest) -> tuple[int, bytes]:
    """Send an HTTP request to an issuer through the proxies in `environ`, without following redirects."""
    headers = {"Accept": "application/json"} | (
        {"Authorization": request.authorization} if request.authorization else {}
    )
    body, tls = bytearray(), partial(client_context, ca_pem=request.ca_pem or None)
    try:
        async with open_request(
            request.url, request.form, headers, environ=environ, timeout_s=TIMEOUT_S, create_tls_context=tls
        ) as response:
            while len(body) <= MAX_RESPONSE_BYTES and (chunk := await response.content.readany()):
                body += chunk
    except HttpRequestError as error:
        raise issuer_error(request.url, str(error)) from error
    if len(body) > MAX_RESPONSE_BYTES:
        raise issuer_error(request.url, f"the response is larger than {MAX_RESPONSE_BYTES} bytes")
    return response.status, bytes(body)

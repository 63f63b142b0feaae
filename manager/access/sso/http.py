"""HTTP requests to an issuer, with limits on their time and size."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, cast

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.alerts.webhook import describe_failure
from swarmpy.security.tls_client import client_context

if TYPE_CHECKING:
    from aiohttp.abc import AbstractResolver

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
        """Return the response's status and body. Raises UNAVAILABLE if there is none."""


def issuer_error(url: str, reason: str) -> SwarmError:
    return SwarmError(Code.UNAVAILABLE, f"the manager cannot use {url}: {reason}", retryable=False)


async def send_request(environ: Mapping[str, str], request: IssuerRequest) -> tuple[int, bytes]:
    """The real `IssuerHttp`. It follows no redirects, and uses the proxies in `environ`."""
    import aiohttp

    from swarmpy.registry.dns import ThreadedDnsResolver
    from swarmpy.registry.proxies import read_proxies

    headers = {"Accept": "application/json"} | (
        {"Authorization": request.authorization} if request.authorization else {}
    )
    body = bytearray()
    try:
        proxy = read_proxies({}, environ, "the environment").for_url(request.url)
        context = await asyncio.to_thread(client_context, ca_pem=request.ca_pem or None)
        resolver = cast("AbstractResolver", ThreadedDnsResolver(TIMEOUT_S))
        async with (
            asyncio.timeout(TIMEOUT_S),
            aiohttp.ClientSession(connector=aiohttp.TCPConnector(resolver=resolver, ssl=context)) as session,
            session.request(
                "GET" if request.form is None else "POST",
                request.url,
                data=request.form,
                headers=headers,
                allow_redirects=False,
                proxy=proxy or None,
            ) as response,
        ):
            async for chunk in response.content.iter_any():
                body += chunk
                if len(body) > MAX_RESPONSE_BYTES:
                    raise issuer_error(request.url, f"the response is larger than {MAX_RESPONSE_BYTES} bytes")
            return response.status, bytes(body)
    except TimeoutError as error:
        raise issuer_error(request.url, f"no response within {TIMEOUT_S:g} s") from error
    except (aiohttp.ClientError, OSError, ValueError) as error:
        raise issuer_error(request.url, describe_failure(error)) from error

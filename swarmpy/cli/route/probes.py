"""The network probes of `route explain`: a DNS lookup, connections to the nodes, and a request for the route's URL."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import aiohttp
from yarl import URL

from swarmpy import __version__
from swarmpy.deploy.route_checks import Probes, UrlResult, foreign_addresses, probed_address
from swarmpy.model.networking.route import TlsMode
from swarmpy.model.networking.route_status import RouteListing, RouteStatus
from swarmpy.security.tls_client import client_context

CONNECT_TIMEOUT_S: Final = 3.0
REQUEST_TIMEOUT_S: Final = 10.0
MAX_PARALLEL: Final = 64
MAX_REDIRECTS: Final = 10
_REDIRECTS: Final = (301, 302, 303, 307, 308)


def probe(host: str, path: str, route: RouteStatus, listing: RouteListing) -> Probes:
    """Resolve `host`, connect to the HTTP and HTTPS ports of each serving node that is up, and request the URL."""
    addresses, dns_error = ((), "") if host.startswith("*.") else _resolve(host)
    ports = (listing.settings.http_port, listing.settings.https_port)
    nodes = [probed_address(node, addresses) for node in listing.nodes if node.is_connected and node.addr]
    targets = [(address, port) for address in nodes for port in ports]
    with ThreadPoolExecutor(MAX_PARALLEL) as pool:
        errors = pool.map(_connect_error, targets)
        urls = asyncio.run(_request_route(host, path, route, listing, addresses))
        return Probes(addresses, dns_error, dict(zip(targets, errors, strict=True)), urls)


async def _request_route(
    host: str, path: str, route: RouteStatus, listing: RouteListing, addresses: Sequence[str]
) -> list[UrlResult]:
    if not addresses or not route.ready_tasks or route.spec.maintenance:
        return []  # the request would fail for a known reason, or wake an idle service
    path = route.spec.path if path == "/" else path
    https = URL.build(scheme="https", host=host, port=listing.settings.https_port, path=path)
    if route.spec.tls is not TlsMode.OFF:
        return [await request_url(https)]
    results = [await request_url(https.with_scheme("http").with_port(listing.settings.http_port))]
    if foreign_addresses(addresses, listing):
        # A proxy in front of the nodes may add HTTPS, so try that too. Drop the result if the certificate is
        # untrusted: the request has then reached a node through NAT, and got that node's placeholder certificate.
        secure = await request_url(https)
        if not secure.error and not secure.tls_error:
            results.append(secure)
    return results


async def request_url(url: URL) -> UrlResult:
    """Send a GET directly, never through `HTTPS_PROXY`.

    If the certificate is not trusted, retry without verification. That is safe, because no credentials are sent.
    """
    try:
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            try:
                return await _follow_redirects(url, verify=True)
            except aiohttp.ClientConnectorCertificateError as error:
                reason = getattr(error.certificate_error, "verify_message", "") or str(error.certificate_error)
                return (await _follow_redirects(url, verify=False))._replace(tls_error=reason)
    except TimeoutError:
        return UrlResult(str(url), error="timed out")
    except (aiohttp.ClientResponseError, ValueError):  # these errors' messages contain the server's untrusted output
        return UrlResult(str(url), error="it sends invalid HTTP")
    except aiohttp.ClientError as error:
        return UrlResult(str(url), error=_describe(error))


async def _follow_redirects(start: URL, *, verify: bool) -> UrlResult:
    """Follow the redirects that stay on the host, with cookies as a browser does. No body is read."""
    url, connector = start, aiohttp.TCPConnector(ssl=client_context(verify=verify))
    async with aiohttp.ClientSession(connector=connector, headers={"User-Agent": f"swarmpy/{__version__}"}) as session:
        for _ in range(MAX_REDIRECTS):
            async with session.get(url, allow_redirects=False) as response:
                location = response.headers.get("Location", "") if response.status in _REDIRECTS else ""
            url = url.join(URL(location))
            if not location or url.host != start.host:
                return UrlResult(str(start), response.status)
    return UrlResult(str(start), response.status, is_loop=True)


def _resolve(host: str) -> tuple[tuple[str, ...], str]:
    """Return a name's addresses, or the reason why it has none."""
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        return (), _describe(error)
    return tuple(sorted({str(address[0]) for *_, address in found})), ""


def _connect_error(target: tuple[str, int]) -> str:
    try:
        socket.create_connection(target, CONNECT_TIMEOUT_S).close()
    except OSError as error:
        return _describe(error)
    return ""


def _describe(error: Exception) -> str:
    return ((isinstance(error, OSError) and error.strerror) or str(error)).lower()

"""Endpoint selection for a registry: mirrors first, then the registry itself, over HTTPS or, if allowed, HTTP."""

from __future__ import annotations

import asyncio
from typing import Final

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.registry.auth import Endpoint
from swarmpy.registry.errors import RegistryError, UntrustedCertificateError
from swarmpy.registry.reference import DEFAULT_DOMAIN, endpoint_of
from swarmpy.registry.response import host_of
from swarmpy.registry.settings import RegistrySettings, allows_plain_http
from swarmpy.registry.transport import Request, Transport

log = structlog.get_logger()

MIRROR_MISS_STATUSES: Final = frozenset({401, 403, 404})
"""Status codes of a healthy mirror that lacks the requested content or restricts access to it."""

TLS_ONLY_STATUS: Final = 400
"""The status that a TLS server returns for a plain HTTP request.

Checking for it keeps a TLS server that was merely slow from being mistaken for a plain HTTP server.
"""


class EndpointSelector:
    """Tracks each registry's endpoints. Probes once whether an insecure registry uses HTTPS or HTTP."""

    def __init__(self, settings: RegistrySettings, transport: Transport) -> None:
        self._settings = settings
        self._transport = transport
        self._upstreams: dict[str, Endpoint] = {}
        self._disabled: set[Endpoint] = set()
        self._lock = asyncio.Lock()

    def mirrors(self, domain: str) -> tuple[Endpoint, ...]:
        """Return a registry's mirrors in the order to try them, omitting those that have failed."""
        urls = self._settings.mirrors.get(domain, ())
        every = (Endpoint(url.rstrip("/"), host_of(url), is_mirror=True) for url in urls)
        return tuple(mirror for mirror in every if mirror not in self._disabled)

    def record_failure(self, mirror: Endpoint, error: SwarmError) -> None:
        """Record a failed request to a mirror.

        Disable the mirror, because a mirror that is down would delay every request. A mirror that merely lacks the
        content stays in use.
        """
        log.info("mirror_skipped", mirror=mirror.base, reason=error.message)
        if not (isinstance(error, RegistryError) and error.status in MIRROR_MISS_STATUSES):
            self._disabled.add(mirror)

    def disable_mirrors(self, domain: str) -> bool:
        """Stop using a registry's mirrors after receiving corrupt content. Return whether any were in use."""
        mirrors = self.mirrors(domain)
        self._disabled.update(mirrors)
        return bool(mirrors)

    async def upstream(self, domain: str) -> Endpoint:
        """Return the endpoint of the registry itself, as opposed to a mirror.

        Raises:
            RegistryError: if it is an insecure registry that responds to neither HTTPS nor HTTP, or the domain is that
                of swarm images.
        """
        if is_swarm_image(f"{domain}/"):
            message = f"{domain} is not a registry, but names the swarm's own images: see `swarmpy image ls --swarm`"
            raise RegistryError(Code.INVALID_ARGUMENT, message)
        host = endpoint_of(domain)
        if domain == DEFAULT_DOMAIN and self._settings.default_registry:
            host = self._settings.default_registry
        if not allows_plain_http(self._settings, host):
            return Endpoint(f"https://{host}", domain)
        async with self._lock:
            found = self._upstreams.get(domain)
            if found is None:
                scheme = await self._transport.retrying(lambda: self._probe_scheme(host))
                found = self._upstreams[domain] = Endpoint(f"{scheme}://{host}", domain)
            return found

    async def _probe_scheme(self, host: str) -> str:
        try:
            await self._ping(f"https://{host}")
        except UntrustedCertificateError:
            raise
        except RegistryError as first:
            # For a host that is down, the plain HTTP error is more informative than the TLS one.
            try:
                status = await self._ping(f"http://{host}")
            except RegistryError as second:
                raise second from first
            if status == TLS_ONLY_STATUS:
                raise
            return "http"
        return "https"

    async def _ping(self, base: str) -> int:
        return (await self._transport.call(Request("GET", f"{base}/v2/", "the API version check", {}))).status

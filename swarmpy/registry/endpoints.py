"""Where a registry is asked: its mirrors first, then itself, by HTTPS or where that is allowed by plain HTTP."""

from __future__ import annotations

import asyncio
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.registry.access import Endpoint
from swarmpy.registry.failures import RegistryError, UntrustedError
from swarmpy.registry.reference import DEFAULT_DOMAIN, endpoint_of
from swarmpy.registry.reply import host_of
from swarmpy.registry.settings import RegistrySettings, may_be_plain
from swarmpy.registry.transport import Request, Transport

log = structlog.get_logger()

LACKING: Final = frozenset({401, 403, 404})
"""How a mirror answers that is well and does not have what it is asked for, or not for everybody."""

TLS_ONLY: Final = 400
"""What servers that speak TLS answer to plain HTTP: one that was only slow to do so is no other registry for that."""


class Endpoints:
    """Knows the endpoints of each registry; finds out once which scheme an insecure one speaks."""

    def __init__(self, settings: RegistrySettings, transport: Transport) -> None:
        self._settings = settings
        self._transport = transport
        self._own: dict[str, Endpoint] = {}
        self._passed_over: set[Endpoint] = set()
        self._lock = asyncio.Lock()

    def mirrors(self, domain: str) -> tuple[Endpoint, ...]:
        """Return the mirrors of a registry, in the order in which they are asked; not those that have failed before."""
        urls = self._settings.mirrors.get(domain, ())
        every = (Endpoint(url.rstrip("/"), host_of(url), is_mirror=True) for url in urls)
        return tuple(mirror for mirror in every if mirror not in self._passed_over)

    def failed(self, mirror: Endpoint, error: SwarmError) -> None:
        """Take in that a mirror did not give what it was asked for.

        It is asked no more, unless it only lacks that: a machine that is off takes as long for each question.
        """
        log.info("mirror_passed_over", mirror=mirror.base, reason=error.message)
        if not (isinstance(error, RegistryError) and error.status in LACKING):
            self._passed_over.add(mirror)

    def distrust(self, domain: str) -> bool:
        """Ask the mirrors of a registry no more, as one has sent something else; return whether there were any."""
        mirrors = self.mirrors(domain)
        self._passed_over.update(mirrors)
        return bool(mirrors)

    async def own(self, domain: str) -> Endpoint:
        """Return the registry itself.

        Raises:
            RegistryError: it may speak plain HTTP, and answers neither that nor HTTPS.
        """
        host = endpoint_of(domain)
        if domain == DEFAULT_DOMAIN and self._settings.default_registry:
            host = self._settings.default_registry
        if not may_be_plain(self._settings, host):
            return Endpoint(f"https://{host}", domain)
        async with self._lock:
            found = self._own.get(domain)
            if found is None:
                scheme = await self._transport.retrying(lambda: self._scheme(host))
                found = self._own[domain] = Endpoint(f"{scheme}://{host}", domain)
            return found

    async def _scheme(self, host: str) -> str:
        try:
            await self._ping(f"https://{host}")
        except UntrustedError:
            raise
        except RegistryError as first:
            # The failure of plain HTTP says more of a host that is down than a failed TLS handshake does.
            try:
                status = await self._ping(f"http://{host}")
            except RegistryError as second:
                raise second from first
            if status == TLS_ONLY:
                raise
            return "http"
        return "https"

    async def _ping(self, base: str) -> int:
        return (await self._transport.call(Request("GET", f"{base}/v2/", "an answer", {}))).status

"""The certificate that each host of a route needs. Pure."""

from __future__ import annotations

from functools import cached_property
from typing import Final, NamedTuple

from swarmpy.manager.policy.drill import is_drill
from swarmpy.manager.policy.route_handovers import served_routes
from swarmpy.manager.policy.routes import edge_settings, find_secret
from swarmpy.manager.store.tables import CERTIFICATES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.networking.certificate import Certificate
from swarmpy.model.networking.route import LETS_ENCRYPT_DIRECTORY, EdgeSpec, RouteSpec, TlsMode

INTERNAL_SOURCE: Final = "internal"
ACME_PREFIX: Final = "acme:"


class NeededCertificate(NamedTuple):
    """The certificate that a host should have. `source` is empty if a setting or the secret for it is missing."""

    tls: TlsMode
    source: str
    secret_name: str = ""


def acme_directory(settings: EdgeSpec) -> str:
    return settings.acme_directory or LETS_ENCRYPT_DIRECTORY


class HostCertificates:
    """Decides which certificate each routed host needs, and which stored certificate is served for it.

    A host with ACME shares the certificate of a wildcard that covers it, if a route or the settings ask for that
    wildcard. The host has its own certificate only while the wildcard certificate is unavailable:

        the wildcard's certificate                        the host's
        is being ordered for the first time               is kept if it has a row; otherwise the host waits
        could not be ordered                              is ordered
        is issued                                         is not needed
        has not been renewed in half the time for that    is ordered, and replaces the wildcard once it is issued
    """

    def __init__(self, view: StoreView) -> None:
        self._view, self.settings, self.is_drill = view, edge_settings(view), is_drill(view)

    @property
    def listed_wildcards(self) -> list[RouteSpec]:
        """The wildcard hosts that the ACME settings list, each represented as a route."""
        return [RouteSpec(host=host, port=0) for host in self.settings.acme_dns.wildcards]

    @cached_property
    def _routes(self) -> dict[str, RouteSpec]:
        """One route for each host that uses TLS. Any route will do, since a host's routes share their TLS setting."""
        routes = (*self.listed_wildcards, *(route.spec for route in served_routes(self._view)))
        return {host: route for route in routes if route.tls is not TlsMode.OFF for host in route.hosts}

    def needed(self) -> dict[str, NeededCertificate]:
        """Return every certificate that must be kept valid, by the id of its row."""
        return {host: self.need_of(route) for host, route in self._routes.items() if self.owner(route, host) == host}

    def need_of(self, route: RouteSpec) -> NeededCertificate:
        """Return the kind of certificate that each host of a route needs. The route must use TLS."""
        if route.tls is TlsMode.INTERNAL:
            return NeededCertificate(route.tls, INTERNAL_SOURCE)
        if route.tls is TlsMode.SECRET:
            secret = find_secret(self._view, route.tls_secret)
            return NeededCertificate(route.tls, f"secret:{secret.payload}" if secret else "", route.tls_secret)
        can_order = self.settings.acme_email and (self.settings.acme_dns.provider or not route.is_wildcard)
        return NeededCertificate(route.tls, ACME_PREFIX + acme_directory(self.settings) if can_order else "")

    def owner(self, route: RouteSpec, host: str) -> str:
        """Return the id of the certificate row that covers a route's host: the host's own row, or a wildcard's."""
        if route.tls is not TlsMode.ACME or not self.settings.acme_dns.provider:
            return host
        wildcard = self._routes.get(_wildcard_of(host))
        if wildcard is None or wildcard.tls is not TlsMode.ACME:
            return host
        row = self.row(wildcard.host)
        if row.source.startswith(ACME_PREFIX):
            is_usable = row.failure is None or row.failure.retry_at < (row.renew_at + row.expires_at) / 2
        else:
            is_usable = row.failure is None and self._view.get(CERTIFICATES, host) is None
        return row.id if is_usable else host

    def served(self, route: RouteSpec, host: str) -> Certificate:
        """Return the certificate row that the nodes serve for a route's host. The row may have no chain yet.

        A host that has stopped sharing a wildcard certificate keeps using it until it has a certificate of its own.
        """
        row, wildcard = self.row(self.owner(route, host)), self.row(_wildcard_of(host))
        falls_back = not row.chain_pem and route.tls is TlsMode.ACME and wildcard.source.startswith(ACME_PREFIX)
        return wildcard if falls_back else row

    def row(self, host: str) -> Certificate:
        return self._view.get(CERTIFICATES, host) or Certificate(id=host)


def _wildcard_of(host: str) -> str:
    return f"*.{host.partition('.')[2]}"

"""The certificate that each host of a route needs. Pure."""

from __future__ import annotations

from typing import Final, NamedTuple

from swarmpy.manager.policy.routes import all_routes, edge_settings, find_secret
from swarmpy.manager.store.view import StoreView
from swarmpy.model.route import LETS_ENCRYPT_DIRECTORY, EdgeSpec, RouteSpec, TlsMode

INTERNAL_SOURCE: Final = "internal"
ACME_PREFIX: Final = "acme:"


class Need(NamedTuple):
    """The certificate that a host should have. `source` is empty if ACME is off or the secret does not exist."""

    tls: TlsMode
    source: str
    secret_name: str = ""


def acme_directory(settings: EdgeSpec) -> str:
    return settings.acme_directory or LETS_ENCRYPT_DIRECTORY


def need_of(view: StoreView, route: RouteSpec, settings: EdgeSpec) -> Need:
    """Return the need of each host of a route that uses TLS."""
    if route.tls is TlsMode.INTERNAL:
        return Need(route.tls, INTERNAL_SOURCE)
    if route.tls is TlsMode.SECRET:
        secret = find_secret(view, route.tls_secret)
        return Need(route.tls, f"secret:{secret.payload}" if secret else "", route.tls_secret)
    return Need(route.tls, ACME_PREFIX + acme_directory(settings) if settings.acme_email else "")


def needed_certificates(view: StoreView) -> dict[str, Need]:
    """Return the need of every host that is served with TLS."""
    settings = edge_settings(view)
    return {
        host: need_of(view, route, settings)
        for _, route in all_routes(view)
        if route.tls is not TlsMode.OFF
        for host in route.hosts
    }

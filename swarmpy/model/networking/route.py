"""Routes, which send HTTP requests to a service by host name and path, and their cluster-wide settings."""

import enum
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from swarmpy.model.base import Model
from swarmpy.model.networking.route_options import ForwardAuthSpec, RateLimitSpec, RedirectSpec, split_header

LETS_ENCRYPT_DIRECTORY: Final = "https://acme-v02.api.letsencrypt.org/directory"


class TlsMode(enum.IntEnum):
    """The source of a host's certificate: an ACME CA, the cluster's internal CA, a secret, or none (plain HTTP)."""

    ACME = 0
    INTERNAL = 1
    SECRET = 2
    OFF = 3


class RouteSpec(Model, frozen=True):
    """Sends requests for `host` and `path` to the target `port` of a service's tasks.

    Host names are stored in lower-case IDNA form; `*.example.com` matches one label. `path` has no trailing slash,
    except for `/` itself, and matches whole segments; the longest match wins. With `strip_prefix`, tasks get the path
    without it. Requests for the hosts in `redirect_from` are redirected to `host`; they use the route's TLS setting.

    `tls_secret` names a secret with a PEM certificate chain and its key, and `basic_auth` one with htpasswd lines. If
    `allow` lists networks (CIDR), only clients in those networks are served. `hsts_s` 0 sends no HSTS header, and
    `timeout_s` 0 is the default response timeout. With `maintenance`, every request gets a 503 page.

    With `sticky`, a cookie keeps each client on one task. With `backend_tls`, the tasks speak HTTPS. If any route of a
    host has `http2` off, its clients use HTTP/1.1. Otherwise, `prefers_http2` makes them use HTTP/2 even with
    an HAProxy that hides broken downloads. With `keep_redirects`, `strip_prefix` changes only requests.

    `request_headers` and `response_headers` have `NAME=VALUE` entries, in which an empty value removes the header.
    `error_page` and `maintenance_page` name configs with HTML. `auth_headers` are copied from the response of
    `forward_auth` to the request; if there are none, `IDENTITY_HEADERS` are.
    """

    host: str
    port: int
    path: str = "/"
    tls: TlsMode = TlsMode.ACME
    tls_secret: str = ""
    strip_prefix: bool = False
    redirect_from: tuple[str, ...] = ()
    allow: tuple[str, ...] = ()
    basic_auth: str = ""
    hsts_s: float = 0.0
    timeout_s: float = 0.0
    maintenance: bool = False
    sticky: bool = False
    backend_tls: bool = False
    http2: bool = True
    keep_redirects: bool = False
    request_headers: tuple[str, ...] = ()
    response_headers: tuple[str, ...] = ()
    compress: bool = False
    redirects: tuple[RedirectSpec, ...] = ()
    rate_limit: RateLimitSpec | None = None
    error_page: str = ""
    maintenance_page: str = ""
    forward_auth: ForwardAuthSpec | None = None
    auth_headers: tuple[str, ...] = ()
    prefers_http2: bool = False

    @property
    def address(self) -> str:
        """The host and path as users write them: `example.com` or `example.com/api`."""
        return self.host if self.path == "/" else self.host + self.path

    @property
    def hosts(self) -> tuple[str, ...]:
        """All host names that the route serves, each of which needs a certificate."""
        return (self.host, *self.redirect_from)

    @property
    def is_wildcard(self) -> bool:
        return self.host.startswith("*.")

    @property
    def tls_setting(self) -> str:
        """The TLS setting as users write it: `acme`, `internal`, `secret:NAME` or `off`."""
        return f"secret:{self.tls_secret}" if self.tls is TlsMode.SECRET else self.tls.name.lower()

    @property
    def extra_options(self) -> tuple[str, ...]:
        """The on-or-off options that differ from their defaults, as users write them."""
        options = {
            "sticky": self.sticky,
            "scheme=https": self.backend_tls,
            "http2=false": not self.http2,
            "http2=true": self.prefers_http2,
            "keep-redirects": self.keep_redirects,
            "compress": self.compress,
        }
        return tuple(text for text, is_set in options.items() if is_set)

    @property
    def secret_names(self) -> tuple[str, ...]:
        return tuple(name for name in (self.tls_secret, self.basic_auth) if name)

    @property
    def config_names(self) -> tuple[str, ...]:
        return tuple(name for name in (self.error_page, self.maintenance_page) if name)

    @property
    def is_restricted(self) -> bool:
        """Whether the route admits only some clients."""
        return bool(self.allow or self.basic_auth or self.forward_auth)

    def with_hidden_values(self, placeholder: str) -> "RouteSpec":
        """Return the route without the values of its request headers, which may be passwords."""
        headers = map(split_header, self.request_headers)
        return replace(self, request_headers=tuple(f"{name}={value and placeholder}" for name, value in headers))

    def redirect_for(self, path: str) -> RedirectSpec | None:
        """Return the redirect of a request's path: the one for exactly that path, or else for its longest prefix."""
        matches = (
            redirect
            for redirect in self.redirects
            if redirect.source == path or (redirect.is_prefix and is_below(path, redirect.source[:-1]))
        )
        return max(matches, key=lambda redirect: (not redirect.is_prefix, len(redirect.source)), default=None)

    def covers(self, path: str) -> bool:
        """Return whether a request's path is the route's path or below it."""
        return is_below(path, self.path)


def closed_route(route: RouteSpec) -> RouteSpec:
    """Return a route on which a node without forward auth admits no one, even by another spelling of its path.

    All routes of a service with forward auth need this, since that node would let identity headers pass.
    """
    return replace(route, maintenance=True, basic_auth=route.basic_auth or "forward-auth", forward_auth=None)


def spread_maintenance(routes: Sequence[RouteSpec]) -> list[RouteSpec]:
    """Return one service's routes as they are served: maintenance covers its routes for the paths below, too."""
    closed = sorted((route for route in routes if route.maintenance), key=lambda route: -len(route.path))

    def served(route: RouteSpec) -> RouteSpec:
        for above in (other for other in closed if other.host == route.host and other.covers(route.path)):
            page = route.maintenance_page or above.maintenance_page or above.error_page
            return route if route.maintenance else replace(route, maintenance=True, maintenance_page=page)
        return route

    return list(map(served, routes))


def is_below(path: str, prefix: str) -> bool:
    """Return whether a path is `prefix`, or continues it with more segments."""
    return f"{path}/".startswith(f"{prefix.removesuffix('/')}/")


class AcmeDnsSpec(Model, frozen=True):
    """The DNS provider through which ACME's DNS-01 challenges are answered; there is none if `provider` is empty.

    `provider` is its name in dns-lexicon, and `secret` names the secret with its credentials for `zone`. The swarm
    keeps a certificate for each of the `wildcards`, such as `*.preview.example.com`, even if no route has that host.
    """

    provider: str = ""
    zone: str = ""
    secret: str = ""
    wildcards: tuple[str, ...] = ()

    def contains(self, name: str) -> bool:
        """Return whether a name is that of the zone, or below it."""
        return bool(self.zone) and f".{name}".endswith(f".{self.zone}")


class ProxyProtocolSpec(Model, frozen=True):
    """Two more ports for routes, on which each connection must start with a PROXY protocol header.

    They admit only the load balancers in `sources` (CIDR), and never a node or a container. Without sources, the ports
    are closed.
    """

    sources: tuple[str, ...] = ()
    http_port: int = 10080
    https_port: int = 10443

    @property
    def ports(self) -> tuple[int, ...]:
        """The ports that are in use."""
        return (self.http_port, self.https_port) if self.sources else ()


class EdgeSpec(Model, frozen=True):
    """Cluster-wide settings for routes.

    Nodes that meet the `constraints` serve routes. `X-Forwarded-*` headers are accepted only from `trusted_proxies`
    (CIDR). ACME is off while `acme_email` is empty. An empty `acme_directory` is Let's Encrypt, and `acme_ca_pem` holds
    the roots that verify the directory's server. `acme_eab_secret` names the secret with the HMAC key for external
    account binding.

    `large_headers` raises the limit on a message's headers, which slows requests down. None means off when you
    create a cluster, and no change when you update it. In the settings that you read back, None means on.
    """

    http_port: int = 80
    https_port: int = 443
    constraints: tuple[str, ...] = ()
    trusted_proxies: tuple[str, ...] = ()
    access_log: bool = False
    acme_email: str = ""
    acme_directory: str = ""
    acme_ca_pem: str = ""
    acme_eab_kid: str = ""
    acme_eab_secret: str = ""
    acme_dns: AcmeDnsSpec = AcmeDnsSpec()
    large_headers: bool | None = None
    proxy_protocol: ProxyProtocolSpec = ProxyProtocolSpec()

    @property
    def ports(self) -> tuple[int, ...]:
        """All ports on which nodes serve routes."""
        return (self.http_port, self.https_port, *self.proxy_protocol.ports)

    @property
    def has_large_headers(self) -> bool:
        return self.large_headers is not False


DEFAULT_EDGE: Final = EdgeSpec()
HEADER_LIMIT_KIB: Final = 24
LARGE_HEADER_LIMIT_KIB: Final = 64

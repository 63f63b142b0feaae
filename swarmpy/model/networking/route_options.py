"""The structured options of a route: redirects of paths, a rate limit, and forward auth."""

from typing import Final

from swarmpy.model.base import Model

REDIRECT_STATUSES: Final = (301, 302, 303, 307, 308)
DEFAULT_REDIRECT_STATUS: Final = 302
"""Browsers remember a permanent redirect, so no rollback could undo a wrong one."""
RATE_PERIODS_S: Final = {"s": 1, "m": 60, "h": 3600}
"""The periods of rate limits, by their unit. HAProxy needs a table for each."""
MAX_PAGE_BYTES: Final = 10 * 1024
"""The size limit of an error page, which must fit into one HAProxy command after it is encoded."""
MAX_COMPRESSED_ROUTES: Final = 256
"""The limit for the whole cluster: HAProxy has a fixed number of backends that compress."""
IDENTITY_HEADERS: Final = (
    *("Remote-User", "Remote-Groups", "Remote-Name", "Remote-Email"),  # Authelia
    *("X-Auth-Request-User", "X-Auth-Request-Groups", "X-Auth-Request-Email", "X-Auth-Request-Preferred-Username"),
    *("X-Authentik-Username", "X-Authentik-Groups", "X-Authentik-Name", "X-Authentik-Email", "X-Authentik-Uid"),
    *("X-Authentik-Entitlements", "X-Forwarded-User"),
)
"""The headers in which the usual auth services name the user."""


class RedirectSpec(Model, frozen=True):
    """Redirects the path `source` to `target`, which is a path or a URL.

    A source that ends with `/*` is a prefix, which matches whole segments. If the target ends with `/*` too, the rest
    of the request's path takes that place.
    """

    source: str
    target: str
    status: int = DEFAULT_REDIRECT_STATUS

    @property
    def is_prefix(self) -> bool:
        return self.source.endswith("/*")

    @property
    def keeps_rest(self) -> bool:
        return self.target.endswith("/*")

    def __str__(self) -> str:
        return f"{self.source} {self.target}" + ("" if self.status == DEFAULT_REDIRECT_STATUS else f" {self.status}")


class RateLimitSpec(Model, frozen=True):
    """Each node admits at most `requests` of one client in `period_s`."""

    requests: int
    period_s: int = 1

    def __str__(self) -> str:
        unit = next((unit for unit, seconds in RATE_PERIODS_S.items() if seconds == self.period_s), f"{self.period_s}s")
        return f"{self.requests}/{unit}"


class ForwardAuthSpec(Model, frozen=True):
    """The service, by name, that admits or rejects each request. It gets a GET for `path`, over HTTP."""

    service: str
    port: int
    path: str = "/"

    def __str__(self) -> str:
        return f"{self.service}:{self.port}{'' if self.path == '/' else self.path}"


def split_header(entry: str) -> tuple[str, str]:
    """Return the name and the value of a stored `NAME=VALUE` header. An empty value removes the header."""
    name, _, value = entry.partition("=")
    return name, value

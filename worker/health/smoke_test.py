"""The HTTP requests of a smoke test, the redirects that it follows, and the message for its failure. No I/O.

`swarmpy.model.workload.smoke_test` compares the HTTP statuses.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final
from urllib.parse import quote, urljoin, urlsplit

from swarmpy.model.networking.endpoints import HostPort, SmokeTest
from swarmpy.model.networking.route import is_below
from swarmpy.model.workload.smoke_test import NO_RESPONSE, describe_previous
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind
from swarmpy.worker.health.probe import ProbeResult

RETRY_DELAY_S: Final = 2.0
MAX_REDIRECTS: Final = 5
_DEFAULT_PORTS: Final = {"http": ":80", "https": ":443"}
_URL_CHARACTERS: Final = "!#$%&'()*+,/:;=?@[]"
_TIMEOUT_S: Final = 15.0
_SHORT_TIMEOUT_S: Final = 5.0
"""The timeout for a port that has not responded before, and so may not speak HTTP."""
_FIRST_ROUTE_TIMEOUT_S: Final = 60.0
_FIRST_PORT_TIMEOUT_S: Final = 30.0


def first_response_timeout_s(test: SmokeTest) -> float:
    """Return the timeout for further requests to a first version that has not responded. It may compile on demand.

    The timeout is shorter without a route, since a server on a web port may wait for a client of another protocol.
    """
    return _FIRST_ROUTE_TIMEOUT_S if test.scheme else _FIRST_PORT_TIMEOUT_S


def smoke_test_request(test: SmokeTest, port: HostPort, previous: int = 0) -> HealthCheckConfig:
    """Return a smoke test's request as an HTTP check.

    `previous` is the HTTP status with which the service's previous version responded to that request.
    """
    timeout_s = _TIMEOUT_S if previous > 0 else _SHORT_TIMEOUT_S
    return HealthCheckConfig(
        HealthCheckKind.HTTP,
        ports=(port,),
        path=test.path,
        headers=tuple(test.headers.items()),
        timeout_s=timeout_s,
        reads_location=test.redirects is not None,
    )


async def follow_redirects(
    test: SmokeTest,
    request: HealthCheckConfig,
    result: ProbeResult,
    send: Callable[[HealthCheckConfig], Awaitable[ProbeResult]],
) -> ProbeResult:
    """Return the response at the end of the redirects that start with `result`, the response to `request`."""
    for _ in range(MAX_REDIRECTS):
        if (path := redirect_path(test, request.path, result.location)) is None:
            break
        request = replace(request, path=path, timeout_s=_TIMEOUT_S)
        result = await send(request)
    return result


def redirect_path(test: SmokeTest, path: str, location: str) -> str | None:
    """Return the path that a task would get next, after it has redirected a request for `path` to `location`.

    Return None if the client would leave the tested route or port.
    """
    if (scope := test.redirects) is None or not location:
        return None
    location, scheme = quote(location, _URL_CHARACTERS, "latin-1"), test.scheme or "http"
    try:
        url = urlsplit(urljoin(f"{scheme}://{test.host}{test.prefix}{path}", location))
    except ValueError:  # the task has sent an invalid URL
        return None
    # A route with TLS redirects plain HTTP to itself.
    origins = {(name, test.host + port) for name in ("http", scheme) for port in ("", _DEFAULT_PORTS[name])}
    if (url.scheme, url.netloc.lower()) not in origins:
        return None
    public = url.path or "/"
    if scope.restores_prefix and not is_below(public, test.prefix):
        public = test.prefix + public
    if not is_below(public, scope.path) or any(is_below(public, other) for other in scope.other_paths):
        return None
    return (public.removeprefix(test.prefix) or "/") + (url.query and f"?{url.query}")


def status_of(result: ProbeResult) -> int:
    return NO_RESPONSE if result.is_unanswered else result.http_status


def describe_failure(test: SmokeTest, previous: int, result: ProbeResult) -> str:
    return f"{result.output}{describe_previous(previous, status_of(result))} (host {test.host})"


def describe_failed_redirect(test: SmokeTest, result: ProbeResult) -> str:
    return f"{result.output} after a redirect from {test.path}, unlike the previous version (host {test.host})"

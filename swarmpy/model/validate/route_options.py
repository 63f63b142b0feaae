"""Validation of a route's headers, redirects, rate limit, pages and forward auth."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final
from urllib.parse import urlsplit

from swarmpy.errors import Problem
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.networking.route_options import (
    MAX_PAGE_BYTES,
    RATE_PERIODS_S,
    REDIRECT_STATUSES,
    ForwardAuthSpec,
    RedirectSpec,
    split_header,
)
from swarmpy.model.validate.names import check_config_or_secret_name
from swarmpy.model.workload.masking import HIDDEN

MAX_HEADERS: Final = 32
MAX_HEADER_BYTES: Final = 3072
"""The limit for all headers of one direction. HAProxy reserves 4 KiB of a message for the headers that rules add."""
MAX_PATH_REDIRECTS: Final = 100
MAX_URL_LENGTH: Final = 1000
MAX_RATE: Final = 1_000_000

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")
_CONNECTION_HEADERS: Final = frozenset(
    {"connection", "content-encoding", "content-length", "expect", "host", "http2-settings", "keep-alive"}
    | {"proxy-connection", "te", "trailer", "transfer-encoding", "upgrade"}
)
_FORWARDED_HEADERS: Final = frozenset(
    {"forwarded", "x-real-ip", *(f"x-forwarded-{name}" for name in ("for", "host", "port", "prefix", "proto"))}
)
_SOURCE: Final = re.compile(r"(?=/)(?:/(?:[\w.~!$&'()+,;=:@-]|%[0-9A-Fa-f]{2})+)*(?:/\*?)?", re.ASCII)
_URL_TEXT: Final = r"[\w.~!$&'()+,;=:@%/?#\[\]-]*"
_ORIGIN: Final = r"https?://[A-Za-z0-9.-]++(?::[0-9]{1,5})?"
_TARGET: Final = re.compile(rf"(?:{_ORIGIN}(?=[/?#]|$)|(?=/)(?!//)){_URL_TEXT}(?:(?<=/)\*)?", re.ASCII)
_AUTH_PATH: Final = re.compile(rf"/{_URL_TEXT}", re.ASCII)
_SERVICE: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,254}")


def check_options(path: str, route: RouteSpec) -> Iterator[Problem]:
    """Check a route's options. `path` is the route's place in its spec."""
    yield from _check_headers(f"{path}.request_headers", route.request_headers)
    yield from _check_headers(f"{path}.response_headers", route.response_headers)
    names = {split_header(entry)[0].lower() for entry in route.response_headers}
    if route.hsts_s and "strict-transport-security" in names:
        yield Problem(f"{path}.response_headers", "hsts sets Strict-Transport-Security too: remove one of them")
    yield from _check_redirects(f"{path}.redirects", route)
    if (limit := route.rate_limit) and not (
        1 <= limit.requests <= MAX_RATE and limit.period_s in RATE_PERIODS_S.values()
    ):
        message = f"the rate limit {limit} is out of range: use 1 to {MAX_RATE} requests per second, minute or hour"
        yield Problem(f"{path}.rate_limit", message)
    for field in ("error_page", "maintenance_page"):
        if name := getattr(route, field):
            yield from check_config_or_secret_name(f"{path}.{field}", name, "config")
    if route.forward_auth:
        yield from _check_forward_auth(f"{path}.forward_auth", route.forward_auth)
    elif route.auth_headers:
        yield Problem(f"{path}.auth_headers", "auth headers need forward auth: add it, or remove them")
    yield from _check_names(f"{path}.auth_headers", route.auth_headers)


def page_problem(data: bytes) -> str:
    """Return why data cannot be an error page, with the remedy, or "" if it can."""
    if len(data) > MAX_PAGE_BYTES:
        return f"a page has at most {MAX_PAGE_BYTES:,} bytes, not {len(data):,}: link to its images and styles"
    if b"\0" in data or data.decode(errors="ignore").encode() != data:
        return "a page must be text in UTF-8: convert the file"
    return ""


def _check_headers(path: str, entries: Sequence[str]) -> Iterator[Problem]:
    if (size := sum(map(len, entries))) > MAX_HEADER_BYTES:
        yield Problem(path, f"the headers have {size} characters in all: the maximum is {MAX_HEADER_BYTES}")
        return
    headers = list(map(split_header, entries))
    yield from _check_names(path, [name for name, _ in headers])
    for name, value in headers[:MAX_HEADERS]:  # a value may be a secret, so no message quotes it
        if not (value.isascii() and value.isprintable()):
            yield Problem(path, f"the value of {name[:64]!r} must be one line of printable ASCII characters")
        elif value == HIDDEN:
            yield Problem(path, f"the value of {name[:64]!r} is the placeholder {HIDDEN}: give the real value")


def _check_names(path: str, names: Sequence[str]) -> Iterator[Problem]:
    if len(names) > MAX_HEADERS:
        yield Problem(path, f"has {len(names)} headers: the maximum is {MAX_HEADERS}")
        return
    seen = set()
    for name in names:
        folded = re.sub("[_.]", "-", name.lower())  # PHP and WSGI do not tell these characters apart
        if not _NAME.fullmatch(name):
            yield Problem(path, f"{name[:70]!r} is not a header name: use at most 64 letters, digits and - _ .")
        elif folded in _CONNECTION_HEADERS:
            yield Problem(path, f"the header {name} controls how messages are sent, and cannot be changed: remove it")
        elif folded in _FORWARDED_HEADERS:
            yield Problem(path, f"the header {name} describes the client, and routes set it themselves: remove it")
        elif name.lower() in seen:
            yield Problem(path, f"the header {name} is listed twice: join its values with a comma")
        seen.add(name.lower())


def _check_redirects(path: str, route: RouteSpec) -> Iterator[Problem]:
    if len(route.redirects) > MAX_PATH_REDIRECTS:
        yield Problem(path, f"has {len(route.redirects)} redirects: the maximum is {MAX_PATH_REDIRECTS}")
        return
    sources = [redirect.source for redirect in route.redirects]
    problems = [problem for redirect in route.redirects if (problem := _redirect_problem(route, redirect))]
    problems += (f"{source} is redirected twice: remove one" for source in set(sources) if sources.count(source) > 1)
    if not problems:
        loops = (redirect for redirect in route.redirects if _loops(route, redirect))
        problems += (f"the redirect '{redirect}' never ends: its target is redirected again" for redirect in loops)
    yield from (Problem(path, problem) for problem in problems)


def _redirect_problem(route: RouteSpec, redirect: RedirectSpec) -> str:
    source, target = redirect.source, redirect.target
    if max(len(source), len(target)) > MAX_URL_LENGTH:
        return f"a redirect's source and target have at most {MAX_URL_LENGTH} characters each"
    if not _SOURCE.fullmatch(source):
        return f"{source!r} is not a path: use one such as /old, or a prefix such as /old/*, without a query"
    if not route.covers(source):
        return f"{source} is not below the route's path: start it with {route.path}"
    if not _TARGET.fullmatch(target):
        return f"{target!r} is not a redirect's target: use a path or a URL, such as /new or https://example.com/new/*"
    if redirect.keeps_rest and (not redirect.is_prefix or {"?", "#"} & set(target)):
        return f"{target} can end with /* only if the source does too, and only in its path"
    if redirect.status not in REDIRECT_STATUSES:
        return f"{redirect.status} is not a redirect's status: use {', '.join(map(str, REDIRECT_STATUSES))}"
    return ""


def _loops(route: RouteSpec, first: RedirectSpec) -> bool:
    """Return whether a client that follows the redirects from `first` has not arrived when a browser gives up."""
    path, schemes = first.source, ("", "http") if route.tls is TlsMode.OFF else ("", "http", "https")
    for _ in range(20):
        if (redirect := route.redirect_for(path)) is None:
            return False
        rest = path[len(redirect.source) - 2 :]
        url = urlsplit(redirect.target[:-2] + rest if redirect.keeps_rest else redirect.target)
        if url.scheme not in schemes or url.netloc.lower() not in ("", *route.hosts):
            return False
        path = url.path or "/"
    return True


def _check_forward_auth(path: str, auth: ForwardAuthSpec) -> Iterator[Problem]:
    if not _SERVICE.fullmatch(auth.service):
        yield Problem(path, f"{auth.service[:100]!r} is not the name of a service")
    if not 1 <= auth.port <= 65_535:
        yield Problem(path, f"{auth.port} is not a port: use 1 to 65535")
    if len(auth.path) > MAX_URL_LENGTH or "#" in auth.path or not _AUTH_PATH.fullmatch(auth.path):
        yield Problem(path, f"{auth.path[:100]!r} is not a URL's path of at most {MAX_URL_LENGTH} characters")

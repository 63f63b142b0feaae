"""The entries of the `options` map that hold users' text: headers, redirects, pages and forward auth.

Each value is in base64url, so that no text can end a command or become an HAProxy expression.

| key | decoded value |
|---|---|
| `ID/request`, `ID/response` | a line `name:value` for each header; an empty value removes it |
| `ID/NAME`, for `OWN_RESPONSE_HEADERS` | the value of that response header |
| `page/DIGEST` | a page |
| `page/DIGEST/line` | that page without line breaks, for the errors that occur after a task was chosen |
| `ID/auth` | the ID of the auth service's route, the host and the path to request, and the headers to copy |
| `redirect/ID/HEX` | the status, the length of the prefix if the rest of the path is kept, and the target |

Routes share their pages: the values of `ID/error-page` and `ID/maintenance-page` are the keys of pages, and are not
encoded. A page's key is longer than those, so it is added before them, and removed after them.

`HEX` is the source path with a slash appended, and then a dot unless it is a prefix. So the longest key that a
request's path starts with is the right one: for `/a/b`, that is `/a/b/.`, then `/a/b/`, then `/a/`.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator
from typing import Final

from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.networking.route_options import IDENTITY_HEADERS, RedirectSpec, split_header
from swarmpy.worker.edge.option_rules import OWN_RESPONSE_HEADERS, encode
from swarmpy.worker.edge.state import Route

_CONTROL_CHARACTERS: Final = re.compile(rb"\r\n|[\x00-\x08\x0a-\x1f\x7f]")
_ELEMENT_WITH_LINES: Final = re.compile(rb"<(script|pre|textarea)\b[^<>]*>(?:[^<]|<(?!/\1))*+", re.IGNORECASE)
_MAX_VALUE_BYTES: Final = 11_000  # in base64, this fits into a command


def option_entries(route: Route, identity_headers: Iterable[str]) -> dict[str, str]:
    """Return a route's entries. `identity_headers` are the unusual headers that no client may send to its service."""
    spec, route_id = route.spec, route.id
    # A task checks `Authorization` itself, so it stays on the service's open routes, such as an API with tokens.
    forgeable = (name for name in identity_headers if name != "authorization" or name in _copied_headers(route))
    response = _by_name(spec.response_headers)
    texts = {
        "request": _header_lines(dict.fromkeys(forgeable, "") | _by_name(spec.request_headers)),
        "response": _header_lines(response),
        **{name: response.get(name, "") for name in OWN_RESPONSE_HEADERS},
    }
    if spec.forward_auth and (auth := route.auth_route):
        # oauth2-proxy ignores `X-Forwarded-Host` if `Host` is the same, and some servers reject a host with `_`.
        authority = f"{spec.forward_auth.service.replace('_', '-')}:{spec.forward_auth.port}"
        texts["auth"] = f"{auth.id} {authority} {spec.forward_auth.path} {' '.join(_copied_headers(route))}"
    entries = {f"{route_id}/{name}": encode(text.encode()) for name, text in texts.items() if text}
    pages = {"error": route.error_page, "maintenance": route.maintenance_page or route.error_page}
    entries |= {f"{route_id}/{name}-page": _page_key(page) for name, page in pages.items() if page}
    return entries | dict(_redirect_entries(route_id, spec.redirects))


def page_entries(routes: Iterable[Route]) -> Iterator[tuple[str, str]]:
    """Yield the entries of the routes' pages, once for each page."""
    for page in {page for route in routes for page in (route.error_page, route.maintenance_page) if page}:
        yield _page_key(page), encode(page)
        if line := as_one_line(page):
            yield f"{_page_key(page)}/line", encode(line)


def identity_headers(routes: Iterable[Route]) -> dict[str, list[str]]:
    """Return, for each service with forward auth, the identity headers beyond the usual ones, which a rule removes."""
    names: dict[str, set[str]] = {}
    for route in routes:
        if route.spec.forward_auth:
            names.setdefault(route.service_id, set()).update(_copied_headers(route))
    return {
        service_id: sorted(found.difference(map(str.lower, IDENTITY_HEADERS))) for service_id, found in names.items()
    }


def has_usual_response_headers(spec: RouteSpec) -> bool:
    """Return whether each of a route's response headers has a rule of its own."""
    return all(value and name in OWN_RESPONSE_HEADERS for name, value in _by_name(spec.response_headers).items())


def as_one_line(page: bytes) -> bytes:
    """Return HTML that looks and acts the same without line breaks, which `http-error` would send as `%0A`.

    A line break becomes a space. In a script it becomes U+2028, which also ends a line there, and in preformatted text
    a character reference.
    """

    def keep_lines(element: re.Match[bytes]) -> bytes:
        tag, bracket, content = element[0].partition(b">")
        line_break = "\u2028".encode() if element[1].lower() == b"script" else b"&#10;"
        return tag + bracket + _CONTROL_CHARACTERS.sub(line_break, content)

    kept = _ELEMENT_WITH_LINES.sub(keep_lines, page.rstrip())
    return _CONTROL_CHARACTERS.sub(b" ", kept if len(kept) <= _MAX_VALUE_BYTES else page)


def _page_key(page: bytes) -> str:
    return f"page/{hashlib.sha256(page).hexdigest()}"


def _copied_headers(route: Route) -> list[str]:
    return [name.lower() for name in route.spec.auth_headers or IDENTITY_HEADERS] if route.spec.forward_auth else []


def _by_name(entries: Iterable[str]) -> dict[str, str]:
    return {name.lower(): value for name, value in map(split_header, entries)}


def _header_lines(headers: dict[str, str]) -> str:
    return "".join(f"{name}:{value}\n" for name, value in headers.items())


def _redirect_entries(route_id: str, redirects: Iterable[RedirectSpec]) -> Iterator[tuple[str, str]]:
    for redirect in redirects:
        source = redirect.source.removesuffix("/*")
        key = f"redirect/{route_id}/{f'{source}/'.encode().hex().upper()}{'' if redirect.is_prefix else '.'}"
        text = f"{redirect.status} {len(source) if redirect.keeps_rest else ''} {redirect.target.removesuffix('/*')}"
        yield key, encode(text.encode())

"""The route syntax of flags and stack files: `HOST[/PATH]:PORT[,OPTION[=VALUE]...]`.

An option whose value has a comma is written in double quotes, as in CSV.

Parsing only normalizes; `swarmpy.model.validate.routes` has the rules.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from ipaddress import ip_network
from typing import Any, Final

from msgspec.structs import replace

from swarmpy.errors import invalid
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.states import enum_name
from swarmpy.parsing import route_options
from swarmpy.parsing.choices import parse_bool
from swarmpy.util import units

DEFAULT_HSTS_S: Final = 365 * 86400.0
LIST_OPTIONS: Final = ("redirect-from", "allow", "request-header", "response-header", "redirect", "auth-header")
"""The options that may be repeated."""
_OPTION: Final = re.compile(r',(?:"((?:[^"]|"")*)"(?=,|$)|([^,]*))')

RouteFields = dict[str, Any]
"""The `RouteSpec` fields that a user has set."""


def normalize_host(text: str) -> str:
    """Return a host name in lower case and without a final dot; an international name in its IDNA 2008 form."""
    if text.isascii():
        return text.lower().removesuffix(".")
    import idna  # slow to import, and rarely needed

    wildcard = "*." if text.startswith("*.") else ""
    try:
        return wildcard + idna.encode(text.removeprefix(wildcard), uts46=True).decode().removesuffix(".")
    except UnicodeError as error:
        raise invalid(f"{text!r} is not a valid international host name ({error}): correct its spelling") from error


def normalize_path(text: str) -> str:
    """Return a path prefix without a trailing slash; `/` if it is empty."""
    return text.removesuffix("/") or "/"


def normalize_network(text: str) -> str:
    """Return an address or a network in CIDR notation."""
    try:
        return str(ip_network(text))
    except ValueError:
        raise invalid(f"{text!r} is not an address or a network: use one such as 192.0.2.7 or 10.0.0.0/8") from None


def parse_address(text: str) -> tuple[str, str]:
    """Parse `HOST[/PATH]` into the host and the path."""
    if "://" in text:
        raise invalid(
            "a route must not include a scheme (https://): start with the host name, such as shop.example.com"
        )
    host, slash, path = text.partition("/")
    return normalize_host(host), normalize_path(slash + path)


def parse_tls(text: str) -> RouteFields:
    """Parse a TLS setting: `acme`, `internal`, `off` or `secret:NAME`."""
    kind, _, secret = text.partition(":")
    mode = next((mode for mode in TlsMode if enum_name(mode) == kind), None)
    if mode is None or bool(secret) != (mode is TlsMode.SECRET):
        raise invalid(f'"{text}" is not a TLS setting: use acme, internal, secret:NAME or off')
    return {"tls": mode, "tls_secret": secret}


def _parse_hsts(text: str) -> float:
    return {"true": DEFAULT_HSTS_S, "false": 0.0}[text] if text in ("true", "false") else units.parse_duration_s(text)


def parse_scheme(text: str) -> RouteFields:
    """Parse the protocol that a route's tasks speak: `http` or `https`."""
    if text not in ("http", "https"):
        raise invalid(f'"{text}" is not a scheme: use http or https, whichever the tasks speak')
    return {"backend_tls": text == "https"}


def parse_http2(text: str) -> RouteFields:
    """Parse the option `http2`: a boolean, or `auto` for the default, which depends on HAProxy's version."""
    is_on = None if text in ("", "auto") else parse_bool(text)
    return {"http2": is_on is not False, "prefers_http2": is_on is True}


_OPTIONS: Final[Mapping[str, Callable[[Sequence[str]], RouteFields]]] = {
    "tls": lambda texts: parse_tls(texts[0]),
    "strip-prefix": lambda texts: {"strip_prefix": parse_bool(texts[0])},
    "redirect-from": lambda texts: {"redirect_from": tuple(normalize_host(text) for text in texts if text)},
    "allow": lambda texts: {"allow": tuple(normalize_network(text) for text in texts if text)},
    "basic-auth": lambda texts: {"basic_auth": texts[0]},
    "hsts": lambda texts: {"hsts_s": _parse_hsts(texts[0])},
    "timeout": lambda texts: {"timeout_s": units.parse_duration_s(texts[0])},
    "maintenance": lambda texts: {"maintenance": parse_bool(texts[0])},
    "sticky": lambda texts: {"sticky": parse_bool(texts[0])},
    "scheme": lambda texts: parse_scheme(texts[0]),
    "http2": lambda texts: parse_http2(texts[0]),
    "keep-redirects": lambda texts: {"keep_redirects": parse_bool(texts[0])},
    "request-header": lambda texts: {"request_headers": tuple(map(route_options.parse_header, filter(None, texts)))},
    "response-header": lambda texts: {"response_headers": tuple(map(route_options.parse_header, filter(None, texts)))},
    "compress": lambda texts: {"compress": parse_bool(texts[0])},
    "redirect": lambda texts: {"redirects": tuple(map(route_options.parse_redirect, filter(None, texts)))},
    "rate-limit": lambda texts: {"rate_limit": route_options.parse_rate_limit(texts[0])},
    "error-page": lambda texts: {"error_page": texts[0]},
    "maintenance-page": lambda texts: {"maintenance_page": texts[0]},
    "forward-auth": lambda texts: (
        {"forward_auth": route_options.parse_forward_auth(texts[0])} | ({} if texts[0] else {"auth_headers": ()})
    ),
    "auth-header": lambda texts: {"auth_headers": tuple(filter(None, texts))},
}
OPTION_NAMES: Final = tuple(_OPTIONS)
_SWITCHES: Final = ("strip-prefix", "hsts", "maintenance", "sticky", "http2", "keep-redirects", "compress")
"""The options that need no value."""


def parse_option(name: str, texts: Sequence[str]) -> RouteFields:
    """Parse the values of one option. Only `LIST_OPTIONS` may have several."""
    if name not in _OPTIONS:
        raise invalid(f'unknown route option "{name}": use {", ".join(_OPTIONS)}')
    if len(texts) != 1 and name not in LIST_OPTIONS:
        raise invalid(f"the option {name} takes one value: give it once")
    return _OPTIONS[name](texts)


def split_options(text: str) -> list[str]:
    """Return the options that follow the first comma of a route, without their quotes."""
    return [quoted.replace('""', '"') or plain for quoted, plain in _OPTION.findall(text)]


def parse_route(text: str) -> RouteFields:
    """Parse a route into the fields that it sets, which always include `host`, `path` and `port`."""
    first = text.partition(",")[0]
    address, _, port = first.rpartition(":")
    if not address or not units.is_whole_number(port):
        raise invalid("use HOST[/PATH]:PORT with the port that the tasks listen on, such as shop.example.com/api:8000")
    host, path = parse_address(address)
    values: dict[str, list[str]] = {}
    for option in split_options(text):
        name, equals, value = option.partition("=")
        if not equals and name in _OPTIONS and name not in _SWITCHES:
            raise invalid(f"the option {name} needs a value: use {name}=VALUE")
        if name not in _OPTIONS and not {"request-header", "response-header", "redirect"}.isdisjoint(values):
            raise invalid(
                f'unknown route option "{name[:40]}": if it is part of a value with a comma, put that option in double '
                'quotes, as in "response-header=Cache-Control: no-cache, private"'
            )
        values.setdefault(name, []).append(value if equals else "true")
    fields: RouteFields = {"host": host, "path": path, "port": int(port)}
    for name, texts in values.items():
        fields |= parse_option(name, texts)
    return fields


def merge_routes(current: Sequence[RouteSpec], added: Sequence[RouteFields]) -> tuple[RouteSpec, ...]:
    """Return `current` plus the `added` routes. An added route with an existing host and path updates that route.

    A changed route keeps the options that are not given, so that turning on maintenance cannot drop its access rules.
    A new path takes its host's TLS setting, and a new setting applies to all paths of its host.
    """
    positions = {(route.host, route.path): index for index, route in enumerate(current)}
    tls = {route.host: parse_tls(route.tls_setting) for route in current}
    tls |= {
        route["host"]: {"tls": route["tls"], "tls_secret": route["tls_secret"]} for route in added if "tls" in route
    }
    routes = [replace(route, **tls[route.host]) for route in current]
    for fields in added:
        # `pop` lets an existing route be updated only once. If `added` repeats a route, the repeat is appended, and
        # validation then rejects the duplicate.
        if (index := positions.pop((fields["host"], fields["path"]), None)) is not None:
            routes[index] = replace(routes[index], **fields)
        else:
            routes.append(RouteSpec(**tls.get(fields["host"], {}) | fields))
    return tuple(routes)


def format_options(route: RouteSpec) -> list[str]:
    """Return a route's options that are set, except for TLS, in the syntax of `parse_route`."""
    options = (
        route.strip_prefix and "strip-prefix",
        *(f"redirect-from={host}" for host in route.redirect_from),
        *(f"allow={network}" for network in route.allow),
        route.basic_auth and f"basic-auth={route.basic_auth}",
        route.hsts_s and f"hsts={units.format_duration(route.hsts_s)}",
        route.timeout_s and f"timeout={units.format_duration(route.timeout_s)}",
        route.maintenance and "maintenance",
        *route.extra_options,
        *(f"request-header={route_options.format_header(entry)}" for entry in route.request_headers),
        *(f"response-header={route_options.format_header(entry)}" for entry in route.response_headers),
        *(f"redirect={redirect}" for redirect in route.redirects),
        route.rate_limit and f"rate-limit={route.rate_limit}",
        route.error_page and f"error-page={route.error_page}",
        route.maintenance_page and f"maintenance-page={route.maintenance_page}",
        route.forward_auth and f"forward-auth={route.forward_auth}",
        *(f"auth-header={name}" for name in route.auth_headers),
    )
    return [quote_option(str(option)) for option in options if option]


def quote_option(option: str) -> str:
    return '"{}"'.format(option.replace('"', '""')) if "," in option else option


def summarize_options(route: RouteSpec) -> list[str]:
    """Return `format_options` for a table, with only the numbers of the headers and redirects."""
    counts = {"request header": route.request_headers, "response header": route.response_headers}
    counted = (*counts.items(), ("redirect", route.redirects))
    short = replace(route, request_headers=(), response_headers=(), redirects=(), auth_headers=())
    return [
        *format_options(short),
        *(f"{len(items)} {noun}{'s' * (len(items) > 1)}" for noun, items in counted if items),
    ]


def format_route(route: RouteSpec) -> str:
    """Format a route in the syntax of `parse_route`."""
    return ",".join((f"{route.address}:{route.port}", f"tls={route.tls_setting}", *format_options(route)))

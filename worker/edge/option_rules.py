"""HAProxy's static rules for the options of routes, where they repeat for each period, status or header.

`haproxy.cfg` has the other rules, and shows their order. `option_maps.py` describes the data that they read.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Iterable, Iterator
from importlib.resources import files
from string import Template
from typing import Final

from swarmpy.model.networking.route_options import IDENTITY_HEADERS, RATE_PERIODS_S

SCRIPT_FILE: Final = "options.lua"
LOGIN_CACHE_FILE: Final = "logins.map"
AUTH_SOCKET: Final = "forward-auth.sock"
AUTH_TIMEOUT_S: Final = 10
MAX_AUTH_BODY_BYTES: Final = 16 * 1024
MAX_LIMITED_CLIENTS: Final = 200_000
AUTH_REQUEST_HEADERS: Final = (
    *("authorization", "cookie", "proxy-authorization", "x-api-key", "x-auth-token"),
    *("accept", "accept-language", "access-control-request-method", "origin", "referer", "sec-fetch-mode"),
    *("user-agent", "x-requested-with"),
)
"""The client's headers that an auth service gets. It may trust others, such as `X-Original-URL`, as the proxy's."""
OWN_RESPONSE_HEADERS: Final = (
    *("access-control-allow-credentials", "access-control-allow-origin", "access-control-expose-headers"),
    *("content-security-policy", "permissions-policy", "referrer-policy", "strict-transport-security"),
    *("x-content-type-options", "x-frame-options", "x-robots-tag"),
)
"""The response headers that HAProxy's own responses get too. No Lua runs for those, so each name needs a rule."""
_COMPRESSED_TYPES: Final = (
    *(f"text/{name}" for name in ("css", "csv", "html", "javascript", "markdown", "plain", "xml")),
    *(f"application/{name}" for name in ("javascript", "json", "wasm", "x-javascript", "xml")),
    *(f"application/{name}+json" for name in ("geo", "hal", "ld", "manifest", "problem", "vnd.api")),
    *(f"application/{name}+xml" for name in ("atom", "rss", "xhtml")),
    *("font/otf", "font/ttf", "image/svg+xml"),
)
_DEFAULT_PAGES: Final = {
    502: "<h1>502 Bad Gateway</h1> The server returned an invalid or incomplete response.",
    503: "<h1>503 Service Unavailable</h1> No server is available to handle this request.",
    504: "<h1>504 Gateway Time-out</h1> The server didn't respond in time.",
}
_SCRIPT_TEMPLATE: Final = Template(files("swarmpy.worker.edge").joinpath(SCRIPT_FILE).read_text())

# Before 2.8.1, HAProxy does not flush its compressor, which then holds the end of each chunk back until the next. So
# those versions compress only responses of a known length. HAProxy decides that before any `http-response` rule runs.
GZIP_SETTINGS: Final = (
    "compression algo gzip",
    f"compression type {' '.join(_COMPRESSED_TYPES)}",
    ".if version_before(2.8.1)",
    "tcp-response inspect-delay 24h",
    "tcp-response content lua.skip_compression if { res.hdr_cnt(content-length) eq 0 } "
    "{ res.hdr_cnt(content-encoding) eq 0 } { status ge 200 }",
    "http-response del-header content-encoding if { var(txn.uncompressed) -m found }",
    ".endif",
)


def encode(data: bytes) -> str:
    """Return data as one word of an HAProxy command, which the converter `ub64dec` decodes."""
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def render_script(socket_directory: str) -> str:
    """Return the Lua actions. `socket_directory` is the jail's path as the running HAProxy sees it."""
    return _SCRIPT_TEMPLATE.substitute(
        auth_socket=f"{socket_directory}/{AUTH_SOCKET}",
        auth_timeout_s=AUTH_TIMEOUT_S,
        auth_request_headers=" ".join(AUTH_REQUEST_HEADERS),
        max_auth_body_bytes=MAX_AUTH_BODY_BYTES,
    )


def placeholders(jail_directory: str, user: tuple[int, int] | None) -> dict[str, str]:
    """Return the values that `haproxy.cfg` needs for the options."""
    tables = (
        f"backend rate_{unit}\n    stick-table type string len 80 size {MAX_LIMITED_CLIENTS} expire {period_s}s "
        f"store http_req_rate({period_s}s)"
        for unit, period_s in RATE_PERIODS_S.items()
    )
    return {
        "options_script": f"{SCRIPT_FILE}  # checksum {binascii.crc32(render_script('').encode())}",
        "auth_bind": f"bind unix@{jail_directory}/{AUTH_SOCKET} mode 600{f' uid {user[0]}' if user else ''}",
        "identity_headers": f"^({'|'.join(IDENTITY_HEADERS).lower().replace('-', '[^a-z0-9]')})$",
        "rate_tables": "\n\n".join(tables),
        "rate_rules": _lines(_rate_rules()),
        "error_pages": _lines(map(_error_page, _DEFAULT_PAGES)),
        "own_response_headers": _lines(
            f"http-after-response set-header {name} %[var(txn.value),ub64dec] "
            f"if {{ var(txn.id),concat(/{name}),map(options.map),set-var(txn.value) -m found }}"
            for name in OWN_RESPONSE_HEADERS
        ),
    }


def _rate_rules() -> Iterator[str]:
    for unit, period_s in RATE_PERIODS_S.items():
        applies = f"{{ var(txn.rate_period) -m str {period_s} }}"
        yield (
            f"http-request track-sc2 var(txn.rate_key) table rate_{unit} if {applies} "
            f"!{{ var(txn.rate_key),table_http_req_rate(rate_{unit}),sub(txn.rate_limit) ge 0 }}"
        )


def _error_page(status: int) -> str:
    default = encode(f"<html><body>{_DEFAULT_PAGES[status]}</body></html>".encode())
    key = "var(txn.id),concat(/error-page),map(options.map,-),concat(/line)"
    return (
        f'http-error status {status} content-type "text/html; charset=utf-8" hdr cache-control no-store '
        f'lf-string "%[{key},map(options.map,{default}),ub64dec]\\n"'
    )


def _lines(rules: Iterable[str]) -> str:
    return "\n    ".join(rules)

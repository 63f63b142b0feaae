"""HAProxy's configuration. It depends only on the node; routes, tasks and certificates come through the runtime API."""

from __future__ import annotations

import binascii
from collections.abc import Sequence
from importlib.resources import files
from string import Template
from typing import Final, NamedTuple

from swarmpy.daemon import haproxy
from swarmpy.model.logs.requests import SLOW_REQUEST_S
from swarmpy.model.networking.endpoints import WAKE_CLIENTS_PER_S, WAKE_TIMEOUT_S
from swarmpy.model.networking.route import HEADER_LIMIT_KIB, LARGE_HEADER_LIMIT_KIB
from swarmpy.model.networking.route_options import MAX_COMPRESSED_ROUTES
from swarmpy.worker.edge import option_rules

MAX_ROUTES: Final = 1024
"""HAProxy cannot add backends at run time, so two backends of 10 kB each are preallocated per possible route."""
GZIP_SLOTS: Final = range(MAX_ROUTES, MAX_ROUTES + MAX_COMPRESSED_ROUTES)
"""Compression belongs to a backend. So a route with that option has a second slot, whose one backend is for HTTP."""
MAX_CONNECTIONS: Final = 50_000
WAIT_FOR_TASK_S: Final = 10
CERTIFICATE_LIST: Final = "certificates.list"
PLACEHOLDER_FILE: Final = "placeholder.pem"
PLACEHOLDER_NAME: Final = "no-certificate.invalid"
"""The name in the fallback certificate, which is served if a client sends no SNI or names a host without its own."""
HEALTH_PATH: Final = "/.well-known/swarmpy/health"
STICKY_COOKIE: Final = "swarmpy_task"
CLIENT_TIMEOUT_S: Final = 300
GRPC_TIMEOUT_S: Final = 3600
SCRIPT_FILE: Final = "actions.lua"
ADMIN_SOCKET: Final = haproxy.SOCKET.rpartition("/")[2]
JAIL_DIRECTORY: Final = "jail"
AUTH_SOCKET: Final = "auth.sock"
WAKE_SOCKET: Final = "wake.sock"
RELAY_BACKEND: Final = "relay"
_SECOND_PASS_BACKEND: Final = "second_pass"
STATIC_BACKENDS: Final = (RELAY_BACKEND, _SECOND_PASS_BACKEND)
"""The backends whose servers are part of the configuration, and are not tasks."""
POOL_NAME_OPTIONS: Final = (
    "pool-conn-name",
    "var(txn.attempt,0),add(1),set-var(txn.attempt),concat(/,txn.host),concat(/,txn.unique)",
)
"""Server options that let requests share a connection only if their attempt's number, host and `txn.unique` are equal.

The host is the server name in TLS.
"""
POOL_NAME_MARKER: Final = "named-connections"
"""The description of an HAProxy whose servers need `POOL_NAME_OPTIONS`. Those added at run time do not inherit them."""
_RESERVED_FILES: Final = 200
_MAX_CLIENT_SHARE: Final = 4  # one client address may hold a quarter of all connections
_INDEX_KIB: Final = 4  # for HAProxy's index of a message
_ADDED_HEADERS_KIB: Final = 12  # `tune.maxrewrite` in haproxy.cfg
_TLS_OPTIONS: Final = f' ssl crt {PLACEHOLDER_FILE} crt-list {CERTIFICATE_LIST} alpn "$SWARMPY_ALPN"'

# Read the templates on import. An upgrade may replace the files under a running worker, and the new templates would not
# match the worker's code.
_CONFIG_TEMPLATE: Final = Template(files("swarmpy.worker.edge").joinpath("haproxy.cfg").read_text())
_RELAY_TEMPLATE: Final = Template(files("swarmpy.worker.edge").joinpath("relay.cfg").read_text())
_SCRIPT_TEMPLATE: Final = Template(files("swarmpy.worker.edge").joinpath(SCRIPT_FILE).read_text())


class Listener(NamedTuple):
    """An address and port on which HAProxy accepts HTTPS (`tls`) or plain HTTP."""

    address: str
    port: int
    tls: bool

    @property
    def scheme(self) -> str:
        return "https" if self.tls else "http"


class Site(NamedTuple):
    """A value of the `hosts` map. HAProxy's rules read an empty field as false, and any other text as true.

    `ordinary` is set if the host's requests may skip HAProxy's rules for special cases. It is empty for all hosts while
    the access log is on. It is also empty for an alias, for a host without HTTP/2, and for a host with several routes
    of which one has an allow list or a password.
    """

    host: str
    acme: str
    https_only: str
    http1_only: str
    redirect_to: str = ""
    ordinary: str = ""


class RouteOptions(NamedTuple):
    """A value of the `options` map. A field is empty if its option is off.

    Attributes:
        users: the digest of the htpasswd text.
        prefix: the path to strip.
        redirect_port: the port that the tasks listen on, which may appear in their redirects. It is set only if HAProxy
            must put the stripped prefix back into those redirects.
        cookie_path: the path of a sticky route.
        response_headers: `usual` if rules can set them all, without Lua.
        identity: set if a route of the same service has forward auth.
        rate: the limit, its period (s) and the route's ID, separated by `/`.
    """

    allow: str
    maintenance: str
    users: str
    hsts_s: str
    timeout_ms: str
    prefix: str
    redirect_port: str
    cookie_path: str
    request_headers: str = ""
    response_headers: str = ""
    compress: str = ""
    redirects: str = ""
    rate: str = ""
    auth: str = ""
    pages: str = ""
    identity: str = ""


class ServerName(NamedTuple):
    """The parts of a server's name, which are separated by `:`. The address is last, because it may contain colons."""

    route_id: str
    service_id: str
    task_id: str
    port: str
    address: str


class CounterTables(NamedTuple):
    """The names of HAProxy's stick tables that count each server's responses, to check a rollout's limits."""

    fast: str = "fast_responses"
    grpc_error: str = "grpc_errors"
    grpc_unknown: str = "grpc_unknown"


COUNTER_TABLES: Final = CounterTables()

# HAProxy has one retry count for both failed connects and lost responses. HTTP gets only one retry, or a request that
# crashes its task would go on to crash all tasks. gRPC can have more, because its calls are POSTs, which HAProxy never
# sends twice.
_HTTP_SETTINGS: Final = ("retries 1", "http-reuse always")
# Calls of different clients must not share an HTTP/2 connection, which a client that stops reading would block.
_GRPC_SETTINGS: Final = ("retries 3", "http-reuse safe", f"timeout server {GRPC_TIMEOUT_S}s")
_USE_PINNED_SERVER: Final = "use-server %[var(txn.pinned)] if { var(txn.pinned) -m found }"


def backend_names(slot: int) -> tuple[str, str]:
    """Return the names of the two HAProxy backends, for HTTP/1.1 and for gRPC, of the route with the number `slot`."""
    return f"http{slot}", f"grpc{slot}"


def render_config(
    listeners: Sequence[Listener],
    *,
    max_open_files: int,
    user: tuple[int, int] | None,
    large_headers: bool = True,
    public_https_port: int = 0,
    admin_socket: str = ADMIN_SOCKET,
) -> str:
    """Return the configuration. Its paths are relative to HAProxy's working directory.

    Args:
        user: the user and group ID to switch to, in a chroot, once the ports are bound.
        public_https_port: if it is set, the listeners require the PROXY protocol, and redirects name this port.
    """
    connections = min(MAX_CONNECTIONS, (max_open_files - _RESERVED_FILES) // 3)
    https_port = public_https_port or next((listener.port for listener in listeners if listener.tls), 443)
    header_kib = LARGE_HEADER_LIMIT_KIB if large_headers else HEADER_LIMIT_KIB
    text = _CONFIG_TEMPLATE.substitute(
        _field_fetches("site", "var(txn.site)", Site._fields, "|")
        | _field_fetches("option", "var(txn.options)", RouteOptions._fields, "|")
        | _field_fetches("guard", "var(txn.guard_options)", RouteOptions._fields, "|")
        | _field_fetches("server", "srv_name", ServerName._fields, ":")
        | option_rules.placeholders(JAIL_DIRECTORY, user)
        | _request_settings(user)
        | {f"{name}_table": table for name, table in COUNTER_TABLES._asdict().items()},
        jail=f"uid {user[0]}\n    gid {user[1]}\n    chroot {JAIL_DIRECTORY}" if user else "",
        admin_socket=admin_socket,
        connections=connections,
        open_files=3 * connections + _RESERVED_FILES,
        client_connections=connections // _MAX_CLIENT_SHARE,
        is_behind_relay=int(bool(public_https_port)),
        binds="\n    ".join(_bind_lines(listeners, user, is_behind_relay=bool(public_https_port))),
        https_port="" if https_port == 443 else f":{https_port}",
        client_timeout_ms=CLIENT_TIMEOUT_S * 1000,
        grpc_timeout_ms=GRPC_TIMEOUT_S * 1000,
        buffer_bytes=(header_kib + _INDEX_KIB + _ADDED_HEADERS_KIB) * 1024,
        placeholder_name=PLACEHOLDER_NAME,
        health_path=HEALTH_PATH,
        cookie=STICKY_COOKIE,
        script=SCRIPT_FILE,
        script_checksum=binascii.crc32(render_script(is_jailed=user is not None).encode()),
    )
    if public_https_port:
        # A client of the PROXY protocol ports is relayed to a second frontend, so it uses two of HAProxy's connections.
        text += _render_relay(listeners, connections // 2, is_jailed=user is not None)
    backends = {
        name: settings
        for slot in range(MAX_ROUTES)
        for name, settings in zip(backend_names(slot), (_HTTP_SETTINGS, _GRPC_SETTINGS), strict=True)
    }
    backends |= {backend_names(slot)[0]: (*_HTTP_SETTINGS, *option_rules.GZIP_SETTINGS) for slot in GZIP_SLOTS}
    return text + "".join(
        "\n    ".join((f"backend {name} from tasks", *settings, _USE_PINNED_SERVER)) + "\n"
        for name, settings in backends.items()
    )


def render_script(*, is_jailed: bool) -> str:
    """Return the Lua actions."""
    directory = "" if is_jailed else JAIL_DIRECTORY
    return _SCRIPT_TEMPLATE.substitute(
        auth_socket=f"{directory}/{AUTH_SOCKET}",
        wake_socket=f"{directory}/{WAKE_SOCKET}",
        wait_s=WAIT_FOR_TASK_S,
        wake_clients_per_s=WAKE_CLIENTS_PER_S,
        wake_timeout_s=WAKE_TIMEOUT_S,
    )


def _field_fetches(prefix: str, fetch: str, fields: Sequence[str], separator: str) -> dict[str, str]:
    """Return an HAProxy expression for each field of the text that `fetch` yields.

    The keys are the configuration template's placeholders, `<prefix>_<field>`.
    """
    return {f"{prefix}_{name}": f"{fetch},field({number},{separator})" for number, name in enumerate(fields, 1)}


def _render_relay(listeners: Sequence[Listener], connections: int, *, is_jailed: bool) -> str:
    binds = (f"{_bind_address(listener)} accept-proxy name {listener.scheme}" for listener in listeners)
    return _RELAY_TEMPLATE.substitute(
        binds="\n    ".join(binds),
        connections=connections,
        client_connections=connections // _MAX_CLIENT_SHARE,
        backend=RELAY_BACKEND,
        directory="" if is_jailed else JAIL_DIRECTORY,
    )


def _request_settings(user: tuple[int, int] | None) -> dict[str, str]:
    """Return the placeholders for the rules about repeated requests and the log."""
    return {
        "second_pass": _SECOND_PASS_BACKEND,
        "jail_directory": JAIL_DIRECTORY,
        "jail_path": "" if user else JAIL_DIRECTORY,
        "private_socket": _private_socket_options(user),
        "pool_name": " ".join(POOL_NAME_OPTIONS),
        "pool_name_marker": POOL_NAME_MARKER,
        "slow_ms": f"{SLOW_REQUEST_S * 1000:.0f}",
    }


def _private_socket_options(user: tuple[int, int] | None) -> str:
    return f"accept-proxy mode 600{f' uid {user[0]}' if user else ''}"


def _bind_lines(listeners: Sequence[Listener], user: tuple[int, int] | None, *, is_behind_relay: bool) -> list[str]:
    if not is_behind_relay:
        return [_bind_address(listener) + (_TLS_OPTIONS if listener.tls else "") for listener in listeners]
    options = _private_socket_options(user)
    return [
        f"bind unix@{JAIL_DIRECTORY}/http.sock {options}",
        f"bind unix@{JAIL_DIRECTORY}/https.sock {options}{_TLS_OPTIONS}",
    ]


def _bind_address(listener: Listener) -> str:
    return f"bind {listener.address}:{listener.port}{' v6only' if ':' in listener.address else ''}"

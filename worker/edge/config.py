"""HAProxy's configuration. It depends only on the node; routes, tasks and certificates come through the runtime API."""

from __future__ import annotations

from collections.abc import Sequence
from string import Template
from typing import Final, NamedTuple

from swarmpy.model.endpoints import WAKE_CLIENTS_PER_S, WAKE_TIMEOUT_S

MAX_ROUTES: Final = 1024
"""HAProxy cannot add backends at run time, so each possible route has two, at 10 kB each."""
MAX_CONNECTIONS: Final = 50_000
WAIT_FOR_TASK_S: Final = 10
CERTIFICATE_LIST: Final = "certificates.list"
FAST_TABLE: Final = "fast_responses"
SCRIPT_FILE: Final = "actions.lua"
ADMIN_SOCKET: Final = "api.sock"
JAIL_DIRECTORY: Final = "jail"
AUTH_SOCKET: Final = "auth.sock"
WAKE_SOCKET: Final = "wake.sock"
_RESERVED_FILES: Final = 200
_MAX_CLIENT_SHARE: Final = 4  # one client address may hold a quarter of all connections


class Listener(NamedTuple):
    """An address and port on which HAProxy accepts HTTPS (`tls`) or plain HTTP."""

    address: str
    port: int
    tls: bool


def backend_names(slot: int) -> tuple[str, str]:
    """Return the names of a slot's backends: for HTTP/1.1 and for gRPC."""
    return f"http{slot}", f"grpc{slot}"


def render_config(
    listeners: Sequence[Listener], *, source: str, max_open_files: int, user: tuple[int, int] | None
) -> str:
    """Return the configuration. Its paths are relative to HAProxy's working directory.

    Args:
        source: the address from which HAProxy connects to tasks.
        user: the user and group ID to switch to, in a chroot, once the ports are bound.
    """
    connections = min(MAX_CONNECTIONS, (max_open_files - _RESERVED_FILES) // 3)
    ports = {listener.tls: listener.port for listener in listeners}
    text = _CONFIG.substitute(
        jail=f"uid {user[0]}\n    gid {user[1]}\n    chroot {JAIL_DIRECTORY}" if user else "",
        admin_socket=ADMIN_SOCKET,
        connections=connections,
        open_files=3 * connections + _RESERVED_FILES,
        client_connections=connections // _MAX_CLIENT_SHARE,
        binds="\n    ".join(map(_bind_line, listeners)),
        http_port="" if ports.get(False, 80) == 80 else f":{ports[False]}",
        https_port="" if ports.get(True, 443) == 443 else f":{ports[True]}",
        fast_table=FAST_TABLE,
        script=SCRIPT_FILE,
        source=source,
    )
    backends = (name for slot in range(MAX_ROUTES) for name in backend_names(slot))
    return text + "".join(f"backend {name} from tasks\n" for name in backends)


def render_script(*, is_jailed: bool) -> str:
    """Return the Lua actions."""
    directory = "" if is_jailed else JAIL_DIRECTORY
    return _SCRIPT.substitute(
        auth_socket=f"{directory}/{AUTH_SOCKET}",
        wake_socket=f"{directory}/{WAKE_SOCKET}",
        wait_s=WAIT_FOR_TASK_S,
        wake_clients_per_s=WAKE_CLIENTS_PER_S,
        wake_timeout_s=WAKE_TIMEOUT_S,
    )


def _bind_line(listener: Listener) -> str:
    family = " v6only" if ":" in listener.address else ""
    tls = f" ssl crt-list {CERTIFICATE_LIST} strict-sni alpn h2,http/1.1" if listener.tls else ""
    return f"bind {listener.address}:{listener.port}{family}{tls}"


# `maps.py` describes the keys and values of the maps.
_CONFIG: Final = Template(r"""
global
    $jail
    stats socket unix@$admin_socket mode 600 level admin
    maxconn $connections
    ulimit-n $open_files
    noreuseport
    ssl-default-bind-options ssl-min-ver TLSv1.2
    ssl-default-bind-ciphers ECDHE+AESGCM:ECDHE+CHACHA20
    tune.pattern.cache-size 0
    lua-load $script

frontend edge
    mode http
    $binds
    timeout client 5m
    timeout client-fin 30s
    timeout http-request 10s
    timeout http-keep-alive 2m
    option http-ignore-probes
    log stderr format raw local0 notice
    log-format "access client=%[var(txn.client)] host=%[var(txn.host)] method=%HM path=%{+Q,+E}HPO status=%ST bytes=%B ms=%Ta"

    tcp-request connection set-var(sess.trusted) src,map_ip(trusted.map)
    acl trusted var(sess.trusted) -m found
    stick-table type ipv6 size $connections expire 10s store conn_cur
    tcp-request connection track-sc0 src
    tcp-request connection reject if { sc0_conn_cur gt $client_connections } !trusted
    http-request set-log-level silent
    http-request set-log-level notice if { str(access_log),map(settings.map) -m found }

    # The client's address and scheme.
    http-request set-var(txn.client) src
    http-request set-var(txn.scheme) ssl_fc,iif(https,http)
    http-request set-var(txn.client) req.hdr_ip(x-forwarded-for,-1) if trusted
    http-request set-var(txn.scheme) str(https) if trusted { req.hdr(x-forwarded-proto,-1) -i https }
    http-request del-header x-forwarded -m beg unless trusted
    http-request del-header x_forwarded -m beg
    http-request del-header forwarded unless trusted
    http-request del-header x-real-ip unless trusted
    http-request set-header x-forwarded-proto %[var(txn.scheme)]
    option forwardfor

    # The host. Only the Host header selects a route and its rules, so a different SNI gains nothing.
    http-request deny deny_status 400 unless { req.fhdr(host) -m reg '^[\w.-]+(:\d+)?$$' } { path_beg / }
    http-request set-var(txn.host) req.fhdr(host),field(1,:),rtrim(.),lower
    http-request set-var(txn.site) var(txn.host),map(hosts.map)
    acl has_site var(txn.site) -m found
    http-request set-var(txn.site) 'var(txn.host),regsub(^[^.]+,*),map(hosts.map)' unless has_site
    http-request deny deny_status 503 if !has_site !{ str(ready),map(settings.map) -m found }
    http-request return status 404 content-type text/plain string "No route for this host.\n" unless has_site

    acl challenge path_reg '^/\.well-known/acme-challenge/[\w-]{1,128}$$'
    http-request return status 200 content-type text/plain lf-string "%[path,field(4,/)].%[str(thumbprint),map(settings.map)]" if !{ ssl_fc } challenge { var(txn.site),field(2,|) -m str acme }
    acl https_only var(txn.site),field(3,|) -m str https
    acl alias var(txn.site) -m end '|alias'
    http-request redirect code 308 location https://%[var(txn.site),field(4,|)]$https_port%[pathq] if alias https_only
    http-request redirect code 308 location http://%[var(txn.site),field(4,|)]$http_port%[pathq] if alias
    http-request redirect code 308 location https://%[var(txn.host)]$https_port%[pathq] if { var(txn.scheme) -m str http } https_only

    # The route.
    http-request set-var(txn.path) path
    http-request set-var(txn.id) var(txn.site),field(1,|),concat(,txn.path,/),map_beg(routes.map)
    http-request return status 404 content-type text/plain string "No route for this path.\n" unless { var(txn.id) -m found }

    # A task may decode a path, merge slashes, drop parameters or ignore case. Reject a path that it could then take
    # for that of another, restricted route.
    http-request set-var(txn.odd) bool(1) if { path_reg '[%;\\A-Z]|/[/.]' }
    acl odd var(txn.odd) -m found
    http-request set-var(txn.folded) 'path,url_dec,lower,regsub(\\\\,/,g),regsub(;[^/]*,,g),regsub(//+,/,g)' if odd
    http-request deny deny_status 400 if odd !{ var(txn.folded) -m found } || odd { path_sub %00 }
    http-request deny deny_status 400 if odd { var(txn.folded) -m reg '/\.\.?(/|$$)' }
    http-request set-var(txn.guard) var(txn.site),field(1,|),concat(,txn.folded,/),map_beg(guards.map) if odd
    http-request deny deny_status 400 if odd { var(txn.guard) -m len 2: } !{ var(txn.guard),strcmp(txn.id) eq 0 }

    # The route's options. Most routes have none, and a rule on an unset variable costs almost nothing.
    http-request set-var(txn.options) var(txn.id),map(options.map)
    acl has_allow var(txn.options),field(1,|) -m str allow
    http-request set-var(txn.hex) var(txn.client),hex if has_allow
    http-request set-var(txn.network) var(txn.hex),length,concat(/,txn.hex) if has_allow
    http-request deny if has_allow !{ var(txn.id),concat(/,txn.network),map_beg(allow.map) -m found }
    http-request return status 503 content-type text/html hdr retry-after 60 string "<!doctype html><title>Maintenance</title><h1>Down for maintenance</h1><p>Please try again later.</p>" if { var(txn.options),field(2,|) -m str maintenance }
    acl has_auth var(txn.options),field(3,|) -m len 1:
    http-request set-var(txn.users) var(txn.options),field(3,|) if has_auth
    http-request set-var(txn.login) req.fhdr(authorization) if has_auth { req.fhdr_cnt(authorization) eq 1 }
    http-request lua.check_password if has_auth { var(txn.login) -m len 1:1024 }
    http-request deny deny_status 503 if has_auth { var(txn.verdict) -m str unavailable }
    http-request auth realm Restricted if has_auth !{ var(txn.verdict) -m str allow }
    acl strips var(txn.options),field(6,|) -m beg /
    http-request set-header x-forwarded-prefix %[var(txn.options),field(6,|)] if strips
    http-request set-var(txn.path) 'var(txn.options),field(6,|),concat(|,txn.path),regsub("^([^|]+)\|\1/?",/)' if strips
    http-request set-path %[var(txn.path)] if strips
    http-after-response set-header strict-transport-security max-age=%[var(txn.options),field(4,|)] if { var(txn.options),field(4,|) -m len 1: } { var(txn.scheme) -m str https }

    acl waiting var(txn.id),map(waiting.map) -m found
    http-request lua.wait_for_task if waiting
    http-request set-var(txn.slot) var(txn.id),map(slots.map)
    http-request return status 503 content-type text/plain hdr retry-after 1 string "No task is ready.\n" if waiting || !{ var(txn.slot) -m found }
    http-request set-var(txn.timeout) var(txn.options),field(5,|) if { var(txn.options),field(5,|) -m len 1: }
    acl grpc req.fhdr(content-type) -m reg '^application/grpc($$|[+;])'
    http-request set-var(txn.timeout,ifnotset) int(3600000) if grpc

    # While a release has a latency limit, count each server's responses that start within it.
    http-request set-var(txn.limit) var(txn.id),map_str_int(latency.map)
    http-request set-var(txn.due) date(0,ms),add(txn.limit) if { var(txn.limit) -m found }
    http-response set-var(txn.server) srv_name if { var(txn.due) -m found } { date(0,ms),sub(txn.due) le 0 }
    http-response track-sc1 be_name,concat(/,txn.server) table $fast_table if { var(txn.server) -m found }

    use_backend grpc%[var(txn.slot)] if grpc
    use_backend http%[var(txn.slot)]

backend $fast_table
    stick-table type string len 200 size 100k expire 1h store http_req_cnt

defaults tasks
    mode http
    balance roundrobin
    source $source
    http-reuse always
    timeout connect 3s
    timeout server 60s
    timeout tunnel 1h
    retries 3
    option redispatch 1
    retry-on conn-failure empty-response
    http-request disable-l7-retry unless { method GET HEAD OPTIONS }
    http-request set-timeout server var(txn.timeout) if { var(txn.timeout) -m found }

""")  # noqa: E501 (HAProxy has no line continuation)

_SCRIPT: Final = Template("""
local waiting = Map.new("waiting.map", Map._str)

-- The services that were reported to the worker during the current second.
local reported, reported_at = {}, 0

local function request_wake(service)
    if core.now().sec ~= reported_at then
        reported, reported_at = {}, core.now().sec
    end
    if not reported[service] then
        reported[service] = true
        local socket = core.tcp()
        socket:settimeout(1)
        if socket:connect("unix@$wake_socket") and socket:send(service .. "\\n") then
            socket:receive("*l")
        end
        socket:close()
    end
end

-- When the next request may reach each service that has just woken. All at once would overflow a task's listen backlog.
local next_release_ms = {}

local function wait_for_turn(service)
    local now = core.now()
    local now_ms = now.sec * 1000 + now.usec // 1000
    local turn_ms = next_release_ms[service] or 0
    if turn_ms < now_ms or turn_ms > now_ms + $wake_timeout_s * 1000 then  -- the latter if the clock was set back
        turn_ms = now_ms
    end
    next_release_ms[service] = turn_ms + 1000 / $wake_clients_per_s
    core.msleep(math.floor(turn_ms - now_ms))
end

core.register_action("wait_for_task", {"http-req"}, function(txn)
    local route, started = txn:get_var("txn.id"), core.now().sec
    local service, woken = waiting:lookup(route), nil
    while service do
        local scales_to_zero = service ~= "1"
        if core.now().sec > started + (scales_to_zero and $wake_timeout_s or $wait_s) then
            return
        elseif scales_to_zero then
            woken = service
            request_wake(service)
        end
        core.msleep(50)
        service = waiting:lookup(route)
    end
    if woken then
        wait_for_turn(woken)
    end
end)

-- Logins that the worker has accepted. The key includes the digest of the htpasswd file, so a new file starts afresh.
local accepted, count = {}, 0

local function ask_worker(question)
    local socket = core.tcp()
    socket:settimeout(10)
    local verdict = socket:connect("unix@$auth_socket") and socket:send(question) and socket:receive("*l")
    socket:close()
    return verdict or "unavailable"
end

core.register_action("check_password", {"http-req"}, function(txn)
    local question = txn:get_var("txn.users") .. " " .. txn:get_var("txn.login") .. "\\n"
    local verdict = accepted[question] or ask_worker(question)
    if verdict == "allow" and not accepted[question] then
        if count == 10000 then
            accepted, count = {}, 0
        end
        accepted[question], count = verdict, count + 1
    end
    txn:set_var("txn.verdict", verdict)
end)
""")

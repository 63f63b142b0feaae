"""The translation of Traefik's labels. A suggestion is exact or says how it differs, and never admits more."""

import json
from pathlib import Path

import pytest

from swarmpy.compose.convert import convert
from swarmpy.compose.discovery import discovering_proxies
from swarmpy.compose.files.tree import parse
from swarmpy.compose.traefik import route_list, route_suggestions, suggest

ROUTER = "routers.web.rule=Host(`a.test`)"
PORT = "services.web.loadbalancer.server.port=80"
SOCKET = ["/var/run/docker.sock:/var/run/docker.sock"]


def converted(services, more=""):
    text = json.dumps({"services": services, "secrets": {"m": {"content": "x"}}}).replace('"MORE": 0', more)
    return convert(parse(text, "compose.yaml"), "s", directory=Path(), environ={}).services


def labeled(*labels):
    return {"image": "app", "labels": [f"traefik.http.{label}" for label in (PORT, *labels)]}


def suggested(*labels, **others):
    """Return the suggestion for `web`, after checking that the stack file accepts its routes."""
    services = {"web": labeled(*labels), **others}
    found = suggest([service.spec for service in converted(services)])["s_web"]
    pasted = converted(services | {"web": services["web"] | {"MORE": 0}}, route_list(found.routes))
    assert [len(service.spec.routes) for service in pasted if service.short == "web"] == [len(found.routes)]
    return found


def router(name, condition="", **settings):
    rule = f"Host(`a.test`) && {condition}" if condition else "Host(`a.test`)"
    return [f"routers.{name}.{key}={value}" for key, value in ({"rule": rule} | settings).items()]


def redirect(pattern, replacement, *more):
    return [f"redirectregex.{text}" for text in (f"regex={pattern}", f"replacement={replacement}", *more)]


def with_middleware(*settings):
    return suggested(
        *router("web", tls="true", middlewares="m@docker"), *(f"middlewares.m.{text}" for text in settings)
    )


@pytest.mark.parametrize(
    ("settings", "options"),
    [
        (["basicauth.users=a:$apr1$x", "basicauth.removeHeader=true"], ",basic-auth=m,request-header=Authorization:"),
        (["ipallowlist.sourcerange=10.0.0.1/8, ::1"], ",allow=10.0.0.0/8,allow=::1/128"),
        (["ipWhiteList.sourceRange[0]=10.0.0.0/8"], ",allow=10.0.0.0/8"),
        (
            ["forwardauth.address=http://authelia:9091/api/verify?rd=x", "forwardauth.authResponseHeaders=Remote-User"],
            ",forward-auth=authelia:9091/api/verify?rd=x,auth-header=Remote-User",
        ),
        (["compress=true"], ",compress"),
        (["redirectscheme.scheme=https"], ""),
        (["ratelimit.average=100", "ratelimit.burst=50"], ",rate-limit=50/s"),
        (["ratelimit.average=10", "ratelimit.burst=50"], ",rate-limit=10/s"),
        (["ratelimit.average=6", "ratelimit.period=1m"], ",rate-limit=1/m"),
        (["ratelimit.average=5", "ratelimit.period=1m", "ratelimit.burst=10"], ",rate-limit=5/m"),
        (
            ["headers.customFrameOptionsValue=SAMEORIGIN", "headers.frameDeny=true", "headers.sslRedirect=true"],
            ",response-header=X-Frame-Options:SAMEORIGIN",
        ),
        (
            ["headers.stsSeconds=60", "headers.stsPreload=true"],
            ",response-header=Strict-Transport-Security:max-age=60; preload",
        ),
        (
            ["headers.customRequestHeaders.X-Forwarded-Proto=https", "headers.customResponseHeaders.Server="],
            ",response-header=Server:",
        ),
        (["headers.customResponseHeaders.X-Robots-Tag=none,$a"], ',"response-header=X-Robots-Tag:none,$a"'),
        (redirect(r"^https?://a\.test/(.*)", "https://b.test/${1}"), ",redirect=/* https://b.test/* 307"),
        (redirect("^https://[^/]+(.*)", "https://b.test/x$1"), ",redirect=/* https://b.test/x/* 307"),
        (redirect(".*", "https://b.test/", "permanent=true"), ",redirect=/* https://b.test/ 308"),
        (redirect("^https://a.test/(.*)", "https://b.test/$1x"), ",redirect=/* https://b.test/ 307"),  # no group `1x`
        (redirect(r"^https?://www\.(.+)", "https://${1}"), ""),
        (redirect(r"^https?://(?:www\.)?a\.test/(.*)", "https://a.test/$1"), ""),
        (redirect("^http://(.*)", "https://$1"), ""),
    ],
)
def test_a_middleware_becomes_options_that_a_stack_file_accepts(settings, options):
    found = with_middleware(*settings)
    assert (found.routes, found.is_complete) == ([f"a.test:80{options}"], True)


@pytest.mark.parametrize(
    ("settings", "note"),
    [
        (["retry.attempts=3"], "middleware m (retry) has no equivalent"),
        (["errors.status=500"], "middleware m (errors) has no equivalent"),
        (["headers.accessControlAllowOriginList=*"], "has no equivalent for accesscontrolalloworiginlist"),
        (["ratelimit.average=100"], "1/s is both burst and average, so it may be stricter"),
        (redirect(".*", "https://b.test/"), "a GET gets 307 too, instead of 302"),
        (["basicauth.usersfile=/users"], "add the secret m"),
        (["forwardauth.address=http://login:4180"], "login needs `expose: [4180]`"),
    ],
)
def test_a_difference_is_named(settings, note):
    found = with_middleware(*settings)
    assert found.is_complete and note in found.notes[0]


@pytest.mark.parametrize(
    "settings",
    [
        redirect("^https?://[^/]+/admin.*", "https://a.test/"),
        redirect("^https://a.test/?$", "https://a.test/ui"),
        redirect("^https://a.test/(.+)", "https://b.test/$1"),
        redirect("https://(.*)/.well-known/(?:card|cal)dav", "https://${1}/remote.php/dav"),
        redirect("^https://a.test/(.*)", "https://b.test/?from=$1"),
        redirect("(", "/"),
        redirect("(.*)", "/$2"),
        ["redirectscheme.scheme=http"],
        ["redirectscheme.scheme=https", "redirectscheme.port=8443"],
        ["headers.customRequestHeaders.Host=b.test"],
        ["headers.allowedHosts=b.test"],
        ["stripprefix.prefixes=/other"],
        ["ratelimit.average=many"],
        ["ratelimit.average=1", "ratelimit.period=24h"],
        ["ratelimit.average=9", "ratelimit.sourceCriterion.requestHost=true"],
        ["ipallowlist.sourcerange=10.0.0.0/8", "ipallowlist.ipStrategy.depth=1"],
        ["forwardauth.address=http://login", "forwardauth.authResponseHeadersRegex=^X-"],
        ["buffering.maxRequestBodyBytes=2"],
        ["inflightreq.amount=1"],
        ["chain.middlewares=m"],
    ],
)
def test_a_middleware_is_refused_if_a_route_might_admit_more(settings):
    found = with_middleware(*settings)
    assert (found.routes, found.is_complete) == ([], False)
    assert found.notes[0].startswith("no route is suggested for a.test: ")


DEFINED = [
    f"middlewares.{text}"
    for text in (
        "m.basicauth.users=a:b",
        "lan.ipallowlist.sourcerange=::1",
        "office.ipallowlist.sourcerange=::2",
        "sso.forwardauth.address=http://login:4180/oauth2/auth",
        "signin.errors.status=401-403",
        "strip.stripprefix.prefixes=/api",
        "zip.compress=true",
        "https.redirectscheme.scheme=https",
        "guest.headers.customRequestHeaders.X-Role=guest",
        "guest.headers.customResponseHeaders.X-Role=guest",
        "staff.headers.customRequestHeaders.X-Role=staff",
        "staff.headers.customResponseHeaders.X-Role=staff",
        *(f"away.{text}" for text in redirect(".*", "https://b.test/")),
        *(f"www.{text}" for text in redirect(r"^https?://www\.(.+)", "https://$1")),
    )
]
API = "PathPrefix(`/api`)"


@pytest.mark.parametrize(
    ("middlewares", "options", "note"),
    [
        ("signin,sso", None, "recipe for oauth2-proxy"),
        ("strip,sso", None, "another middleware has changed"),
        ("guest,sso", None, "another middleware has changed"),
        ("lan,office", None, "the second of its kind"),
        ("away", None, "may redirect only some paths"),
        ("www", "", "whole segments"),
        ("sso,strip", ",strip-prefix,keep-redirects,forward-auth=login:4180/oauth2/auth", "whole segments"),
        ("m,lan", ",allow=::1/128,basic-auth=m", "in this order"),
        ("guest,staff", ",request-header=X-Role:staff,response-header=X-Role:guest", "whole segments"),
    ],
)
def test_middlewares_are_translated_in_their_order(middlewares, options, note):
    found = suggested(*DEFINED, *router("web", API, middlewares=middlewares))
    assert found.routes == ([] if options is None else [f"a.test/api:80{options}"])
    assert note in "; ".join(found.notes)


def test_a_chain_runs_in_its_place_and_may_use_middlewares_of_other_services():
    proxy = labeled(*DEFINED, "middlewares.all.chain.middlewares=lan,strip")
    found = suggested(*router("web", API, middlewares="all"), proxy=proxy)
    assert found.routes == ["a.test/api:80,strip-prefix,allow=::1/128,keep-redirects"]
    assert found.notes == ["a path matches whole segments as spelled: /api and /api/*, but not /api.php"]
    assert suggested(*router("web", API, middlewares="all,sso"), proxy=proxy).routes == []


@pytest.mark.parametrize(
    ("outer", "inner", "routes", "note"),
    [
        ({}, router("in", API, middlewares="m"), [], "would get paths such as /api.php"),
        ({"middlewares": "lan"}, router("in", API, middlewares="m"), [], "would get paths such as /api.php"),
        ({"middlewares": "m"}, router("in", API), ["a.test/api:80", "a.test:80,basic-auth=m"], "/api.php"),
        (
            {},
            router("in", "PathPrefix(`/api/`)", middlewares="m"),
            ["a.test/api:80,basic-auth=m,redirect=/api /api/ 307", "a.test:80"],
            "/api and /api/*",
        ),
        ({"middlewares": "m", "priority": 99}, router("in", API), [], "router web, which may restrict them"),
        (
            {"middlewares": "m", "rule": "Host(`a.test`) || Host(`a.test`) || Host(`a.test`)"},
            router("in", API),
            [],
            "router web, which may restrict them",
        ),
        ({"middlewares": "lan"}, router("in", middlewares="m"), [], "which may restrict them"),
        ({"middlewares": "m"}, router("in", priority=99), ["a.test:80"], ""),
        ({"middlewares": "m"}, router("in", "ClientIP(`::1`)"), ["a.test:80,basic-auth=m"], "rule of router in"),
        ({}, router("in", "Path(`/a`)", middlewares="m", priority=1), ["a.test:80"], "rule of router in"),
        ({}, router("in", "(Path(`/a`) || Path(`/b`))", middlewares="away"), [], "which may restrict them"),
        ({}, router("in", rule="Host(`b.test`) || Path(`/a`)", middlewares="m"), [], "which may restrict them"),
        ({}, router("in", rule="Host(`b.test`) && (Path(`/a`) || Path(`/b`))", middlewares="m"), ["a.test:80"], ""),
        ({"tls": "true"}, router("in", entrypoints="web", middlewares="https@file"), ["a.test:80"], ""),
        ({"entrypoints": "web"}, router("in", API, entrypoints="web", middlewares="https"), [], "may restrict them"),
    ],
)
def test_a_route_gets_no_request_that_traefik_gives_to_a_stricter_router(outer, inner, routes, note):
    found = suggested(*DEFINED, *router("web", **outer), *inner)
    assert sorted(found.routes) == routes and note in "; ".join(found.notes)


def test_a_router_for_plain_http_never_matches_a_pattern_for_https():
    labels = (f"middlewares.m.{text}" for text in redirect("^https://a.test/(.*)", "https://b.test/$1"))
    assert suggested(*router("web", entrypoints="web", middlewares="m"), *labels).routes == ["a.test:80"]


def test_a_host_that_is_only_redirected_to_https_gets_a_reason():
    found = suggested(*DEFINED, *router("web", middlewares="https"))
    assert (found.routes, found.notes) == ([], ["no route is suggested for a.test: its routers only redirect to HTTPS"])


def test_a_route_gets_no_request_that_traefik_gives_to_another_service():
    found = suggested(ROUTER, blocker=labeled(*router("metrics", "Path(`/metrics`)")))
    assert found.routes == [] and found.notes[0].endswith("router metrics, which sends them elsewhere")


@pytest.mark.parametrize(
    "labels",
    [
        router("web", service="other@file"),
        router("web", rule="Host(`192.0.2.1`)"),
        router("web", rule="Host(`my_site.test`)"),
        router("web", "PathPrefix(`/a/..`)"),
        router("web", "PathPrefix(`/a b`)"),
        [ROUTER, "services.second.loadbalancer.server.port=81"],
        [ROUTER, "services.web.middlewares=m"],
        [ROUTER, "services.web.loadbalancer.server.url=http://b.test"],
    ],
)
def test_an_address_or_a_backend_that_a_route_cannot_have_is_refused(labels):
    found = suggested(*labels)
    assert (found.routes, found.is_complete, len(found.notes)) == ([], False, 1)


@pytest.mark.parametrize(
    ("keys", "routes"), [({"expose": [81]}, ["a.test:81"]), ({"expose": [81, 82]}, []), ({"ports": ["22:22"]}, [])]
)
def test_without_a_label_the_port_is_the_only_exposed_one(keys, routes):
    assert suggested(web={"image": "app", "labels": [f"traefik.http.{ROUTER}"]} | keys).routes == routes


def test_a_route_that_conflicts_with_another_services_is_refused():
    other = {"image": "app", "x-swarmpy": {"routes": ["a.test/api:80,tls=internal"]}}
    assert "one TLS setting for all paths" in suggested(ROUTER, other=other).notes[0]


def test_a_published_port_beside_a_restriction_is_named():
    web = labeled(*DEFINED, *router("web", middlewares="lan")) | {"ports": ["8080:80"]}
    assert suggested(web=web).notes == ["port 80 is open to all: remove it or give it `x-allow`"]


@pytest.mark.parametrize(("labels", "routes"), [([], []), (["traefik.enable=true"], ["a.test:80"])])
def test_a_service_that_traefik_does_not_expose_gets_no_route(labels, routes):
    web = labeled(ROUTER)
    proxy = {"image": "traefik", "environment": {"TRAEFIK_PROVIDERS_DOCKER_EXPOSEDBYDEFAULT": "false"}}
    assert suggested(web=web | {"labels": [*web["labels"], *labels]}, proxy=proxy).routes == routes


@pytest.mark.parametrize(
    ("condition", "routes"),
    [("", ["a.test:80"]), ("&& ClientIP(`10.0.0.0/8`)", []), ("&& PathPrefix(`/hook`)", ["a.test/hook:80"])],
)
def test_a_router_that_only_redirects_to_https_opens_nothing(condition, routes):
    plain = "routers.http.rule=Host(`a.test`)", "routers.http.entrypoints=web", "routers.http.middlewares=m"
    secure = f"{ROUTER} {condition}", "routers.web.entrypoints=websecure", "routers.web.middlewares=m"
    assert suggested(*plain, *secure, "middlewares.m.redirectscheme.scheme=https").routes == routes


@pytest.mark.parametrize("order", [1, -1])
def test_of_two_routers_for_one_address_the_restricted_one_is_suggested(order):
    plain = router("http", middlewares="zip")
    secure = [ROUTER, "routers.web.tls=true", "routers.web.middlewares=m", "middlewares.m.basicauth.usersfile=/users"]
    assert suggested(*[*plain, *secure][::order], "middlewares.zip.compress=true").routes == ["a.test:80,basic-auth=m"]


ADMIN = "routers.admin.rule=Host(`a.test`) && PathPrefix(`/admin`)", "routers.admin.middlewares=m"
PASSWORD = "routers.admin.middlewares=m", "middlewares.m.basicauth.users=a:b"


@pytest.mark.parametrize(
    "labels",
    [
        ADMIN,
        (ADMIN[0], "routers.admin.middlewares=m@file", "middlewares.m.compress=true"),
        (ADMIN[0], "routers.admin.middlewares[0]=m@file"),
        (*ADMIN, "middlewares.m.basicauth.users=a:b", "middlewares.m.basicauth.headerField=X-WebAuth-User"),
        (*ADMIN, "middlewares.m.digestauth.users=a:b:c"),
        (*ADMIN, "middlewares.m.plugin.crowdsec.enabled=true"),
        (*ADMIN, "middlewares.m.replacepath.path=/404"),
        (*ADMIN, "middlewares.m.forwardauth.address=https://auth.example.com/verify"),
        (*ADMIN, "middlewares.m.ipallowlist.sourcerange=10.0.0.0/8,office"),
        (*ADMIN, "middlewares.m.ipallowlist.sourcerange="),
        (*ADMIN, "middlewares.m.ipallowlist.sourcerange=::1", "middlewares.m.ipwhitelist.sourcerange=::2"),
        (ADMIN[0], "routers.admin.tls.options=mtls@file"),
        (ADMIN[0], "routers.admin.entrypoints=internal"),
        (ADMIN[0], "routers.admin.entrypoints=office"),
        (ADMIN[0], "routers.admin.service=noop@internal"),
        ("routers.admin.rule=Host(`a.test`) && Path(`/wp-login.php`)", *PASSWORD),
        ("routers.admin.rule=PathPrefix(`/admin`)", *PASSWORD),
    ],
)
@pytest.mark.parametrize("is_elsewhere", [False, True])
def test_a_restriction_that_cannot_be_translated_keeps_the_whole_host_closed(labels, is_elsewhere):
    found = suggested(ROUTER, admin=labeled(*labels)) if is_elsewhere else suggested(ROUTER, *labels)
    assert (found.routes, found.is_complete) == ([], False)
    assert found.notes[-1].startswith("no route is suggested for a.test: ")


@pytest.mark.parametrize(
    "flag",
    ["http.middlewares=sso@file", "http.middlewares=zip, sso@file", "address=10.0.0.1:443", "http.tls.options=a"],
)
def test_an_entry_point_may_restrict_its_routers(flag):
    proxy = labeled(*DEFINED) | {"command": [f"--entryPoints.secure.{flag}"]}
    assert suggested(ROUTER, "routers.web.entrypoints=secure", proxy=proxy).routes == []
    assert suggested(ROUTER, "routers.web.entrypoints=web", proxy=proxy).routes == ["a.test:80"]


def test_the_hint_gives_the_routes_of_other_hosts_and_the_reason():
    [hint] = route_suggestions(converted({"web": labeled(*ADMIN, "routers.b.rule=Host(`b.test`)")}))
    assert hint == (
        "services.web can have some of its routes (a route redirects HTTP to HTTPS with 308, and does not normalize "
        'paths): x-swarmpy: {routes: ["b.test:80"]}; no route is suggested for '
        "a.test: its middleware m is defined elsewhere, and may restrict access"
    )


CADDY = {"caddy": "a.test", "caddy.reverse_proxy": "{{upstreams 80}}"}


@pytest.mark.parametrize(
    ("proxy", "site", "routes"),
    [
        ({"image": "caddy-docker-proxy"}, {"labels": CADDY | {"caddy.encode": "gzip"}}, ("a.test:80",)),
        ({"image": "caddy-docker-proxy"}, {"labels": CADDY | {"caddy.basicauth.bob": "hash"}}, ()),
        ({"image": "nginx-proxy"}, {"environment": ["VIRTUAL_HOST=a.test", "NETWORK_ACCESS=internal"]}, ()),
        (
            {"image": "nginx-proxy", "volumes": [*SOCKET, "/srv/passwords:/etc/nginx/htpasswd"]},
            {"environment": ["VIRTUAL_HOST=a.test"]},
            (),
        ),
        ({"image": "traefik"}, labeled(ROUTER, *ADMIN), ()),
    ],
)
def test_the_advice_to_replace_a_proxy_opens_no_site(proxy, site, routes):
    services = converted({"proxy": {"volumes": SOCKET} | proxy, "web": {"image": "app"} | site})
    [found] = discovering_proxies([service.spec for service in services])
    assert [backend.routes for backend in found.backends] == [routes]


def test_a_suggested_line_survives_interpolation():
    assert route_list(['a.test:80,"response-header=A:$b,c"']) == (
        'x-swarmpy: {routes: ["a.test:80,\\"response-header=A:$$b,c\\""]}'
    )

"""The translation of Traefik's middlewares. No suggestion admits more clients than the labels do."""

import json
from pathlib import Path

import pytest

from swarmpy.compose.convert import convert
from swarmpy.compose.discovery import discovering_proxies
from swarmpy.compose.files.tree import parse
from swarmpy.compose.traefik import route_list, route_suggestions, suggest

ROUTER = "routers.web.rule=Host(`a.test`)"
SOCKET = ["/var/run/docker.sock:/var/run/docker.sock"]


def converted(services, more=""):
    text = json.dumps({"services": services, "secrets": {"m": {"content": "x"}}}).replace('"MORE": 0', more)
    return convert(parse(text, "compose.yaml"), "s", directory=Path(), environ={}).services


def labeled(*labels):
    return {"image": "app", "labels": [f"traefik.http.{label}" for label in labels]}


def suggested(*labels, **others):
    specs = [service.spec for service in converted({"web": labeled(*labels), **others})]
    return suggest(specs, {"s_web": "80"})["s_web"]


def with_middleware(*settings):
    return suggested(ROUTER, "routers.web.middlewares=m@docker", *(f"middlewares.m.{text}" for text in settings))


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
        (["ratelimit.average=100", "ratelimit.burst=50"], ",rate-limit=100/s"),
        (["ratelimit.average=10", "ratelimit.burst=50"], ",rate-limit=600/m"),
        (["ratelimit.average=6", "ratelimit.period=1m"], ",rate-limit=6/m"),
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
        (
            [r"redirectregex.regex=^https?://a\.test/(.*)", "redirectregex.replacement=https://b.test/${1}"],
            ",redirect=/* https://b.test/*",
        ),
        (
            [
                "redirectregex.regex=https://(.*)/.well-known/(?:card|cal)dav$",
                "redirectregex.replacement=https://${1}/remote.php/dav",
                "redirectregex.permanent=true",
            ],
            ",redirect=/.well-known/carddav /remote.php/dav 301,redirect=/.well-known/caldav /remote.php/dav 301",
        ),
        (["redirectregex.regex=^https://a.test/?$", "redirectregex.replacement=https://a.test/ui"], ",redirect=/ /ui"),
    ],
)
def test_a_middleware_becomes_options_that_a_stack_file_accepts(settings, options):
    found = with_middleware(*settings)
    assert (found.routes, found.is_complete) == ([f"a.test:80{options}"], True)
    [service] = converted({"web": {"image": "app", "MORE": 0}}, route_list(found.routes))
    assert [route.host for route in service.spec.routes] == ["a.test"]


@pytest.mark.parametrize(
    "settings",
    [
        ["retry.attempts=3"],
        ["headers.accessControlAllowOriginList=*"],
        ["headers.customRequestHeaders.Host=b.test"],
        ["stripprefix.prefixes=/other"],
        ["redirectregex.regex=(", "redirectregex.replacement=/"],
        ["redirectregex.regex=(.*)", "redirectregex.replacement=/$2"],
        ["redirectregex.regex=(.*)", "redirectregex.replacement=/$name"],
        ["ratelimit.average=many"],
    ],
)
def test_a_harmless_middleware_without_an_equivalent_is_named(settings):
    found = with_middleware(*settings)
    assert found.routes == ["a.test:80"] and found.notes[0].startswith("middleware m (")


def test_a_chain_may_use_middlewares_of_other_services_and_itself():
    chain = labeled("middlewares.all.chain.middlewares=all,lan,strip", "middlewares.lan.ipallowlist.sourcerange=::1")
    labels = "routers.web.rule=Host(`a.test`) && PathPrefix(`/api`)", "middlewares.strip.stripprefix.prefixes=/api/"
    found = suggested(*labels, "routers.web.middlewares=all", proxy=chain)
    assert found.routes == ["a.test/api:80,strip-prefix,allow=::1/128"]
    assert found.notes == ["the route restricts /api and /api/*, but not a path such as /api.php"]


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
    plain = ["routers.http.rule=Host(`a.test`)", "routers.http.middlewares=zip", "middlewares.zip.compress=true"]
    secure = [ROUTER, "routers.web.middlewares=m", "middlewares.m.basicauth.usersfile=/users"]
    assert suggested(*[*plain, *secure][::order]).routes == ["a.test:80,basic-auth=m"]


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
        (ADMIN[0], "routers.admin.service=noop@internal"),
        ("routers.admin.rule=Host(`a.test`) && Path(`/wp-login.php`)", *PASSWORD),
        ("routers.admin.rule=PathPrefix(`/admin`)", *PASSWORD),
    ],
)
@pytest.mark.parametrize("is_elsewhere", [False, True])
def test_a_restriction_that_cannot_be_translated_keeps_the_whole_host_closed(labels, is_elsewhere):
    found = suggested(ROUTER, admin=labeled(*labels)) if is_elsewhere else suggested(ROUTER, *labels)
    assert (found.routes, found.is_complete) == ([], False)
    assert found.notes[0].startswith("no route is suggested for a.test: ")


@pytest.mark.parametrize("flag", ["http.middlewares=sso@file", "address=10.0.0.1:443"])
def test_an_entry_point_may_restrict_its_routers(flag):
    proxy = {"image": "traefik", "command": [f"--entryPoints.secure.{flag}"]}
    assert suggested(ROUTER, "routers.web.entrypoints=secure", proxy=proxy).routes == []
    assert suggested(ROUTER, "routers.web.entrypoints=web", proxy=proxy).routes == ["a.test:80"]


def test_the_hint_gives_the_routes_of_other_hosts_and_the_reason():
    [hint] = route_suggestions(converted({"web": labeled(*ADMIN, "routers.b.rule=Host(`b.test`)")}))
    assert hint == (
        'services.web can have some of its routes: x-swarmpy: {routes: ["b.test:PORT"]}; no route is suggested for '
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

"""The syntax and the limits of route options, in flags and in stack files."""

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.compose.configs_secrets import load_data
from swarmpy.compose.convert import convert
from swarmpy.compose.diff.diff import diff_specs, replaces_tasks
from swarmpy.compose.files.tree import parse
from swarmpy.errors import SwarmError
from swarmpy.model.networking.route import RouteSpec
from swarmpy.parsing.routes import format_route, merge_routes, parse_route, summarize_options

SHORT = (
    'a:80,tls=acme,compress,request-header=Authorization:,"response-header=Cache-Control:no-cache, private",'
    "redirect=/old/* https://b.test/* 301,rate-limit=10/m,error-page=s_page,forward-auth=s_login:4180/check?a=b,"
    "auth-header=X-User"
)
LONG = {
    "request_headers": {"Authorization": None},
    "response_headers": {"Cache-Control": "no-cache, private"},
    "compress": True,
    "redirects": ["/old/* https://b.test/* 301"],
    "rate_limit": "10/m",
    "error_page": "page",
    "forward_auth": "login:4180/check?a=b",
    "auth_headers": ["X-User"],
}


def stack(page="Sorry", **options):
    services = {
        "web": {"image": "app", "x-swarmpy": {"routes": [{"host": "a", "port": 80, **options}]}},
        "login": {"image": "login", "expose": [4180]},
    }
    text = json.dumps({"services": services, "configs": {"page": {"content": page}}})
    return convert(parse(text, "compose.yaml"), "s", directory=Path(), environ={})


def web(**options):
    return next(service.spec for service in stack(**options).services if service.short == "web")


def test_both_syntaxes_agree():
    (route,) = web(**LONG).routes
    assert (format_route(route), RouteSpec(**parse_route(SHORT))) == (SHORT, route)
    assert summarize_options(route)[-3:] == ["1 request header", "1 response header", "1 redirect"]


@given(st.text(st.characters(min_codepoint=32, max_codepoint=126)).map(str.strip))
def test_any_header_value_survives_the_flag_syntax(value):
    route = RouteSpec("a", 80, response_headers=(f"X-A={value}",), compress=True, error_page="page")
    assert RouteSpec(**parse_route(format_route(route))) == route


def test_an_empty_value_clears_an_option():
    cleared = "a:80,compress=false,request-header=,response-header=,redirect=,rate-limit=,error-page=,forward-auth="
    assert merge_routes(web(**LONG).routes, [parse_route(cleared)]) == (RouteSpec("a", 80),)


def test_a_comma_outside_quotes_is_explained():
    with pytest.raises(SwarmError, match="put that option in double quotes"):
        parse_route("a:80,response-header=Cache-Control: no-cache, private")


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"request_headers": {"X-A": "b\r\nX-Admin: 1"}}, "one line of printable ASCII"),
        ({"request_headers": {"X A": "b"}}, "not a header name"),
        ({"request_headers": {"X-A:b": None}}, "put a space after the colon"),
        ({"request_headers": ["X-A"]}, "needs a colon"),
        ({"request_headers": {"Host": "b"}}, "cannot be changed"),
        ({"request_headers": {"X_Real.IP": "b"}}, "routes set it themselves"),
        ({"response_headers": {"Content-Length": None}}, "cannot be changed"),
        ({"response_headers": {"X-A": "b", "x-a": "c"}}, "listed twice"),
        ({"response_headers": {"X-A": "b" * 3069}}, "the maximum is 3072"),
        ({"response_headers": {f"X-{number}": "b" for number in range(33)}}, "the maximum is 32"),
        ({"response_headers": {"Strict-Transport-Security": "max-age=1"}, "hsts": True}, "remove one"),
        ({"redirects": "/old"}, "use FROM TO"),
        ({"redirects": "/old/*.html /new"}, "is not a path"),
        ({"redirects": "/old?a=b /new"}, "is not a path"),
        ({"redirects": "/old /new", "path": "/api"}, "start it with /api"),
        ({"redirects": "/old //evil.test"}, "not a redirect's target"),
        ({"redirects": "/old javascript:alert(1)"}, "not a redirect's target"),
        ({"redirects": "/old/* https://b.test*"}, "not a redirect's target"),
        ({"redirects": "/old /new/*"}, "only if the source does too"),
        ({"redirects": "/old /new 200"}, "not a redirect's status"),
        ({"redirects": ["/old /a", "/old /b"]}, "redirected twice"),
        ({"redirects": "/* /app/*"}, "never ends"),
        ({"redirects": ["/a https://a/b", "/b/* /a"]}, "never ends"),
        ({"redirects": [f"/{number} /new" for number in range(101)]}, "the maximum is 100"),
        ({"rate_limit": "10"}, "per second, minute or hour"),
        ({"rate_limit": "0/s"}, "out of range"),
        ({"error_page": "pag"}, 'config "pag" is not declared.*did you mean page'),
        ({"forward_auth": ""}, "forward_auth is empty"),
        ({"forward_auth": "https://login.test/check"}, "a service of the swarm"),
        ({"forward_auth": "login:4180/a b"}, "not a URL's path"),
        ({"forward_auth": "login:80"}, r"give it `expose: \[80\]`"),
        ({"forward_auth": "login:4180", "auth_headers": "X-Forwarded-For"}, "routes set it themselves"),
        ({"auth_headers": "X-User"}, "need forward auth"),
    ],
)
def test_bad_input_is_refused_with_its_key(options, words):
    with pytest.raises(SwarmError, match=f"compose.yaml.*services.web.x-swarmpy.routes.*{words}"):
        stack(**options)


def test_redirects_that_end_are_accepted():
    assert web(redirects=["/ /app/", "/app/old/* /app/*", "/x /app/old/x", "/out/* https://b.test/out/*"]).routes


def test_a_page_is_checked_before_the_deploy():
    converted = stack(page="x" * 10241, error_page="page")
    with pytest.raises(SwarmError, match=r"configs\.page\.content.*at most 10,240 bytes"):
        load_data(converted.data, [service.spec for service in converted.services])


def test_a_plan_replaces_no_task_and_can_hide_request_headers():
    before, after = web(), web(**LONG | {"request_headers": {"X-Key": "s3cret"}})
    (change,) = diff_specs(before, after, {}, hide_values=True)
    assert ("request-header=X-Key:<hidden>" in str(change), replaces_tasks(before, after)) == (True, False)

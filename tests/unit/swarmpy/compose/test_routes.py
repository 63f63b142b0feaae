"""Routes in stack files, and the suggestions for Traefik's labels."""

import json
from pathlib import Path

import pytest

from swarmpy.compose.convert import convert
from swarmpy.compose.diff.diff import diff_specs, replaces_tasks
from swarmpy.compose.files.tree import parse
from swarmpy.compose.plan import plan_deploy
from swarmpy.compose.traefik import route_suggestions
from swarmpy.errors import SwarmError
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.template import target_ports
from swarmpy.parsing.routes import format_route


def stack(labels=(), **routes):
    services = {
        name: {"image": "app", "deploy": {"labels": list(labels)}, "x-swarmpy": {"routes": own}}
        for name, own in routes.items()
    }
    text = json.dumps({"services": services, "secrets": {"own": {"content": "x"}, "pem": {"external": True}}})
    return convert(parse(text, "compose.yaml"), "s", directory=Path(), environ={})


def test_both_syntaxes_use_the_stacks_secrets():
    found = stack(web=["a.test:80,basic-auth=own", {"host": "B.test", "path": "/x/", "port": 81, "tls": "secret:pem"}])
    routes = [format_route(route) for route in found.services[0].spec.routes]
    assert routes == ["a.test:80,tls=acme,basic-auth=s_own", "b.test/x:81,tls=secret:pem"]
    assert [one.name for one in found.data] == ["s_own", "pem"]


@pytest.mark.parametrize(
    ("route", "words"),
    [
        ("a_b:80", r"routes\[0\].host: 'a_b' is not a host name"),
        ({"host": "a"}, "needs a host and a port"),
        ({"host": "a", "port": 80, "basic_auht": "own"}, "did you mean basic_auth"),
        ("a:80,tls=secret:pen", '"pen" is not declared.*did you mean pem'),
        ("a:80,allow=", "allow is empty"),
        ({"host": "a", "port": 80, "basic_auth": ""}, "basic_auth is empty"),
        ({"host": "a", "port": 80, "allow": None}, "must be a string"),
        ("taken:80", "taken is already routed to service other"),
    ],
)
def test_errors_name_the_key(route, words):
    with pytest.raises(SwarmError, match=f"compose.yaml.*services.web.x-swarmpy.*{words}"):
        stack(other=["taken:80"], web=[route])


def test_a_changed_route_is_shown_and_replaces_no_task():
    old, new = (stack(web=[route]).services[0].spec for route in ("a:80", "b:80,tls=off"))
    assert [str(one) for one in diff_specs(old, new, {})] == ["x-swarmpy.routes: a:80,tls=acme -> b:80,tls=off"]
    assert not replaces_tasks(old, new)


def test_a_route_that_moves_to_an_earlier_service_is_released_first():
    deployed = [Service(one.short, one.spec) for one in stack(a=[], b=["x:80"]).services]
    release, *rest = plan_deploy(stack(a=["x:80"], b=[]).services, deployed, prune=False)
    assert [(step.action.value, step.name) for step in (release, *rest)] == [
        ("free-ports", "s_b"),
        ("update", "s_a"),
        ("update", "s_b"),
    ]
    assert (release.spec.routes, target_ports(release.spec)) == ((), target_ports(deployed[1].spec))


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ({"a": ["x:80"], "b": []}, {"a": [], "b": ["x:80"]}, "free-ports a, update b, update a"),
        ({"old": ["x:80"], "gone": []}, {"new": ["x:80"]}, "remove gone, free-ports old, create new, remove old"),
        ({"a": ["x:80"], "b": ["y:80"]}, {"a": ["y:80"], "b": ["x:80"]}, "free-ports a, update b, update a"),
    ],
)
def test_a_service_keeps_a_route_until_the_step_that_takes_it(before, after, expected):
    deployed = [Service(one.short, one.spec) for one in stack(**before).services]
    steps = plan_deploy(stack(**after).services, deployed, prune=True)
    assert ", ".join(f"{step.action.value} {step.name[2:]}" for step in steps) == expected


PORT = "traefik.http.services.web.loadbalancer.server.port=8000"
BALANCER = "traefik.http.services.web.loadbalancer"


@pytest.mark.parametrize(
    ("rule", "more", "ending"),
    [
        ("Host(`a.test`)", [PORT], '["a.test:8000"]}'),
        ("Host(`a.test`, `b.test`)", [PORT], '["a.test:8000", "b.test:8000"]}'),
        ("Host(`a.test`)", [], "add the label traefik.http.services.NAME.loadbalancer.server.port"),
        (
            "Host(`a.test`) && PathPrefix(`/api`) || Host(`b.test`)",
            [PORT],
            '["a.test/api:8000", "b.test:8000"]}; '
            "a path matches whole segments as spelled: /api and /api/*, but not /api.php",
        ),
        ("Host(`a.test`)", [PORT, "traefik.http.routers.web.middlewares=auth"], "and may restrict access"),
        ("Host(`a.test`)", [PORT, f"{BALANCER}.sticky.cookie=true"], '["a.test:8000,sticky"]}'),
        ("Host(`a.test`)", [PORT, f"{BALANCER}.sticky.cookie=false"], '["a.test:8000"]}'),
        ("Host(`a.test`)", [PORT, f"{BALANCER}.sticky.cookie.name=x"], "sticky.cookie.name has no equivalent"),
        ("Host(`a.test`)", [PORT, f"{BALANCER}.server.scheme=https"], '["a.test:8000,scheme=https"]}'),
        ("Host(`a.test`) && ClientIP(`10.0.0.0/8`)", [PORT], "no route can express the rule of router web"),
        ("Host(`a.test`)", ["traefik.http.routers.web.service=api@internal"], "one port of these containers"),
        ("Host(`a.test`)", ["traefik.enable=false"], None),
    ],
)
def test_traefik_rules_are_suggested_if_a_route_can_express_them(rule, more, ending):
    hints = list(route_suggestions(stack([f"traefik.http.routers.web.rule={rule}", *more], web=[]).services))
    assert [hint.endswith(ending) for hint in hints] == ([True] if ending else [])

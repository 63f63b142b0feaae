"""The flags for routes and their settings, and the validation of what they produce."""

import shlex

import click
import pytest
from msgspec.structs import replace

from swarmpy.cli.flags.field_mapping import flag_for_field
from swarmpy.cli.flags.values import FlagValues
from swarmpy.cli.service.flags import UPDATE_FLAGS
from swarmpy.cli.service.spec_builder import update_spec
from swarmpy.cli.service.update import update
from swarmpy.cli.swarm import group
from swarmpy.cli.swarm.edge_flags import EDGE_FLAGS, apply_edge_flags
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.route import DEFAULT_EDGE, EdgeSpec, RouteSpec
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceSpec, TaskSpec
from swarmpy.model.validate import validate_cluster_spec, validate_service
from swarmpy.model.workload.template import target_ports
from swarmpy.parsing.routes import format_route

WEB = ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="web")))


def updated(*lines):
    spec = WEB
    for line in lines:
        values = update.make_context("update", [*shlex.split(line), "web"]).params
        spec = update_spec(spec, FlagValues(values, UPDATE_FLAGS), {})
    return spec


def edge_from(line, edge=DEFAULT_EDGE):
    values = group.update.make_context("update", shlex.split(line)).params
    return apply_edge_flags(edge, FlagValues(values, EDGE_FLAGS))


@pytest.mark.parametrize(
    ("text", "stored"),
    [
        ("Shop.Example.COM.:80", "shop.example.com:80,tls=acme"),
        ("Bücher.example/api/:80", "xn--bcher-kva.example/api:80,tls=acme"),
        ("straße.example:80", "xn--strae-oqa.example:80,tls=acme"),
        ("*.bücher.example:80,tls=secret:wild", "*.xn--bcher-kva.example:80,tls=secret:wild"),
        ("a.test:80,allow=192.0.2.7,allow=FD00::/8", "a.test:80,tls=acme,allow=192.0.2.7/32,allow=fd00::/8"),
        ("a.test:80,hsts,strip-prefix,tls=internal", "a.test:80,tls=internal,strip-prefix,hsts=8760h0m0s"),
        ("a.test:80,http2=0,scheme=https,sticky", "a.test:80,tls=acme,sticky,scheme=https,http2=false"),
    ],
)
def test_routes_are_normalized(text, stored):
    spec = updated(f"--route-add {text}")
    assert ([format_route(route) for route in spec.routes], validate_service(spec)) == ([stored], [])
    assert updated(f"--route-add {stored}") == spec


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        (["--route-add a:1,basic-auth=x", "--route-add a:2,maintenance"], "a:2,tls=acme,basic-auth=x,maintenance"),
        (["--route-add a:1,basic-auth=x,allow=::1", "--route-add a:1,basic-auth=,allow="], "a:1,tls=acme"),
        (["--route-add a:1,sticky,scheme=https", "--route-add a:1,scheme=http"], "a:1,tls=acme,sticky"),
        (["--route-add a:1,hsts", "--route-rm a --route-add a:1"], "a:1,tls=acme"),
        (["--route-add a:1 --route-add a/b:1", "--route-rm A/b:1"], "a:1,tls=acme"),
        (["--route-add a:1 --route-add b:1", "--tls off"], "a:1,tls=off b:1,tls=off"),
        (["--route-add a:1", "--route-add b:1 --tls off"], "a:1,tls=acme b:1,tls=off"),
        (["--route-add a:1,tls=internal --tls off"], "a:1,tls=internal"),
        (["--route-add a:1,tls=off", "--route-add a/b:1"], "a:1,tls=off a/b:1,tls=off"),
        (["--route-add a:1", "--route-add a/b:1,tls=off"], "a:1,tls=off a/b:1,tls=off"),
    ],
)
def test_updates_change_only_what_they_name(lines, expected):
    assert " ".join(map(format_route, updated(*lines).routes)) == expected


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("--route-add a.test", r"use HOST\[/PATH\]:PORT"),
        ("--route-add https://a.test:80", "must not include a scheme"),
        ("--route-add ☃.test:80", "not a valid international host name"),
        ("--route-add a:80,tsl=off", 'unknown route option "tsl"'),
        ("--route-add a:80,basic-auth", "needs a value"),
        ("--route-add a:80,tls=off,tls=acme", "takes one value"),
        ("--route-add a:80,allow=10.0.0.1/8", "not an address or a network"),
        ("--route-add a:80 --tls secret", "use acme, internal, secret:NAME or off"),
        ("--route-rm a.test/b", "has no route a.test/b"),
        ("--tls off", "the service has none"),
    ],
)
def test_syntax_errors(line, words):
    with pytest.raises(click.UsageError, match=words):
        updated(line)


@pytest.mark.parametrize(
    ("line", "words"),
    [
        *((f"--route-add '{host}:80'", "not a host name") for host in ("a_b", "-a", "a..b", "a b", "a\n", "a.*.b")),
        (f"--route-add {'a' * 64}.test:80", "not a host name"),
        (f"--route-add {'a.' * 127}a:80", "the maximum is 253"),
        ("--route-add 192.0.2.1:80", "is an IP address"),
        ("--route-add *.com:80,tls=off", "too broad"),
        ("--route-add *.a.test:80,tls=off,redirect-from=b", "cannot have a wildcard"),
        *((f"--route-add 'a{path}:80'", "not a path prefix") for path in ("/a b", "/a//b", "/..", "/%2f", "/a;b")),
        (f"--route-add a/{'b' * 200}:80", "the maximum is 200"),
        ("--route-add a:0", "0 is not a port"),
        ("--route-add 'a:80,allow=fe80::%a b/64'", "is not a network"),
        ("--route-add a:80,timeout=25h", "use 1s to 24h"),
        ("--route-add a:80,redirect-from=a", "the route's own host"),
        ("--route-add a:80 --route-add a/:81", "already routed to this service"),
        ("--route-add a:80,tls=off --route-add a/b:80,tls=acme", "one TLS setting"),
        ("--route-add a:80,redirect-from=b --route-add b/c:80", "b is already redirected to a"),
        ("--route-add b/c:80 --route-add a:80,redirect-from=b", "b cannot be redirected"),
        ("--route-add a:80 --publish-add 8080:80,proxy-protocol=v2", "PROXY protocol"),
    ],
)
def test_invalid_routes(line, words):
    (problem,) = validate_service(updated(line))
    assert words in problem.message


def test_specs_from_programs_are_limited_and_must_be_normalized():
    for routes, words in [((RouteSpec("Bücher.test", 80),), "xn--"), ((RouteSpec("a", 80),) * 1001, "maximum is 1000")]:
        (problem,) = validate_service(replace(WEB, routes=routes))
        assert words in problem.message


def test_a_routes_port_is_a_target_port_that_probes_can_use():
    spec = updated("--route-add a:8000 --route-add b:8000 --ready-http /up")
    assert (spec.task.container.readiness.test, validate_service(spec)) == (("HTTP", ":8000/up"), [])
    assert target_ports(spec) == target_ports(updated("--expose-add 8000"))


def test_settings_are_set_kept_and_cleared():
    edge = edge_from("--acme-email a@b.test --route-http-port 8080 --route-trusted-proxy 10.0.0.1 --route-access-log")
    assert edge == EdgeSpec(http_port=8080, trusted_proxies=("10.0.0.1/32",), access_log=True, acme_email="a@b.test")
    assert edge_from("--acme-email '' --route-trusted-proxy ''", edge) == EdgeSpec(http_port=8080, access_log=True)


@pytest.mark.parametrize(
    "line",
    [
        "--acme-email ops",
        "--acme-directory http://ca.test/dir",
        "--acme-directory https://user:password@ca.test/dir",
        f"--acme-ca-file {__file__}",
        "--acme-eab-kid 1",
        "--route-https-port 80",
        "--route-constraint edge",
        "--route-constraint service==web",
    ],
)
def test_invalid_settings_are_reported_at_their_flag(line):
    (problem,) = validate_cluster_spec(ClusterSpec(edge=edge_from(line)))
    assert f"--{flag_for_field(problem.path, [flag.name for flag in EDGE_FLAGS])}" == line.split()[0]

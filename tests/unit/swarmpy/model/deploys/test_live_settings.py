"""The merge of live settings into earlier specs, and the restrictions that an undo keeps."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.model.deploys.live_settings import apply_live_change
from swarmpy.model.deploys.restrictions import RESTRICTIONS, keep_restrictions
from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.spec.rollout import RolloutPolicy, UpdateHook
from swarmpy.model.spec.service_spec import ContainerSpec, EndpointSpec, PortSpec, ServiceSpec, TaskSpec, UpdateConfig
from swarmpy.model.validate import validate_service
from tests.support.sampling import min_examples

SHOP = RouteSpec("shop.example", 80, tls=TlsMode.INTERNAL)


def spec(image="app:1", *routes, ports=(), **fields):
    task = TaskSpec(container=ContainerSpec(image=image))
    return ServiceSpec(name="web", task=task, routes=routes, endpoint=EndpointSpec(ports=ports), **fields)


def test_every_route_option_is_known_to_restrict_requests_or_not():
    address, https = {"host", "path", "port", "backend_tls", "redirect_from"}, {"tls", "tls_secret"}
    unrestricted = {"strip_prefix", "keep_redirects", "timeout_s", "sticky", "http2", "prefers_http2"}
    unrestricted |= {"request_headers", "response_headers", "compress", "redirects", "rate_limit"}
    unrestricted |= {"error_page", "maintenance_page"}
    assert set(RouteSpec.__struct_fields__) == {*RESTRICTIONS, "auth_headers", *address, *https, *unrestricted}


def test_only_the_changed_labels_and_policy_fields_are_applied():
    earlier = spec(labels={"v": "1", "old": "x"}, update=UpdateConfig(parallelism=1))
    old = spec("app:2", labels={"v": "2", "old": "x"}, update=UpdateConfig(parallelism=3))
    new = spec("app:2", labels={"v": "2", "team": "a"}, update=UpdateConfig(parallelism=3, delay_s=9.0))
    expected = spec(labels={"v": "1", "team": "a"}, update=UpdateConfig(parallelism=1, delay_s=9.0))
    assert apply_live_change(old, new, earlier) == expected


def test_a_change_that_comes_with_a_task_or_a_hook_is_not_applied():
    old, hook = spec("app:2"), RolloutPolicy(before_update=UpdateHook(("migrate",)))
    assert apply_live_change(old, spec("app:3", SHOP), spec()) == spec()
    assert apply_live_change(old, replace(old, release=hook), spec()) == spec()


def test_an_earlier_version_keeps_its_target_ports():
    old = spec("app:2", replace(SHOP, port=90), RouteSpec("new.example", 91))
    new = spec("app:2", replace(SHOP, port=92, timeout_s=5.0), RouteSpec("new.example", 91, timeout_s=5.0))
    assert apply_live_change(old, new, spec("app:1", SHOP)) == spec("app:1", replace(SHOP, timeout_s=5.0))


def test_an_earlier_version_keeps_the_scheme_of_its_ports():
    secure, added = replace(SHOP, port=443, backend_tls=True), replace(SHOP, host="new.example")
    assert apply_live_change(spec("app:2", SHOP), spec("app:2", secure), spec("app:1", SHOP)) == spec("app:1", SHOP)
    new = spec("app:2", secure, replace(secure, host=added.host))
    assert apply_live_change(spec("app:2", secure), new, spec("app:1", SHOP)) == spec("app:1", SHOP, added)


def test_a_setting_that_the_earlier_version_cannot_have_is_left_out():
    earlier = spec(ports=(PortSpec(target=80, published=80, mode=PublishMode.HOST),))
    new = spec("app:2", labels={"a": "b"}, release=RolloutPolicy(canary_tasks=1))
    assert apply_live_change(spec("app:2"), new, earlier) == replace(earlier, labels={"a": "b"})


@pytest.mark.parametrize(
    ("present", "restored", "kept"),
    [
        (("10.0.0.0/24",), ("10.0.0.0/8",), ("10.0.0.0/24",)),
        (("10.0.0.0/8",), ("10.0.0.0/24",), ("10.0.0.0/24",)),
        (("10.0.0.0/8",), ("::a00:0/120",), ("10.0.0.0/8",)),
        ((), ("10.0.0.0/24",), ("10.0.0.0/24",)),
    ],
)
def test_the_narrower_address_list_wins(present, restored, kept):
    specs = (spec("app:1", replace(SHOP, allow=allow)) for allow in (present, restored))
    assert keep_restrictions(*specs).routes[0].allow == kept


@st.composite
def routed_specs(draw):
    routes = []
    for host in draw(st.sets(st.sampled_from(["a.example.com", "*.example.com"]))):
        tls = draw(st.sampled_from([TlsMode.INTERNAL, TlsMode.OFF]))
        for path in draw(st.sets(st.sampled_from(["/", "/admin", "/admin/x"]), min_size=1)):
            allow, password = draw(st.sampled_from([(), ("10.0.0.0/8",)])), draw(st.sampled_from(["", "users"]))
            routes.append(RouteSpec(host, 80, path, tls, allow=allow, basic_auth=password))
    return spec("app:1", *routes)


def serving(routes, host, path):
    of_host = [one for one in routes if one.host == host] or [one for one in routes if one.host.startswith("*")]
    return max((one for one in of_host if one.covers(path)), key=lambda one: len(one.path), default=None)


@pytest.mark.slow
@given(routed_specs(), routed_specs())
@min_examples(200)
def test_no_undo_serves_a_request_that_is_refused_now(present, earlier):
    restored = keep_restrictions(present, earlier)
    assert not validate_service(restored)
    for host in ("a.example.com", "b.example.com"):
        for path in ("/", "/admin", "/admin/x"):
            now, then = serving(present.routes, host, path), serving(restored.routes, host, path)
            assert then or not serving(earlier.routes, host, path)
            if now and then:
                assert (then.allow or not now.allow) and (then.basic_auth or not now.basic_auth)
                assert then.tls is not TlsMode.OFF or now.tls is TlsMode.OFF

"""Routes become maps, servers and commands, and no user's text can become anything else."""

import errno
from ipaddress import IPv4Network, ip_address, ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model.networking.endpoints import Backend, HostPort
from swarmpy.model.networking.route import EdgeSpec, RouteSpec
from swarmpy.worker.edge.config import MAX_ROUTES, Listener
from swarmpy.worker.edge.maps import build_table, hex_prefixes
from swarmpy.worker.edge.plan import (
    HaproxyContents,
    Server,
    Source,
    desired_contents,
    plan_commands,
    with_removed_routes,
)
from swarmpy.worker.edge.process import choose_listeners, describe_bind_error
from swarmpy.worker.edge.runtime_api import MAX_REQUEST_BYTES, ServerStats, format_command, join_commands
from swarmpy.worker.edge.state import EdgeState, Route
from swarmpy.worker.edge.traffic import route_counts_between, traffic_between

SOURCE = Source("192.0.2.1")


def table_of(*specs):
    return build_table(EdgeState(routes={spec.address: Route(service_id="web", spec=spec) for spec in specs}))


def contents(table, *tasks, current=None):
    backends = [Backend(task, "web", 1, "node", "10.0.0.1", (HostPort(80, 20000),)) for task in tasks]
    return desired_contents(table, lambda _: backends, current or HaproxyContents())


SHOP = RouteSpec(host="shop.test", port=80)


@pytest.mark.parametrize("text", ["a b", "a;b", "a\nb", "a\\", "#1", "<<", ""])
def test_a_word_cannot_extend_a_command(text):
    with pytest.raises(ValueError, match="not allowed"):
        format_command(("add", "map", text))


@pytest.mark.parametrize(
    "spec",
    [
        RouteSpec(host="a.test;help", port=80),
        RouteSpec(host="a.test", port=80, path="/a|b"),
        RouteSpec(host="a.test", port=80, redirect_from=("b.test\n",)),
    ],
)
def test_an_invalid_route_is_reported_and_the_others_are_served(spec):
    table = table_of(spec, SHOP)
    assert list(table.maps["hosts"]) == ["shop.test"]
    assert "cannot serve" in table.problems[0]


@given(st.ip_addresses(), st.integers(0, 128), st.integers(0, 127))
def test_hex_prefixes_match_exactly_the_addresses_of_the_network(address, length, bit):
    network = ip_network((address, length % (address.max_prefixlen + 1)), strict=False)
    other = ip_address((int(address) ^ 1 << bit % address.max_prefixlen).to_bytes(len(address.packed)))
    key = f"{2 * len(other.packed)}/{other.packed.hex().upper()}"
    assert key.startswith(tuple(hex_prefixes(str(network)))) == (other in network)


def test_a_restricted_path_is_added_before_its_parent_and_the_host_last():
    table = table_of(SHOP, RouteSpec(host="shop.test", port=80, path="/admin", basic_auth="users"))
    commands = plan_commands(HaproxyContents(), contents(table, "a"), SOURCE)
    keys = [command[3] for command in commands if command[2] in ("routes.map", "hosts.map")]
    assert keys == ["shop.test/admin/", "shop.test/", "shop.test"]


@pytest.mark.parametrize(
    ("restricted", "relaxed"),
    [({"basic_auth": "users"}, {"hsts_s": 60}), ({"allow": ("10.0.0.0/8",)}, {"allow": ("0.0.0.0/0",)})],
)
def test_a_restriction_reaches_its_new_path_before_it_leaves_the_parent(restricted, relaxed):
    old = contents(table_of(RouteSpec("shop.test", 80, **restricted)), "a")
    new = table_of(RouteSpec("shop.test", 80, **relaxed), RouteSpec("shop.test", 80, path="/admin", **restricted))
    parent = old.maps["routes"]["shop.test/"]
    keys = [command[3] for command in plan_commands(old, contents(new, "a", current=old), SOURCE) if "map" in command]
    first_change = min(index for index, key in enumerate(keys) if key.startswith(parent))
    assert keys.index("shop.test/admin/") < keys.index("shop.test") < first_change


def test_a_new_task_is_enabled_before_the_old_one_is_disabled():
    table = table_of(SHOP)
    old = contents(table, "a")
    new = contents(table, "b", current=old)
    assert [command[0] for command in plan_commands(old, new, SOURCE)] == ["add"] * 2 + ["enable"] * 2 + ["disable"] * 2
    assert list(plan_commands(new, contents(table, "b", current=new), SOURCE)) == []


def test_routes_beyond_the_limit_are_reported_and_displace_none():
    specs = [RouteSpec(host=f"r{number}.test", port=80) for number in range(MAX_ROUTES)]
    full, table = contents(table_of(*specs), "a"), table_of(SHOP, *specs)
    assert contents(table, "a", current=full).maps["slots"] == full.maps["slots"]
    assert f"at most {MAX_ROUTES} routes" in table.problems[0]
    assert max(map(len, join_commands(plan_commands(HaproxyContents(), full, SOURCE)))) <= MAX_REQUEST_BYTES


def test_a_removed_route_loses_its_slot_before_another_routes_tasks_enter_it():
    specs = [RouteSpec(host=f"r{number}.test", port=80) for number in range(MAX_ROUTES)]
    full = contents(table_of(*specs), "a")
    first, second, *_ = plan_commands(full, contents(table_of(SHOP, *specs[1:]), "a", current=full), SOURCE)
    assert first == ("del", "map", "slots.map", Route(service_id="web", spec=specs[0]).id)
    assert second[:2] == ("add", "server")


def test_a_removed_route_loses_its_slot_before_its_password():
    """A request that has just found the route looks up its options, and then its slot."""
    old = contents(table_of(RouteSpec(host="shop.test", port=80, basic_auth="users")), "a")
    maps = [
        command[2] for command in plan_commands(old, contents(table_of(), current=old), SOURCE) if command[0] == "del"
    ]
    assert maps.index("routes.map") < maps.index("slots.map") < maps.index("options.map")


def test_the_first_step_of_a_removal_only_hides_the_route():
    table = table_of(RouteSpec(host="shop.test", port=80, allow=("10.0.0.0/8",), sticky=True))
    old = contents(table, "a")
    interim = with_removed_routes(old, contents(table_of(), current=old))
    assert list(plan_commands(old, interim, SOURCE)) == [("del", "map", "hosts.map", "shop.test")]
    assert with_removed_routes(old, contents(table, "b", current=old)) is None


def test_a_removed_route_is_not_kept_in_a_slot_that_another_route_takes():
    specs = [RouteSpec(host=f"r{number}.test", port=80) for number in range(MAX_ROUTES)]
    full = contents(table_of(*specs), "a")
    interim = with_removed_routes(full, contents(table_of(SHOP, *specs[2:]), "a", current=full))
    slots = [server.slot for server, on in interim.servers.items() if on and not server.grpc]
    assert sorted(slots) == sorted(map(int, interim.maps["slots"].values())) == list(range(MAX_ROUTES))


def test_missing_ipv6_is_no_problem_but_a_privileged_port_is():
    def probe(listener):
        return errno.EAFNOSUPPORT if listener.address == "::" else errno.EACCES if listener.port < 1024 else 0

    listeners, problems = choose_listeners(("0.0.0.0", "::"), EdgeSpec(https_port=8443), [], probe)
    assert listeners == [Listener("0.0.0.0", 8443, tls=True)]
    (problem,) = (describe_bind_error(listener, error, "--route", "") for listener, error in problems.items())
    assert "run swarmpyd as root, or choose another port with `swarmpy swarm update --route-http-port`" in problem


def test_counters_that_restart_give_no_negative_traffic():
    server = Server(0, False, "route", "web", "task", "10.0.0.1", 80)
    before, now = ServerStats(responses=(0, 9, 0, 0, 0)), ServerStats(responses=(0, 2, 0, 0, 1))
    rows = traffic_between({server: before}, {server: now})
    assert [(row.task_id, row.requests, row.errors) for row in rows] == [("", 3, 1), ("task", 3, 1)]


def test_a_routes_latency_is_weighted_by_its_tasks_new_responses():
    one, two = (Server(0, False, "route", "web", task, "10.0.0.1", 80) for task in ("one", "two"))
    now = {
        one: ServerStats(responses=(0, 12, 0, 0, 0), latency_s=1.0),
        two: ServerStats(responses=(0, 0, 0, 0, 1), latency_s=5.0),
        one._replace(route_id="removed"): ServerStats(responses=(0, 7, 0, 0, 0)),
    }
    (row,) = route_counts_between({one: ServerStats(responses=(0, 9, 0, 0, 0))}, now, {"route": "shop"})
    assert (row.address, row.responses, row.latency_s) == ("shop", (0, 3, 0, 0, 1), 2.0)


@pytest.mark.parametrize("is_withdrawn", [False, True])
def test_a_routes_last_server_is_disabled_while_it_is_unresponsive(is_withdrawn):
    table = table_of(SHOP)
    backends = [] if is_withdrawn else [Backend("a", "web", 1, "node", "10.0.0.1", (HostPort(80, 20000),))]
    lost = desired_contents(table, lambda _: backends, contents(table, "a"), unresponsive={("10.0.0.1", 20000)})
    assert (set(lost.servers.values()), len(lost.maps["waiting"])) == ({False}, 1)
    assert set(contents(table, "a", current=lost).servers.values()) == {True}


def test_servers_in_the_mesh_have_no_source_that_a_switch_of_the_data_address_would_outdate() -> None:
    source, inside = (
        Source("192.0.2.1", IPv4Network("10.253.0.0/20")),
        Server(0, False, "r", "s", "t", "10.253.0.2", 80),
    )
    assert source.options_for(inside) == ()
    assert source.options_for(inside._replace(address="192.0.2.2")) == ("source", "192.0.2.1:0")


def test_a_route_counts_the_requests_that_got_no_response():
    server = Server(0, False, "route", "web", "task", "10.0.0.1", 80)
    (row,) = route_counts_between({server: ServerStats(failures=1)}, {server: ServerStats(failures=4)}, {"route": "a"})
    assert (row.responses, row.failures, row.latency_s) == ((0, 0, 0, 0, 0), 3, 0)


def test_a_former_primary_is_disabled_even_as_the_last_server():
    table = table_of(SHOP)
    current = contents(table, "old")
    assert any(desired_contents(table, lambda _: (), current).servers.values())
    assert not any(desired_contents(table, lambda _: (), current, with_primary={"web"}).servers.values())


def with_page(page):
    routes = (Route(service_id="web", spec=RouteSpec(host, 80, error_page="page"), error_page=page) for host in "abc")
    return contents(build_table(EdgeState(routes={route.spec.address: route for route in routes})), "a")


def test_a_shared_page_is_sent_once_and_exists_while_a_route_refers_to_it():
    commands = plan_commands(with_page(b"old"), with_page(b"new"), SOURCE)
    assert [command[0] for command in commands] == ["add"] * 2 + ["set"] * 6 + ["del"] * 2


def test_a_removed_route_keeps_its_page_for_the_requests_in_flight():
    old = with_page(b"old")
    assert with_removed_routes(old, contents(table_of(), current=old)).maps["options"] == old.maps["options"]

"""Tests of name resolution scoped to a task's networks."""

from __future__ import annotations

import dnslib
import msgspec
import pytest

from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.worker.dataplane.dns.scope import make_view
from swarmpy.worker.dataplane.dns.view import DnsMissReason
from swarmpy.worker.dataplane.dns.zone import ResolvedName
from tests.support.dataplane import port, service, task
from tests.support.name_resolution import DnsHarness, answer_records, dns_query, neighbour, network, service_on_networks

T1, T2, T3, D1, D2 = (f"{name:0<25}" for name in ("t1", "t2", "t3", "d1", "d2"))
UPDATE = EndpointsUpdate(
    revision=1,
    services=(
        service_on_networks(
            "web", {"net1": "10.1.0.2", "net2": "10.2.0.2"}, port("http=8080:80"), aliases={"net1": ["www", "w.x"]}
        ),
        service_on_networks("shop_db", {"net1": ""}, port("5432"), aliases={"net1": ["db"]}, stack="shop"),
        service_on_networks("shop_old", {"net1": "10.1.0.3"}, aliases={"net1": ["db"]}, stack="shop"),
        service_on_networks("secret", {"net3": "10.3.0.2"}, aliases={"net3": ["hidden", "www"]}),
        service("plain", vip=9),
    ),
    backends=(
        task(T1, "id-web", (80, 40001), slot=1),
        task(T2, "id-web", (80, 40002), slot=2, address="127.0.0.3"),
        task(D1, "id-shop_db", slot=1),
        task(D2, "id-shop_db", slot=2, address="127.0.0.3"),
        task("p1", "plain", (80, 40009)),
    ),
    networks=(network(1, "shop_default"), network(2), network(3)),
    neighbours=(
        neighbour(T1, "web", "10.1.0.11", "10.2.0.11", slot=1),
        neighbour(T2, "web", "10.1.0.12", slot=2, node="n-127.0.0.3"),
        neighbour(T3, "web", "10.1.0.13", slot=3),
        neighbour(D1, "shop_db", "10.1.0.21", slot=1),
        neighbour(D2, "shop_db", "10.1.0.22", slot=2, node="n-127.0.0.3"),
    ),
)


@pytest.fixture
def world() -> DnsHarness:
    return DnsHarness(UPDATE)


ON_NET1 = {
    "web": ["10.1.0.2"],
    "WEB": ["10.1.0.2"],
    "web.swarm": ["10.1.0.2"],
    "www": ["10.1.0.2"],
    "w.x": ["10.1.0.2"],
    "tasks.w.x": ["10.1.0.11", "10.1.0.12"],
    "tasks.web": ["10.1.0.11", "10.1.0.12"],
    "tasks.web.swarm": ["10.1.0.11", "10.1.0.12"],
    "1.web": ["10.1.0.11"],
    "3.web": ["NXDOMAIN"],  # it is stopping
    f"{T2}.web": ["10.1.0.12"],
    "shop_db": ["10.1.0.21", "10.1.0.22"],
    "db.shop": ["10.1.0.21", "10.1.0.22"],
    "2.db.shop": ["10.1.0.22"],
    "db": ["10.1.0.21", "10.1.0.22", "10.1.0.3"],  # the alias of two
    "web.shop_default": ["10.1.0.2"],
    "web.net-2": ["NXDOMAIN"],
    f"web.3.{T3}": ["10.1.0.13"],
    f"web.3.{T3}.shop_default": ["10.1.0.13"],
    "shop": ["outside"],
    "shop.swarm": ["NODATA True"],
    "secret": ["NXDOMAIN"],
    "secret.swarm": ["NXDOMAIN"],
    "tasks.secret": ["NXDOMAIN"],
    "7.secret": ["NXDOMAIN"],
    "plain": ["NXDOMAIN"],
    "hidden": ["outside"],  # an alias may be any name of the outside
    "nothing.swarm": ["NXDOMAIN"],
    "example.web": ["outside"],
    "example.com": ["outside"],
    ".": ["outside"],
}


@pytest.mark.parametrize(("name", "expected"), ON_NET1.items())
def test_task_resolves_only_names_on_its_networks(world: DnsHarness, name: str, expected: list[str]) -> None:
    assert _asked_twice(world, name, "A", "net1") == expected


ON_NONE = {
    "web.swarm": ["127.0.0.2", "127.0.0.3"],
    "web": ["127.0.0.2", "127.0.0.3"],
    "plain": ["127.0.0.2"],
    "tasks.plain.swarm": ["127.0.0.2"],
    "www": ["outside"],
    "2.plain": ["NXDOMAIN"],
    "_tcp.plain": ["NODATA True"],
    "_http._tcp.plain": ["NXDOMAIN"],
    "shop": ["outside"],
    "example.com": ["outside"],
}


@pytest.mark.parametrize("name", ["shop_db", "db.shop.swarm", "tasks.shop_db", "1.shop_db.swarm"])
def test_task_on_no_network_resolves_only_its_own_stack(world: DnsHarness, name: str) -> None:
    found = {stack: make_view(world.zone, frozenset(), stack).find(name.split(".")) for stack in ("shop", "blog", "")}
    assert isinstance(found.pop("shop"), ResolvedName)
    assert set(found.values()) == {DnsMissReason.NO_SUCH_NAME}


def test_task_on_no_network_gets_no_srv_records_for_private_ports(world: DnsHarness) -> None:
    assert _asked_twice(world, "web", "SRV") == ["NODATA True"]


@pytest.mark.parametrize(("name", "expected"), ON_NONE.items())
def test_task_on_no_network_resolves_like_a_remote_client(world: DnsHarness, name: str, expected: list[str]) -> None:
    assert _asked_twice(world, name, "A") == expected


def _asked_twice(world: DnsHarness, name: str, qtype: str, *networks: str) -> list[str]:
    """Ask for a name, and again for what has been kept."""
    answering = world.responder(*networks)
    first, again = (answer_records(answering.reply(dns_query(name, qtype))) for _ in range(2))
    assert first == again
    return first


@pytest.mark.parametrize(
    "name", ["web", "web.swarm", "tasks.web", "1.web", "db", "www", "db.shop", "shop_default.swarm"]
)
@pytest.mark.parametrize("qtype", ["AAAA", "MX", "TXT", "HTTPS"])
def test_existing_name_with_another_type_is_nodata(world: DnsHarness, name: str, qtype: str) -> None:
    expected = "NXDOMAIN" if name == "shop_default.swarm" else "NODATA True"
    assert _asked_twice(world, name, qtype, "net1") == [expected]


def test_tasks_resolve_by_hostname(world: DnsHarness) -> None:
    def rename(task_id: str, slot: int, address: str, hostname: str) -> None:
        row = neighbour(task_id, "web", address, slot=slot)
        row = msgspec.structs.replace(row, hostname=hostname)
        world.apply(EndpointsUpdate(revision=world.table.revision + 1, neighbours=(row,)))

    rename(T1, 1, "10.1.0.11", "pg-1")
    rename(T2, 2, "10.1.0.12", "db")
    rename(T3, 3, "10.1.0.13", "pg-3")
    assert _asked_twice(world, "PG-1", "A", "net1") == ["10.1.0.11"]
    assert _asked_twice(world, "pg-1.swarm", "A", "net1") == ["10.1.0.11"]
    assert _asked_twice(world, "pg-1", "AAAA", "net1") == ["NODATA True"]
    assert _asked_twice(world, "pg-1", "A", "net3") == ["outside"], "that is not the asker's network"
    assert _asked_twice(world, "pg-3", "A", "net1") == ["outside"], "it is stopping"
    assert "10.1.0.12" not in _asked_twice(world, "db", "A", "net1"), "services go before"
    rename(T1, 1, "10.1.0.11", "other")
    assert _asked_twice(world, "pg-1", "A", "net1") == ["outside"]


def test_hostname_with_a_network_resolves_to_the_address_on_that_network(world: DnsHarness) -> None:
    row = msgspec.structs.replace(neighbour(T1, "web", "10.1.0.11", "10.2.0.11", slot=1), hostname="pg-1")
    world.apply(EndpointsUpdate(revision=world.table.revision + 1, neighbours=(row,)))
    assert _asked_twice(world, "pg-1.shop_default", "A", "net1", "net2") == ["10.1.0.11"]
    assert _asked_twice(world, f"pg-1.{network(2).name}", "A", "net1", "net2") == ["10.2.0.11"]
    assert "10.2.0.11" not in _asked_twice(world, f"pg-1.{network(2).name}", "A", "net1")


@pytest.mark.parametrize("name", ["m-3", "3.web", "3.www", "3.web.swarm"])
def test_own_name_resolves_before_readiness_and_prefers_a_ready_task(world: DnsHarness, name: str) -> None:
    old, new = (
        msgspec.structs.replace(neighbour(task_id, "web", address, slot=3), hostname="m-3", is_named=True)
        for task_id, address in ((T3, "10.1.0.13"), ("t4", "10.1.0.14"))
    )
    responder = world.responder("net1")

    def resolve_after(update: EndpointsUpdate) -> list[str]:
        responder.drop(world.apply(update))
        return answer_records(responder.reply(dns_query(name)))

    assert resolve_after(EndpointsUpdate(revision=2, neighbours=(old,))) == ["10.1.0.13"]
    assert _asked_twice(world, f"{T3}.web", "A", "net1") == ["10.1.0.13"]
    assert _asked_twice(world, "tasks.web", "A", "net1") == ["10.1.0.11", "10.1.0.12"]
    assert "10.1.0.13" not in _asked_twice(world, name, "A", "net3")
    ready = task(T3, "id-web", slot=3)
    assert resolve_after(EndpointsUpdate(revision=3, backends=(ready,), neighbours=(new,))) == ["10.1.0.13"]
    starting = msgspec.structs.replace(task("t4", "id-web", slot=3), starting=True)
    assert resolve_after(EndpointsUpdate(revision=4, starting_backends=(starting,))) == ["10.1.0.13"]
    stopping = msgspec.structs.replace(old, is_named=False)
    replaced = EndpointsUpdate(revision=5, removed_backends=(T3, "t4"), neighbours=(stopping,))
    assert resolve_after(replaced) == ["10.1.0.14"]


def test_task_kept_on_a_node_that_is_down_has_only_its_own_name(world: DnsHarness) -> None:
    kept = msgspec.structs.replace(task(D2, "id-shop_db", slot=2), node_is_down=True)
    row = msgspec.structs.replace(neighbour(D2, "shop_db", "10.1.0.22", slot=2), is_named=True)
    world.apply(EndpointsUpdate(revision=2, backends=(kept,), neighbours=(row,)))
    assert _asked_twice(world, "tasks.shop_db", "A", "net1") == ["10.1.0.21"]
    assert _asked_twice(world, "2.shop_db", "A", "net1") == ["10.1.0.22"]


@pytest.mark.parametrize("name", ["shop_db", "tasks.shop_db", "db.shop", "tasks.db.shop", "shop_db.shop_default"])
@pytest.mark.parametrize("only_overlays", [False, True])
def test_task_on_an_unreachable_node_is_listed_only_for_its_peers(
    world: DnsHarness, name: str, only_overlays: bool
) -> None:
    lost = frozenset({"n-127.0.0.3"})
    world.table.set_unreachable_nodes(*((frozenset(), lost) if only_overlays else (lost,)))
    assert len(world.table.backends("id-shop_db")) == (2 if only_overlays else 1), "ports do not use the overlay"
    assert _asked_twice(world, name, "A", "net1") == ["10.1.0.21"]
    assert _asked_twice(world, "2.shop_db", "A", "net1") == ["10.1.0.22"]
    for_peer = make_view(world.zone, frozenset({"net1"}), "shop", "id-shop_db").find(name.split("."))
    assert for_peer.addresses == ("10.1.0.21", "10.1.0.22")


def test_service_on_two_networks_resolves_to_vip_with_more_tasks(world: DnsHarness) -> None:
    assert _asked_twice(world, "web", "A", "net1", "net2") == ["10.1.0.2"]
    assert _asked_twice(world, "web.net-2", "A", "net1", "net2") == ["10.2.0.2"]
    assert _asked_twice(world, "tasks.web", "A", "net2") == ["10.2.0.11"]


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("10.1.0.11", [f"web.1.{T1}.shop_default."]),
        ("10.1.0.13", [f"web.3.{T3}.shop_default."]),
        ("10.1.0.2", ["web.shop_default."]),
        ("10.1.0.99", ["NXDOMAIN"]),
        ("10.2.0.11", ["outside"]),
        ("10.3.0.2", ["outside"]),
        ("8.8.8.8", ["outside"]),
    ],
)
def test_reverse_lookup(world: DnsHarness, address: str, expected: list[str]) -> None:
    reverse = ".".join(reversed(address.split("."))) + ".in-addr.arpa"
    assert _asked_twice(world, reverse, "PTR", "net1") == expected


def test_srv_records_use_target_ports(world: DnsHarness) -> None:
    answer = world.responder("net1").reply(dns_query("_http._tcp.web", "SRV"))
    assert isinstance(answer, bytes)
    parsed = dnslib.DNSRecord.parse(answer)
    assert sorted(str(rr.rdata) for rr in parsed.rr) == ["0 0 80 1.web.swarm.", "0 0 80 2.web.swarm."]
    assert {str(rr.rname): str(rr.rdata) for rr in parsed.ar} == {
        "1.web.swarm.": "10.1.0.11",
        "2.web.swarm.": "10.1.0.12",
    }


def test_local_network_resolves_only_tasks_on_the_same_node(world: DnsHarness) -> None:
    world.apply(EndpointsUpdate(revision=2, networks=(network(1, "shop_default", local=True),)))
    world.zone.node_id = "n-127.0.0.3"
    assert answer_records(world.responder("net1").reply(dns_query("tasks.web"))) == ["10.1.0.12"]


def test_responses_rotate_and_set_recursion_available(world: DnsHarness) -> None:
    answering = world.responder("net1")
    answers = [dnslib.DNSRecord.parse(answering.reply(dns_query("tasks.web"))) for _ in range(4)]
    assert [str(a.rr[0].rdata) for a in answers] == ["10.1.0.11", "10.1.0.12"] * 2
    assert all(a.header.ra and a.header.aa and a.header.rd for a in answers)


def test_cache_is_invalidated_by_backend_alias_and_neighbour_changes(world: DnsHarness) -> None:
    answering = world.responder("net1")
    asked = [dns_query(name) for name in ("tasks.web", "www", "db", "shop_db")]
    assert [len(answer_records(answering.reply(packet))) for packet in asked] == [2, 1, 3, 2]
    answering.drop(world.apply(EndpointsUpdate(revision=2, removed_backends=(T1,))))
    assert answer_records(answering.reply(asked[0])) == ["10.1.0.12"]
    answering.drop(
        world.apply(EndpointsUpdate(revision=3, services=(service_on_networks("web", {"net1": "10.1.0.2"}),)))
    )
    assert answer_records(answering.reply(asked[1])) == ["outside"]
    answering.drop(world.apply(EndpointsUpdate(revision=4, neighbours=(neighbour(D1, "shop_db", "10.1.0.77"),))))
    assert answer_records(answering.reply(asked[3])) == ["10.1.0.22", "10.1.0.77"]
    answering.drop(world.apply(EndpointsUpdate(revision=5, removed_neighbours=(D1,))))
    assert answer_records(answering.reply(asked[2])) == ["10.1.0.22", "10.1.0.3"]


@pytest.mark.parametrize("vips", [("10.1.0.5", "10.2.0.5"), ("", "")], ids=["vip", "dnsrr"])
def test_alias_resolves_on_its_own_network(vips: tuple[str, str]) -> None:
    aliases = {"net1": ["one", "both"], "net2": ["two", "both"]}
    world = DnsHarness(
        EndpointsUpdate(
            revision=1,
            services=(service_on_networks("web", dict(zip(("net1", "net2"), vips, strict=True)), aliases=aliases),),
            backends=(task(T1, "id-web", slot=1),),
            networks=(network(1), network(2)),
            neighbours=(neighbour(T1, "web", "10.1.0.11", "10.2.0.11", slot=1),),
        )
    )
    first, second = vips if all(vips) else ("10.1.0.11", "10.2.0.11")
    for name, expected in {"one": first, "two": second, "both": first, "web": first}.items():
        assert _asked_twice(world, name, "A", "net1", "net2") == [expected], name
    assert _asked_twice(world, "1.two", "A", "net1", "net2") == ["10.2.0.11"]


@pytest.mark.parametrize(("name", "leads_back"), [("My_DB.v2", "My_DB.v2"), ("odd..name", "C10000000000")])
def test_standalone_container_has_forward_and_reverse_names(name: str, leads_back: str) -> None:
    own = "C1".ljust(25, "0")
    world = DnsHarness(
        EndpointsUpdate(
            revision=1,
            services=(service_on_networks(own, {"net1": ""}, aliases={"net1": [name, own[:12], "db"]}),),
            backends=(task(f"id-{own}", f"id-{own}"),),
            networks=(network(1, "front"),),
            neighbours=(neighbour(f"id-{own}", own, "10.1.0.5", slot=0),),
        )
    )
    for called in (leads_back, leads_back.upper(), f"{leads_back}.front", "db", "db.front", own[:12]):
        assert _asked_twice(world, called, "A", "net1") == ["10.1.0.5"]
    assert _asked_twice(world, "5.0.1.10.in-addr.arpa", "PTR", "net1") == [f"{leads_back}.front."]


def test_without_a_vip_a_task_finds_itself_and_then_its_peers_while_none_is_ready() -> None:
    replace = msgspec.structs.replace
    named = tuple(replace(row, is_named=True) for row in UPDATE.neighbours)
    db = replace(UPDATE.services[1], reaches_itself=True)
    world = DnsHarness(replace(UPDATE, services=(db,), backends=(), neighbours=named))

    def resolve(name: str, service_id: str = "id-shop_db") -> tuple[str, ...]:
        found = make_view(world.zone, frozenset({"net1"}), "shop", service_id, D2).find(name.split("."))
        assert isinstance(found, ResolvedName)
        return found.addresses

    assert resolve("db") == resolve("shop_db") == ("10.1.0.22", "10.1.0.21")
    assert resolve("tasks.db") == resolve("db", "id-web") == ()
    world.apply(EndpointsUpdate(revision=2, backends=(task(D1, "id-shop_db", slot=1),)))
    assert resolve("db") == ("10.1.0.21",)


def test_a_service_without_backends_resolves_to_the_starting_tasks_that_are_last_resorts() -> None:
    world = DnsHarness(msgspec.structs.replace(UPDATE, backends=()))
    assert _asked_twice(world, "tasks.shop_db", "A", "net1") == ["NODATA True"]
    (row,) = (row for row in UPDATE.neighbours if row.task_id == D2)
    world.apply(EndpointsUpdate(revision=2, neighbours=(msgspec.structs.replace(row, is_last_resort=True),)))
    assert (
        _asked_twice(world, "tasks.shop_db", "A", "net1")
        == _asked_twice(world, "shop_db", "A", "net1")
        == ["10.1.0.22"]
    )
    world.apply(EndpointsUpdate(revision=3, backends=(task(D1, "id-shop_db", slot=1),)))
    assert _asked_twice(world, "tasks.shop_db", "A", "net1") == ["10.1.0.21"]


def test_without_a_vip_other_services_find_a_starting_task_only_while_none_is_ready(world: DnsHarness) -> None:
    both = ["10.1.0.21", "10.1.0.22"]
    assert _asked_twice(world, "shop_db", "A", "net1") == both
    starting = msgspec.structs.replace(task(D2, "id-shop_db", slot=2), starting=True)
    world.apply(EndpointsUpdate(revision=2, starting_backends=(starting,)))
    assert _asked_twice(world, "shop_db", "A", "net1") == ["10.1.0.21"]
    assert _asked_twice(world, "tasks.shop_db", "A", "net1") == both
    for_peer = make_view(world.zone, frozenset({"net1"}), "shop", "id-shop_db").find(["shop_db"])
    assert isinstance(for_peer, ResolvedName) and list(for_peer.addresses) == both
    world.apply(EndpointsUpdate(revision=3, removed_backends=(D1,)))
    assert _asked_twice(world, "shop_db", "A", "net1") == ["10.1.0.22"]

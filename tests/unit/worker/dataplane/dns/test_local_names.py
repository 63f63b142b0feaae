"""Tests of DNS names on node-local networks."""

from __future__ import annotations

from ipaddress import IPv4Address

import pytest

from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.worker.dataplane.dns.local_names import LocalNetworkNameIndex
from swarmpy.worker.dataplane.dns.responder import MAX_TCP_BYTES, Responder
from swarmpy.worker.dataplane.dns.scope import make_view
from swarmpy.worker.dataplane.protocol import LocalNetworkEndpoint, TaskNamespace
from tests.support.name_resolution import DnsHarness, answer_records, dns_query, network, service_on_networks

SUBNETS = {"mine": "10.9.0.0/24", "more": "10.8.0.0/24"}


def task(task_id: str, nicknames: dict[str, str] | None = None, **local_endpoints: tuple[str, ...]) -> TaskNamespace:
    """Return a task that has an address and names on each of some networks, given as `network=(address, name, ...)`."""
    there = tuple(
        LocalNetworkEndpoint(network_id=f"id-{name}", network=name, subnet=SUBNETS[name], address=address, names=names)
        for name, (address, *rest) in local_endpoints.items()
        for names in (tuple(rest),)
    )
    return TaskNamespace(task_id=task_id, netns="/pins/a", local_endpoints=there, nicknames=nicknames or {})


DB = task("t1", mine=("10.9.0.2", "shop-db-1", "DB"), more=("10.8.0.2", "shop-db-1"))
WEB = task("t2", {"store": "shop-db-1"}, mine=("10.9.0.3", "shop-web-1", "web"))
OTHER = task("t3", mine=("10.9.0.4", "shop-web-2", "web"))


@pytest.fixture
def names() -> LocalNetworkNameIndex:
    made = LocalNetworkNameIndex()
    for one in (DB, WEB, OTHER):
        made.put(one)
    return made


@pytest.mark.parametrize(
    ("scope", "name", "addresses"),
    [
        (["id-mine"], "db", ("10.9.0.2",)),
        (["id-mine"], "web", ("10.9.0.3", "10.9.0.4")),
        (["id-mine", "id-more"], "shop-db-1", ("10.9.0.2", "10.8.0.2")),
        (["id-mine", "id-more"], "shop-db-1.more", ("10.8.0.2",)),
        (["id-more"], "web", ()),
        (["id-more"], "shop-db-1.mine", ()),
        (["id-mine"], "store", ()),
        (["id-mine", "t2"], "store", ("10.9.0.2",)),
    ],
)
def test_containers_on_a_shared_network_resolve_each_other(
    names: LocalNetworkNameIndex, scope: list[str], name: str, addresses: tuple[str, ...]
) -> None:
    assert names.find(scope, name) == addresses


def test_removed_container_does_not_resolve(names: LocalNetworkNameIndex) -> None:
    names.drop("t2")
    names.drop("t2")
    assert names.find(["id-mine"], "web") == ("10.9.0.4",)
    names.put(task("t3", mine=("10.9.0.4", "renamed")))
    assert (names.find(["id-mine"], "web"), names.find(["id-mine"], "renamed")) == ((), ("10.9.0.4",))
    names.clear()
    assert names.find(["id-mine"], "db") == ()


def test_reverse_lookup(names: LocalNetworkNameIndex) -> None:
    assert names.owner(["id-mine"], IPv4Address("10.9.0.2")) == ("shop-db-1", "mine")
    assert names.owner(["id-mine"], IPv4Address("10.9.0.77")) == ()
    assert names.owner(["id-more"], IPv4Address("10.9.0.2")) is None


@pytest.mark.parametrize("name", ["web.", "a..b", "a" * 64, ".".join(["a" * 60] * 5)])
def test_reverse_lookup_skips_invalid_dns_names(names: LocalNetworkNameIndex, name: str) -> None:
    names.put(task("t9", mine=("10.9.0.9", name, "8bfhjm4065j6")))
    assert names.owner(["id-mine"], IPv4Address("10.9.0.9")) == ("8bfhjm4065j6", "mine")
    names.put(task("t9", mine=("10.9.0.9", name)))
    assert names.owner(["id-mine"], IPv4Address("10.9.0.9")) == ()


def test_local_names_coexist_with_cluster_names(names: LocalNetworkNameIndex) -> None:
    services = (service_on_networks("db", {"net1": "10.1.0.2"}),)
    zone = DnsHarness(EndpointsUpdate(revision=1, services=services, networks=(network(1),))).zone
    zone.local = names
    both = Responder(make_view(zone, frozenset({"id-mine", "net1"})), max_bytes=MAX_TCP_BYTES, cache_bytes=1000)
    own = Responder(make_view(zone, frozenset({"id-mine"})), max_bytes=MAX_TCP_BYTES, cache_bytes=1000)
    assert answer_records(both.reply(dns_query("db"))) == ["10.1.0.2"]
    assert answer_records(own.reply(dns_query("db"))) == ["10.9.0.2"]
    assert answer_records(own.reply(dns_query("db", "AAAA"))) == ["NODATA True"]
    assert answer_records(own.reply(dns_query("2.0.9.10.in-addr.arpa", "PTR"))) == ["shop-db-1.mine."]
    assert answer_records(own.reply(dns_query("example.org"))) == ["outside"]
    names.drop("t1")
    assert answer_records(own.reply(dns_query("db"))) == ["NXDOMAIN"], "no answer is kept"


def test_a_network_is_forgotten_with_its_last_task(names: LocalNetworkNameIndex) -> None:
    names.drop("t1")
    assert names.find(["id-mine"], "web.mine") == ("10.9.0.3", "10.9.0.4")
    names.drop("t2")
    names.drop("t3")
    assert vars(names) == vars(LocalNetworkNameIndex())

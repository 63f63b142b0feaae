"""Tests of the nftables table of published ports and its incremental updates."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Address

from swarmpy.worker.machine.netfilter.matches import UDP, endpoint
from swarmpy.worker.network.nft.conntrack import UdpConntrackEntry
from swarmpy.worker.network.nft.ingress import (
    PORTS,
    PORTS_ANY,
    PREFIX,
    REMOTE,
    DnatTarget,
    IngressNftTable,
    IngressPort,
    chain,
)
from swarmpy.worker.network.nft.late_responses import LATE_CLIENTS, LATE_PORTS
from tests.support.netfilter import FakeNetfilter

HERE = IPv4Address("10.0.0.1")
WEB = IngressPort(HERE, 8080)
ANY = IngressPort(IPv4Address(0), 8081)
OWN = DnatTarget(IPv4Address("172.18.0.2"), 80)
OTHER = DnatTarget(IPv4Address("10.0.0.2"), 20000, remote=True)
NAME = f"{PREFIX}abcdef012345"


def made(kernel: FakeNetfilter) -> IngressNftTable:
    table = IngressNftTable(kernel, "abcdef012345", HERE)
    table.sync({WEB: (OWN, OTHER), ANY: (OWN,)})
    return table


def counts(kernel: FakeNetfilter) -> tuple[int, int, int]:
    sets = kernel.tables[NAME].sets
    return len(sets[PORTS]), len(sets[PORTS_ANY]), len(sets[REMOTE])


def test_each_port_has_a_chain_with_a_rule_for_each_backend(kernel: FakeNetfilter) -> None:
    made(kernel)
    table = kernel.tables[NAME]
    assert counts(kernel) == (1, 1, 1)
    assert (len(table.chains[chain(WEB)]), len(table.chains[chain(ANY)])) == (2, 1)


def test_tcp_and_udp_with_one_number_are_separate_ports(kernel: FakeNetfilter) -> None:
    table = IngressNftTable(kernel, "abcdef012345", HERE)
    by_udp = replace(WEB, transport="udp")
    table.sync({WEB: (OWN,), by_udp: (OTHER,), replace(ANY, transport="udp"): (OWN,)})
    assert counts(kernel) == (2, 1, 1)
    table.sync({by_udp: (OTHER,)})
    assert counts(kernel) == (1, 0, 1)
    assert [name for name in kernel.tables[NAME].chains if name.startswith("port-")] == [chain(by_udp)]


def test_late_responses_map_back_to_the_original_destination(kernel: FakeNetfilter) -> None:
    """Only where the task took us for the client, its answer is led to him, too."""
    task, client, us, port = (endpoint(HERE, number) for number in range(4))
    flow = UdpConntrackEntry(UDP, client, port, task, client, False, b"")
    made(kernel).expect_responses([flow, flow._replace(seen=us, client=port)])
    sets = kernel.tables[NAME].sets
    assert {key: element.value for key, element in sets[LATE_CLIENTS].items()} == {task + us: port}
    assert {key: element.value for key, element in sets[LATE_PORTS].items()} == {task + client: port, task + us: port}


def test_a_change_touches_what_differs_only(kernel: FakeNetfilter) -> None:
    table = made(kernel)
    table.sync({WEB: (OWN,), ANY: (OWN,)})
    assert all("any" not in request.what and chain(ANY) not in request.what for request in kernel.batches[-1].requests)
    assert (len(kernel.tables[NAME].chains[chain(WEB)]), counts(kernel)) == (1, (1, 1, 0))
    before = len(kernel.batches)
    table.sync({WEB: (OWN,), ANY: (OWN,)})
    assert len(kernel.batches) == before
    table.sync({})
    assert counts(kernel) == (0, 0, 0)
    assert not [name for name in kernel.tables[NAME].chains if name.startswith("port-")]


def test_existing_table_is_replaced_atomically(kernel: FakeNetfilter) -> None:
    made(kernel)
    before = len(kernel.batches)
    IngressNftTable(kernel, "abcdef012345", HERE).sync({WEB: (OTHER,)})
    assert len(kernel.batches) == before + 1
    assert counts(kernel) == (1, 0, 1)


def test_remove_is_idempotent(kernel: FakeNetfilter) -> None:
    table = made(kernel)
    table.remove()
    table.remove()
    assert NAME not in kernel.tables
    table.sync({WEB: (OWN,)})
    assert counts(kernel) == (1, 0, 0)


def test_loopback_traffic_skips_dnat_unless_the_node_is_on_loopback(kernel: FakeNetfilter) -> None:
    made(kernel)
    before = [len(kernel.tables[NAME].chains[name]) for name in ("prerouting", "output")]
    IngressNftTable(kernel, "abcdef012345", IPv4Address("127.0.0.2")).sync({})
    after = [len(kernel.tables[NAME].chains[name]) for name in ("prerouting", "output")]
    assert (before, after) == ([4, 5], [4, 4])

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.machine.netfilter.expressions import interface
from swarmpy.worker.network.nft.host_rules import (
    HAIRPIN_SET,
    INTERNAL_ONLY_SET,
    NODES,
    PRIVATE,
    PUBLISHED,
    PUBLISHED_ANY,
    EgressConfig,
    HostPortForward,
)
from swarmpy.worker.network.nft.host_table import HostNftTable
from tests.support.netfilter import FakeNetfilter

LINKS = EgressConfig("spabcdef", IPv4Network("172.18.0.0/20"))
WEB = HostPortForward("tcp", IPv4Address("127.0.0.2"), 8080, IPv4Address("172.18.0.2"), 80)
DNS = HostPortForward("udp", IPv4Address("0.0.0.0"), 53, IPv4Address("172.18.0.2"), 5353)
INNER = HostPortForward("tcp", IPv4Address("10.0.0.1"), 20000, IPv4Address("172.18.0.2"), 5432, private=True)
NODE, OTHER_NODE = IPv4Address("10.0.0.1"), IPv4Address("10.0.0.2")
LINK, OTHER_LINK = "spabcdef0000001", "spabcdef0000002"


def made(kernel: FakeNetfilter, links: EgressConfig = LINKS) -> HostNftTable:
    table = HostNftTable(kernel, "abcdef012345", links)
    table.ensure()
    return table


def counts(kernel: FakeNetfilter) -> tuple[int, int, int]:
    sets = kernel.tables["swarmpy_abcdef012345"].sets
    return len(sets[PUBLISHED]), len(sets[PUBLISHED_ANY]), len(sets[HAIRPIN_SET])


def test_a_change_is_one_batch_of_elements(kernel: FakeNetfilter) -> None:
    table = made(kernel)
    table.change(add=[WEB, DNS])
    assert [request.what for request in kernel.batches[-1].requests] == [
        f"add elements to set {name} of table {table.name}" for name in (PUBLISHED, PUBLISHED_ANY, HAIRPIN_SET)
    ]
    assert counts(kernel) == (1, 1, 1)


def test_hairpin_entry_exists_while_a_task_has_a_published_port(kernel: FakeNetfilter) -> None:
    table = made(kernel)
    table.change(add=[WEB, DNS])
    table.change(remove=[WEB])
    assert counts(kernel) == (0, 1, 1)
    table.change(remove=[DNS], add=[WEB])
    assert counts(kernel) == (1, 0, 1)
    table.sync([])
    assert counts(kernel) == (0, 0, 0)


def test_nothing_is_sent_when_nothing_changes(kernel: FakeNetfilter) -> None:
    table = made(kernel)
    table.change(add=[WEB])
    before = len(kernel.batches)
    table.change(add=[WEB], remove=[DNS])
    table.change(add=[WEB], remove=[WEB])
    table.sync([WEB])
    table.ensure()
    assert len(kernel.batches) == before


def test_two_tasks_cannot_have_one_port(kernel: FakeNetfilter) -> None:
    table = made(kernel)
    other = HostPortForward("tcp", WEB.address, WEB.port, IPv4Address("172.18.0.9"), 80)
    for both in ([WEB, other], [other, WEB]):
        with pytest.raises(SwarmError, match=r"cannot forward tcp port 8080 on 127\.0\.0\.2 to") as refused:
            table.sync(both)
        assert refused.value.code == Code.ALREADY_EXISTS
    assert counts(kernel) == (0, 0, 0)
    # Another transport, or any address, is another port.
    table.sync([WEB, replace(WEB, transport="udp"), replace(other, address=DNS.address)])
    assert counts(kernel) == (2, 1, 2)


def test_rejected_change_keeps_the_previous_state(kernel: FakeNetfilter) -> None:
    table = made(kernel)
    table.change(add=[WEB])
    kernel.refuse = 12
    with pytest.raises(SwarmError, match="cannot delete elements from set published"):
        table.change(add=[DNS], remove=[WEB])
    assert table.publications == {WEB}
    table.change(add=[DNS], remove=[WEB])
    assert table.publications == {DNS}


def test_a_table_for_other_links_is_replaced_in_one_step(kernel: FakeNetfilter) -> None:
    made(kernel).change(add=[WEB, DNS])
    before = len(kernel.batches)
    after = HostNftTable(kernel, "abcdef012345", EgressConfig("spabcdef", IPv4Network("172.19.0.0/20")))
    after.sync([WEB, DNS])
    after.ensure()
    assert len(kernel.batches) == before + 1
    assert after.publications == {WEB, DNS}
    assert counts(kernel) == (1, 1, 1)


def test_a_table_without_our_maps_is_replaced(kernel: FakeNetfilter) -> None:
    made(kernel)
    kernel.tables["swarmpy_abcdef012345"].sets.clear()
    kernel.tables["swarmpy_abcdef012345"].user_data = b""
    assert made(kernel).publications == frozenset()
    assert counts(kernel) == (0, 0, 0)


def test_kernel_error_is_propagated(kernel: FakeNetfilter) -> None:
    kernel.refuse = 1
    with pytest.raises(SwarmError, match="needs root"):
        made(kernel)


def test_external_changes_are_reverted(kernel: FakeNetfilter) -> None:
    table = made(kernel)
    table.change(add=[WEB, DNS])
    kernel.tables.clear()
    table.ensure()
    assert (table.publications, counts(kernel)) == ({WEB, DNS}, (1, 1, 1))
    rules = len(kernel.tables[table.name].chains["raw"])
    kernel.tables[table.name].chains["raw"].clear()
    table.ensure()
    assert len(kernel.tables[table.name].chains["raw"]) == rules
    kernel.tables.clear()
    table.change(remove=[WEB])
    assert (table.publications, counts(kernel)) == ({DNS}, (0, 1, 1))


def test_private_ports_admit_only_nodes_once_they_are_known(kernel: FakeNetfilter) -> None:
    table = made(kernel)
    table.change(add=[WEB, INNER])
    sets, rules = kernel.tables[table.name].sets, len(kernel.tables[table.name].chains["entrance"])
    assert len(sets[PRIVATE]) == 1
    table.set_nodes([NODE])
    assert len(kernel.tables[table.name].chains["entrance"]) == rules + 1
    before = len(kernel.batches)
    table.set_nodes([NODE, OTHER_NODE])
    table.set_nodes([OTHER_NODE, NODE])
    assert [len(batch.requests) for batch in kernel.batches[before:]] == [1], "one element comes, and nothing else"
    table.set_nodes([OTHER_NODE])
    assert set(kernel.tables[table.name].sets[NODES]) == {OTHER_NODE.packed}
    table.set_nodes([])
    assert len(kernel.tables[table.name].chains["entrance"]) == rules


def test_membership_sets_are_restored(kernel: FakeNetfilter) -> None:
    table = made(kernel)
    table.change(add=[WEB, INNER])
    table.set_nodes([NODE, OTHER_NODE])
    table.set_task(LINK, {INTERNAL_ONLY_SET: [interface(LINK)]})
    table.set_task(OTHER_LINK, {INTERNAL_ONLY_SET: [interface(OTHER_LINK)]})
    table.set_task(LINK, {})
    kernel.tables.clear()
    table.ensure()
    sets = kernel.tables[table.name].sets
    assert set(sets[NODES]) == {NODE.packed, OTHER_NODE.packed}
    assert set(sets[INTERNAL_ONLY_SET]) == {OTHER_LINK.encode() + b"\0"}
    kernel.tables.clear()
    table.set_task(OTHER_LINK, {})
    assert not kernel.tables[table.name].sets[INTERNAL_ONLY_SET]


def test_a_refused_change_of_the_nodes_is_tried_again(kernel: FakeNetfilter) -> None:
    table = made(kernel)
    kernel.refuse = 12
    with pytest.raises(SwarmError):
        table.set_nodes([NODE])
    table.set_nodes([NODE])
    assert set(kernel.tables[table.name].sets[NODES]) == {NODE.packed}


def test_host_that_becomes_a_router_forwards_other_traffic(kernel: FakeNetfilter) -> None:
    table = made(kernel, replace(LINKS, is_router=False))
    rules = len(kernel.tables[table.name].chains["forward"])
    table.links = LINKS
    table.ensure()
    assert len(kernel.tables[table.name].chains["forward"]) == rules - 1

"""Properties of the nftables tables: encodings round-trip, and any order of changes yields the desired state."""

from __future__ import annotations

import random
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.errors import SwarmError
from swarmpy.worker.machine.netfilter.attributes import attribute, iter_attributes, number, parse
from swarmpy.worker.machine.netfilter.batch import NftSetElement
from swarmpy.worker.machine.netfilter.dump import decode_element
from swarmpy.worker.machine.netfilter.expressions import NftVerdict, NftVerdictCode, native
from swarmpy.worker.network.nft.host_rules import (
    HAIRPIN_SET,
    PUBLISHED,
    PUBLISHED_ANY,
    EgressConfig,
    HostPortForward,
    port_key,
    publication_elements,
    read_port,
)
from swarmpy.worker.network.nft.host_table import HostNftTable
from swarmpy.worker.network.nft.vip import Vip
from swarmpy.worker.network.nft.vip_rules import BACKENDS, REFUSED, TABLE, VIPS, chain, renumber
from swarmpy.worker.network.nft.vips import VipTable
from tests.support.netfilter import FakeNetfilter

verdicts = st.builds(NftVerdict, st.sampled_from(NftVerdictCode), st.text("abc-.", max_size=20))
elements = st.builds(
    NftSetElement,
    st.binary(min_size=1, max_size=64),
    st.none() | st.binary(min_size=1, max_size=64) | verdicts,
)
few_publications = st.builds(
    HostPortForward,
    st.sampled_from(["tcp", "udp"]),
    st.sampled_from([IPv4Address("0.0.0.0"), IPv4Address("10.0.0.1")]),
    st.integers(1, 3),
    st.sampled_from([IPv4Address("172.18.0.2"), IPv4Address("172.18.0.3")]),
    st.just(80),
)
backends = st.integers(1, 6).map(lambda last: IPv4Address(f"10.0.0.{100 + last}"))
vips = st.builds(Vip, st.integers(1, 3).map(lambda last: IPv4Address(f"10.0.0.{last}")), st.lists(backends).map(tuple))


@given(st.lists(st.tuples(st.integers(0, 0x3FFF), st.binary(max_size=100))))
def test_attributes_round_trip(values: list[tuple[int, bytes]]) -> None:
    assert list(iter_attributes(b"".join(attribute(kind, value) for kind, value in values))) == values


@given(elements)
def test_elements_round_trip(element: NftSetElement) -> None:
    ((_, raw),) = iter_attributes(element.encode())
    assert decode_element(raw) == element


@given(st.lists(backends, unique=True), st.lists(backends, unique=True))
def test_renumbering_moves_as_few_backends_as_possible(have: list[IPv4Address], wanted: list[IPv4Address]) -> None:
    numbered = renumber(have, frozenset(wanted), [backend for backend in wanted if backend not in have])
    assert sorted(numbered) == sorted(wanted)
    for old, new in zip(have, numbered, strict=False):
        assert new == old or old not in wanted


@given(st.lists(st.lists(vips, unique_by=lambda vip: vip.address), max_size=8), st.randoms())
def test_vips_match_the_last_update(steps: list[list[Vip]], rng: random.Random) -> None:
    kernel = FakeNetfilter()
    table = VipTable(kernel, rng=rng)
    table.ensure()
    for step in steps:
        before = {vip: set(backends) for vip, backends in table.vips.items()}
        withdrawn = table.sync(step)
        wanted = {vip.address: sorted(vip.backends) for vip in step}
        assert withdrawn == {
            (vip, backend) for vip, backends in before.items() for backend in backends.difference(wanted.get(vip, ()))
        }
        check_vips(kernel, wanted)
        if rng.random() < 0.3:
            table = VipTable(kernel, rng=rng)
            table.ensure()
        assert {vip: sorted(backends) for vip, backends in table.vips.items()} == wanted


def check_vips(kernel: FakeNetfilter, wanted: dict[IPv4Address, list[IPv4Address]]) -> None:
    """Hold the kernel's elements and rules against what is wanted; number 0 is there for whoever meets a change."""
    table = kernel.tables[TABLE]
    verdicts = {IPv4Address(key): element.value for key, element in table.sets[VIPS].items()}
    assert verdicts == {
        vip: NftVerdict(NftVerdictCode.GOTO, chain(vip)) if backends else REFUSED for vip, backends in wanted.items()
    }
    of_vips = {chain(vip) for vip, backends in wanted.items() if backends}
    assert set(table.chains) == {"output", "ports", "refuse", *of_vips}
    assert len(table.sets[BACKENDS]) == sum(map(len, wanted.values()))
    for vip, expected in wanted.items():
        numbered = [table.sets[BACKENDS][vip.packed + native(place)].value for place in range(len(expected))]
        assert sorted(IPv4Address(value) for value in numbered if isinstance(value, bytes)) == expected
        if expected:
            moduli = [
                number(row[2]) for rule in table.chains[chain(vip)] for name, row in rule.parts() if name == "numgen"
            ]
            assert moduli == [len(expected), 1]


@dataclass(frozen=True)
class Step:
    add: list[HostPortForward]
    remove: list[HostPortForward]


one_target = st.lists(few_publications, unique_by=port_key)
steps = st.builds(Step, one_target, st.lists(few_publications))


@given(st.lists(steps, max_size=8))
def test_published_ports_are_those_that_were_added_and_not_removed(steps: list[Step]) -> None:
    kernel = FakeNetfilter()
    table = HostNftTable(kernel, "abcdef012345", EgressConfig("sp", IPv4Network("172.18.0.0/20")))
    table.ensure()
    wanted: set[HostPortForward] = set()
    for step in steps:
        taken = {port_key(port) for port in wanted - set(step.remove)}
        add = [port for port in step.add if port_key(port) not in taken]
        table.change(add=add, remove=step.remove)
        wanted = (wanted - set(step.remove)) | set(add)
        assert table.publications == wanted
        sets = kernel.tables[table.name].sets
        for name in (PUBLISHED, PUBLISHED_ANY):
            assert {key: element.value for key, element in sets[name].items()} == publication_elements(wanted)[name]
        assert len(sets[PUBLISHED]) + len(sets[PUBLISHED_ANY]) == len(wanted)
        on_any = {(port.transport, port.port) for port in wanted if port.address.is_unspecified}
        assert set(map(read_port, sets[PUBLISHED_ANY])) == on_any
        assert set(sets[HAIRPIN_SET]) == {port.target.packed * 2 for port in wanted}


@given(st.binary(max_size=200))
def test_malformed_attributes_are_rejected(data: bytes) -> None:
    try:
        row = parse(data)
    except SwarmError:
        return
    assert all(len(value) <= len(data) for value in row.values())

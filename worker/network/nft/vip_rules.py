"""The layout of the nftables table that load-balances VIPs inside a task's namespace. Pure.

    output       jumps to `ports`, then dispatches to the VIP's chain, or to `refuse` if it has no backends
    ports        has one rule per backend for ports on which only some tasks listen; usually empty
    vip-...      increments a counter modulo the number of backends, and DNATs to the backend with that index
    refuse       rejects the connection immediately

One map holds all backends, keyed by `(vip . index)` and numbered from 0 without gaps. When the backend count changes,
the VIP's rule changes in the same batch. A packet that sees the old rule with the new elements falls through to a rule
that uses index 0, so it is not lost.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from ipaddress import IPv4Address
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import Transport
from swarmpy.worker.machine.netfilter.batch import (
    NetfilterHook,
    NftBaseChain,
    NftBatch,
    NftSet,
    NftSetElement,
    NftSetField,
)
from swarmpy.worker.machine.netfilter.expressions import (
    CT_NEW,
    FIRST_REGISTER,
    FIRST_WORD,
    VERDICT_REGISTER,
    CompareRegister,
    DestinationNat,
    LoadConstant,
    NftSetLookup,
    NftVerdict,
    NftVerdictCode,
    NumberGenerator,
    Reject,
    RejectKind,
    native,
)
from swarmpy.worker.machine.netfilter.matches import (
    TCP,
    UDP,
    destination,
    destination_port,
    in_state,
    protocol,
    to_address,
)
from swarmpy.worker.network.nft.vip import VipPort

TABLE: Final = "swarmpy"
DNS_ADDRESS: Final = IPv4Address("127.0.0.11")
"""The address of the DNS server in each task's namespace."""

DNS_PORT: Final = (53).to_bytes(2, "big")
LAYOUT: Final = 2
"""Increment on every change to the chains and rules below, so that tables of older versions are replaced."""

VIPS: Final = "vips"
BACKENDS: Final = "backends"
OUTPUT: Final = "output"
PORTS: Final = "ports"
REFUSE: Final = "refuse"
REFUSED: Final = NftVerdict(NftVerdictCode.GOTO, REFUSE)

SETS: Final = (
    NftSet(VIPS, (NftSetField.ADDRESS,), verdict=True),
    NftSet(BACKENDS, (NftSetField.ADDRESS, NftSetField.MARK), (NftSetField.ADDRESS,)),
)

Backends = Sequence[IPv4Address]
"""A VIP's backends, in the order of their map indexes."""

PortsByVip = Mapping[IPv4Address, Sequence[VipPort]]


def table_comment(dns_port: int) -> str:
    """Return the table comment that identifies this configuration. A table with another comment is outdated."""
    return f"swarmpy layout {LAYOUT}" + (f", names at port {dns_port}" if dns_port else "")


def add_layout(batch: NftBatch, dns_port: int = 0) -> None:
    """Add the table with its chains and sets, but no VIPs, to `batch`.

    Args:
        dns_port: the port to redirect port 53 of `DNS_ADDRESS` to; 0 for no redirect.
    """
    batch.add_table(TABLE, table_comment(dns_port))
    for nft_set in SETS:
        batch.add_set(TABLE, nft_set)
    batch.add_chain(TABLE, REFUSE)
    # Conntrack is active in a namespace only while some rule uses it. This always-true state match keeps it active, so
    # that existing connections are still translated after a service loses its last backend.
    batch.add_rule(TABLE, REFUSE, *in_state(CT_NEW), *protocol(TCP), Reject(RejectKind.TCP_RESET))
    batch.add_rule(TABLE, REFUSE, Reject())
    batch.add_chain(TABLE, OUTPUT, NftBaseChain("nat", NetfilterHook.OUTPUT, -100))
    batch.add_chain(TABLE, PORTS)
    batch.add_rule(TABLE, OUTPUT, NftVerdict(NftVerdictCode.JUMP, PORTS))
    batch.add_rule(TABLE, OUTPUT, destination(), NftSetLookup(VIPS, into=VERDICT_REGISTER))
    if not dns_port:
        return
    redirect = (LoadConstant(dns_port.to_bytes(2, "big")), DestinationNat(None, FIRST_REGISTER))
    for transport in (UDP, TCP):
        to_dns = (
            *to_address(DNS_ADDRESS),
            *protocol(transport),
            destination_port(FIRST_REGISTER),
            CompareRegister(DNS_PORT),
        )
        batch.add_rule(TABLE, OUTPUT, *to_dns, *redirect)


def count_rules(vips: Mapping[IPv4Address, Backends], ports: PortsByVip, dns_port: int) -> int:
    """Return the expected number of rules in a table with these VIPs."""
    port_rules = sum(len(port.backends) for vip_ports in ports.values() for port in vip_ports)
    return 4 + (2 if dns_port else 0) + 3 * sum(bool(backends) for backends in vips.values()) + port_rules


def set_ports(batch: NftBatch, ports: PortsByVip) -> None:
    """Replace the rules of the chain `ports`.

    The rules implement round-robin: of n backends, the first takes every n-th connection, the second every (n-1)th of
    the rest, and so on.
    """
    batch.flush_chain(TABLE, PORTS)
    for vip, vip_ports in ports.items():
        for row in vip_ports:
            transport = protocol(TCP if row.port.transport is Transport.TCP else UDP)
            number = CompareRegister(row.port.port.to_bytes(2, "big"))
            match = (*to_address(vip), *transport, destination_port(FIRST_REGISTER), number)
            for index, backend in enumerate(row.backends):
                share = (NumberGenerator(len(row.backends) - index), CompareRegister(native(0)))
                batch.add_rule(TABLE, PORTS, *match, *share, LoadConstant(backend.packed), DestinationNat())


def change(batch: NftBatch, vip: IPv4Address, current: Backends | None, wanted: Backends | None) -> None:
    """Add the operations that change a VIP's backends from `current` to `wanted`. None means that the VIP is absent."""
    if current == wanted:
        return
    old, new = current or (), wanted or ()
    if old and not new:
        _delete_chain(batch, vip, wanted)
    batch.delete_elements(TABLE, BACKENDS, elements(vip, old, other=new))
    batch.add_elements(TABLE, BACKENDS, elements(vip, new, other=old))
    if len(old) != len(new) and new:
        _write_chain(batch, vip, current, len(new))
    elif current is None:
        batch.add_elements(TABLE, VIPS, [NftSetElement(vip.packed, REFUSED)])
    elif wanted is None and not old:
        batch.delete_elements(TABLE, VIPS, [NftSetElement(vip.packed)])


def _write_chain(batch: NftBatch, vip: IPv4Address, current: Backends | None, count: int) -> None:
    """Create or rewrite the VIP's chain to round-robin over `count` backends."""
    name = chain(vip)
    if current:
        batch.flush_chain(TABLE, name)
    else:
        batch.add_chain(TABLE, name)
    number = FIRST_WORD + 1
    found = (NftSetLookup(BACKENDS, FIRST_WORD, into=FIRST_REGISTER), DestinationNat())
    batch.add_rule(TABLE, name, destination(FIRST_WORD), NumberGenerator(count, register=number), *found)
    batch.add_rule(TABLE, name, destination(FIRST_WORD), NumberGenerator(1, register=number), *found)
    batch.add_rule(TABLE, name, REFUSED)
    if current:
        return
    if current is not None:  # the VIP currently maps to `refuse`
        batch.delete_elements(TABLE, VIPS, [NftSetElement(vip.packed)])
    batch.add_elements(TABLE, VIPS, [NftSetElement(vip.packed, NftVerdict(NftVerdictCode.GOTO, name))])


def _delete_chain(batch: NftBatch, vip: IPv4Address, wanted: Backends | None) -> None:
    """Delete the VIP's chain. Map the VIP to `refuse`, or remove it if `wanted` is None."""
    batch.delete_elements(TABLE, VIPS, [NftSetElement(vip.packed)])
    if wanted is not None:
        batch.add_elements(TABLE, VIPS, [NftSetElement(vip.packed, REFUSED)])
    batch.flush_chain(TABLE, chain(vip))
    batch.delete_chain(TABLE, chain(vip))


def elements(vip: IPv4Address, backends: Backends, other: Backends = ()) -> list[NftSetElement]:
    """Return the map elements for a VIP's backends, omitting each backend that is at the same index in `other`."""
    return [
        NftSetElement(vip.packed + native(number), backend.packed)
        for number, backend in enumerate(backends)
        if number >= len(other) or (other[number] is not backend and other[number] != backend)  # `is` is much faster
    ]


def chain(vip: IPv4Address) -> str:
    return f"vip-{vip}"


def renumber(current: Backends, wanted: AbstractSet[IPv4Address], new: Sequence[IPv4Address]) -> list[IPv4Address]:
    """Order the wanted backends so that as many as possible keep their index.

    A freed index goes to a new backend. If the list shrinks, the last backends move into the gaps.

    Args:
        new: the wanted backends that have no index yet, in the order in which to assign them.
    """
    if len(current) + len(new) == len(wanted):
        return [*current, *new]
    held = [backend if backend in wanted else None for backend in current]
    free = iter([*new, *(backend for backend in held[len(wanted) :] if backend is not None)])
    filled = [backend if backend is not None else next(free) for backend in held[: len(wanted)]]
    return [*filled, *free]


def read(vips: Iterable[NftSetElement], backends: Iterable[NftSetElement]) -> dict[IPv4Address, list[IPv4Address]]:
    """Return each VIP's backends from the table's current elements.

    Raises:
        SwarmError: CORRUPT if the indexes have gaps, which means that the table was modified externally.
    """
    found: dict[IPv4Address, dict[int, IPv4Address]] = {IPv4Address(element.key): {} for element in vips}
    for element in backends:
        assert isinstance(element.value, bytes), "the map holds addresses"
        number = int.from_bytes(element.key[4:8], sys.byteorder)
        found.setdefault(IPv4Address(element.key[:4]), {})[number] = IPv4Address(element.value)
    for vip, numbered in found.items():
        if set(numbered) != set(range(len(numbered))):
            raise SwarmError(Code.CORRUPT, f"the backend indexes of {vip} in table {TABLE} have gaps")
    return {vip: [numbered[number] for number in range(len(numbered))] for vip, numbered in found.items()}

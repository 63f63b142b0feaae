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
from functools import lru_cache
from ipaddress import IPv4Address
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import Transport
from swarmpy.worker.machine.netfilter.batch import NetfilterHook, NftBaseChain, NftSet, NftSetElement, NftSetField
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
    Expressions,
    destination,
    destination_port,
    in_state,
    protocol,
    to_address,
)
from swarmpy.worker.machine.netfilter.table import NftChain, NftTable
from swarmpy.worker.network.nft.vip import VipPort

TABLE: Final = "swarmpy"
COMMENT: Final = "swarmpy layout 2"
"""Increment the number on every change to the chains and rules below, so that tables of older versions are replaced."""

VIPS: Final = "vips"
BACKENDS: Final = "backends"
OUTPUT: Final = "output"
PORTS: Final = "ports"
REFUSE: Final = "refuse"
REFUSED: Final = NftVerdict(NftVerdictCode.GOTO, REFUSE)

_VIPS_MAP: Final = NftSet(VIPS, (NftSetField.ADDRESS,), verdict=True)
_BACKENDS_MAP: Final = NftSet(BACKENDS, (NftSetField.ADDRESS, NftSetField.MARK), (NftSetField.ADDRESS,))
_FIXED_CHAINS: Final = {
    # Conntrack is active in a namespace only while some rule uses it. The always-true state match keeps it active, so
    # that existing connections are still translated after a service loses its last backend.
    REFUSE: NftChain([(*in_state(CT_NEW), *protocol(TCP), Reject(RejectKind.TCP_RESET)), (Reject(),)]),
    OUTPUT: NftChain(
        [(NftVerdict(NftVerdictCode.JUMP, PORTS),), (destination(), NftSetLookup(VIPS, into=VERDICT_REGISTER))],
        NftBaseChain("nat", NetfilterHook.OUTPUT, -100),
    ),
}

Backends = Sequence[IPv4Address]
"""A VIP's backends, in the order of their map indexes."""

PortsByVip = Mapping[IPv4Address, Sequence[VipPort]]


def vip_table(
    vips: Mapping[IPv4Address, Backends], ports: PortsByVip, other: Mapping[IPv4Address, Backends] | None = None
) -> NftTable:
    """Return the table for these VIPs.

    Args:
        other: the VIPs to compare with. A backend that has the same index there is left out, so that the cost of
            an update does not grow with the size of a service.
    """
    chains = {**_FIXED_CHAINS, PORTS: NftChain(_port_rules(ports))}
    verdicts, numbered = {}, {}
    for vip, backends in vips.items():
        verdicts[vip.packed] = REFUSED
        if backends:
            name = chain(vip)
            chains[name], verdicts[vip.packed] = _round_robin(len(backends)), NftVerdict(NftVerdictCode.GOTO, name)
        same = other.get(vip, ()) if other else ()
        for number, backend in enumerate(backends):
            if number >= len(same) or (same[number] is not backend and same[number] != backend):  # `is` is much faster
                numbered[vip.packed + native(number)] = backend.packed
    return NftTable(TABLE, chains, {_VIPS_MAP: verdicts, _BACKENDS_MAP: numbered}, comment=COMMENT)


def _port_rules(ports: PortsByVip) -> list[Expressions]:
    """Return the rules of the chain `ports`.

    The rules implement round-robin: of n backends, the first takes every n-th connection, the second every (n-1)th of
    the rest, and so on.
    """
    rules: list[Expressions] = []
    for vip, vip_ports in ports.items():
        for row in vip_ports:
            transport = protocol(TCP if row.port.transport is Transport.TCP else UDP)
            number = CompareRegister(row.port.port.to_bytes(2, "big"))
            match = (*to_address(vip), *transport, destination_port(FIRST_REGISTER), number)
            for index, backend in enumerate(row.backends):
                share = (NumberGenerator(len(row.backends) - index), CompareRegister(native(0)))
                rules.append((*match, *share, LoadConstant(backend.packed), DestinationNat()))
    return rules


@lru_cache(maxsize=256)
def _round_robin(count: int) -> NftChain:
    """Return the chain of a VIP that has `count` backends."""
    found = (NftSetLookup(BACKENDS, FIRST_WORD, into=FIRST_REGISTER), DestinationNat())
    indexes = (NumberGenerator(modulus, register=FIRST_WORD + 1) for modulus in (count, 1))
    return NftChain([*((destination(FIRST_WORD), index, *found) for index in indexes), (REFUSED,)])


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

"""The nftables table that load-balances published ports round-robin in the kernel (DNAT).

    prerouting, output    look up the port's chain, first by address, then for any host address
    port-...              picks the next backend: of n rules, the first takes every n-th connection, the second
                          every (n-1)th of the rest, and so on
    postrouting           SNATs traffic for other machines to the node's data address, so that replies return
                          through this node and the target node accepts the source
    refused, unreachable  drop resets and ICMP errors for a TCP client's SYN, so that the client retransmits
                          within a second and gets the next backend
    input                 implements `late_responses`, with rules in prerouting and postrouting

A port without a chain, or any port if the table is gone, falls back to the listening userspace load balancer. Other
programs' DNAT rules for the same port take precedence, as they would over a listener. Once the kernel handles a UDP
port, the load balancer's own responses are not tracked, so that its clients migrate.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from swarmpy.errors import SwarmError
from swarmpy.worker.machine.netfilter import dump
from swarmpy.worker.machine.netfilter.batch import (
    NetfilterHook,
    NftBaseChain,
    NftBatch,
    NftSet,
    NftSetElement,
    NftSetField,
)
from swarmpy.worker.machine.netfilter.expressions import (
    ACCEPT,
    DROP,
    FIRST_REGISTER,
    FIRST_WORD,
    VERDICT_REGISTER,
    CompareOperator,
    CompareRegister,
    ConntrackKey,
    ConntrackTimeoutRef,
    DestinationNat,
    LoadConntrackField,
    LoadConstant,
    LoadPacketBytes,
    LoadPacketMetadata,
    NftExpression,
    NftSetLookup,
    NftVerdict,
    NftVerdictCode,
    NumberGenerator,
    PacketMetadataKey,
    SourceNat,
    native,
)
from swarmpy.worker.machine.netfilter.expressions import (
    PacketHeaderLayer as Part,
)
from swarmpy.worker.machine.netfilter.matches import (
    ICMP,
    LOAD_DESTINATION,
    PROTOCOLS,
    TCP,
    UDP,
    destination_key,
    destination_local,
    destination_port,
    destination_translated,
    protocol,
    source_port,
    source_within,
    to_loopback,
)
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.network.nft import late_responses
from swarmpy.worker.network.nft.conntrack import UdpConntrackEntry
from swarmpy.worker.network.nft.host_rules import ANY_ADDRESS, Transport
from swarmpy.worker.network.nft.host_table import delete_table

PREFIX: Final = "swarmpy_ports_"
PORTS: Final = "ports"
PORTS_ANY: Final = "ports_any"
REMOTE: Final = "remote"
PORT_NUMBERS: Final = "numbers"
SHORT_TIME_WAIT: Final = "brief"
TIME_WAIT: Final = 7
TIME_WAIT_S: Final = 10
"""The conntrack TIME_WAIT timeout. With the default 120 s, 2,000 new connections a second would fill the table."""
_RESET_AND_ACK: Final = 0x14
_UNREACHABLE: Final = 3
_TOO_LARGE: Final = 4
_PORT_REGISTER: Final = 2
_SETS: Final = (
    NftSet(PORTS, (NftSetField.ADDRESS, NftSetField.PROTOCOL, NftSetField.PORT), verdict=True),
    NftSet(PORTS_ANY, (NftSetField.PROTOCOL, NftSetField.PORT), verdict=True),
    NftSet(REMOTE, (NftSetField.ADDRESS, NftSetField.PROTOCOL, NftSetField.PORT)),
    NftSet(PORT_NUMBERS, (NftSetField.PROTOCOL, NftSetField.PORT)),
)


_REJECTION_MATCHES: Final[tuple[tuple[NftExpression, ...], ...]] = (
    # Match the flags first, because few packets have them. A reset in response to a SYN has sequence number 0.
    (
        LoadPacketBytes(Part.TRANSPORT, 13, 1),
        CompareRegister(bytes((_RESET_AND_ACK,))),
        *protocol(TCP),
        LoadPacketBytes(Part.TRANSPORT, 4, 4),
        CompareRegister(bytes(4)),
    ),
    (
        *protocol(ICMP),
        LoadPacketBytes(Part.TRANSPORT, 0, 1),
        CompareRegister(bytes((_UNREACHABLE,))),
        LoadPacketBytes(Part.TRANSPORT, 1, 1),
        CompareRegister(bytes((_TOO_LARGE,)), CompareOperator.NOT_EQUAL),
    ),
)
_DNATED_TCP: Final = (
    *destination_translated(),
    LoadConntrackField(ConntrackKey.PROTOCOL, FIRST_WORD),
    CompareRegister(bytes((TCP,)), register=FIRST_WORD),
    LoadConntrackField(ConntrackKey.DESTINATION_PORT, FIRST_WORD + 1, original=True),
    NftSetLookup(PORT_NUMBERS, FIRST_WORD),
)
"""Matches packets of TCP connections that were DNATed from one of the published ports."""
_BALANCER_RESPONSES: Final = (
    *protocol(UDP),
    LoadPacketMetadata(PacketMetadataKey.PROTOCOL, FIRST_WORD),
    source_port(FIRST_WORD + 1),
    NftSetLookup(PORT_NUMBERS, FIRST_WORD),
    ConntrackTimeoutRef(late_responses.ZERO_TIMEOUT),
)
"""Matches the load balancer's UDP responses on ports that now use DNAT, and expires their conntrack entry at once."""


@dataclass(frozen=True, order=True)
class IngressPort:
    """A published port that clients connect to. `address` 0.0.0.0 means any host address.

    Clients in the `excluded` networks get no DNAT, so the userspace load balancer handles them.
    """

    address: IPv4Address
    port: int
    transport: Transport = "tcp"
    excluded: tuple[IPv4Network, ...] = ()


@dataclass(frozen=True, order=True)
class DnatTarget:
    """A backend's address and port. `remote` is true if the backend is on another machine."""

    address: IPv4Address
    port: int
    remote: bool = False


Ports = Mapping[IngressPort, tuple[DnatTarget, ...]]


class IngressNftTable:
    """One node's table of kernel-balanced ports, `swarmpy_ports_<key>`. Each change is one atomic batch.

    An established connection stays with its task even if the port or the table is removed. A UDP flow also stays with
    its task, until its conntrack entry is deleted.

    Args:
        sock: a netfilter socket in the host's network namespace.
        key: the node's key.
        data_address: the address by which other nodes know this node.
    """

    def __init__(self, sock: Netfilter, key: str, data_address: IPv4Address) -> None:
        self._sock = sock
        self._data_address = data_address
        self._table = PREFIX + key
        self._ports: dict[IngressPort, tuple[DnatTarget, ...]] = {}
        self._exists = False
        self._has_timeouts = True

    @property
    def ports(self) -> Ports:
        """The ports currently in the table, with their backends."""
        return self._ports

    def rebuild(self, ports: Ports) -> None:
        """Replace the table with a new one that has these ports.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        try:
            self._replace(ports)
        except SwarmError:
            if not self._has_timeouts:
                raise
            self._has_timeouts = False  # the kernel may lack conntrack timeout objects
            self._replace(ports)
        self._ports, self._exists = dict(ports), True

    def _replace(self, ports: Ports) -> None:
        batch = NftBatch()
        batch.add_table(self._table)  # so that the delete cannot fail
        batch.delete_table(self._table)
        self._add_layout(batch)
        self._change(batch, {}, ports)
        self._sock.commit(batch)

    def sync(self, ports: Ports) -> None:
        """Atomically set the full list of ports. Unchanged ports are not touched.

        Raises:
            SwarmError: the kernel rejects the change, for example after an external modification. `rebuild` fixes that.
        """
        if not self._exists:
            self.rebuild(ports)
            return
        batch = NftBatch()
        self._change(batch, self._ports, ports)
        if batch:
            self._sock.commit(batch)
        self._ports = dict(ports)

    def expect_responses(self, flows: Iterable[UdpConntrackEntry]) -> None:
        """Keep delivering these flows' responses for `late_responses.GRACE_PERIOD_S`.

        Call this before deleting the flows' conntrack entries.

        Raises:
            SwarmError: the kernel rejects the change, for example after an external modification. `rebuild` fixes that.
        """
        batch = NftBatch()
        if self._has_timeouts:
            late_responses.expect(batch, self._table, flows)
        self._sock.commit(batch)

    def ensure(self) -> None:
        """Recreate the table if it was deleted externally, for example by `nft flush ruleset`.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        if self._exists and all(row.name != self._table for row in dump.tables(self._sock)):
            self.rebuild(self._ports)

    def remove(self) -> None:
        """Delete the table, if it exists."""
        delete_table(self._sock, self._table)
        self._ports, self._exists = {}, False

    def _add_layout(self, batch: NftBatch) -> None:
        table = self._table
        batch.add_table(table)
        for nft_set in _SETS:
            batch.add_set(table, nft_set)
        if self._has_timeouts:
            batch.add_timeouts(table, SHORT_TIME_WAIT, TCP, {TIME_WAIT: TIME_WAIT_S})
            late_responses.add_layout(batch, table)
        self._add_dispatch_chains(batch)
        batch.add_chain(
            table, "postrouting", NftBaseChain("nat", NetfilterHook.POSTROUTING, 99)
        )  # before the host table's masquerade
        if self._has_timeouts:
            batch.add_chain(table, "input", NftBaseChain("nat", NetfilterHook.INPUT, 99))
            for chain in ("input", "postrouting"):
                batch.add_rule(table, chain, *late_responses.FROM_PORT)
        ours = (LoadConstant(self._data_address.packed), SourceNat())
        batch.add_rule(
            table, "postrouting", *destination_translated(), *LOAD_DESTINATION, NftSetLookup(REMOTE, FIRST_WORD), *ours
        )
        for chain, hook in (("refused", NetfilterHook.PREROUTING), ("unreachable", NetfilterHook.OUTPUT)):
            batch.add_chain(table, chain, NftBaseChain("filter", hook, -150))  # after conntrack has dropped the entry
            for refusal in _REJECTION_MATCHES:
                batch.add_rule(table, chain, *refusal, *_DNATED_TCP, DROP)

    def _add_dispatch_chains(self, batch: NftBatch) -> None:
        """Add the prerouting and output chains, which dispatch to the per-port chains."""
        table = self._table
        number = (LoadPacketMetadata(PacketMetadataKey.PROTOCOL, FIRST_WORD), destination_port(FIRST_WORD + 1))
        for chain, hook in (("prerouting", NetfilterHook.PREROUTING), ("output", NetfilterHook.OUTPUT)):
            batch.add_chain(table, chain, NftBaseChain("nat", hook, -99))
            if self._has_timeouts:
                batch.add_rule(table, chain, *late_responses.TO_CLIENT)
                if hook is NetfilterHook.OUTPUT:
                    batch.add_rule(table, chain, *_BALANCER_RESPONSES)
            if hook is NetfilterHook.OUTPUT and not self._data_address.is_loopback:
                # A packet to a loopback address has a loopback source, so DNAT cannot send it off the host. The
                # userspace load balancer handles it instead.
                batch.add_rule(table, chain, *to_loopback(), ACCEPT)
            lookup = NftSetLookup(PORTS, FIRST_WORD, into=VERDICT_REGISTER)
            batch.add_rule(table, chain, *destination_local(), *LOAD_DESTINATION, lookup)
            lookup = NftSetLookup(PORTS_ANY, FIRST_WORD, into=VERDICT_REGISTER)
            batch.add_rule(table, chain, *destination_local(), *number, lookup)

    def _change(self, batch: NftBatch, current: Ports, wanted: Ports) -> None:
        for name, keys in ((REMOTE, _remote), (PORT_NUMBERS, _numbers)):
            gone, new = keys(current), keys(wanted)
            batch.delete_elements(self._table, name, [NftSetElement(key) for key in sorted(gone - new)])
            batch.add_elements(self._table, name, [NftSetElement(key) for key in sorted(new - gone)])
        for entry in sorted(current.keys() - wanted.keys()):
            name, key = _key(entry)
            batch.delete_elements(self._table, name, [NftSetElement(key)])
            batch.flush_chain(self._table, chain(entry))
            batch.delete_chain(self._table, chain(entry))
        for entry, targets in sorted(wanted.items()):
            if current.get(entry) == targets:
                continue
            if entry in current:
                batch.flush_chain(self._table, chain(entry))
            else:
                batch.add_chain(self._table, chain(entry))
            self._add_targets(batch, entry, targets)
            if entry not in current:
                name, key = _key(entry)
                batch.add_elements(
                    self._table, name, [NftSetElement(key, NftVerdict(NftVerdictCode.GOTO, chain(entry)))]
                )

    def _add_targets(self, batch: NftBatch, entry: IngressPort, targets: tuple[DnatTarget, ...]) -> None:
        for network in entry.excluded:
            batch.add_rule(self._table, chain(entry), *source_within(network), ACCEPT)
        for number, target in enumerate(targets):
            round_robin = (NumberGenerator(len(targets) - number), CompareRegister(native(0)))
            address = LoadConstant(target.address.packed, FIRST_REGISTER)
            port = LoadConstant(target.port.to_bytes(2, "big"), _PORT_REGISTER)
            to = (address, port, DestinationNat(FIRST_REGISTER, _PORT_REGISTER))
            brief = (ConntrackTimeoutRef(SHORT_TIME_WAIT),) if self._has_timeouts and entry.transport == "tcp" else ()
            # The protocol was already matched, but `nft` cannot parse a rule with a port and no protocol match.
            known = protocol(PROTOCOLS[entry.transport])
            batch.add_rule(self._table, chain(entry), *round_robin, *known, *brief, *to)


def chain(entry: IngressPort) -> str:
    return f"port-{entry.address}-{entry.port}-{entry.transport}"


def _remote(ports: Ports) -> set[bytes]:
    return {
        destination_key(target.address, PROTOCOLS[entry.transport], target.port)
        for entry, targets in ports.items()
        for target in targets
        if target.remote
    }


def _numbers(ports: Ports) -> set[bytes]:
    return {_key(IngressPort(ANY_ADDRESS, entry.port, entry.transport))[1] for entry in ports}


def _key(entry: IngressPort) -> tuple[str, bytes]:
    key = destination_key(entry.address, PROTOCOLS[entry.transport], entry.port)
    return (PORTS_ANY, key[len(ANY_ADDRESS.packed) :]) if entry.address == ANY_ADDRESS else (PORTS, key)

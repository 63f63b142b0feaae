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

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from swarmpy.errors import SwarmError
from swarmpy.worker.machine.netfilter.batch import (
    DESTINATION_KEY,
    PORT_KEY,
    NetfilterHook,
    NftBaseChain,
    NftBatch,
    NftSet,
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
    PacketHeaderLayer,
    PacketMetadataKey,
    SourceNat,
    native,
)
from swarmpy.worker.machine.netfilter.matches import (
    ICMP,
    LOAD_DESTINATION,
    LOAD_PORT,
    PROTOCOLS,
    TCP,
    UDP,
    Expressions,
    destination_key,
    destination_local,
    destination_translated,
    protocol,
    protocol_port_key,
    source_port,
    source_within,
    to_loopback,
)
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.machine.netfilter.table import Elements, NftChain, NftTable, TableSync, delete_table
from swarmpy.worker.network.nft import late_responses
from swarmpy.worker.network.nft.conntrack import UdpConntrackEntry
from swarmpy.worker.network.nft.host_rules import ANY_ADDRESS, CHECK_CLIENT, Transport, with_admission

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


_REJECTION_MATCHES: Final[tuple[tuple[NftExpression, ...], ...]] = (
    # Match the flags first, because few packets have them. A reset in response to a SYN has sequence number 0.
    (
        LoadPacketBytes(PacketHeaderLayer.TRANSPORT, 13, 1),
        CompareRegister(bytes((_RESET_AND_ACK,))),
        *protocol(TCP),
        LoadPacketBytes(PacketHeaderLayer.TRANSPORT, 4, 4),
        CompareRegister(bytes(4)),
    ),
    (
        *protocol(ICMP),
        LoadPacketBytes(PacketHeaderLayer.TRANSPORT, 0, 1),
        CompareRegister(bytes((_UNREACHABLE,))),
        LoadPacketBytes(PacketHeaderLayer.TRANSPORT, 1, 1),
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
        admission: returns the port guard's current rules, if it has any.
    """

    def __init__(
        self,
        sock: Netfilter,
        key: str,
        data_address: IPv4Address,
        admission: Callable[[], NftTable | None] = lambda: None,
    ) -> None:
        self._sock, self._admission = sock, admission
        self._data_address = data_address
        self._table = PREFIX + key
        self._ports: dict[IngressPort, tuple[DnatTarget, ...]] = {}
        self._port_chains: dict[str, NftChain] = {}
        self._kernel = TableSync()
        self._has_timeouts = True

    @property
    def ports(self) -> Ports:
        """The ports currently in the table, with their backends."""
        return self._ports

    def sync(self, ports: Ports, *, verify: bool = False) -> None:
        """Atomically set the full list of ports. Unchanged ports are not touched.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        try:
            self._sync(ports, verify=verify)
        except SwarmError:
            if not self._has_timeouts or self._kernel.installed is not None:
                raise
            self._has_timeouts, self._port_chains = False, {}  # the kernel may lack conntrack timeout objects
            self._sync(ports, verify=verify)

    def _sync(self, ports: Ports, *, verify: bool) -> None:
        port_chains = {}
        for entry, targets in ports.items():
            unchanged = self._port_chains.get(chain(entry)) if self._ports.get(entry) == targets else None
            port_chains[chain(entry)] = unchanged or NftChain(self._port_rules(entry, targets))
        sets, timeouts = _sets(ports), {}
        if self._has_timeouts:
            sets |= dict.fromkeys(late_responses.SETS, frozenset())
            timeouts = {SHORT_TIME_WAIT: (TCP, {TIME_WAIT: TIME_WAIT_S}), **late_responses.TIMEOUTS}
        chains = {**_base_chains(self._data_address, has_timeouts=self._has_timeouts), **port_chains}
        table = with_admission(NftTable(self._table, chains, sets, timeouts=timeouts), self._admission())
        self._kernel.sync(self._sock, table, verify=verify)
        self._ports, self._port_chains = dict(ports), port_chains

    def expect_responses(self, flows: Iterable[UdpConntrackEntry]) -> None:
        """Keep delivering these flows' responses for `late_responses.GRACE_PERIOD_S`.

        Call this before deleting the flows' conntrack entries.

        Raises:
            SwarmError: the kernel rejects the change, for example after an external modification. `ensure` fixes that.
        """
        batch = NftBatch()
        if self._has_timeouts:
            late_responses.expect(batch, self._table, flows)
        self._sock.commit(batch)

    def ensure(self) -> None:
        """Restore the table if it was changed externally, for example by `nft flush ruleset`.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        if self._ports or self._kernel.installed is not None:
            self.sync(self._ports, verify=True)

    def remove(self) -> None:
        """Delete the table, if it exists."""
        delete_table(self._sock, self._table)
        self._ports, self._kernel = {}, TableSync()

    def _port_rules(self, entry: IngressPort, targets: tuple[DnatTarget, ...]) -> list[Expressions]:
        rules: list[Expressions] = [(*source_within(network), ACCEPT) for network in entry.excluded]
        brief = (ConntrackTimeoutRef(SHORT_TIME_WAIT),) if self._has_timeouts and entry.transport == "tcp" else ()
        # The protocol was already matched, but `nft` cannot parse a rule with a port and no protocol match.
        known = protocol(PROTOCOLS[entry.transport])
        is_next, translate = CompareRegister(native(0)), DestinationNat(FIRST_REGISTER, _PORT_REGISTER)
        for number, target in enumerate(targets):
            address = LoadConstant(target.address.packed, FIRST_REGISTER)
            port = LoadConstant(target.port.to_bytes(2, "big"), _PORT_REGISTER)
            rules.append((NumberGenerator(len(targets) - number), is_next, *known, *brief, address, port, translate))
        return rules


@lru_cache(maxsize=2)
def _base_chains(data_address: IPv4Address, *, has_timeouts: bool) -> Mapping[str, NftChain]:
    to_client: list[Expressions] = [late_responses.TO_CLIENT] if has_timeouts else []
    from_port: list[Expressions] = [late_responses.FROM_PORT] if has_timeouts else []
    output = [*to_client, _BALANCER_RESPONSES] if has_timeouts else []
    if not data_address.is_loopback:
        # A packet to a loopback address has a loopback source, so DNAT cannot send it off the host. The userspace load
        # balancer handles it instead.
        output.append((*to_loopback(), ACCEPT))
    dispatch: list[Expressions] = [
        (*destination_local(), *LOAD_DESTINATION, NftSetLookup(PORTS, FIRST_WORD, into=VERDICT_REGISTER)),
        (*destination_local(), *LOAD_PORT, NftSetLookup(PORTS_ANY, FIRST_WORD, into=VERDICT_REGISTER)),
    ]
    to_remote = (*destination_translated(), *LOAD_DESTINATION, NftSetLookup(REMOTE, FIRST_WORD))
    from_node = (*to_remote, LoadConstant(data_address.packed), SourceNat())
    refusals = [(*refusal, *_DNATED_TCP, DROP) for refusal in _REJECTION_MATCHES]
    return {
        "prerouting": NftChain(
            [*to_client, CHECK_CLIENT, *dispatch], NftBaseChain("nat", NetfilterHook.PREROUTING, -99)
        ),
        "output": NftChain([*output, *dispatch], NftBaseChain("nat", NetfilterHook.OUTPUT, -99)),
        # This runs before the host table's masquerade.
        "postrouting": NftChain([*from_port, from_node], NftBaseChain("nat", NetfilterHook.POSTROUTING, 99)),
        "input": NftChain(from_port, NftBaseChain("nat", NetfilterHook.INPUT, 99)),
        # These run after conntrack has dropped the entry.
        "refused": NftChain(refusals, NftBaseChain("filter", NetfilterHook.PREROUTING, -150)),
        "unreachable": NftChain(refusals, NftBaseChain("filter", NetfilterHook.OUTPUT, -150)),
    }


def chain(entry: IngressPort) -> str:
    return f"port-{entry.address}-{entry.port}-{entry.transport}"


def _sets(ports: Ports) -> dict[NftSet, Elements]:
    on_address, on_any, remote, numbers = {}, {}, set[bytes](), set()
    for entry, targets in ports.items():
        transport, verdict = PROTOCOLS[entry.transport], NftVerdict(NftVerdictCode.GOTO, chain(entry))
        number = protocol_port_key(transport, entry.port)
        numbers.add(number)
        if entry.address == ANY_ADDRESS:
            on_any[number] = verdict
        else:
            on_address[entry.address.packed + number] = verdict
        remote.update(destination_key(target.address, transport, target.port) for target in targets if target.remote)
    return {
        NftSet(PORTS, DESTINATION_KEY, verdict=True): on_address,
        NftSet(PORTS_ANY, PORT_KEY, verdict=True): on_any,
        NftSet(REMOTE, DESTINATION_KEY): remote,
        NftSet(PORT_NUMBERS, PORT_KEY): numbers,
    }

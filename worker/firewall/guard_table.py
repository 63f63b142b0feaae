"""The nftables table that enforces a `GuardPlan`, for IPv4 and IPv6. The functions block.

entrance     runs before any DNAT, so its rules hold for the kernel's ports, the load balancer's, and host-mode ports
admission    drops new connections to the ports of plain processes, and sends those to restricted ports to `sources-N`
sources-N    drops new connections to a group of restricted ports, except those from its sources
public       marks the packets of public clients. All packets are marked, since a SYN may be lost and sent again
input, local give the marked clients of plain processes their placeholder address, when another node or this one relays

The IPv4 tables that forward ports have a copy of `admission`; see `host_rules.with_admission`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from ipaddress import IPv4Address
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.port_sources import NON_PUBLIC_RANGES, IpNetwork
from swarmpy.util.addresses import PUBLIC_CLIENT_ADDRESS, PUBLIC_CLIENT_TOS
from swarmpy.worker.firewall.guard_plan import GuardPlan, PortGroup, PortNumber
from swarmpy.worker.machine.netfilter.batch import (
    INET,
    IPV4,
    IPV6,
    PORT_KEY,
    NetfilterHook,
    NftBaseChain,
    NftSet,
    NftSetField,
)
from swarmpy.worker.machine.netfilter.expressions import (
    ACCEPT,
    CT_ESTABLISHED,
    CT_RELATED,
    DROP,
    FIRST_WORD,
    CompareRegister,
    LoadConstant,
    LoadPacketBytes,
    LoadPacketMetadata,
    MaskRegister,
    NftSetLookup,
    NftVerdict,
    NftVerdictCode,
    PacketHeaderLayer,
    PacketMetadataKey,
    RoutingTableLookup,
    SourceNat,
    native,
)
from swarmpy.worker.machine.netfilter.matches import (
    LOAD_PORT,
    PROTOCOLS,
    TCP,
    Expressions,
    in_interface,
    in_state,
    out_interface,
    protocol,
    protocol_port_key,
    set_type_of_service,
    source,
    to_address,
    type_of_service,
)
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.machine.netfilter.table import Elements, NftChain, NftTable, TableSync, delete_table
from swarmpy.worker.network.link.names import own_devices
from swarmpy.worker.network.nft.host_rules import ADMISSION, CHECK_CLIENT
from swarmpy.worker.network.nft.host_table import GUARD_PREFIX

_PRIVATE: Final = "process_ports"
_FAMILY: Final[Mapping[int, Expressions]] = {
    version: (LoadPacketMetadata(PacketMetadataKey.FAMILY), CompareRegister(bytes((family,))))
    for version, family in ((4, IPV4), (6, IPV6))
}
_SOURCE: Final = {4: source(), 6: LoadPacketBytes(PacketHeaderLayer.NETWORK, 8, 16)}
_RETURN: Final = NftVerdict(NftVerdictCode.RETURN)
_TO_OTHER_HOST: Final = (RoutingTableLookup(), CompareRegister(native(1)))  # RTN_UNICAST


class GuardTable:
    """One node's table `swarmpy_guard_<key>`."""

    def __init__(self, key: str) -> None:
        self._key, self._kernel, self._is_minimal = key, TableSync(), False

    def sync(self, sock: Netfilter, plan: GuardPlan, *, verify: bool = False) -> None:
        """Atomically make the table match `plan`. With `verify`, also undo the changes of other programs.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        if plan == GuardPlan():
            delete_table(sock, GUARD_PREFIX + self._key, INET)
            self._kernel = TableSync()
            return
        try:
            self._kernel.sync(sock, _build(self._key, plan, is_minimal=self._is_minimal), verify=verify)
        except SwarmError as error:
            if error.code not in (Code.NOT_FOUND, Code.NOT_SUPPORTED):
                raise
            # The kernel lacks routing lookups or NAT for inet tables. The rules then also apply to traffic that the
            # host routes for other machines, and plain processes see the addresses of nodes.
            self._kernel.sync(sock, _build(self._key, plan, is_minimal=True))
            self._is_minimal = True


def ipv4_admission(key: str, plan: GuardPlan) -> NftTable | None:
    """Return the chain `admission` for an IPv4 table, with the chains and sets that it uses; None if it is empty."""
    if not plan.restricted:
        return None
    builder = _Builder({4: ()})
    builder.add_admission(key, plan._replace(private=frozenset()))
    return NftTable("", builder.chains, builder.sets)


class _Builder:
    """Collects the chains and sets of a table.

    Args:
        families: the expressions that match each IP version of the table.
    """

    def __init__(self, families: Mapping[int, Expressions], *, has_fib: bool = True) -> None:
        self._families, self._has_fib = families, has_fib
        self.chains: dict[str, NftChain] = {}
        self.sets: dict[NftSet, Elements] = {}

    def add_chain(self, name: str, rules: Iterable[Expressions], base: NftBaseChain | None = None) -> NftVerdict:
        self.chains[name] = NftChain([rule for rule in rules if self._has_fib or rule[0] != _TO_OTHER_HOST[0]], base)
        return NftVerdict(NftVerdictCode.JUMP, name)

    def to_ports(self, name: str, group: PortGroup) -> Expressions:
        self.sets[NftSet(name, PORT_KEY)] = _keys(group.ports)
        at: Expressions = (*self._families[4], *to_address(IPv4Address(group.address))) if group.address else ()
        return *at, *LOAD_PORT, NftSetLookup(name, FIRST_WORD)

    def return_from(self, networks: Iterable[IpNetwork]) -> Iterator[Expressions]:
        for network in (network for network in networks if network.version in self._families):
            is_within = (MaskRegister(network.netmask.packed), CompareRegister(network[0].packed))
            yield *self._families[network.version], _SOURCE[network.version], *is_within, _RETURN

    def add_admission(self, key: str, plan: GuardPlan) -> None:
        rules: list[Expressions] = [(*in_interface(device), _RETURN) for device in own_devices(key)]
        rules.append((*_TO_OTHER_HOST, _RETURN))
        for version, family in self._families.items():
            nodes = NftSet(f"nodes{version}", (NftSetField.ADDRESS if version == 4 else NftSetField.IPV6_ADDRESS,))
            self.sets[nodes] = {node.packed for node in plan.nodes if node.version == version}
            rules.append((*family, _SOURCE[version], NftSetLookup(nodes.name), _RETURN))
        rules.append((*self.to_ports(_PRIVATE, PortGroup("", (), plan.private)), DROP))
        for number, group in enumerate(plan.restricted):
            check = self.add_chain(f"sources-{number}", [*self.return_from(group.sources), (DROP,)])
            rules.append((*self.to_ports(f"ports-{number}", group), check))
        self.add_chain(ADMISSION, rules)


def _build(key: str, plan: GuardPlan, *, is_minimal: bool) -> NftTable:
    builder = _Builder(_FAMILY, has_fib=not is_minimal)
    builder.add_admission(key, plan)
    not_public = builder.return_from(network for network in NON_PUBLIC_RANGES if network.version == 4)
    mark = builder.add_chain(
        "public", [*not_public, (*_TO_OTHER_HOST, _RETURN), (*_FAMILY[4], *set_type_of_service(PUBLIC_CLIENT_TOS))]
    )
    rules: list[Expressions] = [(*in_interface(device), ACCEPT) for device in own_devices(key)]
    rules += [(*builder.to_ports(f"masked-{number}", group), mark) for number, group in enumerate(plan.masked)]
    rules += [(*in_state(CT_ESTABLISHED | CT_RELATED), ACCEPT), CHECK_CLIENT]
    builder.add_chain("entrance", rules, NftBaseChain("filter", NetfilterHook.PREROUTING, -150))
    if plan.masks_private and not is_minimal:
        # Only TCP: a UDP socket on all addresses would reply from the address of the default route, which may differ.
        to_process = (*_FAMILY[4], *protocol(TCP), *LOAD_PORT, NftSetLookup(_PRIVATE, FIRST_WORD))
        mask = (
            *to_process,
            *type_of_service(PUBLIC_CLIENT_TOS),
            LoadConstant(PUBLIC_CLIENT_ADDRESS.packed),
            SourceNat(),
        )
        from_node = (*_FAMILY[4], source(), NftSetLookup("nodes4"))
        builder.add_chain("input", [(*from_node, *mask)], NftBaseChain("nat", NetfilterHook.INPUT, 100))
        builder.add_chain(
            "local", [(*out_interface("lo\0"), *mask)], NftBaseChain("nat", NetfilterHook.POSTROUTING, 100)
        )
    return NftTable(GUARD_PREFIX + key, builder.chains, builder.sets, INET)


def _keys(ports: Iterable[PortNumber]) -> set[bytes]:
    return {protocol_port_key(PROTOCOLS[kind.name.lower()], port) for kind, port in ports}

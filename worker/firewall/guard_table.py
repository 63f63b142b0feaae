"""The nftables table that enforces a `GuardPlan`, for IPv4 and IPv6. The functions block.

entrance    runs before any DNAT, so its rules hold for the kernel's ports, the load balancer's, and host-mode ports
sources-N   drops new connections to a group of restricted ports, except those from its sources
public      marks the packets of public clients. All packets are marked, since a SYN may be lost and sent again
"""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv4Address
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.port_sources import NON_PUBLIC_RANGES, IpNetwork
from swarmpy.util.addresses import PUBLIC_CLIENT_TOS
from swarmpy.worker.firewall.guard_plan import GuardPlan, PortGroup, PortNumber
from swarmpy.worker.machine.netfilter.batch import INET, IPV4, IPV6, NetfilterHook, NftBaseChain, NftSet, NftSetField
from swarmpy.worker.machine.netfilter.expressions import (
    ACCEPT,
    CT_ESTABLISHED,
    CT_RELATED,
    DROP,
    FIRST_WORD,
    CompareRegister,
    LoadPacketBytes,
    LoadPacketMetadata,
    MaskRegister,
    NftSetLookup,
    NftVerdict,
    NftVerdictCode,
    PacketHeaderLayer,
    PacketMetadataKey,
    RoutingTableLookup,
    native,
)
from swarmpy.worker.machine.netfilter.matches import (
    LOAD_PORT,
    PROTOCOLS,
    Expressions,
    in_interface,
    in_state,
    protocol_port_key,
    set_type_of_service,
    source,
    to_address,
)
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.machine.netfilter.table import Elements, NftChain, NftTable, TableSync, delete_table
from swarmpy.worker.network.link.names import COMMON_PREFIX
from swarmpy.worker.network.nft.host_table import GUARD_PREFIX

_PRIVATE: Final = "private"
_PORT_KEY: Final = (NftSetField.PROTOCOL, NftSetField.PORT)
_FAMILY: Final = {
    version: (LoadPacketMetadata(PacketMetadataKey.FAMILY), CompareRegister(bytes((family,))))
    for version, family in ((4, IPV4), (6, IPV6))
}
_SOURCE: Final[dict[int, Expressions]] = {
    4: (*_FAMILY[4], source()),
    6: (*_FAMILY[6], LoadPacketBytes(PacketHeaderLayer.NETWORK, 8, 16)),
}
_TO_OTHER_HOST: Final = (RoutingTableLookup(), CompareRegister(native(1)))  # RTN_UNICAST


class GuardTable:
    """One node's table `swarmpy_guard_<key>`."""

    def __init__(self, key: str) -> None:
        self._name, self._kernel, self._has_fib = GUARD_PREFIX + key, TableSync(), True

    def sync(self, sock: Netfilter, plan: GuardPlan, *, verify: bool = False) -> None:
        """Atomically make the table match `plan`. With `verify`, also undo the changes of other programs.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        if plan == GuardPlan():
            delete_table(sock, self._name, INET)
            self._kernel = TableSync()
            return
        try:
            self._kernel.sync(sock, _build(self._name, plan, has_fib=self._has_fib), verify=verify)
        except SwarmError as error:
            if error.code is not Code.NOT_FOUND:
                raise
            # The kernel lacks nft_fib_inet. The rules then also apply to traffic that the host routes for others.
            self._kernel.sync(sock, _build(self._name, plan, has_fib=False))
            self._has_fib = False


def _build(name: str, plan: GuardPlan, *, has_fib: bool) -> NftTable:
    chains: dict[str, NftChain] = {}
    sets: dict[NftSet, Elements] = {}

    def add_chain(name: str, rules: Iterable[Expressions], base: NftBaseChain | None = None) -> NftVerdict:
        chains[name] = NftChain([rule for rule in rules if has_fib or rule[0] != _TO_OTHER_HOST[0]], base)
        return NftVerdict(NftVerdictCode.JUMP, name)

    def to_ports(name: str, group: PortGroup) -> Expressions:
        sets[NftSet(name, _PORT_KEY)] = _keys(group.ports)
        at: Expressions = (*_FAMILY[4], *to_address(IPv4Address(group.address))) if group.address else ()
        return *at, *LOAD_PORT, NftSetLookup(name, FIRST_WORD)

    back = NftVerdict(NftVerdictCode.RETURN)
    not_public: list[Expressions] = [(*_from(network), back) for network in NON_PUBLIC_RANGES if network.version == 4]
    mark = add_chain(
        "public", [*not_public, (*_TO_OTHER_HOST, back), (*_FAMILY[4], *set_type_of_service(PUBLIC_CLIENT_TOS))]
    )
    rules: list[Expressions] = [(*in_interface(name), ACCEPT) for name in ("lo\0", COMMON_PREFIX)]
    rules += [(*to_ports(f"masked-{number}", group), mark) for number, group in enumerate(plan.masked)]
    rules += [(*in_state(CT_ESTABLISHED | CT_RELATED), ACCEPT), (*_TO_OTHER_HOST, ACCEPT)]
    for version, field in ((4, NftSetField.ADDRESS), (6, NftSetField.IPV6_ADDRESS)):
        nodes = NftSet(f"nodes{version}", (field,))
        sets[nodes] = {node.packed for node in plan.nodes if node.version == version}
        rules.append((*_SOURCE[version], NftSetLookup(nodes.name), ACCEPT))
    rules.append((*to_ports(_PRIVATE, PortGroup("", (), plan.private)), DROP))
    for number, group in enumerate(plan.restricted):
        check = add_chain(f"sources-{number}", [*((*_from(network), back) for network in group.sources), (DROP,)])
        rules.append((*to_ports(f"ports-{number}", group), check))
    add_chain("entrance", rules, NftBaseChain("filter", NetfilterHook.PREROUTING, -150))
    return NftTable(name, chains, sets, INET)


def _from(network: IpNetwork) -> Expressions:
    return *_SOURCE[network.version], MaskRegister(network.netmask.packed), CompareRegister(network[0].packed)


def _keys(ports: Iterable[PortNumber]) -> set[bytes]:
    return {protocol_port_key(PROTOCOLS[kind.name.lower()], port) for kind, port in ports}

"""The nftables table that redirects (DNAT) service ports on loopback VIPs to private load balancer ports.

This leaves the service's port number free for other programs, even on the wildcard address. The table is owned by this
data plane's netlink socket and is deleted when that closes. The supervisor holds a duplicate, so the table lives as
long as the listening sockets.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import IPv4Address
from typing import Final

from swarmpy.worker.dataplane.proxy.api import ListenKey
from swarmpy.worker.machine.netfilter.batch import (
    DESTINATION_KEY,
    ENDPOINT,
    NetfilterHook,
    NftBaseChain,
    NftBatch,
    NftSet,
)
from swarmpy.worker.machine.netfilter.expressions import FIRST_REGISTER, FIRST_WORD, DestinationNat, NftSetLookup
from swarmpy.worker.machine.netfilter.matches import LOAD_DESTINATION, PROTOCOLS, destination_key, endpoint
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.machine.netfilter.table import NftChain, NftTable, TableSync

PREFIX: Final = "swarmpyvips_"
VIPS: Final = "vips"
_CHAIN_PRIORITY: Final = -101
"""Run before the DNAT rules of Docker and of our own containers, which match any local address, including VIPs."""

Redirects = Mapping[ListenKey, int]
"""Maps each VIP port to the load balancer port behind it, on the same address."""


class VipTable:
    """One node's VIP redirect table. Each change is applied as one atomic batch.

    Args:
        sock: a dedicated netfilter socket in the host's network namespace.
        vip_prefix: the node's VIP prefix, such as "127.93".
    """

    def __init__(self, sock: Netfilter, vip_prefix: str) -> None:
        self._sock = sock
        self._table = PREFIX + vip_prefix.replace(".", "_")
        self._kernel = TableSync()

    def claim(self) -> None:
        """Create the table if it does not exist.

        Raises:
            SwarmError: this process lacks permission, or the kernel is older than Linux 5.12.
        """
        batch = NftBatch()
        batch.add_table(self._table, owned=True)
        self._sock.commit(batch)

    def sync(self, redirects: Redirects) -> None:
        """Make `redirects` the full set of redirects. The first call replaces whatever a previous process left.

        Raises:
            SwarmError: the kernel rejected the batch.
        """
        elements = {}
        for key, port in redirects.items():
            address = IPv4Address(key.address)
            elements[destination_key(address, PROTOCOLS[key.transport], key.port)] = endpoint(address, port)
        lookup = NftSetLookup(VIPS, into=FIRST_REGISTER)
        rule = (*LOAD_DESTINATION, lookup, DestinationNat(FIRST_REGISTER, FIRST_WORD + 1))
        chains = {"output": NftChain([rule], NftBaseChain("nat", NetfilterHook.OUTPUT, _CHAIN_PRIORITY))}
        sets = {NftSet(VIPS, DESTINATION_KEY, ENDPOINT): elements}
        self._kernel.sync(self._sock, NftTable(self._table, chains, sets, owned=True))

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
    NetfilterHook,
    NftBaseChain,
    NftBatch,
    NftSet,
    NftSetElement,
    NftSetField,
)
from swarmpy.worker.machine.netfilter.expressions import FIRST_REGISTER, FIRST_WORD, DestinationNat, NftSetLookup
from swarmpy.worker.machine.netfilter.matches import LOAD_DESTINATION, PROTOCOLS, destination_key, endpoint
from swarmpy.worker.machine.netfilter.sock import Netfilter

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
        self._redirects: dict[ListenKey, int] | None = None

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
            SwarmError: the kernel rejected the batch. The next call rebuilds the table.
        """
        if redirects == self._redirects:
            return
        batch = NftBatch()
        before, self._redirects = self._redirects, None
        if before is None:
            self._add_layout(batch)
        changed = [key for key, port in (before or {}).items() if redirects.get(key) != port]
        batch.delete_elements(self._table, VIPS, [_element(key, (before or {})[key]) for key in changed])
        new = [key for key, port in redirects.items() if (before or {}).get(key) != port]
        batch.add_elements(self._table, VIPS, [_element(key, redirects[key]) for key in new])
        self._sock.commit(batch)
        self._redirects = dict(redirects)

    def _add_layout(self, batch: NftBatch) -> None:
        table = self._table
        batch.add_table(table, owned=True)  # deleting a missing table would fail, so make sure that it exists
        batch.delete_table(table)
        batch.add_table(table, owned=True)
        batch.add_set(
            table,
            NftSet(
                VIPS,
                (NftSetField.ADDRESS, NftSetField.PROTOCOL, NftSetField.PORT),
                (NftSetField.ADDRESS, NftSetField.PORT),
            ),
        )
        batch.add_chain(table, "output", NftBaseChain("nat", NetfilterHook.OUTPUT, _CHAIN_PRIORITY))
        to = DestinationNat(FIRST_REGISTER, FIRST_WORD + 1)
        batch.add_rule(table, "output", *LOAD_DESTINATION, NftSetLookup(VIPS, into=FIRST_REGISTER), to)


def _element(key: ListenKey, port: int) -> NftSetElement:
    address = IPv4Address(key.address)
    return NftSetElement(destination_key(address, PROTOCOLS[key.transport], key.port), endpoint(address, port))

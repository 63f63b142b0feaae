"""The nftables table that makes a task's new TCP connections to a VIP wait while its service is being updated.

A connection is refused with a reset: by the chain `refuse` while the VIP has no backends, and then by the new task
until its program listens. This table drops those resets, so the client repeats its SYN as if it had been lost:

    0.0 s  SYN, no backends          the reset is dropped
    1.0 s  SYN to the new task       the reset is dropped, after it has ended the conntrack entry
    2.0 s  SYN to the new task       connected

No attempt leaves a conntrack entry, so each picks a backend again. The table exists only during an update, and its
elements expire in the kernel, so a wait ends even without the worker or the managers.

A service that lacks its primary counts as being updated.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from collections.abc import Set as AbstractSet
from ipaddress import IPv4Address
from typing import Final

from swarmpy.errors import SwarmError
from swarmpy.model.networking.endpoints import LISTEN_TIMEOUT_S
from swarmpy.worker.machine.netfilter.batch import (
    NetfilterHook,
    NftBaseChain,
    NftBatch,
    NftSet,
    NftSetElement,
    NftSetField,
)
from swarmpy.worker.machine.netfilter.expressions import (
    DROP,
    CompareRegister,
    LoadPacketBytes,
    NftSetLookup,
    PacketHeaderLayer,
)
from swarmpy.worker.machine.netfilter.matches import TCP, protocol, source
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.network.nft.vip import Vip

TABLE: Final = "swarmpy-waits"
VIPS: Final = "vips"
_INPUT: Final = "input"
_AFTER_NAT: Final = 110
"""The chain's priority. NAT restores the VIP as the source of a backend's packets at 100."""
_RST_ACK: Final = 0x14
_IS_REFUSAL: Final = (
    *protocol(TCP),
    LoadPacketBytes(PacketHeaderLayer.TRANSPORT, 13, 1),
    CompareRegister(bytes((_RST_ACK,))),
    LoadPacketBytes(PacketHeaderLayer.TRANSPORT, 4, 4),
    CompareRegister(bytes(4)),
)
"""Matches the reset that responds to a SYN. Unlike the reset of an open connection, it has sequence number 0."""


class VipWaitTable:
    """The nftables table that makes one task's new connections to a VIP wait while the VIP's service is updated.

    A VIP's wait starts when its service is being updated and has no backends, and again whenever a backend from before
    the update leaves. A new task that keeps crashing therefore does not extend the wait. The wait ends with the update,
    or after `timeout_s`.

    Args:
        sock: a netfilter socket in the task's namespace.
        service_id: the task's own service. The task never waits for that service, since it may itself be the new
            backend.
    """

    def __init__(self, sock: Netfilter, service_id: str, *, timeout_s: float = LISTEN_TIMEOUT_S) -> None:
        self._sock = sock
        self._service_id = service_id
        self._timeout_s = timeout_s
        self._old_backends: dict[IPv4Address, frozenset[IPv4Address]] = {}  # by VIP, for services being updated
        # The VIPs whose new connections wait for a backend. Their elements in the nftables set may have expired.
        self._waiting: frozenset[IPv4Address] = frozenset()

    def change(
        self,
        vips: Iterable[Vip],
        remove: Iterable[IPv4Address],
        current_backends: Callable[[IPv4Address], Collection[IPv4Address]],
    ) -> None:
        """Update the set of VIPs whose new connections wait for a backend instead of being refused.

        Call this before the VIPs' backends change, so that no connection is refused in between.

        Raises:
            SwarmError: the kernel rejects the change. The next wait re-creates the table.
        """
        started, ended = set(), set(remove)
        for vip in vips:
            if vip.updating_service in ("", self._service_id):
                ended.add(vip.address)
                continue
            is_new = vip.address not in self._old_backends
            old = frozenset(current_backends(vip.address)) if is_new else self._old_backends[vip.address]
            if not old <= vip.members or (is_new and not vip.backends):
                started.add(vip.address)
            self._old_backends[vip.address] = old & vip.members
        for address in ended & self._old_backends.keys():
            del self._old_backends[address]
        if started or not ended.isdisjoint(self._waiting):
            self._commit(started, ended & self._waiting)

    def _commit(self, started: AbstractSet[IPv4Address], ended: AbstractSet[IPv4Address]) -> None:
        before, self._waiting = self._waiting, (self._waiting | started) - ended
        batch = NftBatch()
        if not before or not self._waiting:
            batch.add_table(TABLE)  # so that the delete cannot fail
            batch.delete_table(TABLE)
        if self._waiting:
            if not before:
                self._add_layout(batch)
            # Delete old elements, since only a new element gets a full timeout. Add them first, because deleting an
            # element that has expired would fail.
            if stale := _elements(before & (started | ended)):
                batch.add_elements(TABLE, VIPS, stale)
                batch.delete_elements(TABLE, VIPS, stale)
            batch.add_elements(TABLE, VIPS, _elements(started))
        try:
            self._sock.commit(batch)
        except SwarmError:
            self._waiting = frozenset()
            raise

    def _add_layout(self, batch: NftBatch) -> None:
        batch.add_table(TABLE)
        batch.add_set(TABLE, NftSet(VIPS, (NftSetField.ADDRESS,), lasting_ms=round(self._timeout_s * 1000)))
        batch.add_chain(TABLE, _INPUT, NftBaseChain("filter", NetfilterHook.INPUT, _AFTER_NAT))
        batch.add_rule(TABLE, _INPUT, *_IS_REFUSAL, source(), NftSetLookup(VIPS), DROP)


def _elements(addresses: Iterable[IPv4Address]) -> list[NftSetElement]:
    return [NftSetElement(address.packed) for address in addresses]

"""Management of the VIP table in a task's network namespace: created or reused once, then updated atomically."""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address
from types import MappingProxyType

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.machine.netfilter import dump
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.machine.netfilter.table import ensure_table, replace_table, update_table
from swarmpy.worker.network.nft.vip import Vip, VipPort, WithdrawnBackends
from swarmpy.worker.network.nft.vip_rules import BACKENDS, TABLE, VIPS, read, renumber, vip_table

log = structlog.get_logger()


class VipTable:
    """The nftables table `swarmpy` in one task's namespace.

    New connections to any port and protocol of a VIP go round-robin to the same port on its backends. Established
    connections keep their backend. The table outlives this process, and `ensure` reads it back. Per-port backends are
    not read back, so the next `sync` sets them again.

    Args:
        sock: a netfilter socket in the task's namespace.
        rng: shuffles the backends, so that not all tasks start with the same one.
    """

    def __init__(self, sock: Netfilter, *, rng: random.Random) -> None:
        self._sock = sock
        self._rng = rng
        self._is_known = False  # false until the table has been read or created
        self._vips: dict[IPv4Address, list[IPv4Address]] = {}
        self._ports: dict[IPv4Address, tuple[VipPort, ...]] = {}

    @property
    def vips(self) -> Mapping[IPv4Address, list[IPv4Address]]:
        """The current VIPs, each with its backends in round-robin order."""
        return MappingProxyType(self._vips)

    def destinations(self, vip: IPv4Address) -> set[IPv4Address]:
        """Return the backends to which any port of a VIP is forwarded."""
        return set(self._vips.get(vip, ())).union(*(port.backends for port in self._ports.get(vip, ())))

    def ensure(self) -> None:
        """Create or reuse the table. Call this before any other method, and then periodically.

        A table with a different layout is replaced atomically, keeping its VIPs. Later calls rebuild the table if it
        was modified externally, for example by a privileged task.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        found = {} if dump.table(self._sock, TABLE) is None else self._read()
        wanted = self._vips if self._is_known else found or {}
        write = ensure_table if found == wanted else replace_table
        write(self._sock, vip_table(wanted, self._ports))
        self._vips, self._is_known = wanted, True

    def _read(self) -> dict[IPv4Address, list[IPv4Address]] | None:
        try:
            return read(*(dump.elements(self._sock, TABLE, name) for name in (VIPS, BACKENDS)))
        except SwarmError as error:
            if error.code not in (Code.NOT_FOUND, Code.CORRUPT):
                raise
            log.warning("vip_table_reuse_failed", error=error.message)
            return None

    def sync(self, vips: Iterable[Vip]) -> WithdrawnBackends:
        """Atomically set the full list of VIPs, and return the withdrawn (VIP, backend) pairs.

        Raises:
            SwarmError: INVALID_ARGUMENT if a VIP is duplicated or is its own backend; or the kernel rejects the change.
        """
        wanted = tuple(vips)
        there = {vip.address for vip in wanted}
        return self.change(wanted, remove=[address for address in self._vips if address not in there])

    def change(self, vips: Iterable[Vip] = (), *, remove: Iterable[IPv4Address] = ()) -> WithdrawnBackends:
        """Atomically set `vips` and delete `remove`, and return the withdrawn (VIP, backend) pairs. Idempotent.

        Raises:
            SwarmError: INVALID_ARGUMENT if a VIP is duplicated or is its own backend; or the kernel rejects the change.
        """
        wanted: dict[IPv4Address, list[IPv4Address] | None] = dict.fromkeys(remove)
        ports = {address: rows for address, rows in self._ports.items() if address not in wanted}
        for vip in vips:
            if wanted.get(vip.address) is not None or vip.address in vip.backends:
                raise SwarmError(Code.INVALID_ARGUMENT, f"VIP {vip.address} is duplicated or is its own backend")
            wanted[vip.address] = self._ordered(vip)
            if vip.ports:
                ports[vip.address] = vip.ports
            else:
                ports.pop(vip.address, None)
        old = {address: self._vips[address] for address in wanted if address in self._vips}
        new = {address: backends for address, backends in wanted.items() if backends is not None}
        old_ports, new_ports = ({}, {}) if ports == self._ports else (self._ports, ports)
        if not update_table(self._sock, vip_table(old, old_ports, new), vip_table(new, new_ports, old)):
            kept = {address: backends for address, backends in self._vips.items() if address not in wanted}
            replace_table(self._sock, vip_table(kept | new, ports))
        before = {address: self.destinations(address) for address in wanted}
        self._ports = ports
        for address in old.keys() - new.keys():
            del self._vips[address]
        self._vips.update(new)
        return frozenset((address, gone) for address in wanted for gone in before[address] - self.destinations(address))

    def _ordered(self, vip: Vip) -> list[IPv4Address]:
        current = self._vips.get(vip.address, [])
        # Weighted backends occur several times in the list, so rotate the list instead of shuffling it.
        if len(vip.members) < len(vip.backends):
            if sorted(current) == sorted(vip.backends):
                return current
            start = self._rng.randrange(len(vip.backends))
            return [*vip.backends[start:], *vip.backends[:start]]
        current = list(dict.fromkeys(current))
        new = sorted(vip.members.difference(current))
        self._rng.shuffle(new)
        return renumber(current, vip.members, new)

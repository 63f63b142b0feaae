"""Management of the host's nftables table. It is created or reused once, then updated through set elements."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from ipaddress import IPv4Address
from typing import Final

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.util.suppress import suppress_code
from swarmpy.worker.machine.netfilter import dump
from swarmpy.worker.machine.netfilter.batch import IPV4, NftBatch, NftSetElement
from swarmpy.worker.machine.netfilter.expressions import interface
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.network.nft.host_rules import (
    BRIDGED,
    GATEWAYS,
    HAIRPIN_SET,
    INTERNAL_ONLY_SET,
    LAN_ROUTED_SET,
    LOCAL_ADDRESSES_SET,
    NODES,
    OWN_TASK_PORTS,
    PRIVATE,
    PUBLISHED,
    PUBLISHED_ANY,
    TASK_PORTS,
    EgressConfig,
    HostPortForward,
    HostPortKey,
    add_layout,
    count_rules,
    hairpin_element,
    port_key,
    publication_elements,
    read_publication,
    task_port_key,
)
from swarmpy.worker.network.snapshot import PrivatePort

PREFIX: Final = "swarmpy_"
GUARD_PREFIX: Final = "swarmpy_guard_"
"""The prefix of the table in `worker/firewall/guard_table.py`."""
Members = Mapping[str, frozenset[bytes]]
"""The keys in the table's membership sets (nodes, links of internal-only tasks, gateways and so on), by set name."""

_NO_MEMBERS: Final[Members] = dict.fromkeys(
    (NODES, INTERNAL_ONLY_SET, GATEWAYS, LOCAL_ADDRESSES_SET, BRIDGED, LAN_ROUTED_SET, TASK_PORTS, OWN_TASK_PORTS),
    frozenset(),
)
OUT_OF_SYNC_CODES: Final = frozenset({Code.NOT_FOUND, Code.ALREADY_EXISTS, Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED})
"""Error codes which mean that another program has modified the table, or that the kernel's response was lost."""
log = structlog.get_logger()


class HostNftTable:
    """One node's nftables table on the host, `swarmpy_<key>`.

    The table outlives this process, and `ensure` reads it back. Each change is one atomic batch, and does not affect
    established connections.

    Args:
        sock: a netfilter socket in the host's network namespace.
        key: the node's key.

    Attributes:
        links: describes the tasks' egress links. `ensure` applies any change to it.
    """

    def __init__(self, sock: Netfilter, key: str, links: EgressConfig) -> None:
        self._sock = sock
        self._table = PREFIX + key
        self.links = links
        self._members = _NO_MEMBERS
        self._is_known = False  # false until the table has been read or created
        self._ports: dict[HostPortKey, HostPortForward] = {}
        self._targets: Counter[IPv4Address] = Counter()  # number of published ports per task address

    @property
    def name(self) -> str:
        return self._table

    @property
    def publications(self) -> frozenset[HostPortForward]:
        """The currently published ports."""
        return frozenset(self._ports.values())

    @property
    def knows_nodes(self) -> bool:
        return bool(self._members[NODES])

    def ensure(self) -> None:
        """Create or reuse the table. Call this before any other method, and then periodically.

        A table with a different layout or `links` is replaced atomically, keeping its published ports. Later calls
        rebuild the table if it was modified externally, for example by `nft flush ruleset`.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        comment = next((row.comment for row in dump.tables(self._sock) if row.name == self._table), None)
        existing = self._read_publications()
        existing_members = {name: frozenset(element.key for element in self._elements(name)) for name in self._members}
        wanted, members = (self.publications, self._members) if self._is_known else (existing, existing_members)
        rules = count_rules(self.links, knows_nodes=bool(members[NODES]))
        is_intact = comment == self.links.comment() and dump.count_rules(self._sock, self._table) == rules
        if is_intact and (wanted, members) == (existing, existing_members):
            self._remember(existing, members)
            return
        if comment is not None or self._is_known:
            log.warning("nftables_table_rebuilt", table=self._table, was=comment, is_now=self.links.comment())
        self._rebuild(wanted, members)

    def _rebuild(self, publications: Collection[HostPortForward], members: Members) -> None:
        """Atomically replace the table with one that has these ports and set members."""
        batch = NftBatch()
        batch.add_table(self._table)  # so that the delete cannot fail
        batch.delete_table(self._table)
        add_layout(batch, self._table, self.links, knows_nodes=bool(members[NODES]))
        self._add(batch, publications, {publication.target for publication in publications})
        for name, keys in members.items():
            batch.add_elements(self._table, name, map(NftSetElement, sorted(keys)))
        self._sock.commit(batch)
        self._remember(publications, members)

    def _read_publications(self) -> frozenset[HostPortForward]:
        private = {element.key for element in self._elements(PRIVATE)}
        return frozenset(
            replace(read_publication(element), private=element.key in private)
            for name in (PUBLISHED, PUBLISHED_ANY)
            for element in self._elements(name)
        )

    def _elements(self, name: str) -> Collection[NftSetElement]:
        """Return the elements of a set, or nothing if the table or set does not exist."""
        with suppress_code(Code.NOT_FOUND):
            return dump.elements(self._sock, self._table, name)
        return ()

    def _remember(self, publications: Iterable[HostPortForward], members: Members) -> None:
        self._is_known = True
        self._members = members
        self._ports = {port_key(publication): publication for publication in publications}
        self._targets = Counter(publication.target for publication in self._ports.values())

    def set_nodes(self, nodes: Iterable[IPv4Address]) -> None:
        """Set the cluster nodes that may reach private ports and send VXLAN packets. If there are none, anyone may.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        self._set_members(NODES, frozenset(node.packed for node in nodes))

    def set_task_ports(self, ports: Iterable[PrivatePort], data_address: IPv4Address) -> None:
        """Block this node's tasks from `ports`, the task ports in the cluster that only nodes may connect to.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        keys = frozenset(filter(None, map(task_port_key, ports)))
        own = data_address.packed
        self._set_members(TASK_PORTS, keys)
        self._set_members(OWN_TASK_PORTS, frozenset(key.removeprefix(own) for key in keys if key.startswith(own)))

    def set_gateways(self, gateways: Iterable[IPv4Address]) -> None:
        """Set the host's gateway addresses, which internal-only tasks may connect to.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        self._set_members(GATEWAYS, frozenset(gateway.packed for gateway in gateways))

    def set_local_addresses(self, addresses: Iterable[IPv4Address]) -> None:
        """Set the tasks' addresses on node-local networks, which are masqueraded as source addresses.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        self._set_members(LOCAL_ADDRESSES_SET, frozenset(resident.packed for resident in addresses))

    def set_bridged(self, addresses: Iterable[IPv4Address]) -> None:
        """Set the addresses of the tasks on the default bridge, which may reach each other.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        self._set_members(BRIDGED, frozenset(address.packed for address in addresses))

    def set_lan_routed(self, addresses: Iterable[IPv4Address]) -> None:
        """Set the addresses of tasks whose default route is not via the host. Traffic to them is masqueraded.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        self._set_members(LAN_ROUTED_SET, frozenset(address.packed for address in addresses))

    def set_internal_only(self, link: str, *, enclosed: bool) -> None:
        """Block or unblock outbound connections from the task behind a host-side veth.

        Raises:
            SwarmError: the kernel rejects the change.
        """
        existing, members = self._members[INTERNAL_ONLY_SET], {interface(link)}
        self._set_members(INTERNAL_ONLY_SET, existing | members if enclosed else existing - members)

    def _set_members(self, name: str, keys: frozenset[bytes]) -> None:
        existing, members = self._members[name], {**self._members, name: keys}
        if keys == existing:
            return
        if name == NODES and not (keys and existing):
            self._rebuild(self.publications, members)  # the rules differ with and without known nodes
            return
        batch = NftBatch()
        batch.delete_elements(self._table, name, map(NftSetElement, sorted(existing - keys)))
        batch.add_elements(self._table, name, map(NftSetElement, sorted(keys - existing)))
        self._commit(batch)
        self._members = members

    def change(self, *, add: Iterable[HostPortForward] = (), remove: Iterable[HostPortForward] = ()) -> None:
        """Unpublish and publish ports atomically. Idempotent.

        A port that is removed and added in the same call switches to its new target without a gap.

        Raises:
            SwarmError: ALREADY_EXISTS if a port is published for another task (nothing is changed then); or the kernel
                rejects the change.
        """
        added = frozenset(add)
        gone = {at: old for old in remove if old not in added and self._ports.get(at := port_key(old)) == old}
        new: dict[HostPortKey, HostPortForward] = {}
        for publication in sorted(added):
            at = port_key(publication)
            existing = new.get(at) or (None if at in gone else self._ports.get(at))
            if existing is None:
                new[at] = publication
            elif existing != publication:
                raise port_conflict_error(publication, existing)
        self._apply(gone, new)

    def sync(self, publications: Iterable[HostPortForward]) -> None:
        """Atomically set the full list of published ports.

        Raises:
            SwarmError: ALREADY_EXISTS if two of them use the same host port; or the kernel rejects the change.
        """
        wanted = frozenset(publications)
        self.change(add=wanted, remove=self.publications - wanted)

    def _apply(self, gone: Mapping[HostPortKey, HostPortForward], new: Mapping[HostPortKey, HostPortForward]) -> None:
        more = Counter(publication.target for publication in new.values())
        more.subtract(publication.target for publication in gone.values())
        after = {target: self._targets[target] + number for target, number in more.items()}
        batch = NftBatch()
        self._delete(batch, gone.values(), [target for target, count in after.items() if not count])
        self._add(batch, new.values(), [target for target in after if not self._targets[target]])
        self._commit(batch)
        for at in gone:
            del self._ports[at]
        self._ports.update(new)
        for target, count in after.items():
            self._targets[target] = count
            if not count:
                del self._targets[target]

    def _commit(self, batch: NftBatch) -> None:
        """Commit an incremental change. If the table was modified externally, rebuild it and retry."""
        try:
            self._sock.commit(batch)
        except SwarmError as error:
            if error.code not in OUT_OF_SYNC_CODES:
                raise
            log.warning("nftables_table_out_of_sync", table=self._table, error=error.message)
            self._rebuild(self.publications, self._members)
            self._sock.commit(batch)

    def _delete(self, batch: NftBatch, ports: Iterable[HostPortForward], targets: Iterable[IPv4Address]) -> None:
        for name, elements in publication_elements(ports).items():
            batch.delete_elements(self._table, name, elements)
        batch.delete_elements(self._table, HAIRPIN_SET, [hairpin_element(target) for target in targets])

    def _add(self, batch: NftBatch, ports: Iterable[HostPortForward], targets: Iterable[IPv4Address]) -> None:
        for name, elements in publication_elements(ports).items():
            batch.add_elements(self._table, name, elements)
        batch.add_elements(self._table, HAIRPIN_SET, [hairpin_element(target) for target in targets])

    def remove(self) -> None:
        """Delete the table, if it exists."""
        delete_table(self._sock, self._table)
        self._remember((), _NO_MEMBERS)
        self._is_known = False


def delete_table(sock: Netfilter, table: str, family: int = IPV4) -> None:
    """Delete a table, if it exists."""
    batch = NftBatch(family=family)
    batch.add_table(table)  # so that the delete cannot fail
    batch.delete_table(table)
    sock.commit(batch)


def port_conflict_error(publication: HostPortForward, existing: HostPortForward) -> SwarmError:
    return SwarmError(
        Code.ALREADY_EXISTS,
        f"cannot forward {publication} to {publication.target}:{publication.target_port}: it is already forwarded to "
        f"{existing.target}:{existing.target_port}; unpublish the existing port first or choose another port",
    )

"""Management of the host's nftables table. Its sets hold the published ports and the members of each rule."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from ipaddress import IPv4Address
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.util.suppress import suppress_code
from swarmpy.worker.machine.netfilter import dump
from swarmpy.worker.machine.netfilter.batch import NftSetElement
from swarmpy.worker.machine.netfilter.expressions import interface
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.machine.netfilter.table import Elements, NftTable, TableSync, delete_table
from swarmpy.worker.network.nft.host_rules import (
    BRIDGED,
    GATEWAYS,
    INTERNAL_ONLY_SET,
    LAN_ROUTED_SET,
    LOCAL_ADDRESSES_SET,
    NODES,
    OWN_TASK_PORTS,
    PRIVATE,
    PUBLISHED,
    PUBLISHED_ANY,
    SETS,
    TASK_PORTS,
    EgressConfig,
    HostPortForward,
    HostPortKey,
    chains,
    port_key,
    publication_elements,
    read_publication,
    task_port_key,
)
from swarmpy.worker.network.snapshot import PrivatePort

PREFIX: Final = "swarmpy_"
GUARD_PREFIX: Final = "swarmpy_guard_"
"""The prefix of the table in `worker/firewall/guard_table.py`."""


class HostNftTable:
    """One node's nftables table on the host, `swarmpy_<key>`.

    The table outlives this process, and `ensure` reads it back. Methods raise `SwarmError` if the kernel rejects the
    change, and then change nothing.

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
        self._kernel = TableSync()
        self._publications = frozenset[HostPortForward]()
        self._elements: Mapping[str, Elements] = {nft_set.name: frozenset() for nft_set in SETS}
        self._is_known = False  # false until the table has been read

    @property
    def name(self) -> str:
        return self._table

    @property
    def publications(self) -> frozenset[HostPortForward]:
        """The currently published ports."""
        return self._publications

    @property
    def knows_nodes(self) -> bool:
        return bool(self._elements[NODES])

    def ensure(self) -> None:
        """Create the table, or restore it after an external change. Call this first, and then periodically."""
        if not self._is_known:
            private = {element.key for element in self._read(PRIVATE)}
            self._publications = frozenset(
                replace(read_publication(element), private=element.key in private)
                for name in (PUBLISHED, PUBLISHED_ANY)
                for element in self._read(name)
            )
            members = {name: frozenset(element.key for element in self._read(name)) for name in self._elements}
            self._elements, self._is_known = {**members, **publication_elements(self._publications)}, True
        self._update({}, verify=True)

    def _read(self, name: str) -> Collection[NftSetElement]:
        """Return the elements of a set, or nothing if the table or set does not exist."""
        with suppress_code(Code.NOT_FOUND):
            return dump.elements(self._sock, self._table, name)
        return ()

    def _update(self, changed: Mapping[str, Elements], *, verify: bool = False) -> None:
        elements = {**self._elements, **changed}
        if verify or elements != self._elements:
            sets = {nft_set: elements[nft_set.name] for nft_set in SETS}
            table = NftTable(self._table, chains(self.links, knows_nodes=bool(elements[NODES])), sets)
            self._kernel.sync(self._sock, table, verify=verify)
            self._elements = elements

    def set_nodes(self, nodes: Iterable[IPv4Address]) -> None:
        """Set the cluster nodes that may reach private ports and send VXLAN packets. If there are none, anyone may."""
        self._update({NODES: frozenset(node.packed for node in nodes)})

    def set_task_ports(self, ports: Iterable[PrivatePort], data_address: IPv4Address) -> None:
        """Block this node's tasks from `ports`, the task ports in the cluster that only nodes may connect to."""
        keys = frozenset(filter(None, map(task_port_key, ports)))
        own = data_address.packed
        own_keys = frozenset(key.removeprefix(own) for key in keys if key.startswith(own))
        self._update({TASK_PORTS: keys, OWN_TASK_PORTS: own_keys})

    def set_gateways(self, gateways: Iterable[IPv4Address]) -> None:
        """Set the host's gateway addresses, which internal-only tasks may connect to."""
        self._update({GATEWAYS: frozenset(gateway.packed for gateway in gateways)})

    def set_local_addresses(self, addresses: Iterable[IPv4Address]) -> None:
        """Set the tasks' addresses on node-local networks, which are masqueraded as source addresses."""
        self._update({LOCAL_ADDRESSES_SET: frozenset(resident.packed for resident in addresses)})

    def set_bridged(self, addresses: Iterable[IPv4Address]) -> None:
        """Set the addresses of the tasks on the default bridge, which may reach each other."""
        self._update({BRIDGED: frozenset(address.packed for address in addresses)})

    def set_lan_routed(self, addresses: Iterable[IPv4Address]) -> None:
        """Set the addresses of tasks whose default route is not via the host. Traffic to them is masqueraded."""
        self._update({LAN_ROUTED_SET: frozenset(address.packed for address in addresses)})

    def set_internal_only(self, link: str, *, enclosed: bool) -> None:
        """Block or unblock outbound connections from the task behind a host-side veth."""
        existing, members = frozenset(self._elements[INTERNAL_ONLY_SET]), {interface(link)}
        self._update({INTERNAL_ONLY_SET: existing | members if enclosed else existing - members})

    def change(self, *, add: Iterable[HostPortForward] = (), remove: Iterable[HostPortForward] = ()) -> None:
        """Unpublish and publish ports atomically. Idempotent.

        A port that is removed and added in the same call switches to its new target without a gap.
        """
        self.sync(self._publications.difference(remove).union(add))

    def sync(self, publications: Iterable[HostPortForward]) -> None:
        """Atomically set the full list of published ports.

        Raises:
            SwarmError: ALREADY_EXISTS if two of them use the same host port.
        """
        wanted = frozenset(publications)
        by_port: dict[HostPortKey, HostPortForward] = {}
        for publication in (*wanted & self._publications, *sorted(wanted - self._publications)):
            if (existing := by_port.setdefault(port_key(publication), publication)) is not publication:
                raise port_conflict_error(publication, existing)
        self._update(publication_elements(wanted))
        self._publications = wanted

    def remove(self) -> None:
        """Delete the table, if it exists."""
        delete_table(self._sock, self._table)
        self._kernel, self._publications, self._is_known = TableSync(), frozenset(), False


def port_conflict_error(publication: HostPortForward, existing: HostPortForward) -> SwarmError:
    return SwarmError(
        Code.ALREADY_EXISTS,
        f"cannot forward {publication} to {publication.target}:{publication.target_port}: it is already forwarded to "
        f"{existing.target}:{existing.target_port}; unpublish the existing port first or choose another port",
    )

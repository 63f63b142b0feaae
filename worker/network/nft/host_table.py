"""Management of the host's nftables table. Its sets hold the published ports and the members of each rule."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from ipaddress import IPv4Address
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.machine.netfilter.table import Elements, NftTable, TableSync
from swarmpy.worker.network.nft import host_rules
from swarmpy.worker.network.nft.host_rules import SETS, TASK_SETS, EgressConfig, HostPortForward, HostPortKey
from swarmpy.worker.network.snapshot import PrivatePort

PREFIX: Final = "swarmpy_"
GUARD_PREFIX: Final = "swarmpy_guard_"
"""The prefix of the table in `worker/firewall/guard_table.py`."""


class HostNftTable:
    """One node's nftables table on the host, `swarmpy_<key>`.

    Changes are only recorded until the first `ensure`, which replaces an earlier worker's table in one step. Methods
    raise `SwarmError` if the kernel rejects the change, and then change nothing.

    Args:
        sock: a netfilter socket in the host's network namespace.
        key: the node's key.
        admission: returns the port guard's current rules, if it has any. `ensure` applies any change to them.

    Attributes:
        links: describes the tasks' egress links. `ensure` applies any change to it.
        publications: the currently published ports.
    """

    def __init__(
        self, sock: Netfilter, key: str, links: EgressConfig, admission: Callable[[], NftTable | None] = lambda: None
    ) -> None:
        self._sock = sock
        self.name, self.links, self.admission = PREFIX + key, links, admission
        self._kernel = TableSync()
        self.publications = frozenset[HostPortForward]()
        self._elements: Mapping[str, Elements] = {nft_set.name: frozenset() for nft_set in SETS}
        self._tasks: dict[str, Mapping[str, list[bytes]]] = {}
        self._is_active = False

    def ensure(self) -> None:
        """Write the table, or restore it after an external change. Call this periodically."""
        self._is_active = True
        self._update({}, verify=True)

    def _update(self, changed: Mapping[str, Elements], *, verify: bool = False) -> None:
        elements = {**self._elements, **changed}
        if self._is_active and (verify or elements != self._elements):
            sets = {nft_set: elements[nft_set.name] for nft_set in SETS}
            chains = host_rules.chains(self.links, knows_nodes=bool(elements[host_rules.NODES]))
            table = host_rules.with_admission(NftTable(self.name, chains, sets), self.admission())
            self._kernel.sync(self._sock, table, verify=verify)
        self._elements = elements

    def set_nodes(self, nodes: Iterable[IPv4Address]) -> None:
        """Set the cluster nodes that may reach private ports and send VXLAN packets. If there are none, anyone may."""
        self._update({host_rules.NODES: frozenset(node.packed for node in nodes)})

    def set_task_ports(self, ports: Iterable[PrivatePort], data_address: IPv4Address) -> None:
        """Block this node's tasks from `ports`, the task ports in the cluster that only nodes may connect to."""
        keys = frozenset(filter(None, map(host_rules.task_port_key, ports)))
        own = data_address.packed
        own_keys = frozenset(key.removeprefix(own) for key in keys if key.startswith(own))
        self._update({host_rules.TASK_PORTS: keys, host_rules.OWN_TASK_PORTS: own_keys})

    def set_gateways(self, gateways: Iterable[IPv4Address]) -> None:
        """Set the host's gateway addresses, which internal-only tasks may connect to."""
        self._update({host_rules.GATEWAYS: frozenset(gateway.packed for gateway in gateways)})

    def set_task(self, task_id: str, keys: Mapping[str, list[bytes]]) -> None:
        """Set a task's keys in `TASK_SETS`, by set name. A new task may share a key with a task that is leaving."""
        tasks = {other: own for other, own in {**self._tasks, task_id: keys}.items() if any(own.values())}
        if tasks != self._tasks:
            self._update({name: {key for own in tasks.values() for key in own.get(name, ())} for name in TASK_SETS})
            self._tasks = tasks

    def change(self, *, add: Iterable[HostPortForward] = (), remove: Iterable[HostPortForward] = ()) -> None:
        """Unpublish and publish ports atomically. Idempotent.

        A port that is removed and added in the same call switches to its new target without a gap.
        """
        self.sync(self.publications.difference(remove).union(add))

    def sync(self, publications: Iterable[HostPortForward]) -> None:
        """Atomically set the full list of published ports.

        Raises:
            SwarmError: ALREADY_EXISTS if two of them use the same host port.
        """
        wanted = frozenset(publications)
        by_port: dict[HostPortKey, HostPortForward] = {}
        for publication in (*wanted & self.publications, *sorted(wanted - self.publications)):
            if (existing := by_port.setdefault(host_rules.port_key(publication), publication)) is not publication:
                raise SwarmError(
                    Code.ALREADY_EXISTS,
                    f"cannot forward {publication} to {publication.target}:{publication.target_port}: it is already "
                    f"forwarded to {existing.target}:{existing.target_port}; unpublish the existing port first or "
                    "choose another port",
                )
        self._update(host_rules.publication_elements(wanted))
        self.publications = wanted

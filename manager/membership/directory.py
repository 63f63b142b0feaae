"""Supplies the Raft transport with peer addresses from the node rows. Runs on every manager."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Set

from swarmpy.manager.raft.api import RaftPeer
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import MANAGERS, NODES
from swarmpy.manager.store.view import find_cluster
from swarmpy.manager.store.watch import Watch, keep_watching


class RaftPeerAddressSync:
    """Keeps the Raft transport's peer addresses in sync with the node rows.

    Args:
        member_id: this manager's id, which is left out of the peers.
        initial_peers: the peers to use until the first manager row is replicated.
        set_peers: receives all peers, the next unused member id, and the node ids of the managers whose removal from
            the swarm this process has seen. It is called whenever any of the three changes. A demoted node does not
            count as removed, since it may be promoted again.
    """

    def __init__(
        self,
        store: Store,
        member_id: int,
        initial_peers: Mapping[int, RaftPeer],
        set_peers: Callable[[Mapping[int, RaftPeer], int, Set[str]], None],
    ) -> None:
        self._store, self._member_id, self._initial_peers, self._set_peers = store, member_id, initial_peers, set_peers
        self._published: tuple[Mapping[int, RaftPeer], int, Set[str]] | None = None
        self._seen_managers: set[str] = set()

    async def run(self) -> None:
        """Watch the node rows until cancelled."""
        await keep_watching("peer directory", self._store, self._follow, NODES)

    async def _follow(self, watch: Watch) -> None:
        while True:
            self._publish()
            await watch.next()
            watch.drain()

    def _publish(self) -> None:
        view = self._store.view()
        rows, cluster = view.find(NODES, "group", MANAGERS), find_cluster(view)
        peers = {n.manager.raft_id: RaftPeer(n.id, n.manager.addr) for n in rows if n.manager is not None}
        peers = peers or dict(self._initial_peers)
        peers.pop(self._member_id, None)
        next_member_id = max((self._member_id, *peers)) + 1 if cluster is None else cluster.next_raft_id
        self._seen_managers.update(node.id for node in rows)
        removed = {node_id for node_id in self._seen_managers if view.get(NODES, node_id) is None}
        if (peers, next_member_id, removed) != self._published:
            self._published = peers, next_member_id, removed
            self._set_peers(*self._published)

"""Tests of syncing the Raft transport's peer addresses with the node rows."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Set
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import msgspec

from swarmpy.manager.membership.directory import RaftPeerAddressSync
from swarmpy.manager.raft.api import RaftPeer
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import ManagerStatus, Node
from tests.support.clock import settle
from tests.support.cluster import run_control_loops
from tests.support.store import put, running_store

KNOWN = {1: RaftPeer("n1", "m1:2377"), 2: RaftPeer("n2", "m2:2377")}


@dataclass
class Told:
    store: Store
    directories: list[Mapping[int, RaftPeer]] = field(default_factory=list)
    next_member_id: int = 0
    removed: Set[str] = frozenset()

    def set_peers(self, peers: Mapping[int, RaftPeer], next_member_id: int, removed: Set[str]) -> None:
        self.directories.append(peers)
        self.next_member_id, self.removed = next_member_id, removed

    async def put(self, *nodes: Node) -> None:
        await put(self.store, NODES, *nodes)
        await settle()


def manager(number: int, addr: str = "") -> Node:
    return Node(id=f"n{number}", manager=ManagerStatus(raft_id=number, addr=addr or f"m{number}:2377"))


@asynccontextmanager
async def telling(known: Mapping[int, RaftPeer]) -> AsyncIterator[Told]:
    async with running_store() as store:
        told = Told(store)
        async with run_control_loops(RaftPeerAddressSync(store, 2, known, told.set_peers)):
            yield told


async def test_initial_peers_are_used_until_rows_are_replicated() -> None:
    async with telling(KNOWN) as told:
        assert told.directories == [{1: RaftPeer("n1", "m1:2377")}]
        await told.put(manager(1, "m1:9000"), manager(2), Node(id="w"))
        assert told.directories[1:] == [{1: RaftPeer("n1", "m1:9000")}]


async def test_the_ids_of_removed_members_do_not_count_as_new() -> None:
    async with telling(KNOWN) as told:
        assert told.next_member_id == 3
        await put(told.store, CLUSTERS, Cluster(id="c", next_raft_id=7))
        await told.put(manager(1), manager(2))
        assert told.next_member_id == 7


async def test_each_peer_change_is_published_once() -> None:
    async with telling({}) as told:
        await told.put(manager(1), manager(2))
        await told.put(manager(3))
        await told.put(manager(3, "elsewhere:2377"))
        await told.put(msgspec.structs.replace(manager(3, "elsewhere:2377"), message="it says something"))
        await told.put(msgspec.structs.replace(manager(3), manager=None))
        first, third = RaftPeer("n1", "m1:2377"), RaftPeer("n3", "m3:2377")
        assert told.directories == [
            {},
            {1: first},
            {1: first, 3: third},
            {1: first, 3: RaftPeer("n3", "elsewhere:2377")},
            {1: first},
        ]


async def test_a_manager_counts_as_removed_only_once_its_node_is() -> None:
    async with telling(KNOWN) as told:
        await told.put(manager(2), manager(3))
        await told.put(Node(id="n3"))
        assert told.removed == set()
        await told.store.update(lambda tx: tx.delete(NODES, "n3"))
        await settle()
        assert told.removed == {"n3"}

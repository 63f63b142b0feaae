"""Tests of root certificate and unlock key rotation."""

from __future__ import annotations

import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

import msgspec
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.api.cluster import ClusterSettingsApi
from swarmpy.manager.api.cluster_keys import ClusterKeysApi
from swarmpy.manager.ca.rotations import KeyRotationReconciler
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES, TOKENS
from swarmpy.model.access.users import Token
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node, NodeDescription, NodeSecurity
from swarmpy.model.cluster.rotation import issuing_digest
from swarmpy.model.states import NodeState
from swarmpy.security.tokens import parse_token, root_digest
from swarmpy.security.unlock_key import unlock_key_id
from tests.support.clock import FakeClock
from tests.support.cluster import run_control_loops
from tests.support.new_cluster import new_cluster_state
from tests.support.store import put, running_store

DAY_S = 86400.0


@dataclass
class RotationHarness:
    """A cluster of one manager, `m1`, and two workers, `w1` and `w2`, whose nodes say what a test has them say."""

    store: Store
    clock: FakeClock
    keys: ClusterKeysApi
    settings: ClusterSettingsApi
    manager: str

    @property
    def cluster(self) -> Cluster:
        (cluster,) = self.store.view().all(CLUSTERS)
        return cluster

    async def rotate(self, cert_pem: str = "", key_pem: str = "") -> str:
        return await self.keys.rotate_root(cert_pem, key_pem, 0.0, os.urandom(8).hex())

    async def say(self, *names: str, **said: str) -> None:
        """Have nodes say that they have what the cluster wants, but for what is given."""
        root_ca = self.cluster.root_ca
        has = {"issuer": issuing_digest(root_ca), "trusted": root_ca.digest, **said}
        for node in list(self.store.view().all(NODES)):
            if node.name in names:
                security = NodeSecurity(expires_at=self.clock.now() + DAY_S, **has)
                await self.change(node, security=security)
        await self.clock.advance(1.0)

    async def change(self, node: Node, **fields: object) -> None:
        await self.store.update(lambda tx: tx.update(NODES, msgspec.structs.replace(node, **fields)))


@asynccontextmanager
async def harness() -> AsyncIterator[RotationHarness]:
    clock = FakeClock(time.time())
    founding = new_cluster_state(clock)
    async with running_store() as store:
        await put(store, CLUSTERS, founding.seed.cluster)
        await put(store, NODES, founding.seed.node)
        for name in ("w1", "w2"):
            await put(store, NODES, Node(id=name, description=NodeDescription(hostname=name), state=NodeState.READY))
        parts = (store, clock, os.urandom)
        made = RotationHarness(store, clock, ClusterKeysApi(*parts), ClusterSettingsApi(*parts), founding.seed.node.id)
        async with run_control_loops(KeyRotationReconciler(*parts)):
            await made.say("m1", "w1", "w2")
            yield made


async def test_next_root_is_activated_once_all_nodes_have_renewed() -> None:
    async with harness() as made:
        before = made.cluster
        digest = await made.rotate()
        assert (made.cluster.root_ca.digest, made.cluster.root_ca.rotations) == (before.root_ca.digest, 1)
        assert [one.digest for one in made.keys.roots()] == [before.root_ca.digest, digest]
        await made.say("m1", "w1")
        assert made.cluster.join_tokens == before.join_tokens
        await made.say("w2")
        after = made.cluster
        assert (after.root_ca.digest, after.root_ca.next) == (digest, None)
        assert root_digest(after.root_ca.cert_pem.encode()) == digest
        for token in (after.join_tokens.worker, after.join_tokens.manager):
            assert parse_token(token).digest == digest


async def test_rotation_waits_for_an_offline_node_until_removal_or_expiry() -> None:
    async with harness() as made:
        (away,) = (one for one in made.store.view().all(NODES) if one.name == "w2")
        await made.change(away, state=NodeState.DOWN)
        digest = await made.rotate()
        await made.say("m1", "w1")
        assert made.cluster.root_ca.next is not None
        await made.clock.advance(1.1 * DAY_S)
        assert made.cluster.root_ca.digest == digest
        # It is back on the day after all: nobody takes its certificate, and it stands in nobody's way.
        await made.say("m1", "w1")
        await made.rotate()
        await made.store.update(lambda tx: tx.delete(NODES, "w2"))
        await made.say("m1", "w1")
        assert made.cluster.root_ca.digest != digest


async def test_rotation_is_rejected_while_nodes_trust_the_previous_root() -> None:
    async with harness() as made:
        first = made.cluster.root_ca.digest
        await made.rotate()
        await made.say("m1", "w1", "w2")
        await made.say("m1", "w1")
        await made.say("w2", trusted=first)
        with pytest.raises(SwarmError, match="and w2 did not receive it yet") as caught:
            await made.rotate()
        assert caught.value.code is Code.FAILED_PRECONDITION
        await made.say("w2")
        await made.rotate()


async def test_passing_the_current_root_cancels_a_rotation() -> None:
    async with harness() as made:
        before = made.cluster.root_ca
        await made.rotate()
        assert await made.rotate(before.cert_pem, before.key_pem) == before.digest
        assert made.cluster.root_ca.next is None


async def test_former_unlock_key_is_kept_while_a_manager_needs_it() -> None:
    async with harness() as made:
        with pytest.raises(SwarmError, match="autolock is not turned on"):
            await made.keys.rotate_unlock_key("r0")
        spec = msgspec.structs.replace(made.cluster.spec, autolock=True)
        await made.settings.update(made.cluster.version, spec, "r1")
        first = made.keys.unlock_key().unlock_key
        assert first.startswith("SWMKEY-1-")
        assert made.settings.get().unlock_key == "", "it is told to who asks for it only"
        await made.say("m1", unlock_key=unlock_key_id(first))
        second = (await made.keys.rotate_unlock_key("r2")).unlock_key
        assert second != first
        answer = made.keys.unlock_key()
        assert [(one.unlock_key, list(one.nodes)) for one in answer.former] == [(first, ["m1"])]
        await made.say("m1", unlock_key=unlock_key_id(second))
        assert list(made.cluster.former_unlock_keys) == []
        off = msgspec.structs.replace(spec, autolock=False)
        await made.settings.update(made.cluster.version, off, "r3")
        assert made.keys.unlock_key().unlock_key == ""
        assert list(made.cluster.former_unlock_keys) == [second]


async def test_a_rotation_that_disconnects_users_must_be_confirmed_but_cancelling_it_need_not() -> None:
    async with harness() as swarm:
        await swarm.say(swarm.manager, "w1", "w2")
        root = swarm.cluster.root_ca
        await put(swarm.store, TOKENS, Token("a", "ci", digest="a"), Token("b", "old", digest="b", expires_at=1.0))
        with pytest.raises(SwarmError, match=r"\(1 now\).*--disconnect-users"):
            await swarm.rotate()
        assert swarm.cluster.root_ca == root
        assert await swarm.keys.rotate_root("", "", 0.0, "confirmed", disconnect_users=True) != root.digest
        assert await swarm.rotate(root.cert_pem, root.key_pem) == root.digest

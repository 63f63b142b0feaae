"""Tests of key generation and rotation for encrypted networks."""

from __future__ import annotations

from swarmpy.manager.allocator.keys import CHECK_INTERVAL_S, NetworkKeyRotator
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NETWORKS
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.networking.network import Network, NetworkSpec
from swarmpy.model.networking.network_keys import ROTATION_INTERVAL_S
from tests.support.clock import FakeClock, settle
from tests.support.cluster import random_source, run_control_loops
from tests.support.store import put, running_store


def numbers(store: Store) -> list[int]:
    (cluster,) = store.view().all(CLUSTERS)
    return [key.number for key in cluster.network_keys]


def network(name: str, **options: str) -> Network:
    return Network(id=name, spec=NetworkSpec(name=name, options=options))


async def test_keys_are_generated_for_the_first_encrypted_network() -> None:
    async with running_store() as store:
        clock = FakeClock()
        await put(store, CLUSTERS, Cluster(id="c"))
        async with run_control_loops(NetworkKeyRotator(store, clock, random_source())):
            await put(store, NETWORKS, network("plain", mtu="1400"))
            await settle()
            assert numbers(store) == []
            await put(store, NETWORKS, network("hidden", encrypted=""))
            await settle()
            assert numbers(store) == [1, 2, 3]
            await put(store, NETWORKS, network("more", encrypted="true"))
            await settle()
            assert numbers(store) == [1, 2, 3]
        async with run_control_loops(NetworkKeyRotator(store, clock, random_source(1))):
            await settle()
            assert numbers(store) == [1, 2, 3], "another leader has the same"
            await clock.advance(ROTATION_INTERVAL_S - CHECK_INTERVAL_S)
            assert numbers(store) == [1, 2, 3]
            await clock.advance(CHECK_INTERVAL_S)
            assert numbers(store) == [2, 3, 4]

"""The setting with which a swarm manages its firewalls."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.manager.store.view import get_cluster
from tests.support.api import api, cluster_update


async def update(harness, firewall):
    cluster = get_cluster(harness.store.view())
    spec = replace(cluster.spec, firewall=firewall)
    request = cluster_update(harness.new_id(), cluster.version, spec)
    await harness.servicer.UpdateCluster(request, None)
    return get_cluster(harness.store.view()).spec.firewall


async def test_a_spec_without_the_setting_keeps_the_stored_one():
    async with api() as harness:
        assert [await update(harness, value) for value in (True, None, False, None)] == [True, True, False, False]

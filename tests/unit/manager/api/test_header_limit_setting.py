"""The setting for the limit on the headers of routes."""

from msgspec.structs import replace

from swarmpy.manager.store.view import get_cluster
from tests.support.api import api, cluster_update


async def update(harness, large_headers):
    cluster = get_cluster(harness.store.view())
    spec = replace(cluster.spec, edge=replace(cluster.spec.edge, large_headers=large_headers))
    request = cluster_update(harness.new_id(), cluster.version, spec)
    await harness.servicer.UpdateCluster(request, None)
    return get_cluster(harness.store.view()).spec.edge.has_large_headers


async def test_a_spec_without_the_setting_keeps_the_stored_one():
    async with api() as harness:
        assert [await update(harness, value) for value in (False, None, True, None)] == [False, False, True, True]

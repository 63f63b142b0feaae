"""The setting with which a swarm manages its firewalls."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.manager.store.view import get_cluster
from swarmpy.rpc.convert import to_proto
from tests.support.api import api


async def update(harness, firewall):
    cluster = get_cluster(harness.store.view())
    spec = to_proto(replace(cluster.spec, firewall=firewall))
    request = pb.UpdateClusterRequest(request_id=harness.new_id(), version=cluster.version, spec=spec)
    await harness.servicer.UpdateCluster(request, None)
    return get_cluster(harness.store.view()).spec.firewall


async def test_a_spec_without_the_setting_keeps_the_stored_one():
    async with api() as harness:
        assert [await update(harness, value) for value in (True, None, False, None)] == [True, True, False, False]

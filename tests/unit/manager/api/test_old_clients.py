"""A client that would silently reset the settings that it does not know is refused."""

from __future__ import annotations

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.manager.store.tables import SERVICES
from swarmpy.manager.store.view import get_cluster
from swarmpy.rpc.convert import to_proto
from tests.support.api import api, expect_error
from tests.unit.manager.api.test_at_most_one import BEAT, PLAIN


async def test_an_old_client_cannot_replace_the_settings_of_the_swarm():
    async with api() as harness:
        cluster = get_cluster(harness.store.view())
        request = pb.UpdateClusterRequest(request_id="r", version=cluster.version, spec={"task_history_limit": 9})
        assert "upgrade it" in (await expect_error(harness.servicer.UpdateCluster(request, None))).message
        assert get_cluster(harness.store.view()) == cluster


async def test_an_old_client_cannot_replace_the_spec_of_a_service():
    async with api() as harness:
        service = await harness.create(BEAT)
        request = pb.UpdateServiceRequest(
            request_id="r", service_id=service.id, version=service.version, spec=to_proto(PLAIN)
        )
        assert "upgrade it" in (await expect_error(harness.servicer.UpdateService(request, None))).message
        assert harness.store.view().get(SERVICES, service.id).spec == BEAT

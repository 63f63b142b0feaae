"""Canary and blue-green releases on real nodes lose no request, also when the leader is killed in the middle."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio
from msgspec.structs import replace

from scripts.cluster import Cluster
from scripts.cluster.polling import until
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import UpdateConfig
from swarmpy.model.states import UpdateOrder, UpdateState
from swarmpy.model.workload.rollout_progress import rollout_stage
from swarmpy.model.workload.rollout_status import RolloutStage
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.load import HttpLoad
from tests.support.managers import other_managers, wait_for_tasks
from tests.support.swarm import query_whoami, whoami_spec, with_env

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]

PORT = 8080


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[Cluster]:
    async with Cluster(managers=3, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        update = UpdateConfig(order=UpdateOrder.START_FIRST, monitor_s=0.2)
        spec = whoami_spec("web", PORT, replicas=2, http=True, update=update)
        await cluster.client.services.create(with_env(spec, "VERSION=first"))
        await wait_for_tasks(cluster, "web", 2)
        await wait_for_versions(cluster, "first")
        yield cluster


async def release(client, version, policy):
    service = (await client.services.get("web")).service
    await client.services.update(service, replace(with_env(service.spec, f"VERSION={version}"), release=policy))
    await wait_for(client, UpdateState.UPDATING, RolloutStage.AWAITING_PROMOTION)


async def wait_for(client, state, stage=RolloutStage.NONE):
    async def poll():
        service = (await client.services.get("web")).service
        return (service.update_status.state, rollout_stage(service)) == (state, stage)

    await until(poll, what=f"web is {state.name} in stage {stage.name}")


async def served_versions(cluster):
    return {(await query_whoami(node.address, PORT))["version"] for node in cluster.nodes for _ in range(6)}


async def wait_for_versions(cluster, *versions):
    async def poll():
        try:
            return await served_versions(cluster) == set(versions)
        except ConnectionError:  # a node does not listen yet
            return False

    await until(poll, what=f"exactly {versions} serve")


def load(cluster):
    return HttpLoad("keep", [f"{node.address}:{PORT}" for node in cluster.nodes])


async def test_blue_green_switches_all_traffic_and_an_abort_switches_it_back(cluster):
    client = cluster.client
    before = await served_versions(cluster)
    with load(cluster) as requests:
        await release(client, "green", RolloutPolicy(canary_ratio=1.0))
        assert await served_versions(cluster) == before
        await client.services.promote("web")
        await wait_for_versions(cluster, "green")
        await client.services.abort("web")
        await wait_for(client, UpdateState.ROLLBACK_COMPLETED)
        await wait_for_versions(cluster, *before)
    assert not requests.outcome.failed, requests.outcome.failures


async def test_a_canary_outlives_its_leader_and_is_promoted_by_the_next(cluster):
    leader = await cluster.leader()
    client = other_managers(cluster, leader)[0].client
    before = await served_versions(cluster)
    with load(cluster) as requests:
        await release(client, "canary", RolloutPolicy(canary_tasks=1))
        leader.kill("manager")
        await wait_for_versions(cluster, "canary", *before)
        await client.services.promote("web")
        await wait_for(client, UpdateState.COMPLETED)
        await wait_for_versions(cluster, "canary")
    assert not requests.outcome.failed, requests.outcome.failures

"""A client changes nothing in a swarm whose managers are too old, except to upgrade it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.client import Client, Code, SwarmError
from swarmpy.model.features import LAST_LEVEL
from tests.support.control import FakeCluster
from tests.unit.swarmpy.client.test_calls import make_spec


def set_level(cluster: FakeCluster, level: int) -> None:
    cluster.put(replace(cluster.cluster, feature_level=level))


def methods(cluster: FakeCluster) -> list[str]:
    return [method for method, _ in cluster.calls]


async def test_a_write_is_refused_with_the_remedy(client: Client, cluster: FakeCluster) -> None:
    set_level(cluster, LAST_LEVEL - 1)
    await client.cluster.get()
    with pytest.raises(SwarmError, match="run `swarmpy swarm upgrade`") as caught:
        await client.services.create(make_spec("web"))
    assert caught.value.code is Code.FAILED_PRECONDITION
    assert "CreateService" not in methods(cluster)

    set_level(cluster, LAST_LEVEL)
    assert (await client.services.create(make_spec("web"))).service.name == "web"


async def test_a_wait_is_refused(client: Client, cluster: FakeCluster) -> None:
    set_level(cluster, LAST_LEVEL - 1)
    with pytest.raises(SwarmError, match="run `swarmpy swarm upgrade`"):
        await anext(client.watch(service_id="web"))


async def test_reads_and_changes_of_nodes_are_not_checked(client: Client, cluster: FakeCluster) -> None:
    set_level(cluster, LAST_LEVEL - 1)
    [node] = await client.nodes.list()
    await client.nodes.update(node, replace(node.spec, labels={"a": "b"}))
    assert methods(cluster) == ["ListNodes", "UpdateNode"]


@pytest.mark.parametrize("has_read_the_cluster", [False, True])
async def test_a_client_reads_the_level_once(client: Client, cluster: FakeCluster, has_read_the_cluster: bool) -> None:
    if has_read_the_cluster:
        await client.cluster.get()
    for name in ("a", "b"):
        await client.services.create(make_spec(name))
    assert methods(cluster) == ["GetCluster", "CreateService", "CreateService"]

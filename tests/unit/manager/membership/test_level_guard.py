from __future__ import annotations

import asyncio

import msgspec
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.membership.level_guard import FeatureLevelGuard
from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from tests.support.clock import settle
from tests.support.store import put, running_store


async def test_old_release_stops_when_the_feature_level_rises_above_it() -> None:
    async with running_store() as store:
        (cluster,) = await put(store, CLUSTERS, Cluster(id="c", feature_level=1))
        with pytest.raises(ExceptionGroup) as caught:
            async with asyncio.TaskGroup() as group:
                group.create_task(FeatureLevelGuard(store, 1).run())
                await settle()
                risen = msgspec.structs.replace(cluster, feature_level=2)
                await store.update(lambda tx: tx.update(CLUSTERS, risen).id)
        (error,) = caught.value.exceptions
        assert isinstance(error, SwarmError)
        assert (error.code, error.message) == (
            Code.FAILED_PRECONDITION,
            "this manager's release has feature level 1, the cluster is at 2: "
            "install a newer release of swarmpy on this node",
        )


def test_a_node_can_act_as_an_older_release() -> None:
    assert features.read_feature_level({}) == features.LEVEL
    assert features.read_feature_level({features.LEVEL_ENV_VAR: str(features.LAST_LEVEL)}) == features.LAST_LEVEL
    for wrong in (str(features.LAST_LEVEL - 1), "x", str(features.LEVEL + 1)):
        with pytest.raises(
            SwarmError, match=f"={wrong}: this release supports feature levels {features.LAST_LEVEL} to"
        ):
            features.read_feature_level({features.LEVEL_ENV_VAR: wrong})

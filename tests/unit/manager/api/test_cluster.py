"""Tests of cluster settings updates."""

from __future__ import annotations

import msgspec

from swarmpy.errors import Code
from swarmpy.manager.api.cluster import ClusterSettingsApi
from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.model.cluster.cluster import ClusterSpec
from tests.support.api import api, expect_error
from tests.support.clock import FakeClock
from tests.support.cluster import random_source
from tests.support.store import put


async def test_data_path_port_cannot_be_changed() -> None:
    """Each node would take another one with its next session: until the last one has, tasks do not hear each other."""
    async with api() as a:
        settings = ClusterSettingsApi(a.store, FakeClock(), random_source())
        begun = a.store.view().all(CLUSTERS)
        await put(
            a.store, CLUSTERS, *(msgspec.structs.replace(c, spec=ClusterSpec(data_path_port=7789)) for c in begun)
        )
        of_older_client = ClusterSpec(task_history_limit=3)
        changed = await settings.update(settings.get().version, of_older_client, "r1")
        assert changed.spec == ClusterSpec(task_history_limit=3, data_path_port=7789)
        error = await expect_error(settings.update(changed.version, ClusterSpec(data_path_port=7790), "r2"))
        assert (error.code, "7789" in error.message) == (Code.FAILED_PRECONDITION, True)

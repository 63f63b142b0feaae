"""Tests of the feature levels that container isolation and network driver options require."""

from __future__ import annotations

import msgspec

from swarmpy.errors import Code
from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.model import features
from swarmpy.model.spec import ContainerSpec, Isolation, NetworkAttachment, ServiceSpec, TaskSpec
from tests.support.api import api, expect_error, set_feature_level
from tests.support.store import put


def deep(name: str = "deep") -> ServiceSpec:
    container = ContainerSpec(image="box", isolation=Isolation(privileged=True))
    return ServiceSpec(name=name, task=TaskSpec(container=container))


async def test_isolation_options_require_upgraded_managers() -> None:
    async with api() as made:
        (cluster,) = made.store.view().all(CLUSTERS)
        await put(made.store, CLUSTERS, msgspec.structs.replace(cluster, feature_level=4))
        error = await expect_error(made.create(deep()))
        assert (error.code, "upgrade all managers first" in error.message) == (Code.FAILED_PRECONDITION, True)
        plain = await made.create(msgspec.structs.replace(deep(), task=TaskSpec(container=ContainerSpec(image="box"))))
        assert (await expect_error(made.update(plain, deep()))).code is Code.FAILED_PRECONDITION
        await put(made.store, CLUSTERS, msgspec.structs.replace(cluster, feature_level=5))
        assert (await made.update(plain, deep())).spec == deep()


async def test_container_runtime_requires_upgraded_managers() -> None:
    apart = ServiceSpec(
        name="apart", task=TaskSpec(container=ContainerSpec(image="box", isolation=Isolation(runtime="gvisor")))
    )
    async with api() as made:
        await set_feature_level(made, 5)
        assert (await expect_error(made.create(apart))).code is Code.FAILED_PRECONDITION
        await set_feature_level(made, 6)
        assert (await made.create(apart)).spec == apart


async def test_network_driver_options_require_upgraded_managers() -> None:
    network = NetworkAttachment("host", driver_options={"a": "b"})
    joined = ServiceSpec(name="joined", task=TaskSpec(container=ContainerSpec(image="box"), networks=(network,)))
    async with api() as made:
        await set_feature_level(made, features.DRIVER_OPTIONS - 1)
        assert (await expect_error(made.create(joined))).code is Code.FAILED_PRECONDITION
        await set_feature_level(made, features.DRIVER_OPTIONS)
        assert (await made.create(joined)).spec == joined

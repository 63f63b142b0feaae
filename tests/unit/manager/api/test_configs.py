from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable

import pytest

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.api.configs_secrets import CONFIG, ConfigOrSecretApi, without_data
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, CONFIGS
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.spec.config import MAX_CONFIG_BYTES, Config, ConfigSpec
from tests.support.clock import FakeClock
from tests.support.cluster import random_source
from tests.support.store import put, running_store

Configs = ConfigOrSecretApi[Config]


@pytest.fixture
async def store() -> AsyncIterator[Store]:
    async with running_store() as store:
        await put(store, CLUSTERS, Cluster(id="c", feature_level=features.LEVEL))
        yield store


@pytest.fixture
def configs(store: Store) -> Configs:
    return ConfigOrSecretApi(CONFIG, store, FakeClock(), random_source())


def spec(name: str = "site.conf", data: bytes = b"listen 80", **labels: str) -> ConfigSpec:
    return ConfigSpec(name=name, labels=labels, data=data)


async def refused(call: Awaitable[object]) -> tuple[Code, str]:
    with pytest.raises(SwarmError) as caught:
        await call
    return caught.value.code, caught.value.message


async def test_config_is_found_by_id_name_or_id_prefix(configs: Configs) -> None:
    created = await configs.create(spec(), "r1")
    assert created.spec.data == b""
    for ref in (created.id, "site.conf", "SITE.conf", created.id[:8]):
        assert configs.get(ref).spec == spec()


async def test_create_is_idempotent_by_request_id(configs: Configs, store: Store) -> None:
    first = await configs.create(spec(), "r1")
    assert await configs.create(spec(), "r1") == first
    assert len(store.view().all(CONFIGS)) == 1


async def test_duplicate_name_is_rejected(configs: Configs) -> None:
    await configs.create(spec(), "r1")
    assert await refused(configs.create(spec(data=b"other"), "r2")) == (
        Code.ALREADY_EXISTS,
        "config site.conf already exists: choose another name",
    )


@pytest.mark.parametrize(
    ("bad", "sentence"),
    [
        (spec(data=b""), "data: is empty: a config must have at least one byte"),
        (
            spec(data=bytes(MAX_CONFIG_BYTES + 1)),
            "data: has 1024001 bytes: the maximum is 1024000 (1000 KiB)",
        ),
        (spec(name=""), "name: is missing: give the config a name"),
        (
            spec(name="a/b"),
            "name: 'a/b' is not a config name: use at most 64 letters, digits, -, _ and .,"
            " with a letter or digit at both ends",
        ),
    ],
)
async def test_invalid_config_is_rejected(configs: Configs, bad: ConfigSpec, sentence: str) -> None:
    assert await refused(configs.create(bad, "r1")) == (Code.INVALID_ARGUMENT, sentence)


async def test_the_largest_config_is_stored(configs: Configs) -> None:
    created = await configs.create(spec(data=bytes(MAX_CONFIG_BYTES)), "r1")
    assert len(configs.get(created.id).spec.data) == MAX_CONFIG_BYTES


async def test_list_filters_by_name_and_label(configs: Configs) -> None:
    for number, config in enumerate((spec("a"), spec("ab", tier="web"), spec("b", tier="db"))):
        await configs.create(config, f"r{number}")

    def names(wanted: pb.ConfigFilter) -> list[str]:
        return sorted(config.name for config in configs.list(wanted, pb.Page()).rows)

    assert names(pb.ConfigFilter()) == ["a", "ab", "b"]
    assert names(pb.ConfigFilter(names=["a"])) == ["a", "ab"]
    assert names(pb.ConfigFilter(labels={"tier": ""})) == ["ab", "b"]
    assert names(pb.ConfigFilter(labels={"tier": "db"})) == ["b"]


async def test_a_removed_config_is_gone(configs: Configs) -> None:
    created = await configs.create(spec(), "r1")
    assert await configs.remove("site.conf", "r2") == created.id
    assert await refused(_get(configs, "site.conf")) == (Code.NOT_FOUND, "no such config: site.conf")


async def test_without_data_keeps_everything_else(configs: Configs) -> None:
    created = await configs.create(spec(tier="web"), "r1")
    assert without_data(configs.get(created.id)) == created


async def _get(configs: Configs, ref: str) -> object:
    return configs.get(ref)

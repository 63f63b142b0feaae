"""Config lists, which include each config's data."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from swarmpy.engine_api.handlers.configs_secrets import CONFIG, MAX_CONCURRENT_FETCHES, list_objects
from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.model.spec.config import Config, ConfigSpec


class Configs:
    """Answers when nobody else asks; `most` were asked for at a time."""

    def __init__(self, count: int, failure: SwarmError) -> None:
        self.rows = [Config(id=f"{number}", spec=ConfigSpec(name=f"c{number}")) for number in range(count)]
        self.failure = failure
        self.under_way = self.most = 0

    async def list(self) -> list[Config]:
        return self.rows

    async def get(self, config_id: str) -> Config:
        self.under_way += 1
        self.most = max(self.most, self.under_way)
        for _ in range(3):
            await asyncio.sleep(0)
        self.under_way -= 1
        if config_id == "1":
            raise self.failure
        return self.rows[int(config_id)]


async def ask(configs: Configs) -> Any:
    filters = dict.fromkeys(("id", "label", "name", "names"), ())
    call = SimpleNamespace(client=SimpleNamespace(configs=configs), filters=lambda _: filters)
    return await list_objects(CONFIG)(cast("Any", call))


async def test_config_data_is_fetched_in_batches_skipping_removed_ones() -> None:
    configs = Configs(3 * MAX_CONCURRENT_FETCHES, not_found("gone"))
    answer = await ask(configs)
    assert answer.text.count('"Name"') == 3 * MAX_CONCURRENT_FETCHES - 1
    assert configs.most == MAX_CONCURRENT_FETCHES


async def test_list_fails_if_config_data_is_unavailable() -> None:
    with pytest.raises(SwarmError, match="no leader"):
        await ask(Configs(3, SwarmError(Code.UNAVAILABLE, "no leader")))

"""Prune endpoints while the node and the swarm change concurrently."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Never, cast

import pytest
from aiohttp.test_utils import TestClient, TestServer

from swarmpy.client import Client
from swarmpy.engine_api.call import EngineState
from swarmpy.engine_api.server import make_app
from swarmpy.errors import SwarmError, not_found, precondition
from swarmpy.model.networking.network import Network, NetworkSpec
from swarmpy.model.spec.container import Container, ContainerConfig
from swarmpy.model.spec.service_spec import ContainerSpec, TaskSpec


class Kept:
    """One thing that is listed, and cannot be removed any more."""

    def __init__(self, one: object, refusal: SwarmError) -> None:
        self._one, self._refusal = one, refusal

    async def list(self, **_: object) -> list[object]:
        return [self._one]

    async def remove(self, ref: str) -> Never:
        raise self._refusal


class Nothing:
    async def known(self) -> Never:
        raise precondition("this node keeps no networks")


@pytest.mark.parametrize("refusal", [not_found("it is gone"), precondition("it is in use")])
async def test_prune_skips_objects_removed_or_in_use_meanwhile(tmp_path: Path, refusal: SwarmError) -> None:
    box = Container(id="c1", name="box", config=ContainerConfig(task=TaskSpec(container=ContainerSpec(image="box"))))
    node = SimpleNamespace(
        containers=Kept(box, refusal),
        networks=Kept(Network(id="n1", spec=NetworkSpec(name="back")), refusal),
        local_networks=Nothing(),
    )
    async with TestClient(TestServer(make_app(EngineState(cast(Client, node), tmp_path)))) as client:
        async with client.post("/containers/prune") as response:
            assert (response.status, (await response.json())["ContainersDeleted"]) == (200, [])
        async with client.post("/networks/prune") as response:
            assert (response.status, (await response.json())["NetworksDeleted"]) == (200, [])

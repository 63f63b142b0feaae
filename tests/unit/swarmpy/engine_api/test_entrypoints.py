"""The command of a new container when the client clears the image's entrypoint."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from aiohttp.test_utils import TestClient, TestServer

from swarmpy.client import Client
from swarmpy.engine_api.call import EngineState
from swarmpy.engine_api.server import make_app
from swarmpy.model.spec.container import ContainerConfig


class Node:
    """Has an image; `made` is what runs in the last container."""

    def __init__(self) -> None:
        self.containers = self.images = self
        self.made: tuple[tuple[str, ...], tuple[str, ...]] = ((), ())

    async def get(self, reference: str) -> SimpleNamespace:
        return SimpleNamespace(config='{"config": {"Entrypoint": ["entry"], "Cmd": ["serve"]}}')

    async def create(self, config: ContainerConfig, **_: object) -> SimpleNamespace:
        self.made = config.task.container.command, config.task.container.args
        return SimpleNamespace(id="4zjrcd5bzjyb1m4vhi0slw5nd")


@pytest.mark.parametrize(
    ("asked", "args"),
    [({"Entrypoint": []}, ("serve",)), ({"Entrypoint": [], "Cmd": ["top"]}, ("top",)), ({"Entrypoint": [""]}, ())],
)
async def test_empty_entrypoint_list_runs_the_image_command(
    tmp_path: Path, asked: dict[str, Any], args: tuple[str, ...]
) -> None:
    """So it is with an empty list, which Ansible sends; with an empty word, as `docker run` has it, there is none."""
    node = Node()
    server = TestServer(make_app(EngineState(cast(Client, node), tmp_path)))
    async with (
        TestClient(server) as client,
        client.post("/containers/create", json={"Image": "box", **asked}) as response,
    ):
        assert response.status == 201, await response.text()
    assert node.made == (("",), args)

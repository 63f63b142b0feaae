"""The resolution of a prefix of a container's ID in Docker's form."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from swarmpy.docker_json.identifiers import to_docker_id
from swarmpy.engine_api.call import EngineState
from swarmpy.model.spec.container import Container
from swarmpy.worker.standalone.view import resolve_container_ref
from tests.unit.swarmpy.engine_api.test_containers import WEB

SHORT_ID = to_docker_id(WEB.id)[:12]


@pytest.mark.parametrize(
    ("other", "wanted", "listings"),
    [
        pytest.param(replace(WEB, id="1" * 25, name="db"), WEB.id, 0, id="no listing is needed"),
        pytest.param(replace(WEB, id="1" * 25, name=SHORT_ID), "1" * 25, 1, id="a name takes precedence"),
        pytest.param(replace(WEB, id=SHORT_ID + "0" * 13, name="db"), WEB.id, 1, id="the node's own IDs do not count"),
    ],
)
async def test_short_id(other: Container, wanted: str, listings: int, tmp_path: Path) -> None:
    known, listed = {WEB.id: WEB, other.id: other}, []

    async def get(ref: str) -> Container:
        return known[resolve_container_ref(ref, {container.id: container.name for container in known.values()}, [])]

    async def list_all(*, every: bool) -> list[Container]:
        listed.append(every)
        return list(known.values())

    client: Any = SimpleNamespace(containers=SimpleNamespace(get=get, list=list_all))
    assert (await EngineState(client, tmp_path).resolve_container(SHORT_ID), len(listed)) == (wanted, listings)

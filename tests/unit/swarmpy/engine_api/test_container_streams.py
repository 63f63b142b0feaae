"""Container logs and stats endpoints, against a fake node."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp.test_utils import TestClient
from msgspec.structs import replace

from swarmpy.client import LogLine
from swarmpy.engine_api.output import STDOUT, frame
from swarmpy.model.spec.container import ContainerConfig
from swarmpy.model.spec.service_spec import LogDriver, TaskSpec
from tests.unit.swarmpy.engine_api.test_containers import WEB, Node, http, node, said

__all__ = ["http", "node"]  # fixtures


async def test_unreadable_log_driver_returns_501(node: Node, http: TestClient[Any, Any]) -> None:
    """By the number collectors know that there is nothing to come; else they would wait, or ask again and again."""
    for driver in (LogDriver("none"), LogDriver("syslog", {"cache-disabled": "true"})):
        node.containers.one = replace(WEB, config=ContainerConfig(task=TaskSpec(log_driver=driver)))
        assert await said(http, "GET", "/containers/web/logs?stdout=1&follow=1") == (
            501,
            {"message": "configured logging driver does not support reading"},
        )


async def test_stats_of_stopped_container_return_immediately(http: TestClient[Any, Any]) -> None:
    """And what is counted of none is null: some clients insist on the names."""
    status, told = await said(http, "GET", "/containers/web/stats?stream=0")
    assert (status, told["name"], told["read"][:4], told["memory_stats"]) == (200, "/web", "0001", {})
    assert set(told["blkio_stats"].values()) == {None}


async def test_a_batch_of_log_lines_is_one_write(
    node: Node, http: TestClient[Any, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def logs(ref: str, **_: object) -> AsyncIterator[list[LogLine]]:
        for stderr in (False, True, False):
            yield [LogLine(task_id="", node_id="", at=1.0, data=b"line\n", stderr=stderr)] * 100

    monkeypatch.setattr(node.containers, "logs", logs, raising=False)
    response = await http.get("/containers/web/logs?stdout=1")
    chunks = [chunk async for chunk in response.content.iter_chunks()]
    assert b"".join(data for data, _ in chunks) == frame(STDOUT, b"line\n") * 200
    assert sum(ends_chunk for _, ends_chunk in chunks) <= 2

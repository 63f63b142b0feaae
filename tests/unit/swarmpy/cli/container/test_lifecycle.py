"""Pruning of stopped containers."""

from __future__ import annotations

import asyncio
import io
from collections.abc import Callable, Coroutine
from types import SimpleNamespace
from typing import Any, cast

from swarmpy.cli.container.lifecycle import remove_stopped
from swarmpy.cli.session import Session
from swarmpy.client import Client
from swarmpy.errors import not_found, precondition
from swarmpy.model.spec.container import Container, ContainerConfig
from swarmpy.model.spec.labels import PruneFilter
from swarmpy.model.spec.service_spec import ContainerSpec, TaskSpec


class Containers:
    """Three that have ended: one can be removed, one is gone by then, and one runs again."""

    async def list(self, **_: object) -> list[Container]:
        config = ContainerConfig(task=TaskSpec(container=ContainerSpec(image="box")))
        return [Container(id=name, name=name, config=config, written_bytes=5) for name in ("box", "gone", "up")]

    async def remove(self, ref: str) -> None:
        if ref == "gone":
            raise not_found("no such container: gone")
        if ref == "up":
            raise precondition("container up is running")


class Asking(Session):
    """Asks a node that is a fake."""

    def run(self, work: Callable[[Client], Coroutine[Any, Any, Any]]) -> Any:
        return asyncio.run(work(cast(Client, SimpleNamespace(containers=Containers()))))


def test_prune_ignores_already_removed_containers() -> None:
    session = Asking(out=io.StringIO(), err=io.StringIO(), environ={})
    assert remove_stopped(session, PruneFilter()) == (5, 1)
    assert cast(io.StringIO, session.err).getvalue() == "Error: container up is running\n"

"""The number of requests and chunks that the container commands need."""

from __future__ import annotations

import asyncio
import io
from collections.abc import Callable, Coroutine
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from click.testing import CliRunner

from swarmpy.cli.container.copy import pack_chunks
from swarmpy.cli.container.inspect import inspect
from swarmpy.cli.session import Session
from swarmpy.client.containers import COPY_BYTES
from swarmpy.model.spec.container import Container, ContainerConfig
from swarmpy.model.spec.service_spec import Mount, TaskSpec
from swarmpy.model.states import MountType
from swarmpy.model.storage.volume import LocalVolume


class FakeNode:
    """A client and all of its parts. Every container has the volume `data`."""

    def __init__(self) -> None:
        self.containers = self.volumes = self.node = self
        self.calls: list[str] = []

    async def get(self, ref: str, *, size: bool) -> Container:
        mount = Mount(type=MountType.VOLUME, source="data", target="/data")
        return Container(id=ref, name=ref, config=ContainerConfig(task=TaskSpec()), mounts=(mount,))

    async def list(self) -> tuple[LocalVolume]:
        self.calls.append("volumes")
        return (LocalVolume(name="data", mountpoint="/volumes/data"),)

    async def info(self) -> SimpleNamespace:
        self.calls.append("info")
        return SimpleNamespace(description=SimpleNamespace(storage_driver="overlayfs"))


def invoke(node: FakeNode, command: Any, *args: str) -> str:
    class FakeSession(Session):
        def run(self, work: Callable[[Any], Coroutine[Any, Any, Any]]) -> Any:
            return asyncio.run(work(node))

    session = FakeSession(out=(out := io.StringIO()), err=io.StringIO(), environ={})
    CliRunner().invoke(command, args, obj=session, catch_exceptions=False)
    return out.getvalue()


def test_inspect_reads_the_node_once_for_all_containers() -> None:
    node = FakeNode()
    shown = invoke(node, inspect, "--format={{.Driver}} {{range .Mounts}}{{.Source}}{{end}}", "a", "b", "c")
    assert (shown, node.calls) == ("overlayfs /volumes/data\n" * 3, ["volumes", "info"])


async def test_small_files_are_sent_in_full_chunks(tmp_path: Path) -> None:
    for number in range(2 * 16):
        (tmp_path / str(number)).write_bytes(bytes(COPY_BYTES // 16 - 512))  # its header has 512 bytes
    assert [len(chunk) async for chunk in pack_chunks(tmp_path, "")] == [COPY_BYTES, COPY_BYTES, 1024]

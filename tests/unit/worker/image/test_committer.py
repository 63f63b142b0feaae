"""The steps of `commit` during which the container is paused."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import cast

import msgspec

from swarmpy.model.spec.service_spec import ContainerSpec
from swarmpy.registry.manifests import OCI_MANIFEST, Descriptor, Manifest
from swarmpy.registry.platforms import Platform
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.types import Descriptor as Blob
from swarmpy.worker.containerd.types import Mount
from swarmpy.worker.image.commit_config import CommitSettings
from swarmpy.worker.image.committer import UNCOMPRESSED_LABEL, ContainerCommitter
from swarmpy.worker.image.importer import Importer
from swarmpy.worker.image.local import ImageManifestAndConfig
from swarmpy.worker.image.types import Image
from tests.support.clock import FakeClock
from tests.support.containers import image

LAYER = f"sha256:{'1' * 64}"


class Steps:
    """A containerd and an importer that take down, in `done`, what they are asked for that takes long."""

    def __init__(self) -> None:
        self.done: list[str] = []
        self.content = self.diff = self.leases = self

    def with_lease(self, _lease: str) -> Steps:
        return self

    def snapshots(self, _driver: str) -> Steps:
        return self

    async def list(self, *_filters: str) -> tuple[()]:
        return ()

    async def create(self, *_lease: object, **_expiry: float) -> None:
        """Leases take no time."""

    async def delete(self, _lease: str, *, sync: bool) -> None:
        """Nor does their end."""

    async def read_all(self, _digest: str) -> bytes:
        return msgspec.json.encode(Manifest(Descriptor("", LAYER, 1), (), media_type=OCI_MANIFEST))

    async def put(self, _data: bytes, **_labels: object) -> None:
        """Documents are small."""

    async def view(self, _key: str, _parent: str) -> tuple[Mount, ...]:
        self.done.append("view")
        return ()

    async def mounts(self, _key: str) -> tuple[Mount, ...]:
        return ()

    async def remove(self, _key: str) -> None:
        self.done.append("remove view")

    async def compare(self, _lower: Sequence[Mount], _upper: Sequence[Mount], *, ref: str) -> Blob:
        self.done.append("compare")
        return Blob("", LAYER, 1)

    async def info(self, _digest: str) -> SimpleNamespace:
        return SimpleNamespace(labels={UNCOMPRESSED_LABEL: LAYER})

    async def unpack_and_tag(
        self, _client: object, _parts: ImageManifestAndConfig, _names: object, _what: str
    ) -> Image:
        self.done.append("unpack")
        return image()

    @asynccontextmanager
    async def still(self) -> AsyncIterator[None]:
        self.done.append("freeze")
        yield
        self.done.append("thaw")


async def test_container_is_paused_only_during_the_diff() -> None:
    steps = Steps()
    client, importer = cast(ContainerdConnection, steps), cast(Importer, steps)
    committer = ContainerCommitter(client, "overlayfs", importer, FakeClock(), Platform("linux", "amd64"))
    await committer.commit("one", image(), "made:1", CommitSettings(ContainerSpec()), steps.still)
    assert steps.done == ["view", "freeze", "compare", "thaw", "remove view", "unpack"]

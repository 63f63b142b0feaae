"""Image push: upload the missing layers and the config with limited concurrency, then the manifest."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator

from swarmpy.clock import Clock
from swarmpy.failure_groups import final_first, ungrouped
from swarmpy.registry.client import Registry
from swarmpy.registry.credentials import Credentials, FixedKeychain
from swarmpy.registry.manifests import Descriptor
from swarmpy.registry.reference import Reference, parse_reference
from swarmpy.registry.settings import RegistrySettings
from swarmpy.registry.transport import RegistryRetryPolicy
from swarmpy.registry.upload import Upload
from swarmpy.worker.containerd.client import Containerd
from swarmpy.worker.image.exporting import Exporter, blobs_of
from swarmpy.worker.image.local import ImageDocuments
from swarmpy.worker.image.types import SOURCE_LABEL, PullEvent, Stage, Watch, source_labels


class Pusher:
    """Pushes images from one containerd namespace, one platform per image."""

    def __init__(
        self,
        client: Containerd,
        exporter: Exporter,
        settings: RegistrySettings,
        *,
        clock: Clock,
        rng: random.Random,
        patience: RegistryRetryPolicy | None = None,
    ) -> None:
        self._client = client
        self._exporter = exporter
        self._settings = settings
        self._clock = clock
        self._rng = rng
        self._patience = patience

    async def push(self, reference: str, *, auth: Credentials | None = None, watch: Watch | None = None) -> str:
        """Push an image to the registry in its name, and return the pushed manifest's digest.

        Raises:
            SwarmError: NOT_FOUND if there is no such image; registry errors.
        """
        name = parse_reference(reference)
        _, parts = await self._exporter.find(str(name))
        with self._exporter.holding([parts]):
            return await self._push(name, parts, auth, watch)

    async def _push(self, name: Reference, parts: ImageDocuments, auth: Credentials | None, watch: Watch | None) -> str:
        keychain = FixedKeychain({name.domain: auth} if auth else {})
        slots = asyncio.Semaphore(self._settings.layers_at_once)
        *content, manifest = blobs_of(parts)
        registry = Registry(self._settings, keychain, clock=self._clock, rng=self._rng, patience=self._patience)
        async with registry:
            upload = Upload(registry, name)

            def tell(stage: Stage, blob: Descriptor, done_bytes: int = 0) -> None:
                if watch is not None:
                    watch(PullEvent(str(name), stage, blob.digest, done_bytes, blob.size))

            async def send(blob: Descriptor) -> None:
                async def source(offset: int, size: int) -> AsyncIterator[bytes]:
                    async for piece in self._client.content.read(blob.digest, offset, size):
                        yield piece
                        offset += len(piece)
                        tell(Stage.FETCHING, blob, offset)

                async with slots:
                    origin = (await self._client.content.info(blob.digest)).labels
                    mount_from = origin.get(f"{SOURCE_LABEL}.{name.domain}", "").partition(",")[0]
                    how = await upload.blob(blob, source, mount_from=mount_from)
                    tell(Stage.FETCHED if how == "uploaded" else Stage.EXISTS, blob, blob.size)
                    await self._client.content.set_labels(blob.digest, source_labels(name.domain, name.path))

            with ungrouped(final_first):
                async with asyncio.TaskGroup() as group:
                    for blob in content:
                        group.create_task(send(blob))
            raw = await self._client.content.read_all(manifest.digest)
            digest = await upload.manifest(raw, manifest.media_type)
            tell(Stage.DONE, manifest, manifest.size)
            return digest

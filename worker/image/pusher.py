"""Image push: compress the layers, upload the missing layers and the config, then the manifest."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator

from swarmpy.registry.client import RegistryClient
from swarmpy.registry.credentials import Credentials, FixedKeychain
from swarmpy.registry.manifests import Descriptor
from swarmpy.registry.reference import Reference, parse_reference
from swarmpy.registry.settings import RegistrySettings
from swarmpy.registry.transport import RegistryRetryPolicy
from swarmpy.registry.upload import Uploader
from swarmpy.util.aio.exception_groups import most_severe_exception, unwrap_exception_group
from swarmpy.util.clock import Clock
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.types import ImageRecord
from swarmpy.worker.image.exporter import Exporter, image_blobs
from swarmpy.worker.image.local import ImageManifestAndConfig
from swarmpy.worker.image.types import (
    SOURCE_LABEL,
    ProgressCallback,
    PullEvent,
    PullStage,
    source_labels,
    to_containerd_descriptor,
)


class Pusher:
    """Pushes images from one containerd namespace, one platform per image."""

    def __init__(
        self,
        client: ContainerdConnection,
        exporter: Exporter,
        settings: RegistrySettings,
        *,
        clock: Clock,
        rng: random.Random,
        retry_policy: RegistryRetryPolicy | None = None,
    ) -> None:
        self._client = client
        self._exporter = exporter
        self._settings = settings
        self._clock = clock
        self._rng = rng
        self._retry_policy = retry_policy

    async def push(
        self, reference: str, *, auth: Credentials | None = None, watch: ProgressCallback | None = None
    ) -> str:
        """Push an image to the registry in its name, and return the pushed manifest's digest.

        That digest differs from the digest of the local manifest if layers had to be compressed.

        Raises:
            SwarmError: NOT_FOUND if there is no such image; registry errors.
        """
        name = parse_reference(reference)
        _, documents = await self._exporter.find(str(name))
        with self._exporter.hold([documents]):
            # A name with a digest refers to one exact manifest, so push the image without compressing its layers.
            if name.digest:
                return await self._push(name, documents, auth, watch)
            async with self._exporter.compressor.with_gzip(documents) as compressed:
                if compressed is not documents:
                    # Also name the local image by the digest that it will have in the registry, as a pull would.
                    exact = name.with_digest(compressed.target.digest)
                    await self._client.images.put(ImageRecord(str(exact), to_containerd_descriptor(compressed.target)))
            return await self._push(name, compressed, auth, watch)

    async def _push(
        self,
        name: Reference,
        documents: ImageManifestAndConfig,
        auth: Credentials | None,
        watch: ProgressCallback | None,
    ) -> str:
        keychain = FixedKeychain({name.domain: auth} if auth else {})
        semaphore = asyncio.Semaphore(self._settings.layers_at_once)
        *content, manifest = image_blobs(documents)
        registry = RegistryClient(
            self._settings, keychain, clock=self._clock, rng=self._rng, retry_policy=self._retry_policy
        )
        async with registry:
            upload = Uploader(registry, name)

            def report(stage: PullStage, blob: Descriptor, done_bytes: int = 0) -> None:
                if watch is not None:
                    watch(PullEvent(str(name), stage, blob.digest, done_bytes, blob.size))

            async def send(blob: Descriptor) -> None:
                async def source(offset: int, size: int) -> AsyncIterator[bytes]:
                    async for chunk in self._client.content.read(blob.digest, offset, size):
                        yield chunk
                        offset += len(chunk)
                        report(PullStage.FETCHING, blob, offset)

                async with semaphore:
                    origin = (await self._client.content.info(blob.digest)).labels
                    mount_from = origin.get(f"{SOURCE_LABEL}.{name.domain}", "").partition(",")[0]
                    outcome = await upload.push_blob(blob, source, mount_from=mount_from)
                    report(PullStage.FETCHED if outcome == "uploaded" else PullStage.EXISTS, blob, blob.size)
                    await self._client.content.set_labels(blob.digest, source_labels(name.domain, name.path))

            with unwrap_exception_group(most_severe_exception):
                async with asyncio.TaskGroup() as group:
                    for blob in content:
                        group.create_task(send(blob))
            raw = await self._client.content.read_all(manifest.digest)
            digest = await upload.push_manifest(raw, manifest.media_type)
            report(PullStage.DONE, manifest, manifest.size)
            return digest

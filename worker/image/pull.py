"""Image pull under a lease: resolve, select the platform, download and unpack the layers, and write the records."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass

from swarmpy.clock import Clock
from swarmpy.errors import Code, SwarmError
from swarmpy.failure_groups import final_first, ungrouped
from swarmpy.registry.manifests import Descriptor
from swarmpy.registry.platforms import Platform
from swarmpy.registry.reference import Reference
from swarmpy.worker.containerd.client import Containerd
from swarmpy.worker.containerd.types import ImageRecord, content_resource
from swarmpy.worker.image.fetch import Source, fetch_blob
from swarmpy.worker.image.holds import ImageHolds
from swarmpy.worker.image.leasing import leased
from swarmpy.worker.image.local import ImageDocuments, LocalImages, check_config, find_manifest
from swarmpy.worker.image.single_flight import SingleFlight
from swarmpy.worker.image.types import (
    SERVICE_LABEL,
    Image,
    PullEvent,
    Stage,
    Watch,
    as_containerd,
    chain_ids,
    manifest_labels,
    snapshot_labels,
    source_labels,
)
from swarmpy.worker.image.unpack import Unpacker


@dataclass(frozen=True, slots=True)
class Job:
    """One image to pull. `name` is the local record's name; `source.name` is requested from the registry."""

    source: Source
    name: str
    platform: Platform
    watch: Watch
    for_service: bool = False

    @property
    def where(self) -> str:
        return f"the image {self.source.name.familiar()}"

    def tell(self, stage: Stage, blob: Descriptor | None = None, done_bytes: int = 0) -> None:
        digest, size = (blob.digest, blob.size) if blob else ("", 0)
        self.watch(PullEvent(self.name, stage, digest, done_bytes, size))


class Puller:
    """Pulls images into one containerd namespace. Concurrent pulls share the download of a common blob."""

    def __init__(
        self,
        client: Containerd,
        local: LocalImages,
        unpacker: Unpacker,
        clock: Clock,
        *,
        driver: str,
        at_once: int,
        holds: ImageHolds,
    ) -> None:
        self._client = client
        self._local = local
        self._driver = driver
        self._unpacker = unpacker
        self._clock = clock
        self._at_once = at_once
        self._holds = holds
        self._blobs: SingleFlight[bool] = SingleFlight(share_failures=False)

    async def pull(self, job: Job) -> Image:
        """Download, unpack and name an image.

        Raises:
            SwarmError: registry or containerd errors. After a retryable error the next pull of this name resumes; after
                any other, partial data is discarded.
        """
        async with leased(self._client, f"swarmpy-pull-{job.name}", self._clock) as (lease, client):
            job.tell(Stage.RESOLVING)
            parts = await self._documents(job, client, lease)
            await self._layers(job, client, lease, parts)
            chains = chain_ids(parts.config.diff_ids)
            labels = snapshot_labels(self._driver, chains[-1] if chains else "")
            if labels:
                await client.content.set_labels(parts.manifest.config.digest, labels)
            await self._name(job, parts.target)
        image = parts.image(job.name)
        job.tell(Stage.DONE)
        return image

    async def unpack_again(self, name: str, target: Descriptor, platform: Platform) -> Image | None:
        """Recreate an image's missing snapshots from stored content. Return None if content is missing too."""
        parts = await self._local.parts(target, platform, name)
        if parts is None:
            return None

        async def fetched(layer: Descriptor) -> None:
            await self._client.content.info(layer.digest)

        async with leased(self._client, f"swarmpy-pull-{name}", self._clock) as (_, client):
            try:
                chain = await self._unpacker.unpack(
                    client,
                    parts.manifest.layers,
                    parts.config.diff_ids,
                    name,
                    fetched=fetched,
                    watch=lambda layer, there: None,
                )
            except SwarmError as error:
                if error.code is Code.NOT_FOUND:
                    return None
                raise
            if labels := snapshot_labels(self._driver, chain):
                await client.content.set_labels(parts.manifest.config.digest, labels)
        return parts.image(name)

    async def _name(self, job: Job, target: Descriptor) -> None:
        """Write the image's records. A pull for a service never makes a user's name or image garbage-collectable."""
        async with self._holds.lock:
            for name in dict.fromkeys((str(job.source.name.at(target.digest)), job.name)):
                labels: Mapping[str, str] = {}
                if job.for_service:
                    old = await self._local.record(name)
                    labels = {SERVICE_LABEL: "true"} if old is None else old.labels
                    if old is not None and old.target.digest != target.digest:
                        await self._keep_by_digest(job.source.name, old)
                await self._client.images.put(ImageRecord(name, as_containerd(target), labels))

    async def _keep_by_digest(self, name: Reference, old: ImageRecord) -> None:
        """Add a digest reference to the image that a tag is about to move from, since it may have no other name."""
        exact = str(name.at(old.target.digest))
        if await self._local.record(exact) is None:
            await self._client.images.put(ImageRecord(exact, old.target, old.labels))

    async def _documents(self, job: Job, client: Containerd, lease: str) -> ImageDocuments:
        """Fetch and store the index, manifest and config with their garbage collection labels. Return them parsed."""
        source = job.source
        target, raw = await source.registry.manifest(source.name)
        origin = source_labels(source.name.domain, source.name.path)

        async def read(row: Descriptor) -> bytes:
            return (await source.registry.manifest(source.name.at(row.digest)))[1]

        async def keep(raw: bytes, labels: Mapping[str, str]) -> None:
            await client.content.put(raw, labels={**origin, **labels})

        chosen, manifest, raw = await find_manifest(target, raw, job.platform, job.where, read, keep)
        raw_config = await source.registry.blob_bytes(source.name, manifest.config)
        config = check_config(manifest, raw_config, job.platform, job.where)
        await keep(raw_config, {})
        await keep(raw, manifest_labels(manifest))
        return ImageDocuments(target, chosen, manifest, config, raw_config)

    async def _layers(self, job: Job, client: Containerd, lease: str, parts: ImageDocuments) -> None:
        """Download layers with limited concurrency, unpacking each as soon as it and those below it are available."""
        slots = asyncio.Semaphore(self._at_once)
        labels = source_labels(job.source.name.domain, job.source.name.path)
        layers = dict.fromkeys(layer.digest for layer in parts.manifest.layers)
        blobs = {layer.digest: layer for layer in parts.manifest.layers}

        async def fetch(blob: Descriptor) -> None:
            async with slots:
                await self._blob(job, client, lease, blob, labels)

        with ungrouped(final_first):
            async with asyncio.TaskGroup() as group:
                coming = {digest: group.create_task(fetch(blobs[digest])) for digest in layers}

                async def fetched(layer: Descriptor) -> None:
                    await asyncio.wait([coming[layer.digest]])

                await self._unpacker.unpack(
                    client,
                    parts.manifest.layers,
                    parts.config.diff_ids,
                    job.where,
                    fetched=fetched,
                    watch=lambda layer, there: job.tell(Stage.DONE if there else Stage.UNPACKING, layer, layer.size),
                )

    async def _blob(
        self, job: Job, client: Containerd, lease: str, blob: Descriptor, labels: Mapping[str, str]
    ) -> None:
        job.tell(Stage.FETCHING, blob)

        async def work() -> bool:
            def progress(done_bytes: int) -> None:
                job.tell(Stage.FETCHING, blob, done_bytes)

            return await fetch_blob(client, job.source, blob, labels, progress, self._clock)

        new = await self._blobs.run(blob.digest, work)
        # It may have been fetched under another pull's lease.
        await client.leases.add(lease, content_resource(blob.digest))
        job.tell(Stage.FETCHED if new else Stage.EXISTS, blob, blob.size)

"""Image pull under a lease: resolve, select the platform, download and unpack the layers, and write the records."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import aclosing
from dataclasses import dataclass

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.registry.manifests import Descriptor
from swarmpy.registry.platforms import Platform
from swarmpy.registry.reference import Reference
from swarmpy.util.aio.exception_groups import most_severe_exception, unwrap_exception_group
from swarmpy.util.clock import Clock
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.types import ImageRecord, content_resource
from swarmpy.worker.image.access import for_new_content
from swarmpy.worker.image.fetch import PullSource, fetch_blob
from swarmpy.worker.image.holds import InUseImageTracker, with_lease
from swarmpy.worker.image.local import ImageManifestAndConfig, LocalImages, check_config, find_manifest
from swarmpy.worker.image.single_flight import SingleFlight
from swarmpy.worker.image.types import (
    SERVICE_LABEL,
    UPLOADED_LABEL,
    Image,
    LayerOrigin,
    ProgressCallback,
    PullEvent,
    PullStage,
    chain_ids,
    manifest_labels,
    snapshot_labels,
    source_labels,
    to_containerd_descriptor,
)
from swarmpy.worker.image.unpack import LayerUnpacker


@dataclass(frozen=True, slots=True)
class PullJob:
    """One image to pull. `name` is the local record's name; `source.name` is requested from the registry."""

    source: PullSource
    name: str
    platform: Platform
    watch: ProgressCallback
    for_service: bool = False
    private_to: str | None = None
    """The stack whose credentials are used in a pull for a service; None if the pull uses no credentials."""

    @property
    def description(self) -> str:
        return f"the image {self.source.name.familiar()}"

    @property
    def origin(self) -> LayerOrigin:
        return LayerOrigin.SWARM if is_swarm_image(self.name) else LayerOrigin.REGISTRY

    def report(self, stage: PullStage, blob: Descriptor | None = None, done_bytes: int = 0) -> None:
        digest, size = (blob.digest, blob.size) if blob else ("", 0)
        self.watch(PullEvent(self.name, stage, digest, done_bytes, size))


class Puller:
    """Pulls images into one containerd namespace. Concurrent pulls share the download of a common blob."""

    def __init__(
        self,
        client: ContainerdConnection,
        local: LocalImages,
        unpacker: LayerUnpacker,
        clock: Clock,
        *,
        driver: str,
        max_concurrent: int,
        holds: InUseImageTracker,
    ) -> None:
        self._client = client
        self._local = local
        self._driver = driver
        self._unpacker = unpacker
        self._clock = clock
        self._max_concurrent = max_concurrent
        self._holds = holds
        self._blobs: SingleFlight[bool] = SingleFlight(share_failures=False)

    async def pull(self, job: PullJob) -> Image:
        """Download, unpack and name an image.

        Raises:
            SwarmError: registry or containerd errors. After a retryable error the next pull of this name resumes; after
                any other, partial data is discarded.
        """
        async with with_lease(self._client, f"swarmpy-pull-{job.name}", self._clock) as (lease, client):
            job.report(PullStage.RESOLVING)
            documents = await self._fetch_documents(job, client)
            await self._pull_layers(job, client, lease, documents)
            chains = chain_ids(documents.config.diff_ids)
            labels = snapshot_labels(self._driver, chains[-1] if chains else "")
            if labels:
                await client.content.set_labels(documents.manifest.config.digest, labels)
            await self._write_records(job, documents.target)
        image = documents.to_image(job.name)
        job.report(PullStage.DONE)
        return image

    async def restore_snapshots(self, name: str, target: Descriptor, platform: Platform) -> Image | None:
        """Recreate an image's missing snapshots from stored content. Return None if content is missing too."""
        documents = await self._local.documents(target, platform, name)
        if documents is None:
            return None

        async def fetched(layer: Descriptor) -> None:
            await self._client.content.info(layer.digest)

        async with with_lease(self._client, f"swarmpy-pull-{name}", self._clock) as (_, client):
            try:
                chain = await self._unpacker.unpack(
                    client,
                    documents.manifest.layers,
                    documents.config.diff_ids,
                    name,
                    fetched=fetched,
                    watch=lambda layer, exists: None,
                )
            except SwarmError as error:
                if error.code is Code.NOT_FOUND:
                    return None
                raise
            if labels := snapshot_labels(self._driver, chain):
                await client.content.set_labels(documents.manifest.config.digest, labels)
        return documents.to_image(name)

    async def _write_records(self, job: PullJob, target: Descriptor) -> None:
        """Write the image's containerd records.

        If a user has added a name or image, a pull for a service never makes it eligible for garbage collection.
        """
        async with self._holds.lock:
            for name in dict.fromkeys((str(job.source.name.with_digest(target.digest)), job.name)):
                labels: Mapping[str, str] = {}
                if job.for_service:
                    old = await self._local.find_record(name)
                    labels = {SERVICE_LABEL: "true"} if old is None else old.labels
                    if old is None or old.target.digest != target.digest:
                        labels = for_new_content(labels, job.private_to)
                    if old is not None and old.target.digest != target.digest:
                        await self._keep_by_digest(job.source.name, old)
                await self._client.images.put(ImageRecord(name, to_containerd_descriptor(target), labels))

    async def _keep_by_digest(self, name: Reference, old: ImageRecord) -> None:
        """Before a tag moves to a new image, name the old image by its digest, since it may have no other name."""
        exact = str(name.with_digest(old.target.digest))
        if await self._local.find_record(exact) is None:
            await self._client.images.put(ImageRecord(exact, old.target, old.labels))

    async def _fetch_documents(self, job: PullJob, client: ContainerdConnection) -> ImageManifestAndConfig:
        """Fetch and store the index, manifest and config with their garbage collection labels. Return them parsed."""
        source = job.source
        target, raw = await source.registry.manifest(source.name)
        origin = source_labels(source.name.domain, source.name.path)

        async def read(row: Descriptor) -> bytes:
            return (await source.registry.manifest(source.name.with_digest(row.digest)))[1]

        async def store(raw: bytes, labels: Mapping[str, str]) -> None:
            await client.content.put(raw, labels={**origin, **labels})

        chosen, manifest, raw = await find_manifest(target, raw, job.platform, job.description, read, store)
        raw_config = await source.registry.blob_bytes(source.name, manifest.config)
        config = check_config(manifest, raw_config, job.platform, job.description)
        await store(raw_config, {})
        await store(raw, manifest_labels(manifest))
        return ImageManifestAndConfig(target, chosen, manifest, config, raw_config)

    async def _pull_layers(
        self, job: PullJob, client: ContainerdConnection, lease: str, documents: ImageManifestAndConfig
    ) -> None:
        """Download layers with limited concurrency, unpacking each as soon as it and those below it are available."""
        semaphore = asyncio.Semaphore(self._max_concurrent)
        labels = source_labels(job.source.name.domain, job.source.name.path)
        layers = dict.fromkeys(layer.digest for layer in documents.manifest.layers)
        blobs = {layer.digest: layer for layer in documents.manifest.layers}

        async def fetch(blob: Descriptor) -> None:
            async with semaphore:
                await self._fetch_layer(job, client, lease, blob, labels)

        with unwrap_exception_group(most_severe_exception):
            async with asyncio.TaskGroup() as group:
                downloads = {digest: group.create_task(fetch(blobs[digest])) for digest in layers}

                async def fetched(layer: Descriptor) -> None:
                    await asyncio.wait([downloads[layer.digest]])

                await self._unpacker.unpack(
                    client,
                    documents.manifest.layers,
                    documents.config.diff_ids,
                    job.description,
                    fetched=fetched,
                    watch=lambda layer, exists: job.report(
                        PullStage.DONE if exists else PullStage.UNPACKING, layer, layer.size
                    ),
                    origin=job.origin,
                )

    async def _fetch_layer(
        self, job: PullJob, client: ContainerdConnection, lease: str, blob: Descriptor, labels: Mapping[str, str]
    ) -> None:
        job.report(PullStage.FETCHING, blob)

        async def work() -> bool:
            def progress(done_bytes: int) -> None:
                job.report(PullStage.FETCHING, blob, done_bytes)

            is_upload = job.origin is LayerOrigin.SWARM and not await client.content.exists(blob.digest)
            marked = {**labels, UPLOADED_LABEL: "true"} if is_upload else labels
            return await fetch_blob(client, job.source, blob, marked, progress, self._clock)

        new = await self._blobs.run(blob.digest, work)
        # The blob may have been fetched under another pull's lease, so add it to this lease too.
        await client.leases.add(lease, content_resource(blob.digest))
        if job.origin is LayerOrigin.REGISTRY and UPLOADED_LABEL in (await client.content.info(blob.digest)).labels:
            # A stack has uploaded this layer, and knowing its digest must not be enough to use it. So download it
            # anyway, as proof that the registry has the same bytes.
            async with aclosing(job.source.registry.blob(job.source.name, blob, 0, verify=True)) as chunks:
                async for _ in chunks:
                    job.report(PullStage.FETCHING, blob)
            await client.content.set_labels(blob.digest, {UPLOADED_LABEL: ""})
        job.report(PullStage.FETCHED if new else PullStage.EXISTS, blob, blob.size)
